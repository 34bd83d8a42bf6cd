//! Whatever a JSON, Bloom or search command was allowed to store loads again, from the log and from a dump, at about its first cost.

use crate::runner::{empty, replay, run_args};
use allocation_counter::measure;
use fastrand::Rng;
use kevy_engine::{Effects, Keyspace};
use kevy_proto::resp::RequestBuffer;

const MAXMEMORY: u64 = 8 << 20;
/// What a refused request may take on its way.
const REFUSAL_BYTES: u64 = 80 << 20;

/// Mostly small, and sometimes large.
fn size(rng: &mut Rng, most: usize) -> usize {
    if rng.u8(..4) == 0 {
        rng.usize(1..=most)
    } else {
        rng.usize(1..4)
    }
}

fn json(rng: &mut Rng, depth: usize) -> String {
    match rng.u8(if depth == 0 { 0..2 } else { 0..6 }) {
        0 => rng.u8(..).to_string(),
        1 => format!("{:?}", "x".repeat(size(rng, 2000))),
        2 | 3 => {
            let item = json(rng, depth - 1);
            format!(
                "[{}]",
                vec![&*item; size(rng, 1 + 40_000 / item.len())].join(",")
            )
        }
        _ => format!(
            r#"{{"a":{},"{}":{}}}"#,
            json(rng, depth - 1),
            "n".repeat(size(rng, 20_000)),
            json(rng, depth - 1)
        ),
    }
}

fn path(rng: &mut Rng) -> String {
    let steps = [
        ".a",
        ".*",
        "[*]",
        "..*",
        "[0,0,0,1]",
        "[?(@..*>0)]",
        "[?(@=~'x+')]",
        ".é",
        "[1:]",
    ];
    (0..rng.usize(..4)).fold("$".to_owned(), |path, _| {
        path + steps[rng.usize(..steps.len())]
    })
}

fn words(rng: &mut Rng, most: usize) -> Vec<String> {
    // This letter grows in lower case.
    (0..size(rng, most))
        .map(|_| format!("{}{}", "İ".repeat(400), rng.u32(..)))
        .collect()
}

fn command(rng: &mut Rng) -> Vec<String> {
    let (key, path, value) = (format!("k{}", rng.u8(..3)), path(rng), json(rng, 2));
    let (index, capacity) = (format!("i{}", rng.u8(..2)), 10u64.pow(rng.u32(..10)));
    let split = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    match rng.u8(..18) {
        0..=2 => split(format!("JSON.SET {key} $ {}", json(rng, 3))),
        3 => split(format!("JSON.SET {key} {path} {value}")),
        4 => split(format!(
            "JSON.MSET k0 {path} {value} k1 {path} {value} {key} $.a {value}"
        )),
        5 => split(format!("JSON.MERGE {key} {path} {value}")),
        6 => split(format!("JSON.ARRAPPEND {key} {path} {value}")),
        7 => split(format!("JSON.STRAPPEND {key} {path} {}", json(rng, 0))),
        8 => split(format!("JSON.NUMINCRBY {key} {path} 1")),
        9 | 10 => split(format!(
            "{} {key} {path}",
            ["JSON.DEL", "JSON.CLEAR", "JSON.ARRPOP"][rng.usize(..3)]
        )),
        11 => [
            split(format!(
                "BF.INSERT f{key} CAPACITY {capacity} EXPANSION {} ITEMS",
                size(rng, 30_000)
            )),
            words(rng, 300),
        ]
        .concat(),
        12 => split(format!("DEL f{key} {key}")),
        13 => {
            let synonyms = words(rng, 1200);
            let head = split(format!(
                "FT.CREATE {index} ON JSON SYNONYMS g {}",
                synonyms.len()
            ));
            [
                head,
                synonyms,
                split(format!(
                    "SCHEMA {path} AS f {}",
                    ["TAG", "TEXT", "NUMERIC"][rng.usize(..3)]
                )),
            ]
            .concat()
        }
        14 => [
            split(format!("FT.SYNUPDATE {index} g{}", rng.u8(..3))),
            words(rng, 600),
        ]
        .concat(),
        15 => split(format!(
            "FT.ALTER {index} SCHEMA ADD {path} AS f{} TAG",
            rng.u8(..)
        )),
        16 => [split(format!("FT.DICTADD {index}")), words(rng, 600)].concat(),
        _ => split(format!("FT.DROPINDEX {index}")),
    }
}

fn run(keyspace: &mut Keyspace, effects: &mut Effects, words: &[String]) -> bool {
    run_args(
        keyspace,
        effects,
        RequestBuffer::from_slices(words.iter().map(String::as_bytes)).args(),
    )
}

fn settle(keyspace: &mut Keyspace) {
    keyspace.update_indexes();
    while keyspace.continue_indexing() {}
}

/// The commands that define the indexes and the keys.
fn dump(keyspace: &mut Keyspace) -> Vec<Vec<Vec<u8>>> {
    let words = |request: RequestBuffer| request.args().iter().map(<[u8]>::to_vec).collect();
    let mut commands: Vec<Vec<_>> = keyspace
        .index_definitions()
        .into_iter()
        .map(words)
        .collect();
    for key in ["k0", "k1", "k2", "fk0", "fk1", "fk2"] {
        let (request, mut out) = (
            RequestBuffer::from_slices([&b"DUMP"[..], key.as_bytes()]),
            bytes::BytesMut::new(),
        );
        let command = kevy_engine::commands::CommandIndex::default()
            .find(request.args())
            .expect("DUMP succeeds");
        let reply = kevy_proto::resp::Encoder::new(&mut out, kevy_proto::resp::RespVersion::V2);
        kevy_engine::Context::new(keyspace, reply, &mut Effects::off(), crate::runner::NOW)
            .run(command, request.args())
            .expect("DUMP succeeds");
        if let Some(payload) = out
            .splitn(2, |byte| *byte == b'\n')
            .nth(1)
            .and_then(|rest| rest.strip_suffix(b"\r\n"))
        {
            commands.push(
                [b"RESTORE", key.as_bytes(), b"0", payload]
                    .map(<[u8]>::to_vec)
                    .into(),
            );
        }
    }
    commands
}

#[test]
fn what_was_accepted_loads_at_about_its_first_cost() {
    let (mut accepted, mut refused) = (0, 0);
    for seed in 0..12 {
        let (rng, mut primary, mut replica) =
            (&mut Rng::with_seed(seed), Keyspace::new(1), empty());
        primary.set_memory_limit(MAXMEMORY);
        // No limit applies to a replay, however low it is by then.
        replica.set_memory_limit(1);
        for _ in 0..80 {
            let (words, mut effects, mut is_accepted) = (command(rng), Effects::on(), false);
            let (before, name) = (
                primary.used_bytes() as u64,
                format!("{seed}: {:.100}", words.join(" ")),
            );
            let first = measure(|| {
                is_accepted = run(&mut primary, &mut effects, &words);
                settle(&mut primary);
            });
            let again = measure(|| {
                replay(&mut replica, &effects);
                settle(&mut replica);
            });
            assert!(
                again.bytes_max <= 2 * first.bytes_max + (1 << 20),
                "{name}: {first:?} {again:?}"
            );
            assert!(
                is_accepted || first.bytes_max < REFUSAL_BYTES + 16 * before,
                "{name}: {first:?}"
            );
            let keys = primary.used_bytes() - primary.index_bytes();
            assert!(keys as u64 <= before + 2 * MAXMEMORY, "{name}: {keys}");
            (accepted, refused) = (
                accepted + usize::from(effects.iter().len() > 0),
                refused + usize::from(!is_accepted),
            );
        }
        let (stored, mut restored) = (dump(&mut primary), empty());
        for words in &stored {
            let request = RequestBuffer::from_slices(words.iter().map(Vec::as_slice));
            assert!(
                run_args(&mut restored, &mut Effects::off(), request.args()),
                "{seed}"
            );
        }
        assert!(
            dump(&mut replica) == stored && dump(&mut restored) == stored,
            "{seed}"
        );
    }
    assert!(accepted > 250 && refused > 100, "{accepted} {refused}");
}
