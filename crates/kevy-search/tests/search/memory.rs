//! What queries and cursors hold, and which of them read documents.

use crate::stores::Stores;

const REFUSED: &str = "-ERR queries and cursors would hold more than";

fn products(count: usize) -> Stores {
    let mut stores = Stores::new(2, "SCHEMA brand TAG price NUMERIC title TEXT SORTABLE");
    for id in 0..count {
        let (brand, size, text) = (id % 20, id % 3, "x".repeat(200));
        stores.put(
            &format!("k{id}"),
            &format!("brand B{brand} price {id} title T{id} size {size} text {text}"),
            None,
        );
    }
    stores
}

/// The reply to a request, and the most memory that it has taken.
fn measure(run: impl FnOnce() -> String) -> (String, u64) {
    let mut reply = String::new();
    let allocated = allocation_counter::measure(|| reply = run());
    (reply, allocated.bytes_max)
}

#[test]
fn an_aggregation_holds_its_groups_or_its_best_rows_and_reads_documents_only_for_other_fields() {
    let stores = products(20_000);
    for (steps, start, reads) in [
        (
            "GROUPBY 1 @brand REDUCE AVG 1 @price AS p",
            "[20 [brand B0 p 9990]",
            0,
        ),
        ("SORTBY 2 @price DESC MAX 1", "[20000 [price 19999]]", 0),
        (
            "FILTER @price%2 SORTBY 2 @title DESC MAX 1",
            "[10000 [price 9999 title t9999]]",
            0,
        ),
        ("LOAD 1 text SORTBY 1 @title MAX 2", "[20000 [text xxx", 4),
        (
            "LOAD 2 text size GROUPBY 1 @size REDUCE COUNT 0 AS c",
            "[3 [size 0 c 6667]",
            20_000,
        ),
    ] {
        stores.reads.set(0);
        let (reply, bytes) = measure(|| stores.run(&format!("FT.AGGREGATE i * {steps}")));
        assert!(reply.starts_with(start), "{steps}: {reply}");
        assert!(
            bytes < 50_000 && stores.reads.get() <= reads,
            "{steps}: {bytes} {:?}",
            stores.reads
        );
    }
    stores.reads.set(0);
    for field in ["brand", "price", "title"] {
        assert!(
            stores
                .run(&format!("FT.SEARCH i * SORTBY {field} RETURN 1 {field}"))
                .starts_with("[20000 k0 ")
        );
    }
    assert_eq!((stores.reads.get(), stores.pool.used_bytes()), (0, 0));
}

#[test]
fn a_query_is_refused_beyond_the_budget_and_has_then_taken_about_that_much() {
    const LIMIT: u64 = 2 << 20;
    let stores = products(30_000);
    stores.pool.set_limit(LIMIT, 0);
    for (number, line) in (1..).zip([
        "FT.SEARCH i * LIMIT 0 5000",
        "FT.SEARCH i * NOCONTENT LIMIT 0 30000",
        "FT.AGGREGATE i * LOAD *",
        "FT.AGGREGATE i * GROUPBY 1 @title REDUCE COUNT 0",
        "FT.AGGREGATE i * GROUPBY 0 REDUCE TOLIST 1 @title",
        "FT.AGGREGATE i * LIMIT 0 1 GROUPBY 0 APPLY 'format(\"%s\",1)' AS a APPLY 1 AS b",
    ]) {
        let (reply, bytes) = measure(|| stores.run(line));
        let is_small = line.contains("LIMIT 0 1 ");
        assert_eq!(reply.starts_with(REFUSED), !is_small, "{line}: {reply:.80}");
        assert!(bytes < LIMIT * 3 / 2, "{line}: {bytes}");
        assert_eq!(
            (stores.pool.used_bytes(), stores.pool.refusals()),
            (0, number - u64::from(is_small))
        );
    }
}

#[test]
fn cursors_keep_keys_and_share_the_budget_but_leave_room_for_small_queries() {
    const OPEN: &str = "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 10";
    let mut stores = products(5000);
    let kept = allocation_counter::measure(|| assert!(stores.page(OPEN).ends_with("]] 1]")));
    let counted = stores.pool.used_bytes();
    assert!(
        (kept.bytes_current as usize..5000 * 80).contains(&counted),
        "{kept:?} {counted}"
    );
    stores.pool.set_limit(counted as u64 * 3 / 2, 0);
    assert!(
        stores
            .page("FT.AGGREGATE i * WITHCURSOR COUNT 1")
            .starts_with(REFUSED)
    );
    assert!(
        stores
            .run("FT.SEARCH i @price<200 LIMIT 0 200")
            .starts_with("[200 ")
    );
    let batches: Vec<_> = (0..20)
        .map(|_| stores.page("FT.CURSOR READ i 1 COUNT 5000"))
        .collect();
    assert!(batches[0].ends_with("]] 1]"));
    assert_eq!(batches.concat().matches("brand").count(), 4990);
    assert_eq!(stores.pool.used_bytes(), 0);
}

#[test]
fn a_cursor_loads_each_batch_when_it_is_read() {
    for steps in [
        "FILTER @price<9",
        "LIMIT 0 9 FILTER @price<9",
        "FILTER @price<9 LIMIT 0 99",
    ] {
        let mut stores = products(5);
        let first = stores.page(&format!(
            "FT.AGGREGATE i * {steps} APPLY @price+1 AS price WITHCURSOR COUNT 1"
        ));
        assert_eq!(first, "[[5 [price 1]] 1]");
        stores.remove("k1");
        stores.put("k2", "price 7", None);
        stores.put("k3", "price 9", None);
        assert_eq!(
            stores.page("FT.CURSOR READ i 1 COUNT 2"),
            "[[5 [price 8] [price 5]] 0]"
        );
    }
}

#[test]
fn a_cursor_leaves_out_documents_that_no_longer_match_its_query() {
    for query in ["@g:{a}", "%tenant%", "@n:[0 9]", "-@g:{b}"] {
        let mut stores = Stores::new(2, "SCHEMA n NUMERIC g TAG t TEXT");
        (0..6).for_each(|id| {
            _ = stores.put(&format!("k{id}"), &format!("n {id} g a t tenant"), None);
        });
        let open = format!("FT.AGGREGATE i '{query}' LOAD 1 @n WITHCURSOR COUNT 1");
        assert_eq!(stores.page(&open), "[[6 [n 0]] 1]");
        stores.put("k1", "n 10 g b t other", None);
        stores.put("k2", "n invalid g a t tenant", None);
        stores.put("k3", "n 7 g a t tenants", None);
        stores.remove("k4");
        stores.put("k4", "n 11 g b", None);
        stores.alter("FT.ALTER i SCHEMA ADD new TAG").unwrap();
        assert_eq!(
            stores.page("FT.CURSOR READ i 1 COUNT 9"),
            "[[6 [n 7] [n 5]] 0]",
            "{query}"
        );
    }
}

#[test]
fn a_cursor_ends_when_it_is_exhausted_deleted_or_idle() {
    let mut stores = Stores::new(2, "SCHEMA n NUMERIC");
    (1..=4).for_each(|id| _ = stores.put(&id.to_string(), &format!("n {id}"), None));
    for id in 1..=1025 {
        let expected = if id <= 1024 {
            format!("[[4 [n 1]] {id}]")
        } else {
            "-Number of cursors exceeds maximum of 1024".into()
        };
        let steps = ["LOAD 1 n", "GROUPBY 1 @n"][id % 2];
        assert_eq!(
            stores.page(&format!(
                "FT.AGGREGATE i * {steps} WITHCURSOR COUNT 1 MAXIDLE 10"
            )),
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
        stores.now_ms = now_ms;
        assert_eq!(stores.page(&format!("FT.CURSOR {line}")), expected);
    }
    assert_eq!(stores.pool.used_bytes(), 0);
}

#[test]
fn the_index_gives_the_values_that_the_documents_have() {
    let hashes = [
        "7",
        "007",
        "+7",
        "7.50",
        "1e3",
        "-0",
        "-0.0",
        "inf",
        "12345678901234567890",
        "x",
        "X",
        "' x, y'",
        "''",
        "Ünï",
    ];
    let documents = [
        "7",
        "7.0",
        "1e300",
        "18446744073709551615",
        "null",
        "true",
        "[]",
        "[7]",
        "[null,7]",
        "[2,1]",
        r#""x""#,
        r#""X""#,
        r#""a\"b""#,
        r#"["x"]"#,
        r#"["y","x"]"#,
        r#""true""#,
    ];
    for kind in [
        "NUMERIC",
        "NUMERIC NOINDEX",
        "TAG",
        "TAG CASESENSITIVE",
        "TEXT SORTABLE",
    ] {
        for (on, path) in [("HASH", "f"), ("JSON", "$.f"), ("JSON", "$.f[*]")] {
            // The second field has the same path, but no values in the index until it is built.
            let mut stores = Stores::new(1, &format!("ON {on} SCHEMA {path} AS known {kind}"));
            for (id, value) in hashes
                .iter()
                .map(|text| format!("f {text}"))
                .chain(documents.map(|text| format!(r#"{{"f":{text}}}"#)))
                .enumerate()
            {
                stores.put(&id.to_string(), &value, None);
            }
            stores
                .alter(&format!("FT.ALTER i SCHEMA ADD {path} AS read {kind}"))
                .unwrap();
            for dialect in [2, 3] {
                let [(known, none), (read, some)] = ["known", "read"].map(|field| {
                    stores.reads.set(0);
                    let reply = stores.run(&format!(
                        "FT.AGGREGATE i * LOAD 3 {field} AS v DIALECT {dialect}"
                    ));
                    (reply, stores.reads.get())
                });
                assert_eq!(known, read, "{kind} {path} {dialect}");
                assert!(none == 0 && some > 0);
            }
        }
    }
}
