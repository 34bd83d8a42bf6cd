//! The replication of scopes, as real processes: fallbacks and readers follow, and only a member with the keys takes over.

mod limits;
mod scripts;

use kevy_tests::connection::request;
use kevy_tests::members::{ASYNCHRONOUS, Members};
use kevy_tests::process::{self, Signal};
use kevy_tests::reply::Reply;
use std::fs;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;

const ONE_FOLLOWER: &str = "min_replicas_to_write = 1\n";
const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";

/// `a` writes `bill:`, `b` is its fallback, and `c` is a reader.
fn start(cluster: &str, config: &str) -> Members {
    let members = Members::start_with_scopes(3, 2, ("bill:=a|b", cluster), config);
    members.write(A, "SET bill:first 1");
    members.await_copy(B, "bill:", "standby");
    members.await_copy(C, "bill:", "complete");
    members
}

fn await_value(members: &Members, index: usize, key: &str, value: &str) {
    members.await_reply(index, &format!("GET {key}"), |reply| {
        *reply == Reply::bulk(value)
    });
}

fn await_vacancy(members: &Members, index: usize, prefix: &str) {
    members.await_reply(index, &format!("SET {prefix}never v"), |reply| {
        assert_ne!(*reply, Reply::ok(), "it writes without the keys");
        reply
            .error()
            .starts_with("NOREPLICAS this member lacks keys")
    });
}

fn writer_is(members: &Members, index: usize) -> Reply {
    Reply::Error(format!(
        "MISDIRECTED writer is 127.0.0.1:{}",
        members.port(index)
    ))
}

#[test]
fn members_follow_several_writers_whatever_their_shard_counts() {
    let mut members = Members::new(4, 3, "");
    members.set_scopes("bill:=a|b, auth:=c|b, x:=b", "");
    for (index, threads) in [(A, 3), (B, 2), (C, 1), (D, 3)] {
        members.set_threads(index, threads);
    }
    let members = members.start_all();
    members.write(A, "MSET bill:1 a bill:2 b bill:3 c");
    members.write(B, "SET x:1 own");
    members.write(C, "SET auth:1 d PX 10000000");
    let mut a = members.connect(A);
    a.run("RPUSH bill:list 1 2 3");
    a.run("RENAME bill:list bill:renamed");
    assert_eq!(a.run("WAIT 2 0"), Reply::Integer(2));
    assert_eq!(a.run("WAIT 3 1"), Reply::Integer(2));
    assert_eq!(a.run("WAITAOF 1 2 0").items(), [1, 2].map(Reply::Integer));
    for follower in [B, D] {
        await_value(&members, follower, "auth:1", "d");
        await_value(&members, follower, "x:1", "own");
        let mut client = members.connect(follower);
        assert_eq!(
            client.run("MGET bill:1 bill:3 auth:1").items(),
            ["a", "c", "d"].map(Reply::bulk)
        );
        assert_eq!(client.run("LLEN bill:renamed"), Reply::Integer(3));
        assert_eq!(
            client.run("PEXPIRETIME auth:1"),
            members.connect(C).run("PEXPIRETIME auth:1")
        );
        assert_eq!(client.run("DEL bill:1"), writer_is(&members, A));
    }
    assert_eq!(members.connect(C).run("GET bill:1"), writer_is(&members, A));
    // A local flush concerns the scopes that a member writes, on their followers too.
    members.write(B, "FLUSHALL LOCAL");
    members.await_reply(D, "EXISTS x:1", |reply| *reply == Reply::Integer(0));
    assert_eq!(
        members.connect(B).run("EXISTS bill:1 auth:1"),
        Reply::Integer(2)
    );
    // Keys expire at their writer, which tells its followers.
    a.run("PEXPIRE bill:1 1");
    members.await_reply(D, "DBSIZE", |reply| *reply == Reply::Integer(4));
}

#[test]
fn a_scope_has_its_prefix_in_every_database() {
    let mut members = start("forward = true", "");
    members.kill(C);
    members.wipe(C);
    let mut client = members.connect(B);
    let fields: Vec<String> = (0..20_000).map(|field| format!("{field} value")).collect();
    for database in [2, 5, 9] {
        client.run(&format!("SELECT {database}"));
        assert_eq!(
            client.run(&format!("SET bill:which {database}")),
            Reply::ok()
        );
    }
    let fill = format!("HSET bill:large {}", fields.join(" "));
    assert_eq!(client.run(&fill), Reply::Integer(20_000));
    assert_eq!(client.run("MOVE bill:large 5"), Reply::Integer(1));
    let mut writer = members.connect(A);
    for line in ["SWAPDB 0 5", "SELECT 9", "FLUSHDB LOCAL"] {
        assert_eq!(writer.run(line), Reply::ok(), "{line}");
    }
    members.start_again(C);
    let digest = writer.run("DEBUG DIGEST");
    for follower in [B, C] {
        members.await_reply(follower, "DEBUG DIGEST", |reply| *reply == digest);
    }
    for (database, value) in [
        (0, Reply::bulk("5")),
        (2, Reply::bulk("2")),
        (9, Reply::Null),
    ] {
        client.run(&format!("SELECT {database}"));
        assert_eq!(client.run("GET bill:which"), value, "{database}");
    }
    assert_eq!(
        members.connect(C).run("HLEN bill:large"),
        Reply::Integer(20_000)
    );
}

#[test]
fn the_setting_follow_chooses_what_a_member_reads() {
    let mut members = start("", "");
    members.kill(C);
    members.set_scopes("bill:=a|b", "follow = \"none\"");
    members.start_again(C);
    members.await_reply(C, "DBSIZE", |reply| *reply == Reply::Integer(0));
    assert_eq!(
        members.connect(C).run("GET bill:first"),
        writer_is(&members, A)
    );
}

#[test]
fn a_fallback_that_missed_acknowledged_writes_takes_over_only_with_them() {
    let mut members = start("", ONE_FOLLOWER);
    members.kill(B);
    members.write(A, "SET bill:missed 1");
    members.kill(A);
    members.start_again(B);
    members.write(B, "SET bill:after 1");
    assert_eq!(members.connect(B).run("GET bill:missed"), Reply::bulk("1"));
    let refused = members.connect(C).run("SCOPE TAKEOVER bill:");
    assert!(
        refused.error().contains("'b' is up and has all keys"),
        "{refused:?}"
    );
}

#[test]
fn a_writer_without_its_disk_cannot_be_made_to_erase_the_last_copy() {
    let mut members = Members::start_with_scopes(3, 2, ("auth:=b, own:=a", ""), "");
    members.write(B, "SET auth:1 v");
    await_value(&members, C, "auth:1", "v");
    members.kill(C);
    members.write(B, "SET auth:2 v");
    // The in-sync set of the next term lacks the reader.
    members.kill(B);
    members.start_again(B);
    members.write(B, "SET auth:3 v");
    members.kill(B);
    members.wipe(B);
    members.start_again(B);
    members.start_again(C);
    await_vacancy(&members, B, "auth:");
    let refused = members.connect(B).run("SCOPE TAKEOVER auth:");
    assert!(
        refused.error().contains("'c' has a more recent copy"),
        "{refused:?}"
    );
    members.write(C, "SCOPE TAKEOVER auth:");
    await_value(&members, B, "auth:1", "v");
}

#[test]
fn a_stale_reader_does_not_win_when_the_writer_and_its_standby_lose_their_positions() {
    let mut members = start("", ONE_FOLLOWER);
    members.write(A, "SET bill:shared 1");
    await_value(&members, C, "bill:shared", "1");
    members.kill(C);
    for index in [A, B] {
        let is_noticed = || {
            members.write(A, "SET bill:missed 1");
            members
                .words(index)
                .contains("Member c is down")
                .then_some(())
        };
        process::poll(is_noticed).unwrap();
    }
    for index in [A, B] {
        members.kill(index);
        let config = kevy_embedded::Config::default().with_persist(members.directory(index));
        kevy_embedded::Store::open(config)
            .unwrap()
            .set(b"bill:outside", b"1")
            .unwrap();
    }
    let members = members.start_all();
    members.await_reply(A, "INFO", |reply| {
        !reply.text().contains("scopes_starting:1")
    });
    await_vacancy(&members, A, "bill:");
    members.await_reply(C, "INFO members", |reply| {
        reply.text().matches("up=1").count() == 3
    });
    let refused = members.connect(C).run("SCOPE TAKEOVER bill:");
    assert!(
        refused.error().contains("'a' has a more recent copy"),
        "{refused:?}"
    );
    members.write(A, "SCOPE TAKEOVER bill:");
    for index in [A, B, C] {
        await_value(&members, index, "bill:missed", "1");
    }
}

#[test]
fn min_replicas_to_write_counts_the_followers_of_each_scope() {
    let scopes = "bill:=a|b, alone:=a, x:=b, y:=c";
    let mut members = Members::start_with_scopes(3, 2, (scopes, ""), ONE_FOLLOWER);
    members.write(A, "SET bill:1 v");
    assert_eq!(members.connect(B).run("GET bill:1"), Reply::bulk("v"));
    members.await_reply(A, "SET alone:1 v", |reply| reply.error() == NO_REPLICAS);
    members.kill(B);
    members.await_reply(A, "DEL bill:none", |reply| {
        *reply == Reply::Error(NO_REPLICAS.into())
    });
    assert_eq!(members.connect(A).run("GET bill:1"), Reply::bulk("v"));
}

#[test]
fn a_returning_writer_saves_the_writes_that_were_not_replicated() {
    let mut members = start("handback = \"auto\"", ASYNCHRONOUS);
    members.write(A, "MSET bill:same 1 bill:changed old");
    // These are sent, compared and saved in pieces.
    let fill = "for n = 1, 20000 do for _, key in ipairs(KEYS) do redis.call('HSET', key, n, 'value') end end";
    let mut a = members.connect(A);
    let filled = a.ask(&["EVAL", fill, "2", "bill:large-same", "bill:large-changed"]);
    assert_eq!(filled, Reply::Null);
    assert_eq!(a.run("WAIT 2 0"), Reply::Integer(2));
    // The fallback would fetch the writes from the reader. The lease outlasts both.
    members.kill(B);
    members.kill(C);
    members.write(A, "MSET bill:changed tail bill:new tail");
    assert_eq!(a.run("COPY bill:same bill:same DB 3"), Reply::Integer(1));
    assert_eq!(
        members.connect(A).run("HSET bill:large-changed last tail"),
        Reply::Integer(1)
    );
    members.kill(A);
    members.start_again(B);
    members.start_again(C);
    members.write(B, "SET bill:meanwhile 1");
    members.start_again(A);
    members.write(A, "SET bill:back 1");
    let values = members
        .connect(A)
        .run("MGET bill:same bill:changed bill:meanwhile bill:new");
    assert_eq!(
        values.items(),
        [
            Reply::bulk("1"),
            Reply::bulk("old"),
            Reply::bulk("1"),
            Reply::Null
        ]
    );
    let saved = members.unreplicated(A);
    assert!(
        saved.contains("SET bill:changed tail") && saved.contains("SET bill:new tail"),
        "{saved}"
    );
    assert!(
        saved.contains("SELECT 3 SET bill:same 1 SELECT 0"),
        "{saved}"
    );
    assert!(saved.contains(" last tail") && !saved.contains("bill:large-same"));
    assert_eq!(saved.matches(" value").count(), 20_000);
    for key in ["bill:large-same", "bill:large-changed"] {
        assert_eq!(
            members.connect(A).run(&format!("HLEN {key}")),
            Reply::Integer(20_000)
        );
    }
    assert_eq!(
        members.info(A, "scope_unreplicated_keys").as_deref(),
        Some("4")
    );
    assert!(
        members
            .words(A)
            .contains("4 keys of scope 'bill:' had writes"),
        "{}",
        members.words(A)
    );
}

#[test]
fn a_writer_that_lost_its_disk_gets_the_scope_from_its_fallback() {
    let mut members = start("", "");
    members.kill(A);
    members.wipe(A);
    members.start_again(A);
    members.await_reply(A, "GET bill:first", |reply| {
        assert_ne!(*reply, Reply::Null, "it serves the scope empty");
        *reply == Reply::bulk("1")
    });
    members.write(A, "SET bill:back 1");
    assert_eq!(members.connect(A).run("GET bill:first"), Reply::bulk("1"));
}

#[test]
fn a_copied_directory_brings_one_scope_and_the_others_are_fetched_or_refused() {
    let scopes = "bill:=a|b, auth:=a|c, alone:=a, x:=b, y:=c";
    let mut members = Members::start_with_scopes(3, 2, (scopes, ""), "");
    members.write(A, "MSET bill:1 v auth:1 v alone:1 v");
    members.write(B, "SET x:1 v");
    members.await_copy(B, "bill:", "standby");
    members.await_copy(C, "auth:", "standby");
    members.signal(A, Signal::TERM);
    members.await_exit(A);
    members.write(B, "SET bill:2 v");
    members.wipe(A);
    for file in fs::read_dir(members.directory(B))
        .expect("a directory")
        .flatten()
    {
        fs::copy(file.path(), members.directory(A).join(file.file_name())).expect("a copy");
    }
    members.start_again(A);
    members.write(A, "MSET bill:3 v auth:3 v");
    let mut a = members.connect(A);
    assert_eq!(a.run("EXISTS bill:1 bill:2 auth:1"), Reply::Integer(3));
    await_vacancy(&members, A, "alone:");
    assert!(a.run("GET alone:1").error().starts_with("NOREPLICAS"));
    members.await_reply(A, "KEYS x:*", |reply| reply.items().is_empty());
    assert_eq!(members.connect(B).run("GET x:1"), Reply::bulk("v"));
    assert_eq!(a.run("SCOPE TAKEOVER alone:"), Reply::ok());
    members.write(A, "SET alone:2 v");
}

#[test]
fn a_stopped_writer_hands_over_and_gets_its_scope_back() {
    let mut members = Members::start_with_scopes(3, 2, ("bill:=a|b", "handback = \"auto\""), "");
    members.write(A, "SET bill:n 0");
    members.await_copy(B, "bill:", "standby");
    members.await_reply(A, "INFO replication", |reply| {
        reply.text().contains("bill:=b@standby")
    });
    assert_eq!(
        members.connect(A).run("FAILOVER ABORT").error(),
        "ERR No failover in progress."
    );
    members.write(A, "SET bill:n 1");
    members.signal(A, Signal::TERM);
    assert!(
        members
            .await_exit(A)
            .contains("Leaving scope 'bill:' to a standby")
    );
    members.write(B, "SET bill:n 2 IFEQ 1");
    members.start_again(A);
    members.write(A, "SET bill:n 3 IFEQ 2");
    assert_eq!(members.connect(A).run("GET bill:n"), Reply::bulk("3"));
    assert_eq!(members.unreplicated(A), "");
}

#[test]
fn keys_under_no_scope_belong_to_an_elected_primary() {
    let mut members = start("", ONE_FOLLOWER);
    let first = members.writer_of("other");
    let follower = (first + 1) % 3;
    await_value(&members, follower, "other", "probe");
    assert_eq!(
        members.connect(follower).run("SET other v"),
        writer_is(&members, first)
    );
    assert_eq!(
        members.info(follower, "scopes_primary"),
        Some(Members::name(first).into())
    );
    let failover = format!("FAILOVER TO 127.0.0.1 {}", members.port(follower));
    members.write(first, &failover);
    members.write(follower, "SET kept 1");
    for index in (0..3).filter(|index| *index != follower) {
        let is_standby = || {
            members
                .info(index, "scopes_primary_copy")
                .filter(|copy| copy == "standby")
        };
        assert!(
            process::poll(is_standby).is_some(),
            "{}",
            members.words(index)
        );
    }
    members.kill(follower);
    let elected = members.writer_of("other");
    assert_eq!(members.connect(elected).run("GET kept"), Reply::bulk("1"));
}

#[test]
fn writes_go_on_while_a_move_copies_and_an_abort_leaves_nothing() {
    let members = Members::start_with_scopes(3, 2, ("bill:=a, x:=b", ""), "");
    members.write(A, "SET bill:1 v");
    members.write(B, "SET x:1 v");
    members.signal(B, Signal::STOP);
    let mut mover = members.connect(A);
    mover
        .send(&request(&["MOVE-SCOPE", "bill:", "a", "b"]))
        .expect("a connection");
    members.await_reply(A, "MOVE-SCOPE bill: STATUS", |reply| {
        *reply.at("state") != Reply::bulk("none")
    });
    let mut a = members.connect(A);
    assert_eq!(a.run("SET bill:2 v"), Reply::ok());
    // On a slow machine the target is taken for down first, which ends the move as well.
    a.run("MOVE-SCOPE bill: ABORT");
    assert!(
        mover
            .read()
            .expect("a reply")
            .error()
            .contains("was not moved")
    );
    assert_eq!(
        a.run("MOVE-SCOPE bill: STATUS").at("quiesced_ms"),
        &Reply::bulk("0")
    );
    members.signal(B, Signal::CONT);
    members.write(B, "SET x:2 v");
    members.await_reply(B, "KEYS bill:*", |reply| reply.items().is_empty());
    members.write(A, "MOVE-SCOPE bill: a b");
    assert_eq!(members.connect(B).run("INCR bill:n"), Reply::Integer(1));
    assert_eq!(
        a.run("MOVE-SCOPE bill: STATUS").at("keys"),
        &Reply::bulk("2")
    );
}

#[test]
fn a_sort_does_not_take_the_keys_of_another_member_for_missing() {
    let members = Members::start_with_scopes(3, 2, ("bill:=a, auth:=b", ""), "");
    members.write(A, "SET bill:1 own");
    members.write(B, "SET auth:1 foreign");
    let mut client = members.connect(A);
    client.run("RPUSH bill:list 1");
    assert_eq!(
        client.run("SORT bill:list GET bill:*").items(),
        [Reply::bulk("own")]
    );
    for line in ["SORT bill:list GET auth:*", "SORT_RO bill:list BY au*"] {
        let refusal =
            "CROSSSCOPE a pattern leads to keys of scope 'auth:', of which this member has no copy";
        assert_eq!(client.run(line).error(), refusal);
    }
}

#[test]
fn a_fallback_that_has_written_keeps_its_scope_when_all_members_crash() {
    let mut members = start("", "");
    members.kill(A);
    members.write(B, "SET bill:taken 1");
    members.start_again(A);
    members.await_copy(A, "bill:", "standby");
    [A, B, C].into_iter().for_each(|index| members.kill(index));
    [C, A, B]
        .into_iter()
        .for_each(|index| members.start_again(index));
    members.write(B, "SET bill:kept 1");
}
