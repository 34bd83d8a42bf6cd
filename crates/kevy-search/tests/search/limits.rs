//! The limits of requests, and the accounting of memory.

use crate::stores::{Fields, Stores, define, words};
use kevy_search::{Content, Index};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

#[test]
fn oversized_queries_are_refused() {
    let stores = Stores::new(1, "SCHEMA t TEXT");
    let nested = |depth| format!("{}1{}", "(".repeat(depth), ")".repeat(depth));
    assert_eq!(stores.run(&format!("FT.SEARCH i {}", nested(63))), "[0]");
    for (line, subject) in [
        (format!("FT.SEARCH i {}", nested(64)), "Depth of the query"),
        (
            format!("FT.SEARCH i {}x DIALECT 1", "-~@t:".repeat(1000)),
            "Depth of the query",
        ),
        (
            format!(
                "FT.SEARCH i {} PARAMS 2 p {}",
                "$p".repeat(1024),
                "x".repeat(1024)
            ),
            "Length of the query",
        ),
        (
            format!("FT.SEARCH i %{}%", "x".repeat(257)),
            "Length of a fuzzy word",
        ),
        (
            format!("FT.SEARCH i *{}", "x".repeat(1024)),
            "Length of a pattern",
        ),
        ("FT.SEARCH i * LIMIT 0 1000001".into(), "LIMIT"),
        (
            format!("FT.AGGREGATE i * FILTER {}", nested(64)),
            "Depth of the query",
        ),
        (
            format!("FT.AGGREGATE i * FILTER 1{}", "+1".repeat(512)),
            "Number of operands",
        ),
        (
            format!("FT.AGGREGATE i * {}", "FILTER 1 ".repeat(257)),
            "Number of steps",
        ),
    ] {
        let reply = stores.run(&line);
        assert!(
            reply.starts_with(&format!("-{subject} exceeds maximum of ")),
            "{subject}: {reply}"
        );
    }
}

#[test]
fn a_query_that_times_out_fails_instead_of_returning_partial_results() {
    let mut stores = Stores::new(
        1,
        "SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    );
    for id in 0..5000 {
        stores.put(
            &id.to_string(),
            &format!("t 'x {id}' n {id} v f32:{id}"),
            None,
        );
    }
    stores.is_late = true;
    for line in [
        "FT.SEARCH i x",
        "FT.SEARCH i *zz",
        "FT.SEARCH i @n>0",
        "FT.SEARCH i '*=>[KNN 1 @v $v]' PARAMS 2 v f32:0",
        "FT.AGGREGATE i *",
    ] {
        assert_eq!(stores.run(line), "-Timeout limit was reached", "{line}");
    }
}

#[test]
fn the_merge_notices_the_timeout_while_it_sorts() {
    let mut stores = Stores::new(1, "SCHEMA n NUMERIC");
    (0..40_000)
        .for_each(|id| _ = stores.put(&id.to_string(), &format!("n {}", id * 7919 % 40_009), None));
    let request = stores
        .request("FT.SEARCH i * NOCONTENT SORTBY n LIMIT 0 40000")
        .unwrap();
    let env = kevy_search::Env {
        now_ms: 0,
        source: &stores,
        is_late: &|| false,
    };
    let part = stores.indexes[0].search(&request, &kevy_search::Statistics::default(), &env);
    let readings = AtomicUsize::new(0);
    let merged = request.merge(vec![part.unwrap()], &|| readings.fetch_add(1, Relaxed) == 8);
    assert_eq!(merged.unwrap_err(), kevy_search::TIMEOUT);
}

#[test]
fn a_path_notices_the_timeout_within_one_document() {
    let mut stores = Stores::new(1, "ON JSON SCHEMA $.n AS n NUMERIC");
    stores.put("k", &format!(r#"{{"a":[{}0]}}"#, "0,".repeat(50_000)), None);
    stores.is_late = true;
    assert_eq!(
        stores.run("FT.AGGREGATE i * LOAD 1 $.a[0]"),
        "[1 [$.a[0] 0]]"
    );
    assert_eq!(
        stores.run("FT.AGGREGATE i * LOAD 1 $..[?(@>0)]"),
        "-Timeout limit was reached"
    );
}

#[test]
fn paths_that_repeat_their_matches_fail_for_that_key_without_taking_memory() {
    let path = format!("${}", format!("[{}0]", "0,".repeat(69)).repeat(2));
    for kind in ["NUMERIC", "TAG", "TEXT"] {
        let mut stores = Stores::new(1, &format!("ON JSON SCHEMA $.a{} AS f {kind}", &path[1..]));
        let item = if kind == "NUMERIC" { "1," } else { r#""x","# };
        let text = format!(r#"{{"a":[[[{}null]]]}}"#, item.repeat(5000));
        let allocated = allocation_counter::measure(|| _ = stores.put("k", &text, None));
        assert!(allocated.bytes_max < 1 << 20, "{kind}: {allocated:?}");
        assert_eq!(stores.run("FT.SEARCH i * NOCONTENT"), "[0]");
    }
}

#[test]
fn the_limit_on_the_paths_of_an_index_grows_with_the_document() {
    let mut stores = Stores::new(1, "ON JSON SCHEMA $.a[*].n AS n NUMERIC");
    stores.put(
        "k",
        &format!(r#"{{"a":[{}{{"n":2}}]}}"#, r#"{"n":1},"#.repeat(600_000)),
        None,
    );
    assert_eq!(stores.run("FT.SEARCH i @n>1 NOCONTENT"), "[1 k]");
}

#[test]
fn settings_limit_the_results_of_searches_and_aggregations() {
    let mut stores = Stores::new(2, "SCHEMA n NUMERIC");
    (0..6).for_each(|id| _ = stores.put(&format!("k{id}"), &format!("n {id}"), None));
    (stores.defaults.most_results, stores.defaults.most_rows) = (3, 2);
    for (line, expected) in [
        ("FT.SEARCH i * NOCONTENT", "[6 k0 k1 k2]"),
        ("FT.SEARCH i * NOCONTENT LIMIT 2 3", "[6 k2]"),
        ("FT.SEARCH i * LIMIT 0 4", "-LIMIT exceeds maximum of 3"),
        ("FT.SEARCH i * LIMIT 4 1", "-OFFSET exceeds maximum of 3"),
        ("FT.AGGREGATE i * LOAD 1 n", "[6 [n 0] [n 1]]"),
        ("FT.AGGREGATE i * GROUPBY 1 @n", "[6 [n 0] [n 1]]"),
        ("FT.AGGREGATE i * SORTBY 2 @n DESC MAX 5", "[6 [n 5] [n 4]]"),
        ("FT.AGGREGATE i * LIMIT 0 3", "-LIMIT exceeds maximum of 2"),
    ] {
        assert_eq!(stores.run(line), expected, "{line}");
    }
    assert!(
        stores
            .page("FT.AGGREGATE i * LOAD 1 n WITHCURSOR")
            .contains("[n 5]")
    );
}

#[test]
fn estimated_memory_is_within_20_percent_of_allocated_and_is_released_with_the_keys() {
    let graph = "v VECTOR HNSW 8 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2 EF_CONSTRUCTION 16";
    for field in [
        "t TEXT NOSTEM",
        "t TEXT NOSTEM SORTABLE WITHSUFFIXTRIE",
        "t TAG",
        "n NUMERIC",
        "other GEO INDEXMISSING",
        "s GEOSHAPE FLAT",
        graph,
    ] {
        let mut index = Index::new(define(&format!("SCHEMA {field}")).unwrap().into());
        let empty_bytes = index.heap_bytes();
        let allocated = allocation_counter::measure(|| {
            for id in 0..1000 {
                let list = format!("{},{},{}", id % 7, id % 100, id * 7919 % 1009);
                let hash = Fields(words(&format!(
                    "t {list} n {id} s 'POINT(1 {id})' v f32:{list}"
                )));
                index.put(
                    format!("key:{id}").as_bytes(),
                    Content::Hash(&hash),
                    Some(id),
                );
            }
        });
        let ratio = index.heap_bytes() as f64 / allocated.bytes_current as f64;
        assert!((0.8..1.2).contains(&ratio), "{field}: {ratio}");
        assert!((0..1000).all(|id| index.remove(format!("key:{id}").as_bytes())));
        assert_eq!(index.heap_bytes(), empty_bytes, "{field}");
    }
}

#[test]
fn slop_with_a_wide_prefix_does_not_look_up_every_term_in_every_document() {
    let mut stores = Stores::new(1, "SCHEMA t TEXT");
    for id in 0..100 {
        stores.put(
            &id.to_string(),
            &format!("t 'w{id} {} x'", ["", "gap"][id % 2]),
            None,
        );
    }
    // The query now fails if it takes enough steps to check its time limit.
    stores.is_late = true;
    assert_eq!(stores.run("FT.SEARCH i 'w* x' SLOP 0 LIMIT 0 0"), "[50]");
}
