//! Tests of stores that each write their own key prefixes: which writes they accept, and the errors for the others.

use kevy_embedded::{Config, KevyError, KevyResult, Reply, Store};
use std::time::Duration;

const PEERS: &str = "a@10.0.0.1:7001, b@10.0.0.2:16204:6004, c@[::1]:7003";
const SCOPES: &str = "app:=a, app:billing:=b, app:auth:=c, own:=a";

fn config(node_id: &str) -> Config {
    Config::default()
        .with_node_id(node_id)
        .with_peers(PEERS)
        .with_scopes(SCOPES)
        .with_shards(8)
}

fn store(node_id: &str) -> Store {
    Store::open(config(node_id)).expect("a table that is right")
}

fn told<T: std::fmt::Debug>(result: KevyResult<T>) -> String {
    result.expect_err("it is refused").to_string()
}

const BY_B: &str = "MISDIRECTED writer is 10.0.0.2:6004";
const BY_C: &str = "MISDIRECTED writer is [::1]:7003";
const NOBODY: &str = "ERR no scope has the key 'other'. Use a key under a configured prefix";
const SPLIT: &str =
    "CROSSSCOPE Keys in request are written by different members: 'app:' by a, 'app:billing:' by b";

#[test]
fn every_write_method_refuses_keys_of_another_writer() {
    let s = store("a");
    s.set(b"app:x", b"1").unwrap();
    s.set(b"own:x", b"1").unwrap();
    assert_eq!(s.incr(b"app:x").unwrap(), 2);
    let refused = s.set(b"app:billing:x", b"1");
    assert!(matches!(refused, Err(KevyError::Misdirected { writer }) if writer == "10.0.0.2:6004"));
    assert_eq!(told(s.set(b"app:auth:x", b"1")), BY_C);
    assert_eq!(told(s.set(b"other", b"1")), NOBODY);
    assert_eq!(told(s.command(&["HSET", "app:billing:h", "f", "v"])), BY_B);
    assert_eq!(
        told(s.expire(b"app:billing:x", Duration::from_secs(1))),
        BY_B
    );
    assert_eq!(told(s.xadd(b"app:billing:st", &[(b"f", b"v")])), BY_B);
    // A blocking pop counts as a write.
    assert_eq!(told(s.blpop(&[b"app:billing:l"], None)), BY_B);
    assert_eq!(told(s.getdel(b"app:billing:x")), BY_B);

    assert_eq!(
        told(s.mset(&[(b"app:x", b"9"), (b"app:billing:x", b"9")])),
        SPLIT
    );
    assert_eq!(told(s.rename(b"app:x", b"app:billing:x")), SPLIT);
    assert_eq!(told(s.del(&[b"app:x", b"app:billing:x"])), SPLIT);
    assert_eq!(told(s.del(&[b"app:x", b"other"])), NOBODY);
    assert_eq!(
        told(s.mset(&[(b"app:billing:x", b"9"), (b"app:billing:y", b"9")])),
        BY_B
    );
    s.mset(&[(b"app:y", b"3"), (b"own:y", b"3")]).unwrap();

    let mut keys = s.keys(b"*").unwrap();
    keys.sort();
    assert_eq!(keys, [&b"app:x"[..], b"app:y", b"own:x", b"own:y"]);
    assert_eq!(
        s.get(b"app:x").unwrap(),
        Some(b"2".to_vec()),
        "nothing of a refused command was done"
    );
}

#[test]
fn a_write_to_a_key_of_another_member_aborts_a_transaction_unless_the_error_is_handled() {
    let s = store("a");
    let given_up = s.atomic(|tx| {
        tx.incr(b"own:n")?;
        tx.incr(b"app:billing:n")
    });
    assert_eq!(told(given_up), BY_B);
    assert_eq!(s.get(b"own:n").unwrap(), None);
    let given_up = s.atomic_keys(&[b"own:n", b"app:auth:n"], |tx| {
        tx.incr(b"own:n")?;
        tx.command(&["SET", "app:auth:n", "1"])
    });
    assert_eq!(told(given_up), BY_C);
    s.atomic(|tx| {
        assert_eq!(told(tx.set(b"app:billing:n", b"1")), BY_B);
        assert_eq!(tx.get(b"app:billing:n")?, None);
        tx.incr(b"own:n")
    })
    .unwrap();
    assert_eq!(s.keys(b"*").unwrap(), [b"own:n".to_vec()]);
}

#[test]
fn stored_keys_under_a_prefix_that_another_member_owns_can_still_be_read_and_flushed() {
    let directory = tempfile::tempdir().unwrap();
    let before = Store::open(Config::default().with_persist(&directory)).unwrap();
    before.set(b"app:billing:x", b"copied").unwrap();
    before.set(b"other", b"old").unwrap();
    drop(before);
    let s = Store::open(config("a").with_persist(&directory)).unwrap();
    assert_eq!(s.get(b"app:billing:x").unwrap(), Some(b"copied".to_vec()));
    assert_eq!(
        s.mget(&[b"other", b"own:x"]).unwrap(),
        [Some(b"old".to_vec()), None]
    );
    assert_eq!(s.command(&["FLUSHALL"]).unwrap(), Reply::OK);
    assert_eq!(s.dbsize().unwrap(), 0);
}

#[test]
fn exactly_one_member_accepts_writes_to_each_prefix() {
    let stores = ["a", "b", "c"].map(store);
    for (key, writer) in [
        ("app:x", 0),
        ("app:billing:x", 1),
        ("app:auth:x", 2),
        ("own:", 0),
    ] {
        let takes = stores
            .each_ref()
            .map(|s| s.set(key.as_bytes(), b"v").is_ok());
        let expected = [0, 1, 2].map(|member| member == writer);
        assert_eq!(takes, expected, "{key}");
    }
    // `a` is the fallback for `x:`, but still refuses the write. It exchanges no heartbeats, so it cannot detect that `b` is down.
    let fallback = Store::open(config("a").with_scopes("x:=b|a")).unwrap();
    assert_eq!(told(fallback.set(b"x:1", b"v")), BY_B);
}

#[test]
fn open_fails_with_an_invalid_scope_table() {
    let fault = |config: Config| told(Store::open(config));
    let together = "invalid input: node_id, peers and scopes must be set together";
    assert_eq!(fault(Config::default().with_node_id("a")), together);
    assert_eq!(
        fault(Config::default().with_scopes(SCOPES).with_peers(PEERS)),
        together
    );
    for (scopes, text) in [
        (" ", "scopes is empty"),
        (
            "x:=a, x:=b",
            "'x:' is listed twice in scopes, for 'a' and for 'b': a prefix has one writer and at most one fallback",
        ),
    ] {
        assert_eq!(
            fault(config("a").with_scopes(scopes)),
            format!("invalid input: {text}")
        );
    }
    assert_eq!(
        fault(config("d")),
        "invalid input: node_id 'd' is not in peers"
    );
    let bare = fault(config("a").with_peers("a"));
    assert!(
        bare.starts_with("invalid input: 'a' in peers is not <id>@<host>"),
        "{bare}"
    );
    let replica = Store::open(config("a").with_replica_upstream("127.0.0.1:1"));
    assert!(matches!(replica, Err(KevyError::Unsupported(_))));
}
