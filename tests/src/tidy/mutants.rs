//! The product's code injects a deliberate bug only by a `mutant!` statement, so that its conditions read as if no bug existed.

use super::SourceFile;
use super::node::module_of;
use super::source::{code_only, without_tests};

/// The simulator's other hooks, which also depend on the feature `mutations`.
const HOOKS: &str = "crates/kevy-node/src/base/injection.rs";

/// Code that asks which bug is injected. Passing a `Mutation` on is allowed.
const QUESTIONS: &[&str] = &[
    "_mutant",
    "Mutation::",
    "mutation.is(",
    "mutation ==",
    "mutation !=",
];

/// Where a live file other than a `mutants.rs` tests for a bug or the feature `mutations`, or uses `mutant!` inside an expression.
pub fn woven_mutants(file: &SourceFile) -> Vec<String> {
    if !is_product(&file.path) || file.path.ends_with("/mutants.rs") {
        return Vec::new();
    }
    let source = without_tests(&file.text);
    let code = code_only(source).replace("Mutation::None", "");
    let mut broken = Vec::new();
    for (line, (text, code)) in (1..).zip(source.lines().zip(code.lines())) {
        let tests_feature = code.contains("feature") && text.contains("\"mutations\"");
        let is_nested = code.contains("mutant!") && !code.trim_start().starts_with("mutant!");
        if (tests_feature && file.path != HOOKS)
            || is_nested
            || QUESTIONS.iter().any(|question| code.contains(question))
        {
            broken.push(format!(
                "{}:{line}: inject the bug by a `mutant!` statement of its own",
                file.path
            ));
        }
    }
    broken
}

/// Whether `file` is a source of a `kevy` crate other than the simulator, and not a file of tests.
fn is_product(file: &str) -> bool {
    let Some((package, inside)) = file.trim_start_matches("crates/").split_once("/src/") else {
        return false;
    };
    let is_test = module_of(inside).iter().any(|name| name.ends_with("tests"));
    package.starts_with("kevy") && package != "kevy-sim" && !is_test
}
