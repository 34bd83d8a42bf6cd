//! An undo never takes the only copy of a value: not of one that was moved, not on a full server, and not after a lost reply.

use super::relay::{Fate, undo_through_relay};
use super::undo::{position, run_all, start, undone, values};
use super::*;
use kevy_tests::connection::Connection;
use std::sync::atomic::{AtomicBool, Ordering};

const MOVES: [&[&str]; 7] = [
    &["RENAME from to"],
    &["LMOVE from to LEFT LEFT"],
    &["MULTI", "RENAME from to", "EXEC"],
    &["MULTI", "COPY from to", "DEL from", "EXEC"],
    &["EVAL redis.call('rpush','to',redis.call('rpop','from')) 0"],
    &[
        "EVAL redis.call('sadd','to',redis.call('lindex','from',0));redis.call('ltrim','from',1,-1) 0",
    ],
    &["EVAL redis.call('restore','to',0,redis.call('dump','from'));redis.call('del','from') 0"],
];

fn list(client: &mut Connection, key: &str) -> String {
    let items = client.run(&format!("LRANGE {key} 0 -1"));
    let first_letters: Vec<_> = items
        .items()
        .iter()
        .map(|it| it.text()[..1].to_owned())
        .collect();
    first_letters.join(" ")
}

#[test]
fn a_move_is_undone_whole_or_not_at_all() {
    let (_server, mut client, port) = start();
    // Larger values are logged in other forms.
    for (lines, length) in MOVES
        .into_iter()
        .flat_map(|lines| [(lines, 1), (lines, 600), (lines, 300_000)])
    {
        client.run("FLUSHALL");
        client.ask(&["RPUSH", "from", &"a".repeat(length), &"b".repeat(length)]);
        let since = now();
        run_all(&mut client, lines);
        let (until, moved) = (now(), client.run("DEBUG DIGEST-VALUE to"));
        client.run("RPUSH from c");
        let range = ["--since", &since, "--until", &until];
        for flags in [&[][..], &["--match", "to"]] {
            let printed = undone(port, &[&range, flags].concat(), 4);
            assert!(
                printed.contains("data was moved between it"),
                "{lines:?} {printed}"
            );
            assert_eq!(client.run("DEBUG DIGEST-VALUE to"), moved, "{lines:?}");
        }
        undone(port, &[&range[..], &["--merge"]].concat(), 0);
        let mut left: Vec<_> = list(&mut client, "from")
            .split(' ')
            .map(String::from)
            .collect();
        left.sort();
        assert_eq!(
            (left.join(" "), client.run("EXISTS to").integer()),
            ("a b c".into(), 0),
            "{lines:?}"
        );
    }
}

#[test]
fn a_value_that_has_moved_to_another_database_stays_there_if_its_old_place_is_taken() {
    let (_server, mut client, port) = start();
    for (line, command) in [("MOVE taken 1", "move"), ("SWAPDB 0 1", "swapdb")] {
        run_all(
            &mut client,
            &[
                "SELECT 0",
                "FLUSHALL",
                "MSET taken old free old",
                line,
                "SET taken new",
            ],
        );
        undone(port, &[&position(port, command), "--db", "1"], 4);
        assert_eq!(values(&mut client, "taken free"), "new old");
        client.run("SELECT 1");
        assert_eq!(values(&mut client, "taken free"), "old -");
    }
}

#[test]
fn unrelated_keys_of_one_transaction_are_undone_separately_and_a_read_is_no_write() {
    let (_server, mut client, port) = start();
    run_all(&mut client, &["MSET gone 1 changed 2", "PFADD visitors a"]);
    run_all(
        &mut client,
        &[
            "MULTI",
            "UNLINK gone",
            "SET changed 3",
            "PFADD visitors b",
            "EXEC",
        ],
    );
    run_all(&mut client, &["SET gone 4", "PFCOUNT visitors"]);
    undone(port, &[&position(port, "unlink")], 4);
    assert_eq!(values(&mut client, "gone changed"), "4 2");
    assert_eq!(client.run("PFCOUNT visitors").integer(), 1);
}

#[test]
fn a_function_that_has_moved_between_libraries_comes_back_or_stays() {
    let (_server, mut client, port) = start();
    let load = |client: &mut Connection, library: &str, function: &str| {
        let code = format!(
            "#!lua name={library}\nredis.register_function('{function}', function() return '{library}' end)"
        );
        assert_eq!(
            client.ask(&["FUNCTION", "LOAD", "REPLACE", &code]),
            Reply::bulk(library)
        );
    };
    for (is_changed_again, code, owner) in [(false, 0, "first"), (true, 4, "second")] {
        client.run("FUNCTION FLUSH");
        load(&mut client, "first", "charge");
        let since = now();
        load(&mut client, "first", "other");
        load(&mut client, "second", "charge");
        let until = now();
        if is_changed_again {
            load(&mut client, "first", "later");
        }
        undone(port, &["--since", &since, "--until", &until], code);
        assert_eq!(client.run("FCALL charge 0"), Reply::bulk(owner));
    }
}

#[test]
fn a_full_server_takes_removals_and_smaller_values_and_then_what_fits() {
    let (_server, mut client, port) = start();
    run_all(
        &mut client,
        &["MSET grown small deleted 1", "HSET hash kept 1"],
    );
    let since = now();
    run_all(
        &mut client,
        &[
            "DEL deleted",
            "SETRANGE grown 30000000 x",
            "SETRANGE junk 1000000 x",
            "HSET hash junk 1",
        ],
    );
    let until = now();
    run_all(
        &mut client,
        &["HSET hash later 1", "CONFIG SET maxmemory 25mb"],
    );
    assert!(client.run("SET more 1").error().starts_with("OOM"));
    undone(port, &["--since", &since, "--until", &until, "--merge"], 0);
    assert_eq!(values(&mut client, "grown deleted junk"), "small 1 -");
    assert_eq!(client.run("HLEN hash").integer(), 2);
}

#[test]
fn after_a_lost_reply_the_replaced_value_is_saved_and_a_list_is_merged_once() {
    let ((_server, mut client, port), parent) = (start(), TempDir::new().unwrap());
    for (flag, expected) in [("--replace", "a b"), ("--merge", "a b c")] {
        let (saved, is_lost) = (parent.path().join(flag), AtomicBool::new(false));
        run_all(
            &mut client,
            &["FLUSHALL", "SET string first", "RPUSH list a b"],
        );
        let since = now();
        run_all(&mut client, &["SET string second", "DEL list"]);
        let until = now();
        client.run("RPUSH list c");
        let flags = [
            "--since",
            &since,
            "--until",
            &until,
            flag,
            "--yes",
            "--save",
            text(&saved),
        ];
        let ended = undo_through_relay(port, &flags, &|words| {
            let is_first = words[0] == b"EXEC" && !is_lost.swap(true, Ordering::SeqCst);
            if is_first {
                Fate::LoseReply
            } else {
                Fate::Pass
            }
        });
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(
            (values(&mut client, "string"), list(&mut client, "list")),
            ("first".into(), expected.into())
        );
        let saved = String::from_utf8_lossy(&fs::read(saved).unwrap()).into_owned();
        assert!(
            saved.contains("second") && !saved.contains("first"),
            "{saved}"
        );
    }
}
