//! The layers inside of kevy-node: a folder names only folders of lower layers, so no two form a cycle.

use super::SourceFile;
use super::source::{code_only, paths, without_tests};

const SOURCES: &str = "crates/kevy-node/src/";

/// The table of crates/kevy-node/README.md, lowest layer first.
const LAYERS: &[&[&str]] = &[
    &["base", "compression"],
    &["changes", "group", "metrics", "scripting", "store"],
    &["clients", "jobs"],
    &["durability"],
    &["peers", "replication"],
    &["election", "scopes"],
    &["exec"],
    &["shard"],
];

/// The type that `exec` implements together with `shard`.
const SHARD: &str = "crate::shard::Shard";

fn layer_of(folder: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&folder))
}

/// Where a file of kevy-node names a folder that is not below its own, or `Shard` from below `exec`.
pub fn broken_layers(file: &SourceFile) -> Vec<String> {
    let Some(inside) = file.path.strip_prefix(SOURCES) else {
        return Vec::new();
    };
    let module = module_of(inside);
    let is_test = module.iter().any(|name| name.ends_with("tests"));
    if inside == "lib.rs" || is_test {
        return Vec::new();
    }
    let Some(layer) = layer_of(module[0]) else {
        return vec![format!("{}: outside the table of layers", file.path)];
    };
    let source = without_tests(&file.text);
    let mut broken = Vec::new();
    for (line, path) in paths(source) {
        let is_allowed = folder_of(&path, &module).is_none_or(|folder| {
            folder == module[0]
                || layer_of(folder).is_some_and(|other| other < layer)
                || (module[0] == "exec" && path == SHARD)
        });
        if !is_allowed {
            broken.push(format!("{}:{line}: may not name {path}", file.path));
        }
    }
    // Methods need no import, so only their visibility keeps `exec` from calling up.
    let code = code_only(source);
    let lines = (1..).zip(code.lines());
    for (line, _) in
        lines.filter(|(_, text)| module[0] == "shard" && text.contains("pub(crate) fn"))
    {
        broken.push(format!("{}:{line}: only shard/ may call this", file.path));
    }
    broken
}

/// The path of a file's module, without `crate`.
pub(super) fn module_of(file: &str) -> Vec<&str> {
    let file = file.trim_end_matches(".rs").trim_end_matches("/mod");
    file.split('/').collect()
}

/// The first name below the crate's root in `path`, if it goes through the root.
fn folder_of<'a>(path: &'a str, module: &[&str]) -> Option<&'a str> {
    let mut names = path.split("::");
    let parents = path.split("::").take_while(|name| *name == "super").count();
    match parents {
        0 if path.starts_with("crate::") => names.nth(1),
        _ if parents == module.len() => names.nth(parents),
        _ => None,
    }
}
