//! A member is ready only with a whole copy, and a planned stop does not take the last one away silently.

use super::{await_members, await_status, await_value, stop};
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;

const REPLICATED: &str = "min_replicas_to_write = 1";
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

fn await_all_ready(members: &Members, count: usize) {
    (0..count).for_each(|index| members.await_readiness(index, "ready"));
}

/// Three members with a key in and one outside the scope that they may have.
fn start(scopes: Option<&str>, hosts: usize) -> Members {
    let mut members = Members::new(hosts, 2, REPLICATED);
    members.set_peers("abc");
    scopes.inspect(|scopes| members.set_scopes(scopes, "follow = \"*\""));
    (0..3).for_each(|index| members.start_again(index));
    for key in ["bill:1", "other"] {
        members.writer_of(key);
    }
    await_all_ready(&members, 3);
    members
}

fn assert_has_keys(members: &Members, index: usize) {
    let reply = members.connect(index).run("MGET bill:1 other");
    assert_eq!(reply.items(), [Reply::bulk("probe"), Reply::bulk("probe")]);
}

fn replace_all(scopes: Option<&str>) {
    let mut members = start(scopes, 3);
    for index in 0..3 {
        stop(&mut members, index);
        members.wipe(index);
        members.start_again(index);
        await_all_ready(&members, 3);
        assert_has_keys(&members, index);
    }
}

#[test]
fn members_that_are_replaced_as_soon_as_all_are_ready_keep_every_key() {
    replace_all(None);
}

#[test]
fn members_with_scopes_that_are_replaced_as_soon_as_all_are_ready_keep_every_key() {
    replace_all(Some("bill:=a|b"));
}

#[test]
fn an_empty_member_refuses_reads_and_is_not_offered_to_clients() {
    let mut members = start(None, 3);
    let primary = members.primary();
    let (empty, absent) = ((primary + 1) % 3, (primary + 2) % 3);
    // Without the third member, the empty one cannot learn the epoch, and so stays empty.
    stop(&mut members, absent);
    stop(&mut members, empty);
    members.wipe(empty);
    members.start_again(empty);
    members.await_readiness(empty, "no-copy");
    assert!(
        members
            .connect(empty)
            .run("GET other")
            .error()
            .starts_with("LOADING")
    );
    let port = members.port(empty).to_string();
    members.await_reply(primary, "SENTINEL REPLICAS mymaster", |reply| {
        let mut replicas = reply.items().iter();
        replicas.any(|it| it.at("port").text() == port && it.at("flags").text() == "s_down,slave")
    });
}

#[test]
fn an_empty_member_is_not_ready_during_an_edit_of_scopes_but_an_intact_one_is() {
    let mut members = start(Some("bill:=a|b"), 3);
    members.set_scopes("bill:=a|b, auth:=c", "follow = \"*\"");
    stop(&mut members, 2);
    members.start_again(2);
    members.await_readiness(2, "ready");
    stop(&mut members, 2);
    members.wipe(2);
    members.start_again(2);
    members.await_reply(2, "INFO replication", |reply| {
        reply.text().contains("scopes_starting:0")
    });
    assert_eq!(members.info(2, "readiness").unwrap(), "no-copy");
}

fn grow(scopes: Option<&str>) {
    let mut members = start(scopes, 4);
    members.set_peers("abcd");
    members.start_again(3);
    members.await_readiness(3, "ready");
    assert_has_keys(&members, 3);
    assert_eq!(members.info(0, "group_members").as_deref(), Some("a,b,c"));
    for index in (0..3).rev() {
        stop(&mut members, index);
        members.start_again(index);
        await_all_ready(&members, 4);
    }
    await_members(&members, "abcd");
}

#[test]
fn a_new_member_becomes_ready_before_the_others_have_heard_of_it() {
    grow(None);
}

#[test]
fn a_new_member_with_scopes_becomes_ready_before_the_others_have_heard_of_it() {
    grow(Some("bill:=a|b"));
}

/// The only voter `a` has a key, and `b` has copied it. `c` has not started, so the change of members is pending.
fn begin_to_grow_from_one() -> Members {
    let mut members = Members::new(3, 1, "");
    members.set_peers("a");
    members.start_again(0);
    members.write(members.primary(), "SET k v");
    members.set_peers("abc");
    stop(&mut members, 0);
    (0..2).for_each(|index| members.start_again(index));
    members.await_readiness(1, "ready");
    members
}

#[test]
fn the_last_member_that_joins_a_group_of_one_is_ready_only_as_a_voter() {
    let mut members = begin_to_grow_from_one();
    members.start_again(2);
    members.await_readiness(2, "ready");
    assert_eq!(members.info(2, "group_members").as_deref(), Some("a,b,c"));
}

#[test]
fn a_takeover_promotes_a_joining_member_after_the_only_voter_has_lost_its_disk() {
    let mut members = begin_to_grow_from_one();
    members.kill(0);
    members.wipe(0);
    members.start_again(0);
    members.await_reply(1, "SCOPE TAKEOVER *", |reply| {
        format!("{reply:?}").contains("does not vote yet")
    });
    members.start_again(2);
    members.await_reply(1, "SCOPE TAKEOVER *", |reply| {
        matches!(reply, Reply::Simple(_))
    });
    assert_eq!(members.primary(), 1);
    await_members(&members, "abc");
    (0..3).for_each(|index| await_value(&members, index, "k", "v"));
}

#[test]
fn a_removed_member_that_returns_empty_becomes_ready_before_the_others_restart() {
    let mut members = Members::start(4, 1, REPLICATED);
    members.write_everywhere("SET k v");
    members.set_peers("abc");
    for index in 0..3 {
        await_all_ready(&members, 4);
        stop(&mut members, index);
        members.start_again(index);
    }
    await_members(&members, "abc");
    stop(&mut members, 3);
    members.wipe(3);
    members.set_peers("abcd");
    members.start_again(3);
    members.await_readiness(3, "ready");
    assert_eq!(members.connect(3).run("GET k"), Reply::bulk("v"));
}

#[test]
fn a_primary_that_stops_with_the_only_copy_of_some_writes_says_so() {
    let mut members = Members::start(3, 1, "");
    members.write_everywhere("SET k v");
    let primary = members.primary();
    members.write(primary, "CONFIG SET shutdown-timeout 1");
    let followers = [1, 2].map(|step| (primary + step) % 3);
    followers.iter().for_each(|index| members.kill(*index));
    // On a busy machine the lease may have ended already. The write is then refused, and nothing is at stake.
    let is_written = members
        .connect(primary)
        .try_ask(&["SET", "k", "last"])
        .is_ok_and(|reply| reply == Reply::ok());
    members.signal(primary, Signal::TERM);
    let log = members.await_exit(primary);
    let warning = "The best other copy of the keys lacks the last 1 entries";
    assert!(log.contains(warning) || !is_written, "{log}");
}

#[test]
fn a_deleted_library_stays_deleted_although_all_restart_before_the_last_member_hears_of_it() {
    let mut members = start(Some("bill:=a|b"), 3);
    let has_library = |members: &Members, index, has: bool| {
        members.await_reply(index, "FUNCTION LIST", |reply| {
            reply.as_items().is_some_and(|all| all.is_empty() != has)
        });
    };
    let loaded = members.connect(0).ask(&["FUNCTION", "LOAD", LIBRARY]);
    assert_eq!(loaded, Reply::bulk("lib"));
    has_library(&members, 2, true);
    stop(&mut members, 2);
    members.write(0, "FUNCTION DELETE lib");
    has_library(&members, 1, false);
    let is_stored = |index| {
        let file = std::fs::read(members.directory(index).join("changes.meta"));
        let times = kevy_proto::domain::ChangeTime::decode_all(&file.unwrap_or_default());
        times.is_some_and(|times| times.iter().any(|time| time.checksum.is_none()))
    };
    assert!(poll(|| is_stored(0).then_some(())).is_some());
    (0..2).for_each(|index| members.kill(index));
    (0..3).rev().for_each(|index| members.start_again(index));
    has_library(&members, 2, false);
    has_library(&members, 0, false);
}

#[test]
fn a_replica_of_a_replica_says_why_it_cannot_follow() {
    let primary = Node::primary(1, "");
    let (replica, third) = (Node::replica_of(&primary, ""), Node::standalone(1, ""));
    replica.await_info("readiness", "ready");
    let reply = third
        .connect()
        .run(&format!("REPLICAOF 127.0.0.1 {}", replica.port()));
    assert_eq!(reply, Reply::ok());
    let info = || third.connect().run("INFO replication").text();
    assert!(poll(|| info().contains("master_link_error:").then_some(())).is_some());
    assert!(
        third.info("master_link_error").contains("replica"),
        "{}",
        info()
    );
    assert_ne!(third.info("readiness"), "ready");
}

#[test]
fn status_finds_no_lack_of_followers_in_an_idle_scope_that_was_taken_over() {
    let mut members = start(Some("bill:=a|b"), 3);
    await_value(&members, 2, "bill:1", "probe");
    members.kill(0);
    await_status(members.port(1), &[], 1, &["taken over"]);
    let ended =
        kevy_tests::server::run_kevy(&["status", &format!("127.0.0.1:{}", members.port(1))], &[]);
    assert!(!ended.stdout.contains("too few followers"), "{ended:?}");
}

#[test]
fn a_write_that_timed_out_is_not_shown_until_a_follower_has_it() {
    let members = start(Some("bill:=a|b"), 3);
    members.write(0, "CONFIG SET min-replicas-max-lag 1");
    members.write(0, "SET bill:2 settled");
    (1..3).for_each(|index| members.signal(index, Signal::STOP));
    // The write is refused if the followers already count as lagging, and otherwise gets no reply.
    let has_run = members
        .connect(0)
        .try_ask(&["SET", "bill:1", "doubtful"])
        .is_err();
    let mut client = members.connect(0);
    assert_ne!(client.run("GET bill:1"), Reply::bulk("doubtful"));
    assert_eq!(client.run("GET bill:2"), Reply::bulk("settled"));
    (1..3).for_each(|index| members.signal(index, Signal::CONT));
    members.await_reply(0, "GET bill:1", |reply| {
        *reply == Reply::bulk("probe") || (has_run && *reply == Reply::bulk("doubtful"))
    });
}
