//! The limits on documents and paths: a request beyond one is refused, and changes nothing.

use super::{Engine, check_pieces};
use crate::runner::empty;

const TOO_MUCH_WORK: &str = "-ERR the path needs too much work";

fn nested(levels: usize) -> String {
    "[".repeat(levels) + &"]".repeat(levels)
}

#[track_caller]
fn refuses(engine: &mut Engine, request: &[&str], error: &str) {
    let before = (engine.text(), engine.effects.len());
    let reply = engine.call(request);
    assert!(reply.starts_with(error), "{reply:.200}");
    assert!(before == (engine.text(), engine.effects.len()));
}

#[test]
fn nesting_is_limited_to_127_levels_in_json_input_and_256_in_a_stored_document() {
    let path = |levels: usize| format!("${}", "[0]".repeat(levels - 1));
    let engine = &mut Engine::with(&nested(127));
    refuses(
        engine,
        &["JSON.SET", "k", "$", &nested(128)],
        "-recursion limit exceeded at line 1 column 128",
    );
    assert_eq!(
        engine.call(&["JSON.ARRAPPEND", "k", &path(127), &nested(127)]),
        ":1"
    );
    assert_eq!(engine.call(&["JSON.SET", "k", &path(254), "[[{}]]"]), "+OK");
    for (command, path, value) in [
        ("JSON.SET", path(256), "[[]]"),
        ("JSON.MSET", path(256) + ".a", "[]"),
        ("JSON.MERGE", path(256), r#"{"a":{}}"#),
        ("JSON.ARRAPPEND", path(255), "[[]]"),
    ] {
        refuses(
            engine,
            &[command, "k", &path, value],
            "-ERR the document would be nested more than 256",
        );
    }
    assert_eq!(engine.call(&["JSON.GET", "k", "$..[?(@..x)]"]), "[]");
    check_pieces(&engine.text(), 1 << 20);
}

#[test]
fn json_paths_that_take_too_many_steps_to_evaluate_are_refused() {
    let engine = &mut Engine::with(&nested(100));
    for path in [
        "..*".repeat(8) + ".x",
        "[0,0]".repeat(40),
        "..[?($..[?($..[?($..x)])])]".to_owned(),
    ] {
        refuses(engine, &["JSON.GET", "k", &path], TOO_MUCH_WORK);
    }
    refuses(
        engine,
        &["JSON.DEL", "k", &"[0,0]".repeat(40)],
        TOO_MUCH_WORK,
    );
}

#[test]
fn long_and_deeply_nested_paths_are_refused() {
    let engine = &mut Engine::with("[1]");
    for path in [
        ".a".repeat(600_000),
        format!("$[?{}", "(".repeat(100_000)),
        "[?@".repeat(65),
        "[?@]".repeat(10_000),
    ] {
        refuses(
            engine,
            &["JSON.DEL", "k", &path],
            "-ERR the path is too long or too deeply nested",
        );
    }
}

#[test]
fn expensive_regex_patterns_in_json_paths_are_refused() {
    let engine = &mut Engine::with(&format!("[{:?}]", "a".repeat(100_000)));
    for (pattern, error) in [
        ("a".repeat(4097), "-ERR the regular expression is too large"),
        (
            "a{1000}{1000}".to_owned(),
            "-ERR the regular expression is too large",
        ),
        ("a{1000}b".to_owned(), TOO_MUCH_WORK),
    ] {
        refuses(
            engine,
            &["JSON.DEL", "k", &format!("$[?(@ =~ '{pattern}')]")],
            error,
        );
    }
}

#[test]
fn small_requests_cannot_cause_huge_documents_or_replies() {
    let engine = &mut Engine::with(&format!("[{}0]", r#""",[],"#.repeat(5000)));
    let long = format!("{:?}", "x".repeat(200_000));
    for command in [
        "JSON.SET",
        "JSON.MSET",
        "JSON.MERGE",
        "JSON.STRAPPEND",
        "JSON.ARRAPPEND",
    ] {
        refuses(
            engine,
            &[command, "k", "$[*]", &long],
            "-ERR the document would take more than 512 MiB",
        );
    }
    refuses(
        engine,
        &["JSON.GET", "k", "INDENT", &long],
        "-ERR the reply would be too long",
    );
    engine.call(&["JSON.SET", "k", "$[0]", &long]);
    for command in ["JSON.GET", "JSON.MGET", "JSON.RESP"] {
        refuses(
            engine,
            &[command, "k", &format!("$[{}0]", "0,".repeat(1000))],
            "-ERR the reply would be too long",
        );
    }
}

#[test]
fn replicated_json_commands_may_have_trailing_text_integer_overflow_or_very_long_paths() {
    let mut replica = Engine::on(empty());
    assert_eq!(
        replica.call(&["JSON.SET", "k", "$", "9223372036854775807 and more"]),
        "+OK"
    );
    assert_eq!(
        replica.call(&["JSON.NUMINCRBY", "k", "$", "1"]),
        ":-9223372036854775808"
    );
    assert_eq!(
        replica.call(&["JSON.DEL", "k", &".a".repeat(600_000)]),
        ":0"
    );
}

#[test]
fn a_long_string_can_be_merged_into_many_objects() {
    let engine = &mut Engine::with(&format!("[{}{{}}]", "{},".repeat(2000)));
    let patch = format!(r#"{{"d":"{}"}}"#, "x".repeat(4000));
    assert_eq!(engine.call(&["JSON.MERGE", "k", "$[*]", &patch]), "+OK");
}

#[test]
fn one_budget_covers_all_keys_of_a_request() {
    let engine = &mut Engine::with(&format!("[{}0]", "0,".repeat(10_000)));
    let (text, long) = (engine.text(), format!("{:?}", "x".repeat(1900)));
    let keys: Vec<_> = (0..15).map(|key| format!("k{key}")).collect();
    keys.iter()
        .for_each(|key| _ = engine.call(&["JSON.SET", key, "$", &text]));
    let triples = keys.iter().flat_map(|key| [key, "$[*]", &long]);
    let request: Vec<_> = ["JSON.MSET"].into_iter().chain(triples).collect();
    let allocated = allocation_counter::measure(|| refuses(engine, &request, "-ERR the"));
    assert!(allocated.bytes_max < 8 << 20, "{allocated:?}");
    let repeated = [vec!["JSON.MGET"], vec!["k"; 5000], vec!["$[*]"]].concat();
    assert!(engine.call(&repeated).starts_with("-ERR the"));
    // A pattern is compiled once, however many keys there are.
    engine.call(&["JSON.SET", "small", "$", r#"["a"]"#]);
    let many = [
        vec!["JSON.MGET"],
        vec!["small"; 2000],
        vec![r"$[?(@=~'^\\w$')]"],
    ]
    .concat();
    assert!(engine.call(&many).ends_with(r#"["a"]"#));
}

#[test]
fn a_refused_path_has_stored_few_of_its_matches() {
    let engine = &mut Engine::with(&format!("[{}0]", "[[[[[[[1,2,3,4]]]]]]],".repeat(5000)));
    for command in ["JSON.DEL", "JSON.GET"] {
        let allocated = allocation_counter::measure(|| {
            refuses(engine, &[command, "k", "$..*..*..*..*..*"], "-ERR the");
        });
        assert!(allocated.bytes_max < 2 << 20, "{command}: {allocated:?}");
    }
}

#[test]
fn a_value_that_can_never_fit_into_maxmemory_is_refused() {
    let engine = &mut Engine::with(&format!("[{}[]]", "[],".repeat(2000)));
    engine.keyspace.set_memory_limit(1 << 20);
    let long = format!("{:?}", "x".repeat(1000));
    for command in ["JSON.SET", "JSON.MSET", "JSON.MERGE", "JSON.ARRAPPEND"] {
        refuses(
            engine,
            &[command, "k", "$[*]", &long],
            "-OOM the documents would be larger than 'maxmemory'",
        );
    }
    assert_eq!(engine.call(&["JSON.SET", "k", "$[:500]", &long]), "+OK");
    // A document that is too large already can still shrink.
    engine.keyspace.set_memory_limit(1000);
    assert_eq!(engine.call(&["JSON.SET", "k", "$[0]", "1"]), "+OK");
    if cfg!(feature = "bloom") {
        let too_large = "-OOM the filter would be larger than 'maxmemory'";
        refuses(engine, &["BF.RESERVE", "f", "0.01", "1000"], too_large);
        refuses(
            engine,
            &["BF.INSERT", "f", "CAPACITY", "1000", "ITEMS", "a"],
            too_large,
        );
        let grown = engine.call(&[
            "BF.INSERT",
            "f",
            "CAPACITY",
            "1",
            "EXPANSION",
            "1000",
            "ITEMS",
            "a",
            "b",
        ]);
        assert_eq!(grown, format!("#t {too_large}"));
    }
}

#[test]
fn a_filter_holds_if_any_match_of_its_paths_does() {
    let engine = &mut Engine::with(
        r#"[{"id":1,"t":["a","b"]},{"id":2,"t":["a"]},{"id":3,"t":["c","c"]},{"id":4,"t":[]}]"#,
    );
    for (filter, ids) in [
        ("@.t[*]=='a'", "[1,2]"),
        ("@.t[*]!='a'", "[1,3,4]"),
        ("'a'<@.t[*]", "[1,3]"),
        ("@.t[*]=~'b'", "[1]"),
        ("@.t[*]", "[1,2,3]"),
        ("@.t[*]==$[0].t[*]", "[1,2]"),
    ] {
        assert_eq!(
            engine.call(&["JSON.GET", "k", &format!("$[?({filter})].id")]),
            ids,
            "{filter}"
        );
    }
}
