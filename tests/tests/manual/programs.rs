//! The Rust programs that users are shown: the `rust` blocks of the manual, and the examples of the crates.

use super::{EMBEDDING, OWN_SETTINGS, Save, Shell, Walkthrough, blocks, run_all, script_of};
use kevy_client::{Client, KevyError};
use kevy_embedded::{Config, KevyResult, Store};
use kevy_tests::binary::{build_examples, repository};
use kevy_tests::members::Members;
use kevy_tests::process::poll;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The tests of this file contain the blocks word for word, except that they have their own addresses, names and directories.
const REPLACEMENTS: [(&str, &str); 7] = [
    ("\"127.0.0.1\", 6005", "\"127.0.0.1\", port"),
    ("\"0.0.0.0:6105\"", "\"127.0.0.1:0\""),
    ("16100", "election_port"),
    ("\"data\"", "directory"),
    (
        "\"billing@10.0.0.1:6004, server@10.0.0.2:6004, reader@10.0.0.3:6004\"",
        "&peers",
    ),
    ("=billing|server", "=a|b"),
    (
        "with_node_id(\"billing\") .with_peers(&peers)",
        "with_node_id(\"a\") .with_peers(&peers)",
    ),
];

/// The walkthroughs of the examples. Their first field names the crate.
#[rustfmt::skip]
const EXAMPLES: [Walkthrough; 6] = [
    ("kevy-embedded", &[OWN_SETTINGS, Shell("$EXAMPLES/cluster_member kevy")],
        &["the reader has invoice 1", "the fallback has written invoice 2", "has 3 invoices"]),
    ("kevy-embedded", &[Shell("$EXAMPLES/primary_writer 127.0.0.1:0")], &["entry ", " requests\n", "WriterInfo"]),
    ("kevy-embedded", &[Shell("$EXAMPLES/embedded data; $EXAMPLES/embedded data; $EXAMPLES/cache")],
        &["0 keys were there\nrun 1 is entry", "5 keys were there\nrun 2 is entry", " hits, ", " evicted"]),
    ("kevy-embedded", &[Shell("$EXAMPLES/scoped_writer")],
        &["sessions are written at 127.0.0.1:7002", "invoices counted: None", "session 7 belongs to Some(\"alice\")"]),
    ("kevy-embedded", &[Shell("kevy --port 6004 --replication-role primary & await 6004; redis-cli -p 6004 set greeting hello"),
        Shell("$EXAMPLES/replica 127.0.0.1:$KEVY_REPLICATION_LISTEN_PORT_BASE greeting")],
        &["1 keys are here\ngreeting: Some(\"hello\")\na write here: "]),
    ("kevy-client", &[Shell("kevy --port 6004 --cluster & await 6004; await 6005; $EXAMPLES/cluster 127.0.0.1 6005"),
        Shell("$EXAMPLES/cluster_bench --port 6004 --concurrency 2 --duration 0.2 --rounds 1 --keys 100")],
        &["2 shards\nuser:42 = \"alice\"\ncounter = 1", "removed 3\n100 replies, 104 keys\n\"hello\" on \"news\"\nSTRLEN = Integer(5)",
          "GET, 2 shards", "main port (hop)", "shard ports (no hop)", "ratio: "]),
];

/// The files in `directory` and below it that have this extension.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|own| own == extension) {
            found.push(path);
        }
    }
    found
}

/// Joins the words of `code` with single spaces, so that its indentation does not matter.
fn words(code: &str) -> String {
    code.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn every_rust_block_of_the_manual_is_run() {
    let tests = words(include_str!("programs.rs"));
    let pages = ["docs", "crates"].map(|name| files(&repository().join(name), "md"));
    let mut count = 0;
    for path in (pages.into_iter().flatten()).chain([repository().join("README.md")]) {
        let name = path.strip_prefix(repository()).unwrap().with_extension("");
        let name = name.to_str().unwrap();
        let blocks = blocks(&format!("../{name}"), "rust");
        let fences = fs::read_to_string(&path)
            .unwrap()
            .matches("```rust")
            .count();
        assert_eq!(blocks.len(), fences, "{name} has an unusual fence");
        // The walkthrough of the embedding guide compiles that page's first block as a project of its own.
        let is_saved = name.strip_prefix("docs/") == Some(EMBEDDING.0)
            && (EMBEDDING.1.iter()).any(|step| matches!(step, Save("rust", _)));
        for block in &blocks[usize::from(is_saved)..] {
            let code = (REPLACEMENTS.iter()).fold(words(&block.text), |code, (from, to)| {
                code.replace(from, to)
            });
            assert!(
                tests.contains(&code),
                "no test has this block of {name}: {code}"
            );
            count += 1;
        }
    }
    assert!(count > 0, "the manual has Rust blocks");
}

#[test]
fn every_example_of_the_crates_is_run() {
    let mut examples = files(&repository().join("crates"), "rs");
    examples.retain(|path| path.parent().unwrap().ends_with("examples"));
    assert!(!examples.is_empty());
    let scripts = EXAMPLES.map(script_of).join("\n");
    for path in examples {
        let command = format!("$EXAMPLES/{}", path.file_stem().unwrap().display());
        let is_run = scripts.split_whitespace().any(|word| word == command);
        assert!(is_run, "no walkthrough runs {command}");
    }
}

#[test]
fn the_examples_of_the_crates_print_what_they_promise() {
    build_examples();
    run_all(&EXAMPLES);
}

#[test]
fn the_cluster_client_of_the_manual_writes_and_reads() -> Result<(), KevyError> {
    let server = Spec::threads(2).cluster().start();
    let port = server.shard_port(0);
    {
        use kevy_client::ClusterClient;

        let mut cc = ClusterClient::connect("127.0.0.1", port)?;
        cc.set(b"user:42", b"alice")?;
        let value = cc.get(b"user:42")?;
        let removed = cc.del(&[b"a", b"b", b"c"])?;
        let length = cc.request_keyed(b"user:42", &["STRLEN", "user:42"])?;

        assert_eq!((value, removed), (Some(b"alice".to_vec()), 0));
        assert_eq!(length, kevy_client::Reply::Integer(5));
    }
    Ok(())
}

#[test]
#[rustfmt::skip]
fn the_transaction_of_the_manual_takes_one_from_the_stock() -> Result<(), KevyError> {
    let server = Spec::threads(2).start();
    let mut client = Client::connect("127.0.0.1", server.port())?;
    client.set(b"stock", b"5")?;

    client.watch(&[b"stock"])?;
    let mut transaction = client.multi()?;
    transaction.incr_by(b"stock", -1).get(b"stock");
    let replies = transaction.exec_watched_typed()?;  // None: a watched key has changed

    let mut replies = replies.expect("nobody else writes");
    assert_eq!(replies.next_int()?, 4);
    assert_eq!(replies.next_bulk()?, Some(b"4".to_vec()));
    Ok(())
}

#[test]
#[rustfmt::skip]
fn the_member_of_the_manual_joins_a_group_and_writes_its_scope() -> KevyResult<()> {
    let mut members = Members::new(3, 2, "min_replicas_to_write = 1\n");
    members.set_scopes("app:billing:=a|b", "");
    members.start_again(1);
    members.start_again(2);
    let (peers, election_port) = (members.table(0), members.inner_ports(0).0);
    let directory = members.directory(0).join("store");

    let store = Store::open(Config::default()
        .with_persist(directory)
        .with_node_id("a")
        .with_peers(&peers)
        .with_scopes("app:billing:=a|b")
        .with_elect_port_base(election_port)
        .with_min_replicas_to_write(1))?;
    store.wait_for_scope(b"app:billing:", Duration::from_secs(30))?;

    // A write is refused until a follower has connected.
    let written = poll(|| store.set(b"app:billing:invoice:42", b"17.50").ok());
    assert!(written.is_some(), "{:?}", store.scope_list());
    members.await_reply(2, "GET app:billing:invoice:42", |reply| *reply == Reply::bulk("17.50"));
    Ok(())
}

/// Such a store contacts none of its peers, so their addresses can stay.
#[test]
#[rustfmt::skip]
fn the_writer_without_a_group_of_the_manual_refuses_other_prefixes() -> KevyResult<()> {
    let config = Config::default()
        .with_node_id("billing")
        .with_peers("billing@10.0.0.1:7001, auth@10.0.0.2:7001")
        .with_scopes("app:billing:=billing, app:auth:=auth")
        .with_embed_writer("127.0.0.1:0");

    let store = Store::open(config)?;
    store.set(b"app:billing:invoice:42", b"17.50")?;
    let refusal = store.set(b"app:auth:session:7", b"alice").unwrap_err();
    assert_eq!(refusal.to_string(), "MISDIRECTED writer is 10.0.0.2:7001");
    Ok(())
}

#[test]
fn a_replica_store_reads_and_refuses_writes_with_default_and_tuned_settings() -> KevyResult<()> {
    let primary = Node::primary(2, "");
    assert_eq!(primary.connect().run("SET hello world"), Reply::ok());
    let upstream = format!("127.0.0.1:{}", primary.port_base());
    let tuned = Config::default()
        .with_replica_upstream(upstream.as_str())
        .with_replica_id("backup-svc-region-a")
        .with_replica_reconnect(Duration::from_millis(50), Duration::from_secs(10));
    for replica in [Store::open_replica(upstream.as_str())?, Store::open(tuned)?] {
        let value = poll(|| replica.get(b"hello").ok().flatten());
        assert_eq!(value, Some(b"world".to_vec()));
        let refusal = replica.set(b"k", b"v");
        assert!(matches!(refusal, Err(kevy_embedded::KevyError::ReadOnly)));
    }
    Ok(())
}

#[test]
fn a_replica_client_iterates_over_the_writes_of_a_store() -> KevyResult<()> {
    let writer = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
    let address = writer.embed_writer_addr().expect("it listens").to_string();
    let mut reader = kevy_replicate::ReplicaClient::connect(address.as_str(), "name", 0).unwrap();
    let key = b"app:billing:invoice:42";
    writer.set(key, b"...")?;
    let entry = reader.next().expect("the stream is open").unwrap();
    assert!(entry.payload.windows(key.len()).any(|bytes| bytes == key));
    Ok(())
}
