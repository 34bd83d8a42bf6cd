//! Each rule detects a violation, and accepts the nearest text that is allowed.

use super::*;

fn file(path: &str, text: impl Into<String>) -> SourceFile {
    SourceFile {
        path: path.to_owned(),
        text: text.into(),
    }
}

fn check(
    rule: impl Fn(&SourceFile) -> Vec<String>,
    path: &str,
    guilty: &[&str],
    innocent: &[&str],
) {
    for text in guilty {
        assert!(
            !rule(&file(path, *text)).is_empty(),
            "{path} may not hold {text}"
        );
    }
    for text in innocent {
        assert_eq!(rule(&file(path, *text)), [""; 0], "{path} may hold {text}");
    }
}

#[test]
fn dependencies() {
    let rule = layers::forbidden_dependencies;
    check(
        rule,
        "crates/kevy-engine/Cargo.toml",
        &[
            "[dependencies]\nkevy-node.workspace = true\n",
            "[dependencies]\nglommio.workspace = true\n",
            "[target.'cfg(unix)'.dependencies]\ntokio = { workspace = true }\n",
            "[dependencies.turmoil]\nworkspace = true\n",
        ],
        &[
            "[dependencies]\nkevy-proto.workspace = true\n\n[dev-dependencies]\ntokio.workspace = true\n",
        ],
    );
    check(
        rule,
        "kevy/Cargo.toml",
        &["[dependencies]\ntokio.workspace = true"],
        &["[dependencies]\nglommio.workspace = true"],
    );
    check(
        rule,
        "kevy-sim/Cargo.toml",
        &["[dependencies]\nkevy = { workspace = true }"],
        &["[dependencies]\nturmoil.workspace = true"],
    );
    for (one, other) in [
        ("kevy-elect", "kevy-replicate"),
        ("kevy-replicate", "kevy-elect"),
    ] {
        let text = format!("[dependencies]\n{other}.workspace = true\n");
        check(rule, &format!("crates/{one}/Cargo.toml"), &[&text], &[]);
    }
    check(rule, "crates/kevy-new/Cargo.toml", &[""], &[]);
}

#[test]
fn layers_of_the_node() {
    let rule = node::broken_layers;
    check(
        rule,
        "crates/kevy-node/src/election/steps.rs",
        &[
            "use crate::shard::Shard;",
            "use crate::{base::Env, scopes::Scoping};",
            "fn f() { super::super::exec::run() }",
            "use crate::message::Message;",
        ],
        &["use crate::replication::Next;", "use super::Elector;"],
    );
    check(
        rule,
        "crates/kevy-node/src/exec/mod.rs",
        &["use crate::shard::host::Event;", "use super::shard::drive;"],
        &["use crate::shard::Shard;"],
    );
    check(
        rule,
        "crates/kevy-node/src/shard/cron.rs",
        &["impl Shard { pub(crate) fn f() {} }"],
        &["impl Shard { pub(super) fn f() {} }"],
    );
    check(rule, "crates/kevy-node/src/other.rs", &["fn f() {}"], &[]);
}

#[test]
fn an_import_of_an_old_format_is_found() {
    let import = ["use crate::old::survey::Survey;"];
    let rule = old::forbidden_imports;
    check(
        rule,
        "crates/kevy-log/src/journal.rs",
        &import,
        &["use crate::old_value::A;"],
    );
    check(rule, "crates/kevy-log/src/repair/plan.rs", &[], &import);
}

#[test]
fn mutants_in_conditions_are_found() {
    let woven = [
        "if is_due && !env.is_mutant(bug) {}",
        "if matches!(bug, Mutation::SkipLease) {}",
        "if config.mutation.is(bug) {}",
        "if cfg!(feature = \"mutations\") {}",
        "#[cfg(any(test, feature = \"mutations\"))]",
        "let skips = mutant!(@is_active env, SkipLease);",
    ];
    let separate = [
        "    mutant!(env, NeverEvicts => return 0);",
        "mutant!(env, UnfencedReply, needs_fence = false);",
        "Config { mutation: Mutation::None }",
        "// is_mutant needs feature = \"mutations\"",
    ];
    let rule = mutants::woven_mutants;
    check(rule, "crates/kevy-node/src/exec/a.rs", &woven, &separate);
    check(rule, "crates/kevy-node/src/base/mutants.rs", &[], &woven);
}

#[test]
fn imports() {
    let rule = layers::forbidden_imports;
    check(
        rule,
        "crates/kevy-node/src/lib.rs",
        &[
            "use glommio::LocalExecutor;",
            "fn f() { tokio::spawn(x) }",
            "use kevy_sim::swarm;",
        ],
        &[
            "use kevy_engine::{Keyspace, Value};",
            "// glommio::x",
            "#[cfg(test)]\nmod tests {\nuse tokio::x;\n}",
        ],
    );
    check(
        rule,
        "crates/kevy-elect/src/lib.rs",
        &["use kevy_replicate::source::Source;"],
        &["use kevy_proto::ids;"],
    );
    check(
        rule,
        "crates/kevy-replicate/src/a.rs",
        &["use {kevy_elect::Elector};"],
        &["use kevy_replicate::a;"],
    );
    check(
        rule,
        "kevy/src/main.rs",
        &["use turmoil::Sim;"],
        &["use glommio::{net, timer};"],
    );
}

#[test]
fn purity() {
    check(
        layers::impurities,
        "crates/kevy-node/src/a.rs",
        &[
            "use std::net::TcpStream;",
            "use std::{fmt, fs};",
            "use std::time::{Duration, Instant};",
            "let t = SystemTime::now();",
            "std::thread::spawn(f);",
            "use std::collections::HashMap;",
            "use std::collections::{BTreeMap, HashSet};",
            "use std::*;",
        ],
        &[
            "use core::time::Duration;",
            "use std::collections::BTreeMap;",
            "use hashbrown::HashMap;",
            "/// unlike std::fs\nfn f() {}",
            "#[cfg(test)]\nmod tests {\n    use std::collections::HashMap;\n}",
        ],
    );
    check(
        layers::impurities,
        "crates/kevy-replicate/src/client.rs",
        &[],
        &["use std::net::TcpStream;"],
    );
    check(
        layers::impurities,
        "crates/kevy-client/src/protocol.rs",
        &["use std::net::TcpStream;", "thread::spawn(f);"],
        &["use std::time::Duration;"],
    );
    check(
        layers::impurities,
        "kevy/src/a.rs",
        &[],
        &["use std::net::TcpStream;"],
    );
}

#[test]
fn headers() {
    let both = "//! Story.\n#![no_std]\n#![forbid(unsafe_code)]\n";
    check(
        layers::missing_headers,
        "kevy-proto/src/lib.rs",
        &["#![no_std]", "#![forbid(unsafe_code)]", "// #![no_std]\n"],
        &[both],
    );
    check(
        layers::missing_headers,
        "kevy-sim/src/lib.rs",
        &[""],
        &["#![forbid(unsafe_code)]"],
    );
    check(layers::missing_headers, "kevy-sim/src/a.rs", &[], &[""]);
}

#[test]
fn versions() {
    check(
        manifest::own_versions,
        "kevy/Cargo.toml",
        &[
            "[dependencies]\nbytes = \"1\"\n",
            "[dev-dependencies]\nbytes = { version = \"1\", features = [\"std\"] }\n",
            "[dependencies.bytes]\nversion = \"1\"\n",
            "[package]\nversion = \"0.1.0\"\n",
            "[dev-dependencies]\nkevy = { path = \".\", version = \"1\" }\n",
        ],
        &[
            "[dev-dependencies]\nkevy = { path = \".\" }\n",
            "[package]\nversion.workspace = true\n[dependencies]\nbytes.workspace = true\nmio = { workspace = true, features = [\"net\"] }\n",
        ],
    );
}

#[test]
fn length() {
    let of = |lines: usize| file("a.rs", "x\n".repeat(lines));
    let judge = |lines, listed: &[LongFile]| text::too_long(&of(lines), listed).is_empty();
    assert!(judge(LONG_LINES, &[]) && !judge(LONG_LINES + 1, &[]));
    assert!(judge(700, &[("a.rs", 700)]));
    assert!(!judge(701, &[("a.rs", 700)]), "it has grown");
    assert!(!judge(600, &[("a.rs", 700)]), "the list is out of date");
    assert!(
        !judge(LONG_LINES, &[("a.rs", 510)]),
        "it need not be listed"
    );
    assert!(!judge(LONGEST_LINES, &[("a.rs", LONGEST_LINES)]));
    let with_tests = format!("x\n#[cfg(test)]\nmod tests {{\n{}", "x\n".repeat(2_000));
    assert!(text::too_long(&file("a.rs", with_tests), &[]).is_empty());
}

#[test]
fn names() {
    check(
        text::empty_names,
        "a/src/lib.rs",
        &[
            "mod util;",
            "pub mod string_helpers {",
            "pub(crate) mod common;",
        ],
        &["mod commons;", "// mod util;"],
    );
    for path in [
        "a/src/utils.rs",
        "a/common/mod.rs",
        "a/src/manager.rs",
        "a/src/key-helper.rs",
    ] {
        check(text::empty_names, path, &[""], &[]);
    }
}

#[test]
fn paths() {
    let guilty = ["work", "root", "home"].map(|directory| format!("cd \"/{directory}/me\""));
    for text in &guilty {
        check(
            text::machine_paths,
            "a.md",
            &[text],
            &["docs/home/x", "https://x.example/work", "~/x"],
        );
    }
}

#[test]
fn leaves() {
    let (block, rule) = ("unsafe { g() }", layers::unsafe_outside_leaves);
    check(rule, "crates/kevy-lua/src/run.rs", &[block], &["// unsafe"]);
    check(rule, "crates/kevy-lua/src/ffi/mod.rs", &[], &[block]);
    let deny = "#![deny(unsafe_code)]";
    check(
        layers::missing_headers,
        "crates/kevy-lua/src/lib.rs",
        &[""],
        &[deny],
    );
    check(
        layers::missing_headers,
        "crates/kevy-log/src/lib.rs",
        &[deny],
        &[],
    );
}

#[test]
fn reasons() {
    check(
        text::unsafe_without_reason,
        "kevy/src/ring.rs",
        &[
            "fn f() {\n    unsafe { g() }\n}",
            "unsafe impl Send for A {}",
        ],
        &[
            "// SAFETY: g has no conditions.\nunsafe { g() }",
            "#![forbid(unsafe_code)]",
            "// unsafe",
        ],
    );
}
