//! Live code does not name what lies in a `compat` module, neither directly nor by the released path that re-exports it.

use super::SourceFile;
use super::node::module_of;
use super::source::{code_only, paths, without_tests};
use std::collections::BTreeSet;

/// A live file, and the names from `compat` that it may use.
pub type Exception = (&'static str, &'static [&'static str]);

/// Live files that must name an item of `compat`. This list only shrinks.
pub const USES_OF_COMPAT: &[Exception] = &[
    // The released rows of commands point to the server's own handlers, which return the released `Query`. It cannot lose a variant.
    (
        "crates/kevy-node/src/exec/control/query.rs",
        &["Settings", "Written"],
    ),
    // The result of a default method of the released trait `Transport`. Only `compat` calls it.
    ("crates/kevy-node/src/shard/host.rs", &["FitClients"]),
    // Released types keep the state of their retired methods in a field, or have variants that hold retired types.
    ("crates/kevy-log/src/journal.rs", &["Transactions"]),
    ("crates/kevy-log/src/loader.rs", &["Recovery"]),
    (
        "crates/kevy-replicate/src/sink/effect.rs",
        &["PartNotice", "TransactionKey"],
    ),
    ("crates/kevy-replicate/src/sink/held.rs", &["Barriers"]),
    ("crates/kevy-replicate/src/source/mod.rs", &["Cuts"]),
    ("kevy-proto/src/replication/push.rs", &["CutRange"]),
    // `kevy check` inspects and repairs the directories of earlier releases too, which have a log for each shard.
    (
        "crates/kevy-log/src/inspection.rs",
        &["decisions", "survey"],
    ),
    ("crates/kevy-log/src/repair.rs", &["decisions"]),
    (
        "crates/kevy-log/src/repair/plan.rs",
        &["consistent_cut", "decisions", "prerequisites"],
    ),
    // This test builds such directories.
    (
        "crates/kevy-log/src/damage/prefix.rs",
        &["prerequisites", "survey"],
    ),
];

/// The re-exports of items in `compat`: the crate, the module that re-exports, and the item.
#[derive(Debug)]
pub struct Retired(BTreeSet<[String; 3]>);

impl Retired {
    /// Collects the re-exports in `files`.
    pub fn in_files(files: &[SourceFile]) -> Self {
        let mut retired = BTreeSet::new();
        for file in files.iter().filter(|file| file.text.contains("compat::")) {
            let Some(module) = live_module(&file.path) else {
                continue;
            };
            let code = code_only(without_tests(&file.text));
            let lines: Vec<&str> = code.lines().collect();
            for (line, path) in paths(&code) {
                let path = absolute(&path, &module);
                if path.iter().any(|name| name == "compat") && is_reexport(&lines[..line]) {
                    let parent = inline_module(&lines[..line]).unwrap_or(&module[module.len() - 1]);
                    retired.insert([&module[0], parent, &path[path.len() - 1]].map(String::from));
                }
            }
        }
        Self(retired)
    }

    /// Where a live file names a retired item, other than to re-export it, and which of its exceptions it no longer needs.
    pub fn uses(&self, file: &SourceFile, exceptions: &[Exception]) -> Vec<String> {
        let Some(module) = live_module(&file.path) else {
            return Vec::new();
        };
        let exception = exceptions.iter().find(|(path, _)| *path == file.path);
        let allowed = exception.map_or(&[][..], |(_, names)| names);
        let code = code_only(without_tests(&file.text));
        let lines: Vec<&str> = code.lines().collect();
        let (mut broken, mut unused) = (Vec::new(), allowed.to_vec());
        for (line, path) in paths(&code) {
            let is_only_reexported =
                || is_reexport(&lines[..line]) && !uses_reexported_type(&lines, &path);
            if !self.contains(&absolute(&path, &module)) || is_only_reexported() {
                continue;
            }
            match path.split("::").find(|name| allowed.contains(name)) {
                Some(name) => unused.retain(|other| *other != name),
                None => broken.push(format!("{}:{line}: {path} is in compat", file.path)),
            }
        }
        broken.extend(
            unused
                .iter()
                .map(|name| format!("{}: remove the exception for {name}", file.path)),
        );
        broken
    }

    fn contains(&self, path: &[String]) -> bool {
        path.windows(2).any(|pair| {
            pair[1] == "compat"
                || self
                    .0
                    .contains(&[&path[0], &pair[0], &pair[1]].map(String::from))
        })
    }
}

/// A crate's `compat` module must be deprecated as a whole, which marks every item that is moved there.
pub fn missing_deprecation(file: &SourceFile) -> Vec<String> {
    let is_root = ["/src/compat.rs", "/src/compat/mod.rs"]
        .iter()
        .any(|end| file.path.ends_with(end));
    let is_missing = is_root && !file.text.contains("#![deprecated(");
    let complaint = is_missing.then(|| format!("{}: add #![deprecated(note = ..)]", file.path));
    complaint.into_iter().collect()
}

/// The module path of a file, from its crate's name on; `None` for tests, `compat`, and what is no source of a `kevy` crate.
pub(super) fn live_module(file: &str) -> Option<Vec<String>> {
    let (package, inside) = file.trim_start_matches("crates/").split_once("/src/")?;
    let mut module = vec![package.replace('-', "_")];
    if !matches!(inside.strip_suffix(".rs")?, "lib" | "main") {
        module.extend(module_of(inside).into_iter().map(String::from));
    }
    let is_exempt = |name: &String| name == "compat" || name.ends_with("tests");
    (package.starts_with("kevy") && !module.iter().any(is_exempt)).then_some(module)
}

/// The names of `path`, which stands in `module`, from its crate's name on.
fn absolute(path: &str, module: &[String]) -> Vec<String> {
    // kevy-node re-exports these two crates whole.
    let path = path
        .replace("kevy_node::settings::", "kevy_config::")
        .replace("kevy_node::log::", "kevy_log::");
    let mut names = if path.starts_with("kevy_") {
        Vec::new()
    } else {
        module.to_vec()
    };
    for name in path.split("::") {
        match name {
            "crate" => names.truncate(1),
            "super" => _ = names.pop(),
            "self" => {}
            _ => names.push(name.into()),
        }
    }
    names
}

/// Whether the last of `lines` is part of a `pub use`.
fn is_reexport(lines: &[&str]) -> bool {
    let earlier = lines
        .iter()
        .rev()
        .skip(1)
        .take_while(|line| !line.contains(';'));
    earlier
        .chain(lines.last())
        .any(|line| line.trim_start().starts_with("pub use "))
}

/// Whether `path` is a type in `compat`, and a line other than a re-export uses its bare name. A re-export is also an import.
fn uses_reexported_type(lines: &[&str], path: &str) -> bool {
    let name = path.rsplit("::").next().unwrap_or(path);
    let has_name = |line: &str| {
        let mut words = line.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        words.any(|word| word.split(':').next() == Some(name))
    };
    path.contains("compat::")
        && name.starts_with(char::is_uppercase)
        && (0..lines.len()).any(|at| has_name(lines[at]) && !is_reexport(&lines[..=at]))
}

/// The name of the `pub mod name { .. }` around the last of `lines`, if there is one.
fn inline_module<'a>(lines: &[&'a str]) -> Option<&'a str> {
    let outer = lines
        .iter()
        .rfind(|line| !line.is_empty() && !line.starts_with(' '))?;
    outer.strip_prefix("pub mod ")?.strip_suffix(" {")
}
