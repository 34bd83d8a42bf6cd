//! The static analysis of scripts: no source panics, and a trailing comment changes no outline.
#![no_main]

use kevy_lua::outline;

libfuzzer_sys::fuzz_target!(|source: &[u8]| {
    let Some(found) = outline(source) else {
        return;
    };
    for site in found.calls() {
        assert!(site.len() >= 1 && !site.is_declared_key(0));
        assert!(site.is_open() || !site.is_declared_key(site.len()));
    }
    let commented = [source, b"\r--[[\nredis.call('PING')]]"].concat();
    assert_eq!(outline(&commented), Some(found));
});
