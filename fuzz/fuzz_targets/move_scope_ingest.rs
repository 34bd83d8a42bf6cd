//! Frames of a move: never a panic, and never more memory than the bytes account for. A valid frame encodes to the same bytes.
//!
//! On the client port, `MOVE-SCOPE-INGEST` refuses every frame. In a scope's stream, each frame gets one reply, only a move that was
//! begun and has brought no keys is sealed, and nothing makes the target the writer without the source's commit.
//!
//! An input is a sequence of frames: for each, its length in two bytes, the first of which tells in its highest bit that the frame's
//! checksum is to be made right.

#![no_main]

use kevy_elect::Membership;
use kevy_member::{Feeds, Member, MemberConfig, Policy, Router};
use kevy_proto::election::NodeId;
use kevy_proto::log::checksum;
use kevy_proto::scope::{Generation, IngestFrame, ScopeMemory, ScopeState, decode_ingest};
use kevy_proto::time::Instant;
use kevy_scope::{
    Answer, Config, Duties, Effect, Handback, Ingest, Memory, Mutation, Ownership, ScopeTable,
    Timing,
};
use libfuzzer_sys::fuzz_target;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::sync::Arc;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const MAX_FRAMES: usize = 32;
/// A refusal quotes what is refused, escaped.
const GROWTH: usize = 16;
const CONSTANT_BYTES: usize = 64 * 1024;

fuzz_target!(|data: &[u8]| {
    // The file beside it, too.
    if let Ok(memory) = ScopeMemory::decode(data) {
        assert_eq!(ScopeMemory::decode(memory.encode().as_bytes()), Ok(memory));
    }
    let frames = frames(data);
    for frame in &frames {
        let region = Region::new(ALLOCATOR);
        let decoded = decode_ingest(frame);
        assert_eq!(region.change().bytes_allocated, 0);
        if let Ok((id, read)) = decoded {
            assert_eq!(&read.encode(id), frame);
        }
    }
    client_port(&frames);
    stream(&frames);
});

fn frames(mut data: &[u8]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    while let Some(([high, low], rest)) = data.split_first_chunk::<2>()
        && frames.len() < MAX_FRAMES
    {
        let length = usize::from(u16::from_be_bytes([high & 0x7f, *low])).min(rest.len());
        let (frame, rest) = rest.split_at(length);
        let mut frame = frame.to_vec();
        if high & 0x80 != 0 {
            let sum = checksum(&frame);
            frame.extend_from_slice(&sum.to_le_bytes());
        }
        frames.push(frame);
        data = rest;
    }
    frames
}

fn client_port(frames: &[Vec<u8>]) {
    let member = member();
    for frame in frames {
        let reply = within_memory(frame, || member.refuse_ingest(b"p:", frame));
        assert!(reply.starts_with("ERR ") && !reply.contains(['\r', '\n']));
    }
}

/// Passes the frames to a follower with a complete copy, as `kevy-member` does.
fn stream(frames: &[Vec<u8>]) {
    let (config, mut now) = (config(), Instant::default());
    let scope = config.table.find(b"p:").expect("a scope");
    let memory = Memory::Known(ScopeMemory::empty(config.own));
    let mut ownership = Ownership::replicated(config, Duties::default(), memory, 7, now);
    ownership.note_complete(scope, Generation::default(), now);
    let mut begun = None;
    for frame in frames {
        now.nanos += 1_000_000;
        match within_memory(frame, || ownership.handle_ingest(b"p:", frame, 0, now)) {
            Ingest::Replied => {}
            Ingest::Stage { id, .. } => {
                assert_eq!(begun.take(), Some(id));
                let reason = "keys travel in the scope's stream".to_owned();
                ownership.handle_staged(id, Err((Vec::new(), reason)), now);
            }
            Ingest::Seal { id, .. } => {
                assert_eq!(begun.take(), Some(id));
                let empty = IngestFrame::Seal {
                    frames: 0,
                    items: 0,
                    bytes: 0,
                };
                assert_eq!(decode_ingest(frame), Ok((id, empty)));
                ownership.handle_sealed(id, Ok(()), now);
            }
        }
        if take_reply(&mut ownership, now).is_ok() {
            match decode_ingest(frame).expect("an invalid frame is refused") {
                (id, IngestFrame::Begin { .. }) => begun = Some(id),
                (id, IngestFrame::Abort) => assert_eq!(begun.take(), Some(id)),
                (id, IngestFrame::Seal { .. }) => {
                    assert_eq!(ownership.record(scope).staged.map(|of| of.id), Some(id))
                }
                (_, IngestFrame::Items { .. }) => panic!("keys are refused"),
            }
        }
        assert_ne!(ownership.answer(scope, now), Answer::Here);
    }
}

fn within_memory<T>(frame: &[u8], handle: impl FnOnce() -> T) -> T {
    let region = Region::new(ALLOCATOR);
    let result = handle();
    assert!(region.change().bytes_allocated <= GROWTH * frame.len() + CONSTANT_BYTES);
    result
}

/// Carries out the effects of a frame, and returns its reply.
fn take_reply(ownership: &mut Ownership, now: Instant) -> Result<(), String> {
    let mut reply = None;
    while let Some(effect) = ownership.poll_effect() {
        match effect {
            Effect::Persist { version, memory } => {
                let state = ownership.stored(version, memory);
                assert_eq!(ScopeState::decode(state.encode().as_bytes()), Ok(state));
                ownership.handle_persisted(version, now);
            }
            Effect::IngestReply { result, .. } => assert_eq!(reply.replace(result), None),
            Effect::ApplyStage { .. } => panic!("nobody has committed"),
            _ => {}
        }
    }
    reply.expect("a reply")
}

fn config() -> Config {
    let members = ["a", "b", "c"].map(|name| NodeId::new(name).expect("a name"));
    let table = ScopeTable::parse("p:=a|c", &members).expect("a table");
    Config {
        own: members[1],
        members: members.to_vec(),
        members_checksum: 7,
        table: table.expect("scopes").with_unscoped(),
        timing: Timing::default(),
        handback: Handback::Manual,
        mutation: Mutation::None,
    }
}

fn member() -> Member {
    let config = config();
    let members = Membership::parse(config.own, "a@a:1:2,b@b:1:2,c@c:1:2").expect("members");
    let feeds = Arc::new(Feeds::new(config.table.clone()));
    let router = Arc::new(Router::new(members, config.table));
    let config = MemberConfig {
        duties: Duties::default(),
        timing: config.timing,
        handback: config.handback,
        has_disk: true,
        mutation: config.mutation,
    };
    let policy = Policy {
        min_replicas: 0,
        outside_replicas: 0,
        max_lag: Duration::from_secs(10),
        max_staleness: None,
        backlog_bytes: 1 << 20,
    };
    Member::new(
        (router, feeds),
        (config, policy),
        Memory::Lost,
        7,
        Instant::default(),
    )
}
