//! `MOVE-SCOPE-INGEST`, with which release 0.1.0 moved a scope: never a panic, and never more memory than the bytes account for. A valid
//! frame encodes to the same bytes. The member refuses every request with one line that names the right reason, and nothing changes.
//!
//! An input is a sequence of requests. Each is a prefix after its length in one byte, and a frame after its length in two bytes, the first
//! of which tells in its highest bit that the frame's checksum is to be made right.

#![no_main]

#[path = "../../crates/kevy-member/tests/group/site.rs"]
mod site;

use kevy_proto::log::checksum;
use kevy_proto::scope::{IngestFrame, ScopeMemory, decode_ingest};
use kevy_proto::time::Instant;
use kevy_scope::Answer;
use libfuzzer_sys::fuzz_target;
use site::{Disk, Process, Settings};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::cell::RefCell;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const MAX_REQUESTS: usize = 32;
/// A refusal quotes an unknown prefix, escaped. It never quotes the frame.
const GROWTH: usize = 16;
const CONSTANT_BYTES: usize = 1024;
/// The member writes `p:`, and is the fallback of `q:`. `*` stands for the keys under no prefix.
const SCOPES: &str = "p:=a,q:=b|a";
const PREFIXES: [&[u8]; 3] = [b"p:", b"q:", b"*"];
/// The member's elections are over by this time.
const NOW: Instant = Instant::from_nanos(6_000_000_000);

thread_local! {
    /// All inputs share one member, since each is checked to leave it unchanged.
    static WRITER: RefCell<(Process, Disk)> = RefCell::new(writer());
}

fuzz_target!(|data: &[u8]| {
    // The same release wrote `scopes.meta` in this format.
    if let Ok(memory) = ScopeMemory::decode(data) {
        assert_eq!(ScopeMemory::decode(memory.encode().as_bytes()), Ok(memory));
    }
    WRITER.with_borrow_mut(|(process, disk)| {
        let before = (process.view.clone(), process.store.log());
        for (prefix, frame) in requests(data) {
            check_decoding(&frame);
            check_refusal(process, prefix, &frame);
        }
        let is_busy = process.turn(Some(disk), &mut Vec::new(), NOW);
        assert!(!is_busy, "a refusal causes no work");
        assert!(before == (process.view.clone(), process.store.log()));
    });
});

fn requests(mut data: &[u8]) -> impl Iterator<Item = (&[u8], Vec<u8>)> {
    let requests = std::iter::from_fn(move || {
        let (length, rest) = data.split_first()?;
        let (prefix, rest) = rest.split_at_checked(usize::from(*length))?;
        let ([high, low], rest) = rest.split_first_chunk()?;
        let length = usize::from(u16::from_be_bytes([high & 0x7f, *low])).min(rest.len());
        let mut frame = rest[..length].to_vec();
        if high & 0x80 != 0 {
            frame.extend(checksum(&frame).to_le_bytes());
        }
        data = &rest[length..];
        Some((prefix, frame))
    });
    requests.take(MAX_REQUESTS)
}

fn check_decoding(frame: &[u8]) {
    let region = Region::new(ALLOCATOR);
    let decoded = decode_ingest(frame);
    assert_eq!(region.change().bytes_allocated, 0);
    if let Ok((id, read)) = decoded {
        assert_eq!(read.encode(id), frame);
        if let IngestFrame::Items { items, .. } = read {
            assert_eq!(items.iter().count(), items.count() as usize);
        }
    }
}

fn check_refusal(process: &Process, prefix: &[u8], frame: &[u8]) {
    let region = Region::new(ALLOCATOR);
    let reply = process.member.refuse_ingest(prefix, frame);
    assert!(region.change().bytes_allocated <= GROWTH * prefix.len() + CONSTANT_BYTES);
    // The reply is sent as a simple error, which a line break would end.
    assert!(!reply.contains(['\r', '\n']));
    let expected = match decode_ingest(frame) {
        _ if !PREFIXES.contains(&prefix) => {
            format!("ERR there is no scope '{}' here", prefix.escape_ascii())
        }
        Err(fault) => format!("ERR {fault}"),
        Ok(_) => "ERR this server takes moves on its election port only; upgrade the source".into(),
    };
    assert_eq!(reply, expected);
}

/// A group of one member, which has been elected and has written a key.
fn writer() -> (Process, Disk) {
    let settings = Settings {
        members: 1,
        scopes: SCOPES.into(),
        ..Settings::default()
    };
    let mut disk = Disk::default();
    let mut process = Process::start(0, &settings, &disk, Instant::default());
    for now in [Instant::default(), NOW] {
        while process.turn(Some(&mut disk), &mut Vec::new(), now) {}
    }
    let scope = process.router.table().find(b"p:").expect("a scope");
    let view = process.view.as_ref().expect("it has started");
    assert_eq!(view.answer(scope, NOW), Answer::Here);
    process.store.set(b"p:1", NOW);
    while process.turn(Some(&mut disk), &mut Vec::new(), NOW) {}
    (process, disk)
}
