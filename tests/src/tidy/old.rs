//! The readers of earlier formats lie in modules named `old`, and the running server does not depend on them.

use super::SourceFile;
use super::source::{paths, without_tests};

/// The files that open, check or repair a directory, and the tests that damage one.
const IMPORTERS: &[&str] = &[
    "crates/kevy-log/src/damage/",
    "crates/kevy-log/src/directory.rs",
    "crates/kevy-log/src/inspection.rs",
    "crates/kevy-log/src/loader",
    "crates/kevy-log/src/repair",
    "crates/kevy-member/src/group/member/start.rs",
    "crates/kevy-member/src/state_file.rs",
];

/// Where any other file names a module `old`.
pub fn forbidden_imports(file: &SourceFile) -> Vec<String> {
    let is_exempt = file.path.contains("/old/") || file.path.starts_with("tests/");
    if is_exempt || IMPORTERS.iter().any(|path| file.path.starts_with(path)) {
        return Vec::new();
    }
    paths(without_tests(&file.text))
        .into_iter()
        .filter(|(_, path)| path.split("::").skip(1).any(|name| name == "old"))
        .map(|(line, path)| format!("{}:{line}: may not name {path}", file.path))
        .collect()
}
