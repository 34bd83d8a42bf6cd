//! An embedded store as a full member beside real servers: `a` is the store, `b` its fallback, `c` a reader.

use kevy_embedded::{Config, KevyError, Store};
use kevy_tests::members::Members;
use kevy_tests::process::{self, LIMIT, Process, Signal};
use kevy_tests::reply::Reply;
use std::path::Path;
use std::process::Command;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

const SCOPES: &str = "bill:=a|b";
/// Set for the copy of this test that is the embedded writer.
const PEERS: &str = "KEVY_TEST_WRITER_PEERS";
const DIRECTORY: &str = "KEVY_TEST_WRITER_DIRECTORY";

fn config(peers: &str, scopes: &str) -> Config {
    Config::default()
        .with_node_id("a")
        .with_peers(peers)
        .with_scopes(scopes)
        .with_shards(3)
}

/// The two servers.
fn servers(scopes: &str, config: &str) -> Members {
    let mut members = Members::new(3, 2, config);
    members.set_scopes(scopes, "handback = \"auto\"");
    members.start_again(B);
    members.start_again(C);
    members
}

/// Counts, with a key for each number, and prints each number once its write has returned. Ends when the test kills it.
fn count(peers: &str, directory: &Path) {
    let config = config(peers, SCOPES)
        .with_persist(directory)
        .with_min_replicas_to_write(1);
    let store = Store::open(config).expect("it opens");
    let began = std::time::Instant::now();
    while began.elapsed() < 4 * LIMIT {
        store
            .wait_for_scope(b"bill:", LIMIT)
            .expect("it is a member");
        let counted = store.atomic(|tx| {
            let number = tx.incr(b"bill:count")?;
            tx.set(format!("bill:{number}").as_bytes(), b"embedded")?;
            Ok((number, tx.get(b"bill:fallback")?))
        });
        if let Ok((number, seen)) = counted {
            println!("counted {number} {}", seen.is_some());
        }
    }
}

fn start_writer(members: &Members, name: &str) -> Process {
    let mut command = Command::new(std::env::current_exe().expect("this test"));
    command.args([
        "--nocapture",
        "--exact",
        "embedded::member::an_embedded_writer_is_killed_and_gets_its_scope_back",
    ]);
    command
        .env(PEERS, members.table(A))
        .env(DIRECTORY, members.directory(A).join("store"));
    Process::spawn(name, command, members.directory(A))
}

/// The numbers that a writer has printed, each with whether it saw the fallback's key.
fn counted(writer: &Process) -> Vec<(i64, bool)> {
    let output = writer.stdout();
    let lines = output
        .lines()
        .filter_map(|line| line.strip_prefix("counted ")?.split_once(' '));
    lines
        .filter_map(|(number, seen)| Some((number.parse().ok()?, seen.parse().ok()?)))
        .collect()
}

/// Kills the writer once it has written a while with a standby behind it. Returns what it has printed.
fn kill_at_work(members: &Members, mut writer: Process) -> Vec<(i64, bool)> {
    let has_written = || (counted(&writer).len() >= 100).then_some(());
    assert!(
        process::poll(has_written).is_some(),
        "{}\n{}",
        writer.words(),
        members.words(B)
    );
    members.await_copy(B, "bill:", "standby");
    writer.signal(Signal::KILL);
    writer.wait();
    counted(&writer)
}

#[test]
fn an_embedded_writer_is_killed_and_gets_its_scope_back() {
    if let (Ok(peers), Some(directory)) = (std::env::var(PEERS), std::env::var_os(DIRECTORY)) {
        return count(&peers, directory.as_ref());
    }
    let members = servers(SCOPES, "min_replicas_to_write = 1\n");
    let before = kill_at_work(&members, start_writer(&members, "first"));
    members.write(B, "SET bill:fallback 1");
    let after = kill_at_work(&members, start_writer(&members, "second"));
    assert!(
        after.iter().all(|(_, has_seen)| *has_seen),
        "the fallback's write was not handed back"
    );
    assert!(
        after[0].0 > before[before.len() - 1].0,
        "the counter went back"
    );
    members.write(B, "SET bill:fallback 2");
    members.await_reply(C, "GET bill:fallback", |reply| *reply == Reply::bulk("2"));
    let keys: Vec<_> = before
        .iter()
        .chain(&after)
        .map(|(number, _)| format!("bill:{number}"))
        .collect();
    let exists: Vec<_> = ["EXISTS"]
        .into_iter()
        .chain(keys.iter().map(String::as_str))
        .collect();
    for server in [B, C] {
        assert_eq!(
            members.connect(server).ask(&exists),
            Reply::Integer(keys.len() as i64)
        );
    }
}

#[test]
fn an_embedded_writer_votes_and_is_fenced_without_a_majority() {
    let mut members = servers(SCOPES, "");
    let store = Store::open(config(&members.table(A), SCOPES)).expect("it opens");
    assert!(
        store
            .wait_for_scope(b"bill:", LIMIT)
            .expect("it is a member")
    );
    store.set(b"bill:1", b"v").expect("it writes");
    // With one server gone, the other needs the store's vote to write the keys under no scope.
    let primary = members.writer_of("other");
    let standby = if primary == B { C } else { B };
    let is_standby = || {
        members
            .info(standby, "scopes_primary_copy")
            .filter(|copy| copy == "standby")
    };
    assert!(process::poll(is_standby).is_some());
    members.kill(primary);
    assert_eq!(members.writer_of("other"), standby);
    let elsewhere = store
        .set(b"other", b"v")
        .expect_err("a store is never the primary");
    assert_eq!(
        elsewhere.to_string(),
        format!("MISDIRECTED writer is 127.0.0.1:{}", members.port(standby))
    );
    members.kill(standby);
    let fenced = process::poll(|| {
        store
            .set(b"bill:2", b"v")
            .err()
            .filter(|of| matches!(of, KevyError::Unavailable(_)))
    });
    assert_eq!(
        fenced.map(|error| error.to_string()).as_deref(),
        Some("NOREPLICAS primary lost quorum; writes fenced")
    );
    for read in [store.get(b"bill:1"), store.atomic(|tx| tx.get(b"bill:1"))] {
        let error = read.expect_err("another member may have taken over");
        assert!(error.to_string().starts_with("MASTERDOWN"), "{error}");
    }
}

#[test]
fn a_scope_moves_to_an_embedded_store_and_back() {
    const SCOPES: &str = "bill:=b, own:=a";
    let members = servers(SCOPES, "");
    let config = config(&members.table(A), SCOPES).with_elect_port_base(0);
    let store = Store::open(config.with_persist(members.directory(A))).expect("it opens");
    members.write(B, "SET bill:1 server");
    assert!(matches!(
        store.get(b"bill:1"),
        Err(KevyError::Misdirected { .. })
    ));
    members.write(B, "MOVE-SCOPE bill: b a");
    store.append(b"bill:1", b", store").expect("it writes");
    members.await_reply(C, "GET bill:1", |reply| {
        *reply == Reply::bulk("server, store")
    });
    store.move_scope("bill:", "b").expect("it moves");
    assert_eq!(
        members.connect(B).run("APPEND bill:1 !"),
        Reply::Integer(14)
    );
    assert!(process::poll(|| (store.dbsize().ok()? == 0).then_some(())).is_some());
    let refused = store
        .move_scope("bill:", "c")
        .expect_err("it is not the writer");
    assert_eq!(refused.to_string(), "ERR the scope's writer is 'b'");
}

#[test]
fn a_store_that_accepts_stale_reads_reads_its_scope_without_a_lease() {
    let mut members = servers(SCOPES, "");
    let store =
        Store::open(config(&members.table(A), SCOPES).with_stale_reads()).expect("it opens");
    assert!(
        store
            .wait_for_scope(b"bill:", LIMIT)
            .expect("it is a member")
    );
    store.set(b"bill:1", b"v").expect("it writes");
    members.kill(B);
    members.kill(C);
    let is_fenced = || matches!(store.del(&[b"bill:none"]), Err(KevyError::Unavailable(_)));
    assert!(process::poll(|| is_fenced().then_some(())).is_some());
    assert_eq!(store.get(b"bill:1").expect("it reads"), Some(b"v".to_vec()));
}
