//! Checks that docs/CONFIGURATION.md and kevy.toml.example match the table of settings. `KEVY_BLESS=1` regenerates them.

use kevy_config::document;
use std::path::Path;

fn assert_generated(name: &str, rendered: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
    if std::env::var_os("KEVY_BLESS").is_some() {
        std::fs::write(&path, rendered).expect("the checkout can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == rendered,
        "{name} is not what the table of directives says: run KEVY_BLESS=1 cargo test -p kevy --test configuration_documents"
    );
}

#[test]
fn the_configuration_page_matches_the_settings_table() {
    assert_generated("docs/CONFIGURATION.md", &document::configuration_markdown());
}

#[test]
fn the_example_config_file_matches_the_settings_table() {
    assert_generated("kevy.toml.example", &document::example_toml());
}
