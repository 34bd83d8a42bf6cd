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
