//! The reader of `INFO`: no text panics, and every number is finite.
#![no_main]

// By path: it belongs to the binary.
#[allow(dead_code)]
#[path = "../../kevy/src/info.rs"]
mod info;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let info = info::Info::parse(text);
    for row in info
        .rows("shard")
        .values()
        .chain([&info, &info::Info::of_words(text)])
    {
        assert!(row.number("keys").is_none_or(f64::is_finite));
    }
    assert!(info.named_rows("").count() <= text.lines().count());
});
