//! `[cluster] forward`: a client of any member uses all scopes.

use super::bulks;
use kevy_tests::connection::{Connection, request};
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// `a` writes `bill:` with `b` as its fallback, `b` writes `auth:`, and `c` writes `own:` and follows the others.
fn start() -> Members {
    let scopes = (
        "bill:=a|b, auth:=b, own:=c",
        "forward = true\nfollow = \"*\"",
    );
    let members = Members::start_with_scopes(3, 2, scopes, "");
    for line in [
        "SET bill:first 1",
        "SET auth:first 1",
        "SET own:first 1",
        "SET first 1",
    ] {
        members.write(C, line);
    }
    members.await_copy(B, "bill:", "standby");
    members.await_copy(C, "bill:", "complete");
    members
}

fn pipeline(client: &mut Connection, lines: &[String]) -> Vec<Reply> {
    client
        .send((lines.join("\r\n") + "\r\n").as_bytes())
        .unwrap();
    lines.iter().map(|_| client.read().unwrap()).collect()
}

fn transaction(client: &mut Connection, lines: &[&str]) -> Reply {
    assert_eq!(client.run("MULTI"), Reply::ok());
    for line in lines {
        assert_eq!(client.run(line).text(), "QUEUED", "{line}");
    }
    client.run("EXEC")
}

fn await_blocked(members: &Members, index: usize, count: usize) {
    let line = format!("blocked_clients:{count}\r\n");
    members.await_reply(index, "INFO clients", |reply| reply.text().contains(&line));
}

#[test]
fn commands_run_at_their_writers_in_the_order_of_the_connection() {
    let members = start();
    let mut client = members.connect(C);
    // Runs of one writer, longer than what may be under way, and changes of the writer.
    let keys =
        std::iter::repeat_n("bill:n", 1500).chain(["auth:n", "own:n", "n", "bill:m"].repeat(100));
    let lines: Vec<_> = keys
        .clone()
        .flat_map(|key| [format!("INCR {key}"), format!("GET {key}")])
        .collect();
    let mut counts = std::collections::BTreeMap::new();
    for (key, replies) in keys.zip(pipeline(&mut client, &lines).chunks(2)) {
        let count = *counts
            .entry(key)
            .and_modify(|count| *count += 1)
            .or_insert(1);
        assert_eq!(
            replies,
            [Reply::Integer(count), Reply::bulk(&count.to_string())],
            "{key}"
        );
    }
    let large = "v".repeat(3 << 20);
    assert_eq!(
        client.ask(&["HSET", "bill:h", "f", &large]),
        Reply::Integer(1)
    );
    assert_eq!(
        client.run("HGETALL bill:h"),
        Reply::Array(bulks(&["f", &large]))
    );
    client.run("HELLO 3");
    assert!(matches!(client.run("HGETALL bill:h"), Reply::Map(_)));
    assert!(
        client
            .run("MSET bill:x 1 auth:x 1")
            .error()
            .starts_with("CROSSSCOPE")
    );

    // A script that was loaded here runs there, also after the writer has forgotten it.
    let digest = client
        .ask(&["SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"])
        .text();
    let call = format!("EVALSHA {digest} 1 bill:calls");
    assert_eq!(client.run(&call), Reply::Integer(1));
    members.connect(A).run("SCRIPT FLUSH");
    assert!(client.run(&call).error().starts_with("NOSCRIPT"));
    assert_eq!(client.run(&call), Reply::Integer(2));
    members.connect(A).run("SCRIPT FLUSH");
    assert_eq!(
        transaction(&mut client, &[&call]).items(),
        [Reply::Integer(3)]
    );

    assert!(client.run("WAIT 1 0").error().starts_with("CROSSSCOPE"));
    client.run("SET bill:awaited 1");
    assert_eq!(client.run("WAIT 2 0"), Reply::Integer(2));
    assert_eq!(client.run("SCOPE NOFORWARD"), Reply::ok());
    assert_eq!(client.run("GET bill:awaited"), Reply::bulk("1"));
    let misdirected = format!("MISDIRECTED writer is 127.0.0.1:{}", members.port(A));
    assert_eq!(client.run("SET bill:x 1").error(), misdirected);

    // What a client sends before it closes still runs.
    members
        .connect(C)
        .send(&request(&["SET", "auth:last", "1"]))
        .unwrap();
    members.await_reply(B, "GET auth:last", |reply| *reply == Reply::bulk("1"));
}

#[test]
fn transactions_watches_and_blocking_commands_work_at_the_writer() {
    let members = start();
    let (mut client, mut other) = (members.connect(C), members.connect(B));
    let done = Reply::Array(vec![Reply::Integer(1), Reply::bulk("1")]);
    assert_eq!(
        transaction(&mut client, &["INCR bill:t", "GET bill:t"]),
        done
    );
    for other in [
        "INCR own:t",
        "GET auth:t",
        "FLUSHALL",
        "DBSIZE",
        "CLIENT ID",
    ] {
        let reply = transaction(&mut client, &["INCR bill:t", other]);
        assert!(reply.error().contains("CROSSSCOPE"), "{other}");
    }

    client.run("WATCH bill:t");
    other.run("INCR bill:t");
    assert_eq!(transaction(&mut client, &["INCR bill:t"]), Reply::Null);
    client.run("WATCH bill:t");
    client.run("UNWATCH");
    other.run("INCR bill:t");
    assert_eq!(
        transaction(&mut client, &["INCR bill:t"]).items(),
        [Reply::Integer(4)]
    );
    for line in ["INCR own:t", "INCR auth:t"] {
        client.run("WATCH bill:t");
        assert!(
            transaction(&mut client, &[line])
                .error()
                .contains("CROSSSCOPE")
        );
    }
    let mut direct = members.connect(C);
    direct.run("WATCH bill:t");
    direct.run("SCOPE NOFORWARD");
    assert_eq!(transaction(&mut direct, &["INCR own:t"]), Reply::Null);
    assert_eq!(client.run("EXISTS own:t"), Reply::Integer(0));

    // A client that has left takes no element.
    let mut gone = members.connect(C);
    gone.send(b"BLPOP bill:jobs 0\r\n").unwrap();
    await_blocked(&members, A, 1);
    drop(gone);
    await_blocked(&members, A, 0);
    client
        .send(b"BLPOP bill:jobs 0\r\nSET own:after 1\r\n")
        .unwrap();
    await_blocked(&members, A, 1);
    assert_eq!(other.run("EXISTS own:after"), Reply::Integer(0));
    other.run("RPUSH bill:jobs one");
    assert_eq!(client.read().unwrap().items(), bulks(&["bill:jobs", "one"]));
    assert_eq!(client.read().unwrap(), Reply::ok());

    // A watch does not survive a move: the client tries again, at the new writer.
    client.run("WATCH bill:t");
    members.write(A, "MOVE-SCOPE bill: a b");
    members.write(C, "SET bill:moved 1");
    // The table still names `b`, which would be a second hop.
    members.write(B, "MOVE-SCOPE auth: b a");
    members.write(C, "SET auth:moved 1");
    assert_eq!(transaction(&mut client, &["INCR bill:t"]), Reply::Null);
}

#[test]
fn a_read_of_two_writers_keys_is_refused_unless_stale_copies_are_asked_for() {
    let members = start();
    let mut client = members.connect(C);
    let read = "MGET bill:first own:first";
    assert!(client.run(read).error().starts_with("CROSSSCOPE"));
    assert_eq!(client.run("READONLY"), Reply::ok());
    assert_eq!(client.run(read).items(), bulks(&["1", "1"]));
}

#[test]
fn a_write_with_an_unknown_outcome_is_not_sent_again() {
    let members = start();
    let (mut client, mut watcher) = (members.connect(C), members.connect(C));
    assert_eq!(client.run("INCR bill:n"), Reply::Integer(1));
    assert_eq!(client.run("WAIT 2 0"), Reply::Integer(2));
    assert_eq!(watcher.run("WATCH bill:n"), Reply::ok());
    members.signal(A, Signal::STOP);
    assert!(
        client
            .run("INCR bill:n")
            .error()
            .ends_with("may or may not have run")
    );
    members.write(C, "SET bill:again 1");
    assert_eq!(client.run("INCR bill:n"), Reply::Integer(2));
    assert_eq!(transaction(&mut watcher, &["INCR bill:n"]), Reply::Null);
    members.signal(A, Signal::CONT);
    members.await_copy(A, "bill:", "standby");
    // It closes its connections when it learns of the new primary.
    members.await_reply(A, "GET bill:n", |reply| {
        assert_eq!(*reply, Reply::bulk("2"));
        true
    });
}

#[test]
fn a_forwarding_member_waits_out_a_move_for_its_client() {
    let members = start();
    let is_over = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        for member in [A, B, C] {
            let (mut client, is_over) = (members.connect(member), &is_over);
            scope.spawn(move || {
                let lines = vec![format!("INCR bill:n{member}"); 20];
                let mut counts = 1..;
                while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                    for (reply, count) in pipeline(&mut client, &lines).iter().zip(&mut counts) {
                        assert_eq!(*reply, Reply::Integer(count));
                    }
                }
            });
        }
        let moves = [(A, "a b"), (B, "b c"), (C, "c a")].map(|(source, names)| {
            let (mut client, line) = (members.connect(source), format!("MOVE-SCOPE bill: {names}"));
            poll(|| (client.run(&line) == Reply::ok()).then_some(()))
        });
        is_over.store(true, std::sync::atomic::Ordering::Relaxed);
        assert_eq!(moves, [Some(()); 3]);
    });
}

#[test]
fn a_message_reaches_the_subscribers_of_all_members_once_and_in_order() {
    let members = start();
    let mut subscribers = [A, B, C].map(|member| members.connect(member));
    for subscriber in &mut subscribers {
        subscriber.run("SUBSCRIBE news");
    }
    for member in [A, B, C] {
        let texts: Vec<_> = (0..100)
            .map(|number| format!("{member}.{number}"))
            .collect();
        let lines: Vec<_> = texts
            .iter()
            .map(|text| format!("PUBLISH news {text}"))
            .collect();
        pipeline(&mut members.connect(member), &lines);
        for subscriber in &mut subscribers {
            for text in &texts {
                assert_eq!(
                    subscriber.read().unwrap().items(),
                    bulks(&["message", "news", text])
                );
            }
        }
    }
}

#[test]
fn function_libraries_reach_all_members_also_one_that_was_down() {
    let library = |name: &str, result: u32| {
        format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
        )
    };
    let mut members = start();
    let mut client = members.connect(B);
    for name in ["kept", "dropped"] {
        assert_eq!(
            client.ask(&["FUNCTION", "LOAD", &library(name, 1)]).text(),
            name
        );
    }
    assert_eq!(client.run("FCALL kept 1 bill:k"), Reply::Integer(1));
    members.await_reply(C, "FCALL dropped 0", |reply| *reply == Reply::Integer(1));
    // As a program does that loads its library on every member.
    assert_eq!(
        members
            .connect(C)
            .ask(&["FUNCTION", "LOAD", &library("kept", 1)])
            .text(),
        "kept"
    );

    // Each is deleted on a member that may not have it yet, often within the same millisecond.
    let mut other = members.connect(A);
    for name in (0..50).map(|number| format!("brief{number}")) {
        client.ask(&["FUNCTION", "LOAD", &library(&name, 1)]);
        assert_eq!(other.ask(&["FUNCTION", "DELETE", &name]), Reply::ok());
    }

    members.kill(C);
    client.ask(&["FUNCTION", "LOAD", "REPLACE", &library("kept", 2)]);
    assert_eq!(client.run("FUNCTION DELETE dropped"), Reply::ok());
    members.start_again(C);
    let assert_current = |members: &Members, member| {
        members.await_reply(member, "FCALL kept 0", |reply| *reply == Reply::Integer(2));
        members.await_reply(member, "FUNCTION LIST", |reply| reply.items().len() == 1);
    };
    for member in [C, A, B] {
        assert_current(&members, member);
    }
    for member in [A, B, C] {
        members.kill(member);
    }
    members.start_again(C);
    assert_current(&members, C);
}

#[test]
fn libraries_that_have_swapped_function_names_reach_a_member_that_was_down() {
    let mut members = start();
    let load = |members: &Members, library: &str, function: &str| {
        let code = format!(
            "#!lua name={library}\nredis.register_function('{function}', function() return '{library}' end)"
        );
        assert_eq!(
            members
                .connect(A)
                .ask(&["FUNCTION", "LOAD", "REPLACE", &code])
                .text(),
            library
        );
    };
    let await_call = |members: &Members, function: &str, library: &str| {
        members.await_reply(C, &format!("FCALL {function} 0"), |reply| {
            *reply == Reply::bulk(library)
        });
    };
    load(&members, "a", "f");
    load(&members, "b", "g");
    await_call(&members, "g", "b");
    members.kill(C);
    for (library, function) in [("a", "t"), ("b", "f"), ("a", "g")] {
        load(&members, library, function);
    }
    members.start_again(C);
    await_call(&members, "f", "b");
    await_call(&members, "g", "a");
}

#[test]
fn own_keys_run_in_batches_between_forwarded_ones() {
    let members = start();
    let mut client = members.connect(B);
    let key = |n| format!("{}:{}", if n % 64 < 60 { "auth" } else { "own" }, n % 64);
    let requests: Vec<_> = (0..128).flat_map(|n| request(&["INCR", &key(n)])).collect();
    for n in 0..1024 {
        if n % 128 == 0 {
            client.send(&requests).unwrap();
        }
        assert_eq!(client.read().unwrap(), Reply::Integer(1 + n / 64));
    }
    assert!(client.run("WAIT 0 0").error().starts_with("CROSSSCOPE"));
    let stats = client.run("INFO stats").text();
    assert!(stats.contains("requests_batched:") && !stats.contains("requests_batched:0"));
}

#[test]
fn a_watch_at_the_writer_fails_when_its_scope_moves_and_a_retry_succeeds() {
    let members = start();
    let mut client = members.connect(A);
    client.run("WATCH bill:t");
    members.write(A, "MOVE-SCOPE bill: a b");
    members.write(A, "SET bill:moved 1");
    assert_eq!(transaction(&mut client, &["INCR bill:t"]), Reply::Null);
    client.run("WATCH bill:t");
    assert_eq!(
        transaction(&mut client, &["INCR bill:t"]).items(),
        [Reply::Integer(1)]
    );
}

#[test]
fn a_watched_transaction_is_misdirected_while_its_writer_is_down() {
    let mut members = start();
    members.kill(B);
    // A change of primary would close the client's connection.
    members.write(C, "SET first 2");
    members.await_reply(C, "INFO replication", |reply| {
        reply.text().contains("scopes_down:b")
    });
    let mut client = members.connect(C);
    poll(|| (client.run("WATCH auth:t") == Reply::ok()).then_some(())).expect("it watches here");
    let reply = transaction(&mut client, &["INCR auth:t"]);
    assert!(reply.error().contains("MISDIRECTED"), "{reply:?}");
    client.run("WATCH auth:t");
    let reply = transaction(&mut client, &["INCR own:t"]);
    assert!(reply.error().contains("CROSSSCOPE"), "{reply:?}");
}

#[test]
fn a_member_without_a_copy_forwards_reads_to_any_that_has_one() {
    // The scope has no fallback, so it gets no other writer. `b` follows it as a reader.
    let scopes = ("bill:=a, own:=c", "forward = true");
    let mut members = Members::start_with_scopes(3, 1, scopes, "");
    members.write(C, "SET bill:1 v");
    members.await_copy(B, "bill:", "complete");
    members.await_reply(A, "INFO replication", |reply| {
        reply.text().contains("scope_follower_lag:0")
    });
    let mut client = members.connect(C);
    assert_eq!(client.run("READONLY"), Reply::ok());
    assert_eq!(client.run("GET bill:1"), Reply::bulk("v"));
    members.kill(A);
    members.await_reply(C, "GET bill:1", |reply| *reply == Reply::bulk("v"));
}
