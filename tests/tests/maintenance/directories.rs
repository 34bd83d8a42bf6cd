//! The directory of a member without scopes is opened without `peers`, or by another member.

use super::{await_field, await_status, await_value, files, stop};
use kevy_embedded::{Config, Store};
use kevy_proto::election::Ballot;
use kevy_tests::connection::Connection;
use kevy_tests::contents::run;
use kevy_tests::members::Members;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use tempfile::TempDir;

/// A stopped group, with its last primary, the follower that has its last write, and the one that lacks it.
fn stopped_group() -> (Members, [usize; 3]) {
    let mut members = Members::start(3, 1, "min_replicas_to_write = 1\n");
    let first = members.primary();
    let [primary, current, stale] = [0, 1, 2].map(|step| (first + step) % 3);
    members.write(primary, "SET k old");
    members.await_same();
    stop(&mut members, stale);
    members.write(primary, "SET k new");
    members.kill(primary);
    stop(&mut members, current);
    (members, [primary, current, stale])
}

fn run_alone(members: &mut Members, index: usize, line: &str) {
    with_server(members, index, |server| {
        assert!(!matches!(server.connect().run(line), Reply::Error(_)));
    });
}

fn with_server(members: &mut Members, index: usize, act: impl Fn(&Server)) {
    let directory = TempDir::new().expect("a directory");
    std::fs::rename(members.directory(index), &directory).expect("it replaces an empty directory");
    std::fs::remove_file(directory.path().join("kevy.toml")).expect("a member has settings");
    let server = Spec::threads(1).durable().start_in(directory);
    act(&server);
    members.restore_image(index, server.stop(Signal::TERM).1);
}

#[test]
fn a_member_that_was_only_read_without_peers_keeps_its_position() {
    let (mut members, [_, current, stale]) = stopped_group();
    run_alone(&mut members, current, "GET k");
    members.start_again(current);
    members.start_again(stale);
    await_value(&members, stale, "k", "new");
    assert!(files(&members, current, "kevy.replaced.").is_empty());
}

#[test]
fn without_peers_expired_keys_stay_until_the_first_write() {
    let mut members = Members::start(1, 1, "");
    members.write(0, "SET k v");
    run(&mut members.connect(0), "DEBUG SET-ACTIVE-EXPIRE 0");
    members.write(0, "SET expired v PX 1");
    run(&mut members.connect(0), "HSETEX emptied PX 1 FIELDS 1 f v");
    stop(&mut members, 0);
    with_server(&mut members, 0, |server| {
        let mut client = server.connect();
        let has_expired =
            |client: &mut Connection| client.run("INFO stats").text().contains("expired_keys:1");
        assert_eq!(client.run("EXISTS expired emptied"), Reply::Integer(0));
        assert_eq!(client.run("KEYS e*"), Reply::Array(Vec::new()));
        // The periodic work runs several times meanwhile.
        client.run("BLPOP nothing 0.5");
        assert!(!has_expired(&mut client));
        run(&mut client, "SET k outside");
        poll(|| has_expired(&mut client).then_some(())).expect("expiry resumes");
    });
}

#[test]
fn without_peers_a_write_to_a_hash_whose_fields_have_expired_reports_the_fields() {
    let mut members = Members::start(1, 1, "");
    members.write(0, "SET k v");
    run(&mut members.connect(0), "DEBUG SET-ACTIVE-EXPIRE 0");
    run(&mut members.connect(0), "HSETEX emptied PX 1 FIELDS 1 f v");
    stop(&mut members, 0);
    with_server(&mut members, 0, |server| {
        let (mut client, mut listener) = (server.connect(), server.connect());
        run(&mut client, "CONFIG SET notify-keyspace-events KA");
        listener.run("SUBSCRIBE __keyspace@0__:emptied");
        run(&mut client, "HSET emptied g v");
        let events = [0; 3].map(|_| listener.read().unwrap().items()[2].text());
        assert_eq!(events, ["hexpired", "del", "hset"]);
    });
}

#[test]
fn the_winner_fetches_the_last_writes_from_a_member_that_has_lost_its_ballot() {
    let mut members = Members::start(3, 1, "");
    let primary = members.primary();
    let followers = [1, 2].map(|step| (primary + step) % 3);
    members.write(primary, "SET k old");
    members.await_same();
    let images = followers.map(|index| members.take_image(index));
    members.write(primary, "SET k new");
    (0..3).for_each(|index| members.kill(index));
    for (index, image) in followers.into_iter().zip(images) {
        members.restore_image(index, image);
    }
    std::fs::remove_file(members.directory(primary).join("elect.meta")).unwrap();
    members.start_again(primary);
    followers
        .into_iter()
        .for_each(|index| members.start_again(index));
    members.write(members.primary(), "SET other v");
    (0..3).for_each(|index| await_value(&members, index, "k", "new"));
}

#[test]
fn the_best_copy_wins_after_a_majority_has_lost_its_ballots() {
    for intact in [0, 2] {
        let (mut members, order) = stopped_group();
        for index in (0..3).filter(|index| *index != order[intact]) {
            std::fs::remove_file(members.directory(index).join("elect.meta")).unwrap();
        }
        members = members.start_all();
        members.write(members.primary(), "SET other v");
        for index in 0..3 {
            await_value(&members, index, "k", "new");
            let file = members.directory(index).join("elect.meta");
            let ballot = || Ballot::decode(&std::fs::read(&file).ok()?).ok();
            assert!(poll(|| ballot().filter(|ballot| !ballot.needs_resync())).is_some());
            assert!(files(&members, index, "kevy.replaced.").is_empty());
        }
    }
}

#[test]
fn a_majority_without_ballots_keeps_the_writes_of_an_epoch_that_the_other_member_has_missed() {
    let mut members = Members::start(3, 1, "min_replicas_to_write = 1\n");
    let stale = members.primary();
    members.write(stale, "SET k old");
    members.await_same();
    members.kill(stale);
    members.write(members.primary(), "SET k new");
    for index in (0..3).filter(|index| *index != stale) {
        members.kill(index);
        std::fs::remove_file(members.directory(index).join("elect.meta")).unwrap();
    }
    let members = members.start_all();
    members.write(members.primary(), "SET other v");
    (0..3).for_each(|index| await_value(&members, index, "k", "new"));
}

#[test]
fn a_directory_without_its_ballot_from_a_copy_of_the_group_replaces_nothing() {
    let mut members = Members::start(3, 1, "");
    members.write(members.primary(), "SET k real");
    members.await_same();
    let images = [0, 1].map(|index| (index, members.take_image(index)));
    let first = members.primary();
    members.write(first, "FAILOVER");
    members.write(members.primary_but(first), "SET k drill");
    members.await_same();
    (0..3).for_each(|index| members.kill(index));
    for (index, image) in images {
        members.restore_image(index, image);
    }
    std::fs::remove_file(members.directory(2).join("elect.meta")).unwrap();
    let members = members.start_all();
    members.write(members.primary(), "SET other v");
    (0..3).for_each(|index| await_value(&members, index, "k", "real"));
}

fn assert_outside_write_is_set_aside(write: fn(&mut Members, usize)) {
    let (mut members, [primary, current, stale]) = stopped_group();
    write(&mut members, current);
    members.start_again(current);
    members.start_again(stale);
    await_status(
        members.port(stale),
        &[],
        1,
        &["has lost its copy or its position, and does not vote"],
    );
    members.start_again(primary);
    (0..3).for_each(|index| await_value(&members, index, "k", "new"));
    assert!(poll(|| files(&members, current, "kevy.replaced.").pop()).is_some());
    members.await_reply(current, "INFO replication", |reply| {
        reply.text().contains("election_needs_resync:0")
    });
}

#[test]
fn a_member_that_was_written_without_peers_counts_only_after_a_resync() {
    assert_outside_write_is_set_aside(|members, index| run_alone(members, index, "SET k outside"));
}

#[test]
fn a_member_that_an_embedded_store_has_written_counts_only_after_a_resync() {
    assert_outside_write_is_set_aside(|members, index| {
        let store = Store::open(Config::default().with_persist(members.directory(index)))
            .expect("it opens");
        store.set(b"k", b"outside").expect("it writes");
    });
}

#[test]
fn a_snapshot_by_an_embedded_store_keeps_the_position_of_a_member() {
    assert_outside_write_is_set_aside(|members, index| {
        let store = Store::open(Config::default().with_persist(members.directory(index)))
            .expect("it opens");
        store.set(b"k", b"outside").expect("it writes");
        store.rewrite_aof().expect("it saves");
    });
}

#[test]
fn swapped_members_are_named_and_count_once_all_are_heard() {
    let (mut members, [primary, current, stale]) = stopped_group();
    members.swap_directories([current, stale]);
    members.start_again(current);
    members.start_again(stale);
    let [name, owner] = [current, stale].map(Members::name);
    await_status(
        members.port(stale),
        &[],
        1,
        &[&format!("{name} runs on the data directory of {owner}")],
    );
    assert_eq!(await_field(&members, current, "election_needs_resync"), "1");
    members.start_again(primary);
    (0..3).for_each(|index| await_value(&members, index, "k", "new"));
    await_status(members.port(stale), &[], 0, &["No problems."]);
}
