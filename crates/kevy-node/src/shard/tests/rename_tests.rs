//! Tests of `RENAME` of a large value to another shard. If a replica needs the value itself, it is first *staged*:
//! logged in chunks under a hidden key.

use super::reload_tests::Durable;
use super::*;
use kevy_config::AppendFsync;
use kevy_log::memory_disk::MemoryDisk;

const FIELDS: usize = 20_000;
/// The most that one event-loop iteration may log, which is four chunks of the 400 KB test hash.
const TURN_BYTES: usize = 100_000;

/// Two shards, a large hash at `a` and a string at `b`, which belongs to the other shard.
fn start_without_readers() -> (Durable, [Client; 2]) {
    let mut durable = Durable::start(2, AppendFsync::Everysec, MemoryDisk::default(), 2);
    let clients = [0, 1].map(|shard| durable.process.connect(shard, 0, ConnectionKind::Main));
    for first in (0..FIELDS).step_by(1000) {
        let add = |line, n| format!("{line} field{n:05} value:1");
        let line = (first..first + 1000).fold("HSET a".to_owned(), add);
        durable.process.ask(clients[0], &line);
    }
    durable.ask(clients[0], "SET b old\r\nPEXPIREAT a 1800000000000");
    (durable, clients)
}

fn start() -> (Durable, [Client; 2]) {
    let (mut durable, clients) = start_without_readers();
    for shard in &mut durable.process.shards {
        shard.own_store().set_needs_values(true);
        shard.stores.release();
    }
    (durable, clients)
}

fn log_bytes(durable: &Durable) -> usize {
    let files = durable.disk.files.iter();
    let logs = files.filter(|(name, _)| name.rsplit('.').next() == Some("log"));
    logs.map(|(_, bytes)| bytes.len()).sum()
}

/// Runs short turns until the client's reply has the given ending, and calls `between` after each.
fn await_reply(
    durable: &mut Durable,
    client: Client,
    end: &str,
    mut between: impl FnMut(&mut Durable),
) {
    let mut reply = String::new();
    for _ in 0..1000 {
        let before = log_bytes(durable);
        durable.turn();
        assert!(log_bytes(durable) < before + TURN_BYTES);
        reply += &durable.received(client);
        if reply.ends_with(end) {
            return;
        }
        between(durable);
    }
    panic!("the reply is {reply:?}");
}

/// The types of both keys, the number of keys, and the digest of all, after a restart on these files.
fn recovered(disk: &MemoryDisk) -> String {
    let mut durable = Durable::start(2, AppendFsync::Everysec, disk.clone(), 4);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    contents(&mut durable, client)
}

fn contents(durable: &mut Durable, client: Client) -> String {
    durable.ask(client, "TYPE a\r\nTYPE b\r\nDBSIZE\r\nDEBUG DIGEST")
}

#[test]
fn a_rename_to_another_shard_logs_the_key_names_but_not_the_value() {
    let (mut durable, [client, _]) = start_without_readers();
    let before = log_bytes(&durable);
    assert_eq!(durable.ask(client, "RENAME a b"), "+OK\r\n");
    assert!(log_bytes(&durable) < before + 200);
    let after = contents(&mut durable, client);
    assert!(after.starts_with("+none\r\n+hash\r\n:1\r\n"), "{after}");
    assert_eq!(recovered(&durable.disk), after);
}

#[test]
fn a_crash_at_any_point_of_a_rename_leaves_the_whole_value_under_one_name() {
    let (mut durable, [client, _]) = start();
    let (before, mut disks) = (contents(&mut durable, client), Vec::new());
    durable.process.send(client, b"RENAME a b\r\n");
    await_reply(&mut durable, client, "+OK\r\n", |durable| {
        disks.push(durable.disk.clone());
    });
    disks.push(durable.disk.clone());
    let after = contents(&mut durable, client);
    assert!(after.starts_with("+none\r\n+hash\r\n:1\r\n"), "{after}");
    let mut states: Vec<_> = disks.iter().map(recovered).collect();
    assert!(states.len() > 4);
    states.dedup();
    assert_eq!(states, [before, after]);
}

#[test]
fn a_read_does_not_wait_while_a_rename_logs_a_large_value() {
    let (mut durable, [client, other]) = start();
    durable.process.send(client, b"RENAME a b\r\n");
    let shard = &mut durable.process.shards[0];
    assert!(!shard.stores.lanes().has_commits());
    shard.handle_time(shard.env.now());
    assert!(shard.stores.lanes().has_commits());
    assert_eq!(durable.process.ask(other, "GET b"), "$3\r\nold\r\n");
    assert_eq!(durable.process.ask(other, "SET b new"), "");
}

#[test]
fn changes_made_while_a_rename_logs_a_value_in_chunks_survive_recovery() {
    for request in ["RENAME a b", "MULTI\r\nHSET a last 1\r\nRENAME a b\r\nEXEC"] {
        let (mut durable, [client, other]) = start();
        let mut changes = 0;
        durable
            .process
            .send(client, format!("{request}\r\nECHO end\r\n").as_bytes());
        await_reply(&mut durable, client, "end\r\n", |durable| {
            changes += 1;
            let change = format!(
                "HDEL a field{:05}\r\nPEXPIREAT a 18000000000{changes:02}\r\n",
                changes * 7
            );
            durable.process.send(other, change.as_bytes());
        });
        let after = contents(&mut durable, client);
        assert!(after.starts_with("+none\r\n+hash\r\n:1\r\n"), "{after}");
        assert!(durable.received(other).starts_with(&":1\r\n".repeat(8)));
        assert_eq!(recovered(&durable.disk), after);
    }
}

#[test]
fn an_interrupted_rename_of_a_large_value_leaves_no_temporary_key() {
    for (interruption, reply, types) in [
        ("BGSAVE", "+OK\r\n", "+none\r\n+hash\r\n:1\r\n"),
        ("DEBUG LOADAOF", "+OK\r\n", "+none\r\n+hash\r\n:1\r\n"),
        (
            "CLIENT PAUSE 50 WRITE",
            "+OK\r\n",
            "+none\r\n+hash\r\n:1\r\n",
        ),
        ("SET a small", "+OK\r\n", "+none\r\n+string\r\n:1\r\n"),
        ("DEL a", "no such key\r\n", "+none\r\n+string\r\n:1\r\n"),
        ("FLUSHALL", "no such key\r\n", "+none\r\n+none\r\n:0\r\n"),
    ] {
        let (mut durable, [client, other]) = start();
        durable.process.send(client, b"RENAME a b\r\n");
        durable.turn();
        durable
            .process
            .send(other, format!("{interruption}\r\n").as_bytes());
        await_reply(&mut durable, client, reply, |_| {});
        durable.run();
        let after = contents(&mut durable, client);
        assert!(after.starts_with(types), "{interruption}: {after}");
        assert_eq!(recovered(&durable.disk), after, "{interruption}");
        let mut shards = durable.process.shards.iter();
        assert!(shards.all(|shard| shard.look(|store| !store.keyspace.has_stagings())));
    }
}

#[test]
fn renaming_a_large_value_triggers_watches_and_a_failed_renamenx_logs_nothing() {
    let (mut durable, [client, other]) = start();
    let before = log_bytes(&durable);
    assert_eq!(durable.ask(client, "RENAMENX a b"), ":0\r\n");
    assert_eq!(log_bytes(&durable), before);
    for rename in ["RENAME a b", "RENAME b a"] {
        durable.ask(other, "WATCH b");
        assert_eq!(durable.ask(client, rename), "+OK\r\n");
        assert_eq!(durable.ask(other, "MULTI\r\nEXEC"), "+OK\r\n*-1\r\n");
    }
}

/// Sends one request whose words may have spaces.
fn send_words(durable: &mut Durable, client: Client, words: &[&str]) {
    let mut bytes = bytes::BytesMut::new();
    kevy_proto::resp::encode_request(words.iter().map(|word| word.as_bytes()), &mut bytes);
    durable.process.send(client, &bytes);
}

#[test]
fn a_large_rename_in_a_script_is_logged_in_chunks_and_the_script_runs_once() {
    for script in [
        "if redis.call('EXISTS', KEYS[1]) == 1 then redis.call('RENAME', KEYS[1], KEYS[2]) end",
        "redis.call('HSET', KEYS[1], redis.call('TIME')[1], 1) redis.call('DEL', KEYS[2]) redis.call('rename', KEYS[1], 'b')",
        "redis.call('SELECT', 1) redis.call('GET', 'a') redis.call('SELECT', 0) redis.call('RENAME', 'a', 'b')",
    ] {
        let (mut durable, [client, _]) = start();
        let script = format!("{script} return redis.call('HINCRBY', 'b', 'runs', 1)");
        send_words(&mut durable, client, &["EVAL", &script, "2", "a", "b"]);
        await_reply(&mut durable, client, ":1\r\n", |_| {});
        let after = contents(&mut durable, client);
        assert!(after.starts_with("+none\r\n+hash\r\n:1\r\n"), "{after}");
        assert_eq!(recovered(&durable.disk), after);
    }
}

#[test]
fn a_function_that_renames_a_large_value_updates_library_variables_and_statistics_only_once() {
    let (mut durable, [client, _]) = start();
    let library = "#!lua name=l\nlocal runs = 0\nredis.register_function('f', function(keys)
        runs = runs + 1 redis.call('HLEN', keys[1]) redis.call('GET', 'missing')
        redis.call('RENAME', keys[1], keys[2]) return runs end)";
    send_words(&mut durable, client, &["FUNCTION", "LOAD", library]);
    durable.ask(client, "CONFIG RESETSTAT");
    durable
        .process
        .send(client, b"MULTI\r\nFCALL f 2 a b\r\nEXEC\r\n");
    await_reply(&mut durable, client, "*1\r\n:1\r\n", |_| {});
    let stats = durable.ask(client, "INFO stats");
    assert!(
        stats.contains("keyspace_hits:1\r\nkeyspace_misses:1\r\n"),
        "{stats}"
    );
}

#[test]
fn a_rename_in_an_untaken_branch_of_a_script_logs_no_value() {
    for condition in [
        "redis.call('EXISTS', 'missing') == 1",
        "redis.call('SETNX', KEYS[2], 'lock') == 1",
        "redis.call('INCR', 'counter') == 0",
    ] {
        let (mut durable, [client, _]) = start();
        let before = log_bytes(&durable);
        let script =
            format!("if {condition} then redis.call('RENAME', KEYS[1], KEYS[2]) end return 7");
        send_words(&mut durable, client, &["EVAL", &script, "2", "a", "b"]);
        await_reply(&mut durable, client, ":7\r\n", |_| {});
        assert!(log_bytes(&durable) < before + 1000, "{condition}");
    }
}
