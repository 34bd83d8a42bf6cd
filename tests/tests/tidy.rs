//! The rules of the repository (`kevy_tests::tidy`): each shown to bite, then held against every file.

mod violations;

use std::path::Path;

use kevy_tests::binary::repository;
use kevy_tests::tidy::text::{LONG_LINES, LONGEST_LINES, LongFile};
use kevy_tests::tidy::{SourceFile, layers, manifest, mutants, node, old, text, tracked_files};

/// Source files above 500 lines without tests. This list only shrinks.
const LONG_FILES: &[LongFile] = &[];

/// What every repository of ours has.
const REQUIRED: &[&str] = &["CHANGELOG.md", "CONTRIBUTING.md", "README.md", ".ci/run"];

fn is_source(file: &SourceFile) -> bool {
    Path::new(&file.path)
        .extension()
        .is_some_and(|extension| extension == "rs")
}

fn is_member_manifest(file: &SourceFile) -> bool {
    file.path.ends_with("/Cargo.toml")
}

/// Packages with versions of their own: the fuzz targets, which nightly builds, and benchmarks beside the stores of others.
const OUTSIDE: &[&str] = &["fuzz/", "benches/embedded/"];

fn in_workspace(file: &SourceFile) -> bool {
    !OUTSIDE.iter().any(|path| file.path.starts_with(path))
}

fn hold(rule: impl Fn(&SourceFile) -> Vec<String>, concerns: impl Fn(&SourceFile) -> bool) {
    let files = tracked_files(repository());
    let files: Vec<_> = files.into_iter().filter(concerns).collect();
    assert!(!files.is_empty(), "a rule that no file is held against");
    let broken: Vec<_> = files.iter().flat_map(rule).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn dependencies_follow_the_layers() {
    hold(layers::forbidden_dependencies, is_member_manifest);
}

#[test]
fn imports_follow_the_layers() {
    hold(layers::forbidden_imports, is_source);
}

#[test]
fn the_folders_of_the_node_are_layers() {
    hold(node::broken_layers, is_source);
}

#[test]
fn old_formats_are_read_only_when_a_directory_is_opened() {
    hold(old::forbidden_imports, is_source);
}

#[test]
fn mutants_are_separate_statements() {
    hold(mutants::woven_mutants, is_source);
}

#[test]
fn pure_crates_are_pure() {
    hold(layers::impurities, is_source);
}

#[test]
fn crate_roots_forbid_what_they_must() {
    hold(layers::missing_headers, |file| {
        is_source(file) && in_workspace(file)
    });
}

#[test]
fn every_version_stands_once() {
    hold(manifest::own_versions, |file| {
        is_member_manifest(file) && in_workspace(file)
    });
}

#[test]
fn files_are_short() {
    hold(|file| text::too_long(file, LONG_FILES), is_source);
    let files = tracked_files(repository());
    let gone = LONG_FILES
        .iter()
        .filter(|(path, _)| files.iter().all(|file| file.path != *path));
    assert_eq!(gone.count(), 0, "a listed file is gone");
}

#[test]
fn names_say_something() {
    hold(text::empty_names, is_source);
}

#[test]
fn nothing_depends_on_one_machine() {
    hold(text::machine_paths, |_| true);
}

#[test]
fn unsafe_code_says_why_it_is_sound() {
    hold(text::unsafe_without_reason, is_source);
}

#[test]
fn unsafe_code_is_only_in_listed_modules() {
    hold(layers::unsafe_outside_leaves, is_source);
}

#[test]
fn no_test_file_is_left_out_of_its_binary() {
    let files = tracked_files(repository());
    for main in files
        .iter()
        .filter(|file| file.path.ends_with("/tests/main.rs"))
    {
        let directory = main.path.trim_end_matches("main.rs");
        let inside = files.iter().filter_map(|file| {
            file.path
                .strip_prefix(directory)?
                .strip_suffix(".rs")?
                .split('/')
                .next()
        });
        for name in inside.filter(|name| *name != "main") {
            assert!(
                main.text.contains(&format!("mod {name};")),
                "{} lacks {name}",
                main.path
            );
        }
    }
}

#[test]
fn required_files_are_there() {
    let files = tracked_files(repository());
    for path in REQUIRED {
        assert!(
            files.iter().any(|file| file.path == *path),
            "{path} is missing"
        );
    }
}
