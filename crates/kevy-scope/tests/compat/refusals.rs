//! Tests of the error replies for invalid scope moves.

use super::cluster::{A, B, C, settled};
use super::world::{World, id};
use kevy_proto::scope::{IngestFrame, MoveId, Term};
use kevy_proto::time::Instant;
use kevy_scope::{Effect, Handback, Ingest, Ownership};

fn begin(world: &mut World, member: usize, prefix: &str, from: usize, to: usize) -> String {
    let now = world.clock(member);
    let member = &mut world.process(member).member;
    let begun = member.begin_move(prefix.as_bytes(), &id(from), &id(to), now);
    begun.err().unwrap_or_else(|| "OK".to_string())
}

#[test]
fn each_invalid_move_scope_request_gets_its_own_error() {
    let mut world = settled(Handback::Manual);
    for (member, prefix, from, to, text) in [
        (A, "x:", A, C, "ERR there is no scope 'x:'"),
        (
            A,
            "p:1",
            A,
            C,
            "ERR 'p:1' overlaps the scope 'p:', and only whole scopes move",
        ),
        (
            A,
            "p",
            A,
            C,
            "ERR 'p' overlaps the scope 'p:', and only whole scopes move",
        ),
        (A, "p:", A, 4, "ERR 'e' is not in peers"),
        (A, "p:", A, A, "ERR source and target are the same"),
        (
            B,
            "p:",
            A,
            C,
            "ERR MOVE-SCOPE runs on the current writer: ask 'a'",
        ),
        (A, "q:", A, B, "ERR the scope's writer is 'c'"),
        (A, "p:", A, C, "OK"),
        (
            A,
            "p:",
            A,
            C,
            "ERR another move from this server is in progress; retry when it has ended",
        ),
    ] {
        assert_eq!(begin(&mut world, member, prefix, from, to), text);
    }
}

#[test]
fn move_scope_is_refused_if_the_target_is_down_or_the_source_has_no_quorum() {
    let mut world = settled(Handback::Manual);
    world.crash(C);
    world.pass(6_000);
    assert_eq!(begin(&mut world, A, "p:", A, C), "ERR 'c' is down");
    world.crash(B);
    world.pass(6_000);
    let fenced = "NOREPLICAS primary lost quorum; writes fenced";
    assert_eq!(begin(&mut world, A, "p:", A, B), fenced);
}

/// Passes a `MOVE-SCOPE-INGEST` frame to a target, and returns its immediate reply.
fn ingest(
    ownership: &mut Ownership,
    now: Instant,
    prefix: &str,
    frame: &[u8],
) -> Result<(), String> {
    let ingest = ownership.handle_ingest(prefix.as_bytes(), frame, 7, now);
    assert_eq!(ingest, Ingest::Replied);
    let mut effects = std::iter::from_fn(|| ownership.poll_effect());
    let reply = effects.find_map(|effect| {
        let Effect::IngestReply { ticket: 7, result } = effect else {
            return None;
        };
        Some(result)
    });
    reply.expect("a reply")
}

#[test]
fn the_target_of_move_scope_refuses_invalid_or_misaddressed_frames() {
    let world = settled(Handback::Manual);
    let (mut target, now) = (world.ownership(C).clone(), world.clock(C));
    let frame = |from: usize, to: usize, term: u64| {
        let (from, to, term) = (id(from), id(to), Term(term));
        IngestFrame::Begin { term, from, to }.encode(MoveId(1))
    };
    let seal = IngestFrame::Seal {
        frames: 0,
        items: 0,
        bytes: 0,
    };
    let cases: [(&str, Vec<u8>, &str); 7] = [
        ("x:", frame(A, C, 0), "ERR there is no scope 'x:' here"),
        ("p:", b"\x01\x01".to_vec(), "ERR the frame is truncated"),
        ("p:", frame(A, B, 0), "ERR the move is meant for 'b'"),
        ("p:", frame(4, C, 0), "ERR 'e' is not in peers here"),
        (
            "q:",
            frame(A, C, 0),
            "ERR the scope has another writer, 'c'",
        ),
        (
            "p:",
            seal.encode(MoveId(1)),
            "ERR no such move is in progress here",
        ),
        ("p:", frame(C, C, 0), "ERR 'c' is not in peers here"),
    ];
    for (prefix, frame, text) in cases {
        assert_eq!(
            ingest(&mut target, now, prefix, &frame),
            Err(text.to_string())
        );
    }
    assert_eq!(ingest(&mut target, now, "p:", &frame(A, C, 0)), Ok(()));
    let other = IngestFrame::Begin {
        term: Term(0),
        from: id(B),
        to: id(C),
    };
    let busy =
        "ERR another move to this server is in progress; retry when it has ended".to_string();
    assert_eq!(
        ingest(&mut target, now, "r:", &other.encode(MoveId(2))),
        Err("ERR the scope has another writer, 'c'".to_string())
    );
    assert_eq!(
        ingest(&mut target, now, "p:", &other.encode(MoveId(2))),
        Err(busy)
    );
}
