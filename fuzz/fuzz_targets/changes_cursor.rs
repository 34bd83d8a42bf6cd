//! The cursor of `CHANGES`: no text panics, and an accepted one means the same when it is written and read again.
#![no_main]

use kevy_proto::changes::Cursor;

libfuzzer_sys::fuzz_target!(|text: &[u8]| {
    let Some(cursor) = Cursor::parse(text) else {
        return;
    };
    assert_eq!(Cursor::parse(cursor.to_string().as_bytes()), Some(cursor));
    if let Cursor::Log(at) = cursor {
        assert!(at.next_offset() >= 1);
    }
});
