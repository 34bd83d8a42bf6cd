//! Bytes from a stranger as a value in Redis's format: never a panic, never more memory than the bytes account for, and
//! what is accepted is a sound value: it is dumped, restored again, rebuilt from effects and changed.
//!
//! The first byte of an input is the kind, modulo the number of kinds.

#![no_main]

mod engine;

use engine::{Engine, LOW_LIMITS};
use kevy_engine::Effects;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::rdb::{Kind, Reader, decode, payload};
use libfuzzer_sys::fuzz_target;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Redis's kinds have numbers below this, which stands for Valkey's hash.
const KINDS: u8 = 28;
const MODULE: u8 = 7;
/// No readable kind has this number. It stands for the first chunk of `BF.SCANDUMP`.
const FILTER_HEADER: u8 = 6;
/// The mark of what kevy appends to a stream in a payload.
const EXTENSION: &[u8] = b"kevy-stream";
/// A compressed byte may become 88, and each two bytes of these an element with a place in a table.
const GROWTH: usize = 88 * 64;
const CONSTANT_BYTES: usize = 64 * 1024;

fuzz_target!(|data: &[u8]| {
    let Some((first, body)) = data.split_first() else {
        return;
    };
    let (kind, version) = match first % (KINDS + 1) {
        KINDS => (Some(Kind::HashDeadlinesValkey), 80),
        FILTER_HEADER => return check_filter_header(body),
        MODULE => return check_if_accepted(&payload::seal([&[MODULE], body].concat(), 14)),
        byte => (Kind::from_byte(byte), 14),
    };
    let Some(kind) = kind else {
        return;
    };
    let region = Region::new(ALLOCATOR);
    let decoded = decode(kind, &mut Reader::new(body), &LOW_LIMITS);
    let allocated = region.change().bytes_allocated;
    assert!(allocated <= GROWTH * body.len() + CONSTANT_BYTES);
    if decoded.is_none() {
        return;
    }
    let payload = payload::seal([&[kind.to_byte()], body].concat(), version);
    // `decode` has not looked at the extension, so `RESTORE` may still refuse that.
    if body.windows(EXTENSION.len()).any(|it| it == EXTENSION) {
        check_if_accepted(&payload);
    } else {
        check(&payload);
    }
});

fn check_if_accepted(payload: &[u8]) {
    if restore(&mut Engine::new(), payload) == b"+OK\r\n" {
        check(payload);
    }
}

fn check_filter_header(header: &[u8]) {
    let mut engine = Engine::new();
    // Like `BF.RESERVE`, a header may create a large filter, which would take too long to dump.
    if engine.run(&[b"BF.LOADCHUNK", b"k", b"1", header]) == b"+OK\r\n"
        && engine.keyspace.used_bytes() < CONSTANT_BYTES
    {
        check(&dump(&mut engine).expect("the filter is there"));
    }
}

fn check(payload: &[u8]) {
    let mut first = Engine::new();
    assert_eq!(restore(&mut first, payload), b"+OK\r\n");
    // Fields whose time has come stay behind: perhaps nothing is left to dump, or little enough for a compact form.
    if let Some(dumped) = dump(&mut first) {
        let again = dump_of(&dumped);
        assert_eq!(dump_of(&again).len(), again.len());
    }
    let mut replica = first.replayed();
    assert_eq!(seen(&mut replica), seen(&mut first));
    rebuild(&first);
    change(&mut first);
    first.replayed();
}

fn restore(engine: &mut Engine, payload: &[u8]) -> Vec<u8> {
    engine.run(&[b"RESTORE", b"k", b"0", payload])
}

/// What is dumped of a value that was restored from `payload`.
fn dump_of(payload: &[u8]) -> Vec<u8> {
    let mut engine = Engine::new();
    assert_eq!(restore(&mut engine, payload), b"+OK\r\n");
    dump(&mut engine).expect("what was restored is there")
}

fn dump(engine: &mut Engine) -> Option<Vec<u8>> {
    let reply = engine.run(&[b"DUMP", b"k"]);
    let text = reply.strip_prefix(b"$")?;
    let end = text.iter().position(|&byte| byte == b'\r')?;
    if text[0] == b'-' {
        return None;
    }
    Some(text[end + 2..text.len() - 2].to_vec())
}

/// What readers see of `k`.
fn seen(engine: &mut Engine) -> Vec<Vec<u8>> {
    let looks: &[&[&[u8]]] = match &engine.run(&[b"TYPE", b"k"])[..] {
        b"+string\r\n" => &[&[b"GET", b"k"]],
        b"+list\r\n" => &[&[b"LRANGE", b"k", b"0", b"-1"]],
        b"+set\r\n" => &[&[b"SMEMBERS", b"k"]],
        b"+hash\r\n" => &[&[b"HGETALL", b"k"]],
        b"+zset\r\n" => &[&[b"ZRANGE", b"k", b"0", b"-1", b"WITHSCORES"]],
        b"+stream\r\n" => &[
            &[b"XRANGE", b"k", b"-", b"+"],
            &[b"XREVRANGE", b"k", b"+", b"-"],
            &[b"XINFO", b"STREAM", b"k", b"FULL", b"COUNT", b"0"],
        ],
        b"+MBbloom--\r\n" => &[&[b"BF.DEBUG", b"k"], &[b"BF.INFO", b"k"], &[b"DUMP", b"k"]],
        b"+ReJSON-RL\r\n" => &[&[b"JSON.GET", b"k"]],
        _ => &[],
    };
    looks.iter().map(|look| engine.run(look)).collect()
}

/// The effects that rebuild a value are commands that succeed.
fn rebuild(engine: &Engine) {
    let copy = engine.keyspace.copy_as(b"k", b"copy");
    let mut effects = Effects::on();
    copy.expect("the key is there").emit_effects(&mut effects);
    let mut replica = Engine::new();
    // As in a replay, which takes a last id below a deleted one.
    replica.keyspace.set_expiry_mode(ExpiryMode::Ignore);
    for effect in effects.iter() {
        let words: Vec<&[u8]> = effect.iter().collect();
        let reply = replica.run(&words);
        assert_ne!(reply[0], b'-', "{words:?}");
    }
}

/// One change after another; those for other types are refused.
fn change(engine: &mut Engine) {
    let changes: &[&[&[u8]]] = &[
        &[b"APPEND", b"k", b"x"],
        &[b"LINSERT", b"k", b"BEFORE", b"a", b"x"],
        &[b"LREM", b"k", b"0", b"a"],
        &[b"RPOP", b"k"],
        &[b"BF.MADD", b"k", b"x", b"y"],
        &[b"JSON.DEL", b"k", b"$..a"],
        &[b"SADD", b"k", b"12", b"x"],
        &[b"SPOP", b"k"],
        &[b"HSET", b"k", b"x", b"y"],
        &[b"HDEL", b"k", b"a"],
        &[b"HRANDFIELD", b"k", b"3"],
        &[b"ZADD", b"k", b"1.5", b"x"],
        &[b"ZRANK", b"k", b"x"],
        &[b"ZPOPMIN", b"k"],
        &[b"XREADGROUP", b"GROUP", b"g", b"c", b"STREAMS", b"k", b">"],
        &[b"XAUTOCLAIM", b"k", b"g", b"c", b"0", b"0"],
        &[b"XADD", b"k", b"*", b"x", b"y"],
        &[
            b"XREADGROUP",
            b"GROUP",
            b"g",
            b"d",
            b"CLAIM",
            b"0",
            b"STREAMS",
            b"k",
            b">",
        ],
        &[b"XACKDEL", b"k", b"g", b"ACKED", b"IDS", b"1", b"2-1"],
        &[b"XTRIM", b"k", b"ACKED", b"MAXLEN", b"4"],
        &[b"XTRIM", b"k", b"DELREF", b"MAXLEN", b"3"],
        &[b"XTRIM", b"k", b"MAXLEN", b"2"],
        &[b"XINFO", b"GROUPS", b"k"],
        &[b"XDEL", b"k", b"0-1", b"1-1"],
    ];
    for change in changes {
        engine.run(change);
    }
}
