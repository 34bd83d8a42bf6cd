//! Rules on `Cargo.toml` files.

use super::SourceFile;
use toml_edit::{Document, Item, TableLike};

/// One entry of a dependency table.
#[derive(Debug, PartialEq, Eq)]
pub struct Dependency {
    /// The name of the package.
    pub name: String,
    /// Whether only tests, benchmarks and examples see it.
    pub for_tests: bool,
    /// Whether its version comes from the root manifest. A dependency by path alone has none, and counts as such.
    pub from_workspace: bool,
    /// The line it is on, from 1.
    pub line: usize,
}

fn parse(text: &str) -> Document<&str> {
    Document::parse(text).expect("cargo has read it")
}

/// The line of a key, from 1.
fn line_of(text: &str, table: &dyn TableLike, key: &str) -> usize {
    let span = table.key(key).and_then(toml_edit::Key::span);
    text[..span.map_or(0, |span| span.start)]
        .split('\n')
        .count()
}

fn is_from_workspace(item: &Item) -> bool {
    item.get("workspace").and_then(Item::as_bool) == Some(true)
}

fn is_unversioned(item: &Item) -> bool {
    item.get("path").is_some() && item.get("version").is_none()
}

/// The dependencies of a package, of every kind and for every target.
pub fn dependencies(text: &str) -> Vec<Dependency> {
    let manifest = parse(text);
    let targets = manifest.get("target").and_then(Item::as_table_like);
    let targets = targets.into_iter().flat_map(TableLike::iter);
    let mut found = Vec::new();
    for parent in targets.map(|(_, item)| item).chain([manifest.as_item()]) {
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(table) = parent.get(kind).and_then(Item::as_table_like) else {
                continue;
            };
            found.extend(table.iter().map(|(name, item)| Dependency {
                name: name.to_owned(),
                for_tests: kind == "dev-dependencies",
                from_workspace: is_from_workspace(item) || is_unversioned(item),
                line: line_of(text, table, name),
            }));
        }
    }
    found
}

/// Versions in a member's manifest: every version stands once, in the root manifest.
pub fn own_versions(file: &SourceFile) -> Vec<String> {
    let dependencies = dependencies(&file.text);
    let own = dependencies.iter().filter(|d| !d.from_workspace);
    let mut places: Vec<_> = own
        .map(|d| {
            format!(
                "{}:{}: {} must say workspace = true",
                file.path, d.line, d.name
            )
        })
        .collect();
    let manifest = parse(&file.text);
    if let Some(package) = manifest.get("package").and_then(Item::as_table_like)
        && package
            .get("version")
            .is_some_and(|item| !is_from_workspace(item))
    {
        let line = line_of(&file.text, package, "version");
        places.push(format!(
            "{}:{line}: the version must come from the workspace",
            file.path
        ));
    }
    places
}
