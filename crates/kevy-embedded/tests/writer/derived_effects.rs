//! Tests of derived effects: a command that computes a large value from other keys is logged and replicated instead of its result.

use super::*;

/// Commands whose source keys are on different shards, and are modified before and after each use.
const COMMANDS: [&str; 12] = [
    "SADD a before",
    "COPY a b REPLACE",
    "SADD a between",
    "SADD b own",
    "SUNIONSTORE c a b",
    "SREM b own",
    "ZUNIONSTORE d 2 b c",
    "RENAME c e",
    "SADD c new",
    "SADD e after",
    "SINTERSTORE a e a",
    "SREM e before",
];

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Adds 100 KB of members to the set `a`.
fn fill(store: &Store) {
    let mut request = vec!["SADD".to_owned(), "a".to_owned()];
    request.extend((0..1000).map(|number| format!("{number:x>100}")));
    store.command(&request).expect("a set");
}

fn derive(store: &Store, is_atomic: bool) {
    let mut requests = COMMANDS.into_iter().map(words);
    let done = if is_atomic {
        store.atomic(|tx| requests.try_for_each(|request| tx.command(&request).map(drop)))
    } else {
        requests.try_for_each(|request| store.command(&request).map(drop))
    };
    done.expect("the commands are valid");
}

#[test]
fn commands_that_store_large_results_are_logged_without_the_result_and_replay_with_any_shard_count()
{
    for (shards, is_atomic) in [(1, false), (4, false), (4, true), (7, true)] {
        let directory = tempfile::tempdir().unwrap();
        let config = Config::default().with_persist(directory.path());
        let open = |shards| Store::open(config.clone().with_shards(shards)).unwrap();
        fill(&open(shards));
        let store = open(shards);
        let before = store.open_report().read_bytes;
        derive(&store, is_atomic);
        let expected = digest(&store);
        drop(store);
        for other in [1, 3, 4] {
            let store = open(other);
            assert_eq!(digest(&store), expected, "{shards} to {other} shards");
            let growth = store.open_report().read_bytes - before;
            assert!(growth < 5000, "{growth} bytes");
        }
    }
}

#[test]
fn a_replica_store_recomputes_large_results_from_the_commands() {
    for is_atomic in [false, true] {
        let (store, address) = writer(Config::default().with_shards(4));
        let follower = replica(address);
        fill(&store);
        await_same(&store, &follower);
        let streamed = || store.info().writer.unwrap().backlog_bytes;
        let before = streamed();
        derive(&store, is_atomic);
        assert!(streamed() - before < 5000);
        await_same(&store, &follower);
    }
}

#[test]
fn a_replica_client_gets_copy_and_rename_as_full_values() {
    let (store, address) = writer(Config::default().with_shards(4));
    let mut client = ReplicaClient::connect(address, "c", 0).unwrap();
    let value = "v".repeat(100_000);
    store.set(b"a", value.as_bytes()).unwrap();
    store.command(&words("COPY a b")).unwrap();
    store.rename(b"b", b"c").unwrap();
    for key in ["a", "b", "c"] {
        assert!(next(&mut client).contains(&format!("SET {key} {value}")));
    }
}

/// Large results of commands such as `SUNIONSTORE` are logged as the command, which a `ReplicaClient` has no keyspace to run.
#[test]
fn a_replica_client_gets_a_snapshot_if_the_backlog_has_commands_whose_results_it_cannot_compute() {
    let (store, address) = writer(Config::default().with_shards(4));
    fill(&store);
    derive(&store, true);
    let mut client = ReplicaClient::connect(address, "c", 0).unwrap();
    loop {
        match client.next_event().unwrap().unwrap() {
            ReplicaEvent::Frame(frame) => assert_eq!(frame.offset, 1),
            ReplicaEvent::SnapshotBegin { offset } => break assert_eq!(offset, 2),
            ReplicaEvent::Ping { .. } => {}
            event @ (ReplicaEvent::SnapshotChunk(_) | ReplicaEvent::SnapshotEnd { .. }) => {
                panic!("{event:?}")
            }
        }
    }
}
