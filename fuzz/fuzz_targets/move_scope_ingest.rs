//! Frames of a move from a stranger, as `MOVE-SCOPE-INGEST` brings them: never a panic, never more memory than the bytes account for;
//! what is no frame is refused, and what is one comes back when it is written. A target that is told all of them takes keys only
//! between a BEGIN and a SEAL that agree with each other, and every item that is a value is restored as it was sent.
//!
//! An input is a sequence of frames: for each, its length in two bytes, the first of which tells in its highest bit that the frame's
//! checksum is to be made right.

#![no_main]

mod engine;

use engine::Engine;
use kevy_proto::election::NodeId;
use kevy_proto::log::checksum;
use kevy_proto::scope::{IngestFrame, Item, MoveId, ScopeMemory, decode_ingest};
use kevy_proto::time::Instant;
use kevy_scope::{
    Config, Effect, Handback, Ingest, Memory, Mutation, Ownership, ScopeTable, Timing,
};
use libfuzzer_sys::fuzz_target;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;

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
    target(&frames);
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

/// What a target makes of them, one after the other, and its engine.
fn target(frames: &[Vec<u8>]) {
    let mut now = Instant::from_nanos(0);
    let mut ownership = ownership(now);
    let mut staging = Engine::new();
    let mut staged: Option<(MoveId, u64)> = None;
    for (ticket, frame) in frames.iter().enumerate() {
        now.nanos += 1_000_000;
        let region = Region::new(ALLOCATOR);
        let ingest = ownership.handle_ingest(b"p:", frame, ticket as u64, now);
        assert!(region.change().bytes_allocated <= GROWTH * frame.len() + CONSTANT_BYTES);
        match ingest {
            Ingest::Replied => {}
            Ingest::Stage { id, items, .. } => {
                let (of, count) = staged.get_or_insert((id, 0));
                assert_eq!(*of, id);
                *count += u64::from(items.count());
                let refused = items.iter().find_map(|item| stage(&mut staging, &item));
                ownership.handle_staged(id, refused.map_or(Ok(()), Err), now);
            }
            Ingest::Seal { id, .. } => {
                let Ok((_, IngestFrame::Seal { items, .. })) = decode_ingest(frame) else {
                    panic!("no seal");
                };
                assert_eq!(staged.map_or(0, |(_, count)| count), items);
                ownership.handle_sealed(id, Ok(()), now);
            }
        }
        drain(&mut ownership, &mut staging, &mut staged, now);
    }
}

fn drain(
    ownership: &mut Ownership,
    staging: &mut Engine,
    staged: &mut Option<(MoveId, u64)>,
    now: Instant,
) {
    while let Some(effect) = ownership.poll_effect() {
        match effect {
            Effect::Persist { version, .. } => ownership.handle_persisted(version, now),
            Effect::DropStage { .. } => {
                (*staged, *staging) = (None, Engine::new());
            }
            Effect::ApplyStage { .. } => panic!("nobody has committed"),
            _ => {}
        }
    }
}

/// Restores an item; if it is refused, its key and why.
fn stage(engine: &mut Engine, item: &Item<'_>) -> Option<(Vec<u8>, String)> {
    let deadline = item.deadline.map_or(0, |at| at.0).to_string();
    let reply = engine.run(&[
        b"RESTORE",
        item.key,
        deadline.as_bytes(),
        item.payload,
        b"REPLACE",
        b"ABSTTL",
    ]);
    let refused = reply.first() == Some(&b'-');
    if !refused {
        engine.run(&[b"DUMP", item.key]);
    }
    refused.then(|| {
        let text = String::from_utf8_lossy(&reply[1..]);
        (item.key.to_vec(), text.trim_end().to_string())
    })
}

fn ownership(now: Instant) -> Ownership {
    let id = |name: &str| NodeId::new(name).expect("a name");
    let members = vec![id("a"), id("b"), id("c")];
    let table = ScopeTable::parse("p:=a|c", &members);
    let table = table.expect("a table").expect("scopes");
    let config = Config {
        own: id("b"),
        members,
        members_checksum: 7,
        table,
        timing: Timing::default(),
        handback: Handback::Manual,
        mutation: Mutation::None,
    };
    let memory = Memory::Known(ScopeMemory::empty(id("b")));
    Ownership::new(config, memory, 7, now)
}
