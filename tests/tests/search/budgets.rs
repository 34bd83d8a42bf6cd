//! Cursors and large values beside other keys.

use super::{info_number, pipeline, run_all};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

#[test]
fn a_cursor_sees_the_writes_of_its_transaction_and_outlives_its_index() {
    let server = Spec::threads(3).start();
    let client = &mut server.connect();
    run_all(
        client,
        &[
            "FT.CREATE i SCHEMA g TAG",
            "HSET a g x",
            "HSET b g x",
            "HSET c g x",
            "HSET d g x",
        ],
    );
    let first = run_all(
        client,
        &["FT.AGGREGATE i @g:{x} LOAD 1 __key WITHCURSOR COUNT 1"],
    );
    let read = format!("FT.CURSOR READ i {}", first.items()[1].integer());
    let key = |page: &Reply| page.items()[0].items()[1].at("__key").text();
    let replies = run_all(
        client,
        &["MULTI", "HSET b g y", "HSET c other z", &read, "EXEC"],
    );
    assert_eq!(key(&replies.items()[2]), "c");
    run_all(
        client,
        &[
            "FT.CREATE j SCHEMA g TAG",
            "FT.DROPINDEX i",
            "FT.CREATE i SCHEMA n NUMERIC",
        ],
    );
    assert_eq!(key(&run_all(client, &[read])), "d");
}

#[test]
fn a_growing_value_is_refused_before_it_would_evict_itself() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    run_all(
        client,
        &[
            "CONFIG SET maxmemory 4mb maxmemory-policy allkeys-lru",
            "JSON.SET list $ []",
        ],
    );
    let item = format!("{:?}", "x".repeat(4000));
    let mut append = |_| client.ask(&["JSON.ARRAPPEND", "list", "$", &item]);
    let refusal = (0..2000)
        .map(&mut append)
        .find(|reply| reply.as_items().is_none());
    assert!(refusal.unwrap().error().starts_with("OOM"));
    assert!(client.run("JSON.ARRLEN list").integer() > 800);
    // The largest filter that is accepted stays.
    client.run("DEL list");
    let mut capacities = (2_000_000..3_200_000).rev().step_by(2000);
    assert!(
        capacities
            .any(|capacity| client.run(&format!("BF.RESERVE f 0.01 {capacity}")) == Reply::ok())
    );
    run_all(client, &["SET a b"]);
    assert_eq!(info_number(client, "evicted_keys"), 0);
}

#[test]
fn cursors_have_a_budget_of_their_own_and_evict_no_key() {
    let server = Spec::threads(2).start();
    let client = &mut server.connect();
    run_all(
        client,
        &[
            "FT.CREATE i SCHEMA n NUMERIC",
            "EVAL for~n=1,5000~do~redis.call('HSET',n,'n',n,'text',string.rep('x',1000))~end 0",
        ],
    );
    let limit = info_number(client, "used_memory") + 1_000_000;
    run_all(
        client,
        &[format!(
            "CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru search-max-query-memory 3mb"
        )],
    );
    let pages = pipeline(
        client,
        &["FT.AGGREGATE i * LOAD * SORTBY 1 @n MAX 5000 WITHCURSOR COUNT 2"; 12],
    );
    let (open, refused): (Vec<_>, Vec<_>) =
        pages.iter().partition(|page| page.as_items().is_some());
    assert!(
        open.len() >= 5
            && refused[0]
                .error()
                .contains("raise 'search-max-query-memory'")
    );
    assert_eq!(
        info_number(client, "search_queries_refused"),
        refused.len() as u64
    );
    assert!((1_000_000..=3 << 20).contains(&info_number(client, "search_query_memory")));

    run_all(client, &["DEL 3", "PEXPIREAT 4 1", "HSET 5 text new"]);
    let next = run_all(
        client,
        &[format!(
            "FT.CURSOR READ i {} COUNT 1",
            open[0].items()[1].integer()
        )],
    );
    assert_eq!(next.items()[0].items()[1].at("text").text(), "new");
    for page in open {
        run_all(
            client,
            &[format!("FT.CURSOR DEL i {}", page.items()[1].integer())],
        );
    }
    assert_eq!(
        ["search_query_memory", "evicted_keys"].map(|field| info_number(client, field)),
        [0, 0]
    );
}
