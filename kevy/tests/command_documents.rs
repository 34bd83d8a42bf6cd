//! Checks that docs/COMMANDS.md matches the command metadata and docs/COMPATIBILITY.md. `KEVY_BLESS=1` regenerates it.

use kevy_node::document;
use std::path::Path;

#[test]
fn the_commands_page_matches_the_command_metadata() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    let read = |name| std::fs::read_to_string(docs.join(name)).unwrap_or_default();
    let rendered = document::commands_markdown(&read("COMPATIBILITY.md"));
    if std::env::var_os("KEVY_BLESS").is_some() {
        std::fs::write(docs.join("COMMANDS.md"), &rendered).expect("the checkout can be written");
    }
    assert!(
        read("COMMANDS.md") == rendered,
        "docs/COMMANDS.md is not what the rows say: run KEVY_BLESS=1 cargo test -p kevy --test command_documents"
    );
}
