use super::*;
use crate::Context;
use crate::commands::CommandIndex;
use crate::keyspace::SnapshotProgress;
use alloc::format;
use alloc::string::String;
use bytes::BytesMut;
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};

fn run(keyspace: &mut Keyspace, line: &str) -> String {
    let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    let command = CommandIndex::default().find(request.args()).unwrap();
    let (mut out, mut effects) = (BytesMut::new(), Effects::off());
    let reply = Encoder::new(&mut out, RespVersion::V2);
    _ = Context::new(keyspace, reply, &mut effects, Now::default()).run(command, request.args());
    String::from_utf8_lossy(&out).into_owned()
}

/// For each kind of value: the command that adds element `{}`, a change, and a read of all of it.
const KINDS: [(&str, &str, &str); 6] = [
    ("RPUSH k {}", "LSET k 0 x", "LRANGE k 0 -1"),
    ("HSET k {} v", "HSET k 0 w", "HGETALL k"),
    ("SADD k m{}", "SREM k m0", "SMEMBERS k"),
    ("ZADD k 1 {}", "ZINCRBY k 1 0", "ZRANGE k 0 -1 WITHSCORES"),
    ("XADD k 1-1{} f v", "XDEL k 1-10", "XRANGE k - +"),
    ("APPEND k {}--------", "SETRANGE k 0 x", "GET k"),
];

fn filled(add: &str, count: usize) -> Keyspace {
    let mut keyspace = Keyspace::new(1);
    (0..count).for_each(|at| _ = run(&mut keyspace, &add.replace("{}", &format!("{at}"))));
    keyspace
}

fn shared(owner: &mut Keyspace) -> Scratch {
    let mut scratch = Scratch::like(owner);
    assert!(scratch.add(owner, b"k", Now::default()));
    scratch
}

fn assert_counted(keyspace: &Keyspace) {
    assert_eq!(
        keyspace.used_bytes(),
        keyspace.iter().map(Entry::memory_bytes).sum()
    );
}

#[test]
fn a_scratch_keyspace_does_not_see_later_writes_and_notices_them() {
    for ((add, change, read), count) in KINDS.into_iter().flat_map(|kind| [(kind, 2), (kind, 3000)])
    {
        for write in [
            change,
            "DEL k",
            "EXPIRE k 100",
            "FLUSHALL",
            "RENAME k other",
        ] {
            let mut owner = filled(add, count);
            let (before, mut scratch) = (run(&mut owner, read), shared(&mut owner));
            assert_eq!(run(&mut owner, read), before);
            assert!(
                scratch.is_current(&mut owner, b"k", Now::default()),
                "{add}"
            );
            run(&mut owner, write);
            assert_eq!(run(scratch.keyspace(), read), before, "{write}");
            assert!(
                !scratch.is_current(&mut owner, b"k", Now::default()),
                "{write}"
            );
            assert_counted(&owner);
        }
    }
}

#[test]
fn a_write_to_a_scratch_keyspace_takes_effect_only_when_it_is_carried_over() {
    for ((add, change, read), count) in KINDS.into_iter().flat_map(|kind| [(kind, 2), (kind, 3000)])
    {
        let (mut owner, mut model) = (filled(add, count), filled(add, count));
        let mut scratch = shared(&mut owner);
        run(scratch.keyspace(), change);
        assert_eq!(run(&mut owner, read), run(&mut model, read));
        scratch.carry_over(&mut owner, b"k", Now::default());
        run(&mut model, change);
        assert_eq!(run(&mut owner, read), run(&mut model, read));
        assert_counted(&owner);
    }
}

#[test]
fn a_snapshot_of_a_shared_value_is_whole_and_keeps_it_from_being_shared_again() {
    let mut owner = filled("HSET k {} v", 50_000);
    let mut scratch = shared(&mut owner);
    let mut effects = Effects::on();
    owner.begin_snapshot();
    assert_eq!(
        owner.advance_snapshot(1, &mut effects),
        SnapshotProgress::Running
    );
    assert!(!Scratch::like(&mut owner).add(&mut owner, b"k", Now::default()));
    run(&mut owner, "HSET k new v");
    let mut fields = 0;
    loop {
        fields += (effects.iter().filter(|effect| effect.at(0) == b"HSET"))
            .map(|effect| effect.len() / 2 - 1)
            .sum::<usize>();
        if !owner.has_snapshot() {
            break;
        }
        effects.clear();
        owner.advance_snapshot(100, &mut effects);
    }
    assert_eq!(fields, 50_000);
    assert_eq!(run(scratch.keyspace(), "HLEN k"), ":50000\r\n");
    assert_counted(&owner);
}

#[test]
fn a_hash_is_not_current_once_one_of_its_fields_has_expired() {
    let mut owner = filled("HSET k {} v", 3);
    run(&mut owner, "HPEXPIRE k 100 FIELDS 1 0");
    let scratch = shared(&mut owner);
    let is_current = [0, 99, 101].map(|millis| {
        let now = Now {
            unix: UnixMillis(millis),
            ..Now::default()
        };
        scratch.is_current(&mut owner, b"k", now)
    });
    assert_eq!(is_current, [true, true, false]);
}
