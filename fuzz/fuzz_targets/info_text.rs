//! The readers of `INFO` and of times on the command line: no text panics, and every number is finite.
#![no_main]

// By path: they belong to the binary.
#[allow(dead_code)]
#[path = "../../kevy/src/info.rs"]
mod info;
#[allow(dead_code)]
#[path = "../../kevy/src/history/time.rs"]
mod time;

libfuzzer_sys::fuzz_target!(|text: &str| {
    for text in [text, &format!("{text} ago")] {
        assert!(time::parse_duration(text).ok().is_none_or(|ms| ms >= 1000));
        if let Ok(ms) = time::parse_time(text)
            && ms != time::LATEST
            && time::show(ms) != "now"
        {
            assert_eq!(time::parse_time(&time::show(ms)), Ok(ms));
        }
    }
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
