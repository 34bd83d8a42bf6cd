//! Flushes and swaps on members with scopes, as real processes.

use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// `a` writes `bill:` and `x:`, `b` writes a scope within the first, and `c` reads all.
fn start() -> Members {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b, x:=a|b, bill:eu:=b|a", ""), "");
    for (writer, key) in [(A, "bill:1"), (A, "x:1"), (B, "bill:eu:1")] {
        members.write(writer, &format!("SET {key} v"));
    }
    await_size(&members, 3);
    members
}

fn await_size(members: &Members, keys: i64) {
    for member in [A, B, C] {
        members.await_reply(member, "DBSIZE", |reply| *reply == Reply::Integer(keys));
    }
}

#[test]
fn a_swap_of_two_scopes_is_applied_once_to_each_and_survives_restarts() {
    let mut members = start();
    members.write(A, "SWAPDB 0 1");
    await_size(&members, 1);
    let digest = members.connect(A).run("DEBUG DIGEST");
    for member in [C, A] {
        members.kill(member);
        members.start_again(member);
        members.await_reply(member, "DEBUG DIGEST", |reply| *reply == digest);
    }
}

#[test]
fn a_flush_hits_only_the_watches_on_its_scopes() {
    let members = start();
    let watches = [
        (A, "bill:1"),
        (A, "bill:eu:1"),
        (B, "bill:eu:1"),
        (C, "bill:1"),
    ];
    let clients = watches.map(|(member, key)| {
        let mut client = members.connect(member);
        assert_eq!(client.run(&format!("WATCH {key}")), Reply::ok());
        (client, key)
    });
    members.write(A, "FLUSHALL LOCAL");
    await_size(&members, 1);
    for (mut client, key) in clients {
        client.run("MULTI");
        let has_run = client.run("EXEC") == Reply::Array(Vec::new());
        assert_eq!(has_run, key == "bill:eu:1", "{key}");
    }
}

#[test]
fn a_flush_that_would_spare_a_scope_is_refused_unless_it_is_local() {
    let members = start();
    members.write(members.writer_of("other"), "SET other v");
    await_size(&members, 4);
    for member in [A, B, C] {
        let mut client = members.connect(member);
        for line in [
            "FLUSHALL",
            "FLUSHDB",
            "FLUSHALL ASYNC",
            "EVAL return(redis.call('flushdb')) 0",
        ] {
            let reply = client.run(line);
            assert!(
                reply.error().contains("LOCAL to each writer"),
                "{line}: {reply:?}"
            );
        }
        client.run("MULTI");
        client.run("FLUSHALL");
        assert!(client.run("EXEC").error().starts_with("EXECABORT"));
    }
    await_size(&members, 4);
    for member in [A, B, C] {
        members.write(member, "FLUSHDB SYNC LOCAL");
    }
    await_size(&members, 0);
}

#[test]
fn the_writer_of_all_scopes_flushes_them() {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b", ""), "");
    members.write(A, "SET bill:1 v");
    let primary = members.writer_of("other");
    members.write(primary, "SET other v");
    if primary != A {
        members.write(A, &format!("MOVE-SCOPE bill: a {}", Members::name(primary)));
    }
    members.write(primary, "FLUSHALL");
    await_size(&members, 0);
}
