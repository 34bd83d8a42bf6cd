//! The limits of requests, and the accounting of memory.

use crate::stores::{Fields, Stores, command, define, reply, words};
use kevy_proto::resp::RespVersion;
use kevy_search::{Content, Cursors, Index};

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
fn a_cursor_ends_when_it_is_exhausted_deleted_or_idle() {
    let mut stores = Stores::new(2, "SCHEMA n NUMERIC");
    (1..=4).for_each(|id| _ = stores.put(&id.to_string(), &format!("n {id}"), None));
    let mut cursors = Cursors::default();
    for id in 1..=1025 {
        let answer = stores
            .answer("FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1 MAXIDLE 10")
            .unwrap();
        let expected = if id <= 1024 {
            format!("[[4 [n 1]] {id}]")
        } else {
            "-Number of cursors exceeds maximum of 1024".into()
        };
        assert_eq!(
            reply(RespVersion::V2, |out| cursors.open(answer, 0, out)),
            expected
        );
    }
    for (now_ms, line, expected) in [
        (0, "DEL i 2", "OK"),
        (0, "READ i 2", "-Cursor not found"),
        (10, "READ i 1 COUNT 2", "[[4 [n 2] [n 3]] 1]"),
        (11, "READ i 3", "-Cursor not found"),
        (20, "READ i 1", "[[4 [n 4]] 0]"),
        (20, "DEL i 1", "-Cursor does not exist"),
    ] {
        let request = command(&format!("FT.CURSOR {line}"));
        assert_eq!(
            reply(RespVersion::V2, |out| cursors.command(
                request.args(),
                now_ms,
                out
            )),
            expected
        );
    }
    assert_eq!(cursors.heap_bytes(), 0);
}

#[test]
fn estimated_memory_is_within_20_percent_of_allocated_and_is_released_with_the_keys() {
    let graph = "v VECTOR HNSW 8 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2 EF_CONSTRUCTION 16";
    for field in [
        "t TEXT NOSTEM",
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
