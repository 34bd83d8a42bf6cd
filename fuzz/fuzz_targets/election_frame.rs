//! Bytes from a stranger on the election's port, in pieces of any size, and a ballot that something has written over. Never a panic,
//! never more memory than the bytes account for, the same messages whatever the cuts; and a member that is told all of them by
//! another member of its table never gives two votes in one epoch, nor goes back to an older one.
//!
//! The first byte of an input says how many of the next bytes are cuts, each a fraction of what follows.

#![no_main]

mod pieces;
mod wire;

use bytes::{Bytes, BytesMut};
use kevy_elect::group::{Config, Domain, Duty, Group, Peers};
use kevy_elect::{Mutation, Timing};
use kevy_proto::domain::{
    self, Frame, FrameFault, Heartbeat, MAX_CONTROL_BYTES, Placement, Position, Wire,
};
use kevy_proto::election::{Ballot, NodeId, Vote};
use kevy_proto::time::Instant;
use libfuzzer_sys::fuzz_target;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// A region without an in-sync set comes of two bytes, and takes a few hundred in a vector that may have doubled.
const GROWTH: usize = 400;
const CONSTANT_BYTES: usize = 64 * 1024;

fuzz_target!(|data: &[u8]| {
    if let Ok(ballot) = Ballot::decode(data) {
        assert_eq!(Ballot::decode(ballot.encode().as_bytes()), Ok(ballot));
    }
    let Some((input, ends)) = pieces::cut(data) else {
        return;
    };
    assert_eq!(frames(input, &ends), frames(input, &[input.len()]));
    let (input, region) = (Bytes::copy_from_slice(input), Region::new(ALLOCATOR));
    Frame::from_bytes(input.clone());
    assert!(region.change().bytes_allocated <= GROWTH * input.len() + CONSTANT_BYTES);
    member(input.clone(), &[""], Some(1));
    member(input, &["", "p:"], None);
});

fn frames(input: &[u8], ends: &[usize]) -> (Vec<Frame>, Option<FrameFault>) {
    let (mut start, mut buffer, mut found) = (0, BytesMut::new(), Vec::new());
    for &end in ends {
        buffer.extend_from_slice(&input[std::mem::replace(&mut start, end)..end]);
        while let Some(outcome) = Frame::decode(&mut buffer, MAX_CONTROL_BYTES).transpose() {
            match outcome {
                Ok(frame) => found.push(frame),
                Err(fault) => return (found, Some(fault)),
            }
        }
    }
    (found, None)
}

/// The input is a member's stored ballots, and then one heartbeat a second from the other two in turn.
fn member(mut input: Bytes, stems: &[&str], stream_port: Option<u16>) {
    let members = ["a", "b", "c"].map(|name| NodeId::new(name).expect("a name"));
    let config = Config {
        members: members.into(),
        own: 2,
        stems: stems.iter().map(|stem| (*stem).into()).collect(),
        stream_port,
        timing: Timing::default(),
        mutation: Mutation::None,
    };
    let stored: Vec<domain::Ballot> = wire::take(&mut input).unwrap_or_default();
    let mut now = Instant::default();
    let mut group = Group::new(config, &stored, 0, now);
    for (at, heartbeat) in std::iter::from_fn(|| wire::take::<Heartbeat>(&mut input)).enumerate() {
        now = now + Duration::from_secs(1);
        group.handle_heartbeat(
            &Heartbeat {
                from: members[at % 2],
                ..heartbeat
            },
            now,
        );
        group.advance(u64::MAX, now);
        (0..stems.len()).for_each(|index| serve(group.domain_mut(index)));
        while group.poll_heartbeat().is_some() {}
        assert!(group.deadline() > now);
    }
}

/// A host for which everything succeeds at once.
fn serve((domain, peers): (&mut Domain, &Peers)) {
    domain.local_mut().preferences.priority = Some(0);
    if domain.duty() == Duty::Ready {
        domain.begin_opening();
        let start = Position {
            term: domain.term(),
            ..Position::default()
        };
        domain.open(peers, start, Vec::new(), Placement::default());
    } else if domain.may_propose() && peers.config().stream_port.is_none() {
        domain.propose(Vec::new(), Position::default());
    }
    if let Some(new) = domain.unsaved().cloned() {
        // No later term can settle a conflict in the last one.
        let old = domain
            .durable()
            .filter(|old| old.term == new.term && old.term < u64::MAX);
        assert!(old.is_none_or(|old| old.vote == new.vote || old.vote == Vote::None));
        domain.handle_stored(new);
    }
}
