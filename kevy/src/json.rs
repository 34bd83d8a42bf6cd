//! Writes users' bytes as JSON lines that are safe to show in a terminal.

use serde_json::{Value, json};
use std::fmt::Write;

/// Encodes a key or an argument: as a string, unless it is not UTF-8.
pub(crate) fn word(word: &[u8]) -> Value {
    let hex = || {
        word.iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .filter_map(|digit| char::from_digit(digit.into(), 16))
            .collect::<String>()
    };
    str::from_utf8(word).map_or_else(|_| json!({"hex": hex()}), Value::from)
}

/// The text of `value` on one line.
pub(crate) fn line(value: &Value) -> String {
    let json = value.to_string();
    if json.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return json;
    }
    // JSON allows control characters beyond ASCII's first 32, but a terminal would act on them.
    let mut text = String::new();
    for letter in json.chars() {
        if is_plain(letter) || matches!(letter, '"' | '\\' | '\'') {
            text.push(letter);
        } else {
            for unit in letter.encode_utf16(&mut [0; 2]) {
                _ = write!(text, "\\u{unit:04x}");
            }
        }
    }
    text
}

/// Whether a terminal shows `letter` as itself, and it is no quote or backslash.
pub(crate) fn is_plain(letter: char) -> bool {
    letter.escape_debug().len() == 1
}
