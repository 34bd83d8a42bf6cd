//! `redis.conf` and `kevy.toml`: no text panics, and what is accepted gives the same settings when converted or rewritten.
#![no_main]

use kevy_config::{ConfigFile, Inputs};
use kevy_config::{Configuration, Launch, Settings};
use std::fmt::Debug;

/// A file that is included has the first lines of the same text.
fn resolve(name: &str, text: &str) -> Option<Configuration> {
    let file = ConfigFile {
        name: name.into(),
        text: text.into(),
    };
    let included = ConfigFile {
        name: "included".into(),
        text: text.chars().take(64).collect(),
    };
    let inputs = Inputs {
        file: Some(file),
        ..Inputs::default()
    };
    Configuration::resolve(&inputs, 2, &|_| Ok(vec![included.clone()])).ok()
}

/// The settings that a file states. `launch` says how they were given.
fn stated(configuration: &Configuration) -> Settings {
    let mut settings = configuration.settings.clone();
    settings.launch = Launch::default();
    settings
}

/// The sections of a `kevy.toml`, which has no place for the directives that kevy ignores.
fn sections(of: &Settings) -> impl PartialEq + Debug {
    (
        (&of.server, &of.memory, &of.encoding, &of.monitoring),
        (&of.cluster, &of.persistence, &of.replication),
        (&of.metrics, &of.search, &of.bloom),
    )
}

libfuzzer_sys::fuzz_target!(|text: &str| {
    let Some(first) = resolve("file", text) else {
        return;
    };
    let converted = resolve("kevy.toml", &first.to_toml()).expect("it is converted");
    assert_eq!(sections(&converted.settings), sections(&first.settings));
    let mut changed = first;
    let maxmemory = (changed.settings.server.maxmemory ^ 1).to_string();
    _ = (changed.settings).config_set(&[b"maxmemory", maxmemory.as_bytes()]);
    changed.settings.server.shutdown_timeout ^= 1;
    if let Ok(text) = changed.settings.rewritten(text) {
        let after = resolve("file", &text).expect("it loads");
        assert_eq!(stated(&after), stated(&changed));
    }
});
