//! Indexes over existing keys, and saved graphs.

use super::{found, run_all};
use kevy_tests::connection::Connection;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

fn progress(info: &Reply) -> f64 {
    info.at("percent_indexed").text().parse().expect("a number")
}

pub(super) fn await_built(client: &mut Connection) {
    poll(|| (progress(&client.run("FT.INFO i")) >= 1.0).then_some(())).expect("the build ends");
}

#[test]
fn an_unfinished_index_refuses_queries_and_takes_the_writes_during_its_build() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    run_all(
        client,
        &["EVAL for~n=1,10000~do~redis.call('HSET','d:'..n,'n',n,'t','x')~end 0"],
    );
    let lines = [
        "MULTI",
        "FT.CREATE i SCHEMA n NUMERIC",
        "FT.SEARCH i *",
        "FT.DROPINDEX i DD",
        "FT.INFO i",
        "EVAL for~n=1,500~do~redis.call('DEL','d:'..n);redis.call('HSET','d:'..n+500,'n',0)~end 0",
        "EXEC",
    ];
    let replies = run_all(client, &lines);
    for refused in &replies.items()[1..3] {
        assert_eq!(
            refused.error(),
            "LOADING the index 'i' is still being built; FT.INFO shows the progress"
        );
    }
    assert!((0.01..0.9).contains(&progress(&replies.items()[3])));

    // A query by itself waits for the build.
    assert_eq!(found(client, "i @n:[0~0]").len(), 500);
    assert_eq!(found(client, "i @n:[1~1001]"), ["d:1001"]);
    run_all(client, &["FT.ALTER i SCHEMA ADD t TAG"]);
    assert_eq!(found(client, "i @t:{x}").len(), 9500);
}

/// A sparse graph with a short search misses many neighbours, and which ones depends on the order of insertion. So equal
/// replies show that the links were loaded.
#[test]
fn a_restart_and_a_full_sync_keep_the_links_of_a_graph() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut vector = || {
        (0..16)
            .flat_map(|_| ['A', 'A', rng.alphanumeric(), 'A'])
            .collect::<String>()
    };
    let writes: Vec<_> = (0..3000)
        .map(|key| format!("HSET d:{key} v {}", vector()))
        .collect();
    let queries: Vec<_> = (0..20)
        .map(|_| format!("i *=>[KNN~3~@v~$v] PARAMS 2 v {} DIALECT 2", vector()))
        .collect();
    let answers = |node: &Node| {
        let client = &mut node.connect();
        await_built(client);
        queries
            .iter()
            .map(|query| found(client, query))
            .collect::<Vec<_>>()
    };
    let mut primary = Node::primary(2, "replication_buffer_size = \"16kb\"");
    run_all(
        &mut primary.connect(),
        &[
            "FT.CREATE i SCHEMA v VECTOR HNSW 12 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8 EF_RUNTIME 3",
        ],
    );
    run_all(&mut primary.connect(), &writes);
    let before = answers(&primary);
    // The second snapshot begins while the graph is still being loaded.
    for _ in 0..2 {
        run_all(&mut primary.connect(), &["SAVE"]);
        primary.stop();
        primary.start_again();
    }
    assert_eq!(answers(&primary), before);
    let replica = Node::replica(2, primary.port_base(), "");
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 1);
    assert_eq!(answers(&replica), before);

    run_all(&mut primary.connect(), &[format!("DEL {}", before[0][0])]);
    for threads in [2, 3] {
        primary.stop();
        primary.set_threads(threads);
        primary.start_again();
        assert!(!answers(&primary)[0].contains(&before[0][0]));
        assert_eq!(found(&mut primary.connect(), "i *").len(), 2999);
    }
    assert_ne!(answers(&primary)[1..], before[1..]);
}

#[test]
fn a_restarted_server_is_ready_only_once_its_indexes_are_built() {
    let mut node = Node::standalone(2, "");
    let lines = [
        "EVAL for~n=1,30000~do~redis.call('HSET','d:'..n,'t','word'..n)~end 0",
        "FT.CREATE i SCHEMA t TEXT",
    ];
    run_all(&mut node.connect(), &lines);
    node.stop();
    node.start_again();
    node.await_info("readiness", "ready");
    assert!(progress(&node.connect().run("FT.INFO i")) >= 1.0);
}

#[test]
fn a_word_without_a_field_waits_for_a_new_text_field() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    let fill =
        "EVAL for~n=1,9000~do~redis.call('HSET','d:'..n,'n',n,'old','a'..n,'new','tea')~end 0";
    run_all(client, &["FT.CREATE i SCHEMA old TEXT n NUMERIC", fill]);
    let lines = [
        "MULTI",
        "FT.ALTER i SCHEMA ADD new TEXT",
        "FT.SEARCH i tea",
        "FT.SEARCH i @old:a7~@n:[7~7] NOCONTENT",
        "EXEC",
    ];
    let replies = run_all(client, &lines);
    assert!(replies.items()[1].error().starts_with("LOADING"));
    assert_eq!(replies.items()[2].items()[0].integer(), 1);
    assert_eq!(found(client, "i tea").len(), 9000);
}
