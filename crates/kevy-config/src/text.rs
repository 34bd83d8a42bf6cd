//! The bytes of a configuration file as text, and back. Comments may be in any encoding, and `CONFIG REWRITE` must keep them.
//!
//! Each byte that is not UTF-8 is represented by a character of a private use area. Settings refuse those characters.

/// The byte `b` is represented by the character with this number plus `b`.
const FIRST_ESCAPE: u32 = 0x0010_fe00;

/// Decodes a file as UTF-8, escaping invalid bytes.
pub fn decode(bytes: &[u8]) -> String {
    let escape = |byte: &u8| char::from_u32(FIRST_ESCAPE + u32::from(*byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            // Characters that already lie in the escape range are escaped too, so that they round-trip.
            if escaped_byte(character).is_some() {
                text.extend(character.to_string().as_bytes().iter().filter_map(escape));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().filter_map(escape));
    }
    text
}

/// The inverse of [`decode`].
pub fn encode(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes
}

/// Whether this part of a decoded file was UTF-8.
pub(crate) fn was_utf8(text: &str) -> bool {
    text.chars()
        .all(|character| escaped_byte(character).is_none())
}

fn escaped_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(FIRST_ESCAPE)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ConfigFile, Inputs, Settings};

    fn resolve(bytes: &[u8]) -> Result<Settings, String> {
        let (name, text) = ("file".into(), decode(bytes));
        let inputs = Inputs {
            file: Some(ConfigFile { name, text }),
            ..Inputs::default()
        };
        Settings::resolve(&inputs, 1).map_err(|faults| faults[0].to_string())
    }

    #[test]
    fn arbitrary_bytes_round_trip_through_decode_and_encode() {
        let all: Vec<u8> = (0..=255).collect();
        for bytes in [&all, "größe \u{10fe41}".as_bytes(), b"\xf4\x8f"] {
            assert_eq!(encode(&decode(bytes)), bytes);
        }
    }

    #[test]
    fn comments_in_latin_1_are_accepted_and_survive_a_rewrite() {
        let files: [[&[u8]; 2]; 2] = [
            [b"# Gr\xf6\xdfe\nhz 20\n", b"# Gr\xf6\xdfe\nhz 30\n"],
            [b"[server]\nhz = 20 # \xe4\n", b"[server]\nhz = 30 # \xe4\n"],
        ];
        for [before, after] in files {
            let mut settings = resolve(before).unwrap();
            settings.server.hz = 30;
            assert_eq!(encode(&settings.rewritten(&decode(before)).unwrap()), after);
        }
    }

    #[test]
    fn a_value_in_latin_1_is_refused_with_its_line() {
        for bytes in [&b"hz 20\ndir \xe4"[..], b"[server]\ndir = '\xe4'"] {
            let fault = resolve(bytes).unwrap_err();
            assert!(
                fault.starts_with("file:2") && fault.contains("not UTF-8"),
                "{fault}"
            );
        }
    }
}
