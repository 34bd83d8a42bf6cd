//! Bytes from a stranger on the election's port, in pieces of any size, and a ballot that something has written over. Never a panic,
//! never more memory than the bytes account for, the same messages whatever the cuts; and a member that is told all of them by
//! another member of its table never gives two votes in one epoch, nor goes back to an older one.
//!
//! The first byte of an input says how many of the next bytes are cuts, each a fraction of what follows.

#![no_main]

mod pieces;

use bytes::BytesMut;
use kevy_elect::{Config, Election, Membership, Memory, Mutation, Timing};
use kevy_proto::election::{
    Announcement, Ballot, Envelope, FrameFault, Message, NodeId, Positions, decode_frame,
    encode_frame,
};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use libfuzzer_sys::fuzz_target;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::collections::BTreeMap;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// A position takes as much as it is long.
const GROWTH: usize = 2;
const CONSTANT_BYTES: usize = 64 * 1024;

fuzz_target!(|data: &[u8]| {
    ballot(data);
    let Some((input, ends)) = pieces::cut(data) else {
        return;
    };
    let whole = envelopes(input, &[input.len()]);
    assert_eq!(envelopes(input, &ends), whole);
    member(&whole.0);
});

/// A ballot that can be read is written as it was.
fn ballot(data: &[u8]) {
    if let Ok(ballot) = Ballot::decode(data) {
        assert_eq!(Ballot::decode(ballot.encode().as_bytes()), Ok(ballot));
    }
}

/// What is read; and each comes back when it is written.
fn envelopes(input: &[u8], ends: &[usize]) -> (Vec<Envelope>, Option<FrameFault>) {
    let (mut start, mut found) = (0, Vec::new());
    for end in ends {
        loop {
            let buffer = &input[start..*end];
            let region = Region::new(ALLOCATOR);
            let outcome = decode_frame(buffer);
            let allocated = region.change().bytes_allocated;
            assert!(allocated <= GROWTH * buffer.len() + CONSTANT_BYTES);
            match outcome {
                Err(fault) => return (found, Some(fault)),
                Ok(None) => break,
                Ok(Some((envelope, length))) => {
                    let mut out = BytesMut::new();
                    encode_frame(&envelope, &mut out);
                    assert_eq!(decode_frame(&out), Ok(Some((envelope.clone(), out.len()))));
                    if let Some(announcement) = Announcement::decode(&buffer[..length]) {
                        out.clear();
                        announcement.encode(&envelope, &mut out);
                        assert_eq!(Announcement::decode(&out), Some(announcement));
                    }
                    found.push(envelope);
                    start += length;
                }
            }
        }
    }
    (found, None)
}

/// What a member makes of it, if all of it is said by members to it, one a second.
fn member(envelopes: &[Envelope]) {
    let id = |name: &str| NodeId::new(name).expect("a name");
    let table = Membership::parse(id("b"), "a@h:1,b@h:2,c@h:3").expect("a table");
    let checksum = table.checksum();
    let config = Config {
        membership: table,
        timing: Timing::default(),
        shards: 1,
        stream_port: None,
        mutation: Mutation::None,
    };
    let memory = Memory::Ballot(Ballot::default());
    let mut now = Instant::from_nanos(0);
    let mut election = Election::new(config, memory, Positions::empty(1), 7, now);
    let (mut votes, mut epoch) = (BTreeMap::new(), Epoch(0));
    for (at, envelope) in envelopes.iter().enumerate() {
        now = now + Duration::from_secs(1);
        let envelope = Envelope {
            from: if at % 2 == 0 { id("a") } else { id("c") },
            to: id("b"),
            table: checksum,
            message: envelope.message.clone(),
        };
        election.handle_message(&envelope, now);
        election.handle_timeout(at as u64, now);
        while election.poll_effect().is_some() {}
        let ballot = *election.ballot().expect("it has one");
        election.handle_persisted(&ballot, Positions::empty(1), now);
        while election.poll_effect().is_some() {}
        assert!(election.epoch() >= epoch);
        epoch = election.epoch();
        while let Some(said) = election.poll_message(now) {
            if let Message::Accept(accept) = &said.message {
                assert_eq!(*votes.entry(accept.epoch).or_insert(said.to), said.to);
            }
        }
    }
}
