//! Splits a key into the segments of its prefix, masks the ids in them, and shows both as text.

/// Stands for an id in a masked segment. Valid UTF-8 never has this byte.
pub(super) const ANY: u8 = 0xff;
/// A longer segment is taken for an id.
pub(super) const SEGMENT_BYTES: usize = 64;
/// The rest of a key with more segments is taken for an id.
const MOST_SEGMENTS: usize = 12;
const SEPARATORS: &[u8] = b":/|#.-_ =@,;";
const UUID: &[u8] = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";

/// A piece of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment<'a> {
    /// The piece with its separator.
    pub(super) bytes: &'a [u8],
    /// Only the last segment of a key has none.
    pub(super) separator: Option<u8>,
    /// Whether the piece is an id, whatever its characters.
    is_opaque: bool,
}

pub(super) fn split(key: &[u8]) -> impl Iterator<Item = Segment<'_>> {
    let mut rest = Some(key);
    (1..).map_while(move |number| {
        let key = rest?;
        let mut end = 0;
        while key.get(end).is_some_and(|byte| !SEPARATORS.contains(byte)) {
            end += if is_uuid(&key[end..]) { UUID.len() } else { 1 };
        }
        // A binary id contains separators by chance, so it extends to the end of the key.
        let is_last = is_binary(&key[..end]) || number == MOST_SEGMENTS;
        let separator = key.get(end).copied().filter(|_| !is_last);
        rest = separator.map(|_| &key[end + 1..]);
        Some(Segment {
            bytes: separator.map_or(key, |_| &key[..=end]),
            separator,
            is_opaque: is_last || end > SEGMENT_BYTES,
        })
    })
}

pub(super) fn is_binary(bytes: &[u8]) -> bool {
    !str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control))
}

fn is_uuid(text: &[u8]) -> bool {
    let fits = |(byte, form): (&u8, &u8)| match form {
        b'x' => byte.is_ascii_hexdigit(),
        _ => byte == form,
    };
    text.len() >= UUID.len() && text.iter().zip(UUID).all(fits)
}

impl Segment<'_> {
    /// Writes the segment to `out`, with [`ANY`] for each number, UUID and hash.
    pub(super) fn mask(self, out: &mut Vec<u8>) {
        out.clear();
        let mut rest = &self.bytes[..self.bytes.len() - usize::from(self.separator.is_some())];
        if self.is_opaque {
            out.push(ANY);
            rest = &[];
        }
        while let Some(first) = rest.first() {
            let word = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric());
            let length = if is_uuid(rest) {
                UUID.len()
            } else {
                word.count()
            };
            match length {
                0 => out.push(*first),
                _ => mask_word(&rest[..length], out),
            }
            rest = &rest[length.max(1)..];
        }
        out.extend(self.separator);
    }
}

/// Keeps a word of letters, and the name in one such as `user42`.
fn mask_word(word: &[u8], out: &mut Vec<u8>) {
    let letters = word.iter().take_while(|of| of.is_ascii_alphabetic());
    let (name, number) = word.split_at(letters.count());
    let is_hex = word.len() >= 8 && word.iter().all(u8::is_ascii_hexdigit);
    if is_hex || !number.iter().all(u8::is_ascii_digit) {
        out.push(ANY);
    } else {
        out.extend(name);
        out.extend((!number.is_empty()).then_some(ANY));
    }
}

/// A masked segment as text, in which `*` stands for an id.
pub(super) fn pattern_text(masked: &[u8]) -> String {
    let parts: Vec<_> = masked
        .split(|byte| *byte == ANY)
        .map(literal_text)
        .collect();
    parts.join("*")
}

/// An unmasked segment as a part of a pattern.
pub(super) fn literal_text(bytes: &[u8]) -> String {
    printable(bytes).replace('*', "\\*")
}

/// Any bytes as text that a terminal shows as it is. Invalid UTF-8, control characters and invisible ones are escaped.
pub(super) fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match u8::try_from(character) {
                Ok(b'"' | b'\'') => text.push(character),
                Ok(byte) if byte.is_ascii() => text.extend(byte.escape_ascii().map(char::from)),
                _ => text.extend(character.escape_debug()),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(key: &[u8]) -> String {
        let masked = split(key).map(|segment| {
            let mut masked = Vec::new();
            segment.mask(&mut masked);
            pattern_text(&masked)
        });
        masked.collect()
    }

    #[test]
    fn numbers_uuids_hashes_and_binary_ids_are_masked() {
        for (key, expected) in [
            (&b"user:42:profile"[..], "user:*:profile"),
            (b"{user42}.cart", "{user*}.cart"),
            (
                b"task-meta-abcdefab-cafe-4bad-beef-0123456789ab",
                "task-meta-*",
            ),
            (b"{ABCDEFAB-CAFE-4BAD-BEEF-0123456789AB}:x", "{*}:x"),
            (b"page/da39a3ee5e6b4b0d/body", "page/*/body"),
            (b"commit:abcdef12", "commit:*"),
            (b"token:x9Kq2LmZ", "token:*"),
            (b"id:\x00:\xff:tail", "id:*"),
            (b"a:b:c:d:e:f:g:h:i:j:k:l:m:n", "a:b:c:d:e:f:g:h:i:j:k:*"),
            ("größe:7:".as_bytes(), "größe:*:"),
            (b"a*b", "a\\*b"),
            (b"", ""),
        ] {
            assert_eq!(pattern(key), expected);
        }
        assert_eq!(pattern(&[&[b'x'; 65][..], b":tail"].concat()), "*:tail");
    }

    #[test]
    fn control_characters_and_invalid_bytes_are_escaped() {
        let key = ["\x1b[2J\n\\\"é键\u{9b}\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(printable(&key), r#"\x1b[2J\n\\"é键\u{9b}\u{202e}\xff"#);
    }
}
