//! Several writers by prefix, as real processes: who is told what, fallbacks, moves.
//!
//! `KEVY_SCOPE_KEYS` sets how many keys are moved (2,000).

use kevy_client::ReadWriteClient;
use kevy_tests::connection::{Connection, request};
use kevy_tests::counter::{Counter, assert_counted};
use kevy_tests::members::Members;
use kevy_tests::process;
use kevy_tests::reply::Reply;
use std::fs;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// More of the configuration: what is acknowledged is durable.
const ALWAYS: &str = "[persistence]\nappendfsync = \"always\"\n";
const SCOPES: &str = "bill:=a|b, auth:=c, x:=b, empty:=a";

fn start(shards: u16, cluster: &str) -> Members {
    let members = Members::start_with_scopes(3, shards, (SCOPES, cluster), ALWAYS);
    members.write(A, "SET bill:first 1");
    members.write(B, "SET x:first 1");
    members.write(C, "SET auth:first 1");
    members.await_copy(B, "bill:", "standby");
    members
}

fn keys() -> usize {
    let given = std::env::var("KEVY_SCOPE_KEYS").ok();
    given.map_or(2_000, |count| {
        count.parse().expect("KEVY_SCOPE_KEYS is a number")
    })
}

fn writer_is(members: &Members, index: usize) -> String {
    format!("MISDIRECTED writer is 127.0.0.1:{}", members.port(index))
}

#[test]
fn a_write_is_carried_out_by_the_writer_of_its_keys_alone() {
    let members = start(2, "");
    let mut a = members.connect(A);
    assert_eq!(a.run("SET auth:1 v").error(), writer_is(&members, C));
    assert_eq!(a.run("KEYS auth:*"), Reply::Array(vec![]));
    assert_eq!(a.run("DEL x:1 x:2 x:3").error(), writer_is(&members, B));
    assert_eq!(a.run("MSET bill:1 v bill:2 v bill:3 v"), Reply::ok());
    assert_eq!(
        a.run("MSET bill:1 v x:1 v auth:1 v").error(),
        "CROSSSCOPE Keys in request are written by different members: 'auth:' by c, 'bill:' by a, 'x:' by b"
    );
    // Blocking commands, scripts, transactions.
    assert_eq!(a.run("BLPOP x:list 0").error(), writer_is(&members, B));
    let script = "return redis.call('set', KEYS[1], 'v')";
    let refused = a.ask(&["EVAL", script, "1", "auth:1"]);
    assert!(
        refused.error().starts_with(&writer_is(&members, C)),
        "{refused:?}"
    );
    assert_eq!(a.ask(&["EVAL", script, "1", "bill:1"]), Reply::ok());
    assert_eq!(a.run("MULTI"), Reply::ok());
    assert_eq!(a.run("SET bill:4 v"), Reply::Simple("QUEUED".into()));
    assert_eq!(a.run("SET x:4 v").error(), writer_is(&members, B));
    assert!(a.run("EXEC").error().starts_with("EXECABORT"));
    assert_eq!(a.run("EXISTS bill:4"), Reply::Integer(0));
    // What is no member's part.
    assert!(
        a.run("REPLICAOF NO ONE")
            .error()
            .contains("[cluster] scopes")
    );
    let list = a.run("SCOPE LIST");
    assert_eq!(list.items().len(), 8, "{list:?}");
    assert_eq!(
        list.at("bill:").text(),
        "owner=a state=open term=0 writer=a fallback=b"
    );
    assert_eq!(
        list.at("x:").text(),
        format!(
            "owner=b state=elsewhere at=127.0.0.1:{} term=0 writer=b",
            members.port(B)
        )
    );
    assert_eq!(members.info(A, "scopes_open").as_deref(), Some("2"));
    assert_eq!(
        a.run("DEBUG POPULATE 10 bill").error(),
        "ERR DEBUG POPULATE is not available with [cluster] scopes"
    );
    // A script that is refused half-way must not look like a command that did nothing.
    let script = "redis.call('incr', KEYS[1]); return redis.call('incr', KEYS[2])";
    let half_way = a.ask(&["EVAL", script, "2", "bill:n", "x:n"]);
    assert!(
        half_way.error().starts_with("ERR the script was refused"),
        "{half_way:?}"
    );
    // A scope without keys moves, too.
    members.await_reply(A, "DEL empty:1", |reply| *reply == Reply::Integer(0));
    assert_eq!(a.run("MOVE-SCOPE empty: a b"), Reply::ok());
    members.await_reply(B, "SET empty:1 v", |reply| *reply == Reply::ok());
    assert_eq!(a.run("SET empty:2 v").error(), writer_is(&members, B));
}

#[test]
fn a_read_is_misdirected_on_a_member_without_the_scope() {
    let members = start(2, "");
    let mut a = members.connect(A);
    for line in [
        "GET auth:first",
        "EXISTS auth:first auth:2 auth:3 auth:4",
        "TTL auth:first",
        "XREAD BLOCK 0 STREAMS auth:log $",
    ] {
        assert_eq!(a.run(line).error(), writer_is(&members, C), "{line}");
    }
    assert_eq!(
        a.run("MGET bill:first auth:first").error(),
        "CROSSSCOPE Keys in request are written by different members: 'auth:' by c, 'bill:' by a"
    );
    let script = "return redis.call('get', KEYS[1])";
    let refused = a.ask(&["EVAL_RO", script, "1", "auth:first"]);
    assert!(
        refused.error().starts_with(&writer_is(&members, C)),
        "{refused:?}"
    );
    let unused = a.ask(&["EVAL_RO", script, "2", "bill:first", "auth:first"]);
    assert_eq!(unused, Reply::bulk("1"));
    assert_eq!(a.run("MULTI"), Reply::ok());
    assert_eq!(a.run("GET auth:first").error(), writer_is(&members, C));
    assert!(a.run("EXEC").error().starts_with("EXECABORT"));
    members.await_reply(A, "MGET bill:first empty:1 other", |reply| {
        *reply == Reply::Array(vec![Reply::bulk("1"), Reply::Null, Reply::Null])
    });
    assert_eq!(a.run("DBSIZE"), Reply::Integer(1));
}

#[test]
fn bad_moves_are_refused_and_change_nothing() {
    let mut members = start(2, "");
    let mut a = members.connect(A);
    for (line, told) in [
        ("MOVE-SCOPE nope: a b", "ERR there is no scope 'nope:'"),
        (
            "MOVE-SCOPE bill:x a b",
            "ERR 'bill:x' overlaps the scope 'bill:', and only whole scopes move",
        ),
        ("MOVE-SCOPE bill: a z", "ERR 'z' is not in peers"),
        ("MOVE-SCOPE bill: a a", "ERR source and target are the same"),
        (
            "MOVE-SCOPE bill: from c to b",
            "ERR MOVE-SCOPE runs on the current writer: ask 'c'",
        ),
        ("MOVE-SCOPE x: a c", "ERR the scope's writer is 'b'"),
        (
            "MOVE-SCOPE bill: ABORT",
            "ERR no move of 'bill:' from this server can be aborted",
        ),
        ("MOVE-SCOPE bill: from a to", "ERR syntax error"),
        ("MOVE-SCOPE-INGEST bill: nonsense", "ERR"),
    ] {
        let reply = a.run(line);
        assert!(reply.error().starts_with(told), "{line}: {reply:?}");
    }
    // A target that is down.
    members.kill(C);
    members.await_reply(A, "MOVE-SCOPE bill: a c", |reply| {
        reply.error().contains("'c' is down")
    });
    assert_eq!(a.run("SET bill:odd more"), Reply::ok());
    assert_eq!(a.run("GET bill:odd"), Reply::bulk("more"));
}

#[test]
fn a_key_that_lies_at_the_target_is_saved_and_replaced() {
    let mut members = start(2, "");
    let mut alone = Members::start_with_scopes(3, 2, ("bill:=c", ""), ALWAYS);
    alone.write(C, "SET bill:ready 1");
    alone.connect(C).run("RPUSH bill:odd 1");
    members.kill(C);
    alone.kill(C);
    copy_log(alone.directory(C), members.directory(C));
    members.start_again(C);
    members.write(A, "SET bill:odd text");
    members.await_reply(A, "MOVE-SCOPE bill: a c", |reply| *reply == Reply::ok());
    assert_eq!(
        members.connect(C).run("MGET bill:odd bill:ready").items(),
        [Reply::bulk("text"), Reply::Null]
    );
    let saved = members.unreplicated(C);
    assert!(
        saved.contains("RPUSH bill:odd 1") && saved.contains("SET bill:ready 1"),
        "{saved}"
    );
}

/// Copies a data directory but for what names its member.
fn copy_log(from: &std::path::Path, to: &std::path::Path) {
    for entry in fs::read_dir(to).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_file() {
            fs::remove_file(path).expect("a file that can be removed");
        }
    }
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let name = entry.file_name();
        let is_own = ["group.meta", "scopes.meta", "kevy.toml", "kevy.lock"]
            .iter()
            .any(|own| name == *own);
        if entry.path().is_file() && !is_own {
            fs::copy(entry.path(), to.join(name)).expect("a copy");
        }
    }
}

/// Writes values of all types, and gives their keys.
fn fill(client: &mut Connection) -> Vec<String> {
    let count = keys();
    let mut names = Vec::new();
    let mut batch = Vec::new();
    let mut asked = 0;
    for number in 0..count {
        let key = format!("bill:{number}");
        let lines = match number % 8 {
            0 => vec![format!("SET {key} value-of-{number}")],
            1 => vec![format!("RPUSH {key} 1 two 3.0 {number}")],
            2 => vec![format!("HSET {key} field {number} other value")],
            3 => vec![format!("SADD {key} 1 2 {number}")],
            4 => vec![format!("SADD {key} x y {number}")],
            5 => vec![format!("ZADD {key} 1.5 one -inf least {number} n")],
            6 => vec![format!("SET {key} v PX 10000000")],
            _ => vec![
                format!("XADD {key} 1-1 f v"),
                format!("XADD {key} 2-1 f w"),
                format!("XGROUP CREATE {key} g 0"),
                format!("XREADGROUP GROUP g consumer COUNT 1 STREAMS {key} >"),
            ],
        };
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            batch.extend(request(&words));
            asked += 1;
        }
        names.push(key);
        if asked > 500 || number + 1 == count {
            client
                .send(&std::mem::take(&mut batch))
                .expect("a connection");
            for _ in 0..std::mem::take(&mut asked) {
                let reply = client.read().expect("a reply");
                assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            }
        }
    }
    names
}

/// What is kept of these keys: value and deadline of each. Of streams also what waits in their groups.
fn state(client: &mut Connection, names: &[String]) -> Vec<(Reply, Reply, Reply)> {
    names
        .iter()
        .map(|name| {
            let pending = client.ask(&["XPENDING", name, "g"]);
            let has_group = !matches!(pending, Reply::Error(_));
            let pending = if has_group { pending } else { Reply::Null };
            let value = client.ask(&["DEBUG", "DIGEST-VALUE", name]);
            (value, client.ask(&["PEXPIRETIME", name]), pending)
        })
        .collect()
}

#[test]
fn a_scope_moves_with_all_its_keys_under_load() {
    let mut members = start(2, "");
    let names = fill(&mut members.connect(A));
    let before = state(&mut members.connect(A), &names);
    let counters =
        ["bill:count:1", "bill:count:2"].map(|key| (key, Counter::start(members.port(A), key)));
    for (_, counter) in &counters {
        counter.await_more(50);
    }
    let mut waiter = members.connect(A);
    let pop = request(&["BLPOP", "bill:queue", "0"]);
    waiter.send(&pop).expect("a connection");
    members.await_reply(A, "INFO clients", |reply| {
        reply.text().contains("blocked_clients:1\r\n")
    });
    let mut watcher = members.connect(A);
    watcher.run("WATCH bill:0");
    let moved = members.connect(A).run("MOVE-SCOPE bill: from a to c");
    assert_eq!(moved, Reply::ok(), "{}", members.words(A));
    let unblocked = waiter.read().expect("a reply");
    assert!(unblocked.error().starts_with("UNBLOCKED"), "{unblocked:?}");
    for (_, counter) in &counters {
        counter.await_more(50);
    }
    let status = members.connect(A).run("MOVE-SCOPE bill: STATUS");
    assert_eq!(status.at("state"), &Reply::bulk("moved"));
    let quiesced = status.at("quiesced_ms").text();
    println!("{} keys moved, writes waited {quiesced} ms", names.len());
    let counted = counters.map(|(key, counter)| (key, counter.end()));
    // The source knows its successor, and keeps nothing.
    let mut a = members.connect(A);
    assert_eq!(a.run("SET bill:0 v").error(), writer_is(&members, C));
    assert_eq!(a.run("GET bill:0").error(), writer_is(&members, C));
    members.await_reply(A, "DBSIZE", |reply| *reply == Reply::Integer(0));
    watcher.run("MULTI");
    watcher.run("PING");
    assert_eq!(watcher.run("EXEC"), Reply::Null);
    let holds = |members: &Members, term: u64| {
        let mut c = members.connect(C);
        assert_eq!(state(&mut c, &names), before);
        for (key, counted) in counted {
            assert_counted(&mut c, key, counted);
        }
        let list = c.run("SCOPE LIST").at("bill:").text();
        assert!(
            list.starts_with(&format!(
                "owner=c state=open term={term} writer=a fallback=b warning="
            )),
            "{list}"
        );
    };
    holds(&members, 1);
    // Both of them remember it.
    for index in [A, C] {
        members.kill(index);
        members.start_again(index);
    }
    members.await_reply(C, "SET bill:after 1", |reply| *reply == Reply::ok());
    holds(&members, 2);
    assert_eq!(
        members.connect(A).run("SET bill:0 v").error(),
        writer_is(&members, C)
    );
    // And it goes back.
    let back = members.connect(C).run("MOVE-SCOPE bill: from c to a");
    assert_eq!(back, Reply::ok(), "{}", members.words(C));
    members.await_reply(A, "SET bill:after 2", |reply| *reply == Reply::ok());
    assert_eq!(state(&mut members.connect(A), &names), before);
}

#[test]
fn a_crash_during_a_move_ends_before_or_after_it() {
    let mut members = start(2, "");
    let names = fill(&mut members.connect(A));
    let before = state(&mut members.connect(A), &names);
    let counter = Counter::start(members.port(A), "bill:count");
    for victim in [C, A, C, A] {
        counter.await_more(20);
        let owner = owner(&members);
        let (from, to) = if owner == A { ("a", "c") } else { ("c", "a") };
        let mut client = members.connect(owner);
        let line = format!("MOVE-SCOPE bill: {from} {to}");
        let words: Vec<&str> = line.split(' ').collect();
        client.send(&request(&words)).expect("a connection");
        // Somewhere on its way.
        let begun = process::poll(|| {
            let info = members.info(owner, "scope_move_state");
            (info.is_some() || members.info(owner, "scope_last_move").is_some()).then_some(())
        });
        assert!(begun.is_some());
        members.kill(victim);
        members.start_again(victim);
        counter.await_more(20);
    }
    let total = counter.end();
    // A move goes on when its target is back, and the old owner takes writes until its last step.
    let is_idle = |index| members.info(index, "scope_move_state").is_none();
    process::poll(|| (is_idle(A) && is_idle(C)).then_some(())).expect("the move ends");
    let owner = owner(&members);
    let mut client = members.connect(owner);
    assert_eq!(state(&mut client, &names), before);
    assert_counted(&mut client, "bill:count", total);
}

/// Who writes `bill:` now.
fn owner(members: &Members) -> usize {
    let found = process::poll(|| {
        [A, C].into_iter().find(|index| {
            let reply = members.connect(*index).run("SET bill:owner v");
            reply == Reply::ok()
        })
    });
    found.unwrap_or_else(|| panic!("nobody writes: {} {}", members.words(A), members.words(C)))
}

#[test]
fn a_fallback_that_wrote_nothing_steps_aside() {
    let mut members = start(1, "");
    members.kill(A);
    // It has taken over as soon as it says so; nobody writes.
    members.await_reply(B, "SCOPE LIST", |reply| {
        reply.at("bill:").text().contains("state=taken over")
    });
    assert_eq!(
        members.connect(C).run("SET bill:1 v").error(),
        writer_is(&members, B)
    );
    members.start_again(A);
    members.await_reply(A, "SET bill:1 back", |reply| *reply == Reply::ok());
    assert_eq!(members.connect(A).run("GET bill:first"), Reply::bulk("1"));
    members.await_reply(B, "SET bill:1 v", |reply| {
        *reply == Reply::Error(writer_is(&members, A))
    });
}

#[test]
fn a_fallback_that_has_taken_over_accepts_its_first_write() {
    for request in ["SET bill:1 v", "FLUSHALL LOCAL"] {
        let mut members = start(2, "");
        members.kill(A);
        members.await_reply(B, "SCOPE LIST", |reply| {
            reply.at("bill:").text().contains("state=taken over")
        });
        members.writer_of("unscoped");
        assert_eq!(members.connect(B).run(request), Reply::ok());
    }
}

#[test]
fn a_fallback_that_wrote_keeps_the_scope_until_it_is_handed_back() {
    let mut members = start(1, "");
    // A client that knows C alone goes where the scope is written, for reads too.
    let address = ("127.0.0.1", members.port(C));
    let mut client = ReadWriteClient::connect(address, &[]).expect("a client");
    let first = client.get(b"bill:first").expect("a read");
    assert_eq!(first, Some(b"1".to_vec()));
    members.kill(A);
    members.await_reply(B, "SET bill:1 fallback", |reply| *reply == Reply::ok());
    let written = process::poll(|| client.set(b"bill:client", b"2").ok());
    assert!(written.is_some(), "the client has not found the fallback");
    let found = client.get(b"bill:1").expect("a read");
    assert_eq!(found, Some(b"fallback".to_vec()));
    members.start_again(A);
    members.await_reply(A, "SET bill:1 old", |reply| {
        *reply == Reply::Error(writer_is(&members, B))
    });
    // It answers reads only once it follows the fallback.
    members.await_reply(A, "GET bill:1", |reply| {
        assert_ne!(*reply, Reply::Null);
        *reply == Reply::bulk("fallback")
    });
    assert_eq!(members.connect(B).run("SET bill:2 fallback"), Reply::ok());
    // The manual procedure: stop, copy, start. The fallback then moves it.
    members.kill(A);
    let (from, to) = (
        members.directory(B).to_owned(),
        members.directory(A).to_owned(),
    );
    copy_log(&from, &to);
    fs::copy(from.join("scopes.meta"), to.join("scopes.meta")).expect("a copy");
    members.start_again(A);
    members.await_reply(A, "SET bill:3 writer", |reply| *reply == Reply::ok());
    let mut a = members.connect(A);
    assert_eq!(
        a.run("MGET bill:first bill:1 bill:2").items(),
        ["1", "fallback", "fallback"].map(Reply::bulk)
    );
    members.await_reply(B, "SET bill:1 v", |reply| {
        *reply == Reply::Error(writer_is(&members, A))
    });
}

#[test]
fn a_fallback_hands_back_by_itself_if_it_is_to() {
    let mut members = start(2, "handback = \"auto\"\n");
    members.kill(A);
    members.await_reply(B, "SET bill:1 fallback", |reply| *reply == Reply::ok());
    members.start_again(A);
    members.await_reply(A, "SET bill:2 writer", |reply| *reply == Reply::ok());
    let mut a = members.connect(A);
    assert_eq!(
        a.run("MGET bill:first bill:1").items(),
        ["1", "fallback"].map(Reply::bulk)
    );
}

#[test]
fn a_writer_without_a_majority_is_fenced_and_its_client_follows_the_next_one() {
    let mut members = start(1, "");
    let address = ("127.0.0.1", members.port(A));
    let mut client = ReadWriteClient::connect(address, &[]).expect("a client");
    client.set(b"bill:rw", b"1").expect("a write");
    client
        .set(b"x:rw", b"1")
        .expect("a write that is sent to its writer");
    members.kill(B);
    members.kill(C);
    members.await_reply(A, "SET bill:1 v", |reply| {
        *reply == Reply::Error("NOREPLICAS primary lost quorum; writes fenced".into())
    });
    let read = members.connect(A).run("GET bill:first");
    assert!(read.error().starts_with("MASTERDOWN"));
    members.start_again(B);
    members.await_reply(A, "SET bill:1 v", |reply| *reply == Reply::ok());
}
