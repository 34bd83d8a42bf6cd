//! Writes values as JSON text, exactly as Redis does.

use crate::limits::TOO_MUCH_MEMORY;
use crate::packed::{self, ARRAY, FALSE, HEADER_BYTES, NULL, OBJECT, STRING, TRUE, ZERO};
use crate::{Budget, Kind, Number, Value};
use alloc::vec::Vec;
use kevy_proto::resp::ErrorReply;

/// The `INDENT`, `NEWLINE` and `SPACE` options of `JSON.GET`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout<'a> {
    /// Precedes an item once for each level.
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    /// Follows the colon of a member.
    pub space: &'a [u8],
}

/// Builds the text of a reply.
#[derive(Debug)]
pub struct Printer<'a> {
    text: Vec<u8>,
    /// `None` if there is no white space.
    layout: Option<Layout<'a>>,
    depth: usize,
    limit_bytes: usize,
}

impl<'a> Printer<'a> {
    #[inline]
    pub fn new(layout: Layout<'a>, budget: &Budget) -> Self {
        let has_space = layout.indent.len() + layout.newline.len() + layout.space.len() > 0;
        Self {
            text: Vec::with_capacity(128),
            layout: has_space.then_some(layout),
            depth: 0,
            limit_bytes: budget.memory_bytes(),
        }
    }

    pub fn into_text(self) -> Vec<u8> {
        self.text
    }

    pub fn value(&mut self, value: Value<'_>) -> Result<(), ErrorReply> {
        if self.layout.is_some() && !value.is_empty() {
            return self.items(value.kind(), value.items(), Self::value);
        }
        self.text.reserve(value.estimated_text_bytes());
        push_within(&mut self.text, value, self.limit_bytes, usize::MAX).ok_or(TOO_MUCH_MEMORY)
    }

    /// Writes a number, or null.
    pub fn number(&mut self, number: Option<Number>) {
        match number {
            Some(number) => push_number(&mut self.text, number),
            None => self.text.extend_from_slice(b"null"),
        }
    }

    /// Writes an array or object from (name, content) pairs, calling `print` for each content. Names are ignored for an array.
    pub fn items<'n, T>(
        &mut self,
        kind: Kind,
        items: impl Iterator<Item = (&'n [u8], T)>,
        print: impl Fn(&mut Self, T) -> Result<(), ErrorReply>,
    ) -> Result<(), ErrorReply> {
        let [open, close] = brackets(kind == Kind::Object);
        self.text.push(open);
        self.depth += 1;
        for (name, content) in items {
            self.break_line()?;
            if kind == Kind::Object {
                push_member_name(&mut self.text, name);
                self.text
                    .extend_from_slice(self.layout.unwrap_or_default().space);
            }
            print(self, content)?;
            self.text.push(b',');
        }
        self.depth -= 1;
        if self.text.pop_if(|last| *last == b',').is_some() {
            self.break_line()?;
        }
        self.text.push(close);
        Ok(())
    }

    #[inline]
    fn break_line(&mut self) -> Result<(), ErrorReply> {
        if let Some(layout) = &self.layout {
            if self.text.len() + self.depth * layout.indent.len() > self.limit_bytes {
                return Err(TOO_MUCH_MEMORY);
            }
            self.text.extend_from_slice(layout.newline);
            (0..self.depth).for_each(|_| self.text.extend_from_slice(layout.indent));
        }
        Ok(())
    }
}

impl Value<'_> {
    /// The JSON text, without white space.
    pub fn to_text(self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.estimated_text_bytes());
        push_value(&mut text, self);
        text
    }

    fn estimated_text_bytes(self) -> usize {
        self.memory_bytes() * 3 / 2 + 2 * SHORT_BYTES
    }
}

pub(crate) fn brackets(is_object: bool) -> [u8; 2] {
    if is_object { *b"{}" } else { *b"[]" }
}

pub(crate) fn push_value(out: &mut Vec<u8>, value: Value<'_>) {
    push_within(out, value, usize::MAX, usize::MAX).expect("no text reaches these limits");
}

/// Appends `value` without white space. Gives up, leaving a part of the text, if `out` would get
/// longer than `limit_bytes` or the value has more than `levels` of nesting.
pub(crate) fn push_within(
    out: &mut Vec<u8>,
    value: Value<'_>,
    limit_bytes: usize,
    levels: usize,
) -> Option<()> {
    if let Some(container) = value.as_container() {
        let (is_object, levels) = (container.is_object(), levels.checked_sub(1)?);
        out.push(brackets(is_object)[0]);
        for chunk in container.chunks() {
            if let Some(bytes) = chunk.as_packed() {
                push_packed(out, bytes, chunk.len(), is_object, levels)?;
            } else {
                for (name, item) in chunk.items() {
                    if is_object {
                        push_member_name(out, name);
                    }
                    push_within(out, item, limit_bytes, levels)?;
                    out.push(b',');
                }
            }
            (out.len() <= limit_bytes).then_some(())?;
        }
        close(out, is_object);
    } else if let Some(bytes) = value.as_packed() {
        push_packed(out, bytes, 1, false, levels)?;
        out.pop();
    } else {
        push_string(
            out,
            value.as_string().filter(|text| text.len() <= limit_bytes)?,
        );
    }
    (out.len() <= limit_bytes).then_some(())
}

/// Appends the first `count` items of `bytes`, each followed by a comma. Returns the bytes after them.
fn push_packed<'a>(
    out: &mut Vec<u8>,
    mut bytes: &'a [u8],
    count: usize,
    is_object: bool,
    levels: usize,
) -> Option<&'a [u8]> {
    for _ in 0..count {
        if is_object {
            bytes = push_packed_string(out, bytes, b':');
        }
        bytes = match bytes[0] {
            ..ZERO | STRING => push_packed_string(out, bytes, b','),
            tag @ (ARRAY | OBJECT) => {
                out.push(brackets(tag == OBJECT)[0]);
                let (count, levels) = (usize::from(bytes[1]), levels.checked_sub(1)?);
                let rest = push_packed(out, &bytes[HEADER_BYTES..], count, tag == OBJECT, levels)?;
                close(out, tag == OBJECT);
                out.push(b',');
                rest
            }
            tag @ (NULL | FALSE | TRUE) => {
                out.extend_from_slice([b"null, ", b"false,", b"true, "][usize::from(tag - NULL)]);
                out.truncate(out.len() - usize::from(tag != FALSE));
                &bytes[1..]
            }
            _ => {
                push_number(out, packed::number(bytes)?);
                out.push(b',');
                &bytes[packed::encoded_len(bytes)..]
            }
        };
    }
    Some(bytes)
}

/// Ends an array or object, in place of the comma after its last item.
#[inline]
pub(crate) fn close(out: &mut Vec<u8>, is_object: bool) {
    out.pop_if(|last| *last == b',');
    out.push(brackets(is_object)[1]);
}

/// A short string is copied as a block of this size, which is faster than a call of `memcpy`.
const SHORT_BYTES: usize = 24;

/// Appends the string at the start of `bytes`, and then `separator`. Returns the bytes after the string.
#[expect(
    clippy::inline_always,
    reason = "a call costs as much as a short string"
)]
#[inline(always)]
fn push_packed_string<'a>(out: &mut Vec<u8>, bytes: &'a [u8], separator: u8) -> &'a [u8] {
    let (start, length) = (out.len(), usize::from(bytes[0]));
    if let Some(block) = bytes
        .first_chunk::<SHORT_BYTES>()
        .filter(|_| length + 3 <= SHORT_BYTES)
    {
        out.extend_from_slice(block);
        let text = &mut out[start..start + length + 3];
        (text[0], text[length + 1], text[length + 2]) = (b'"', b'"', separator);
        out.truncate(start + length + 3);
        return &bytes[1 + length..];
    }
    let (text, rest) = packed::split_string(bytes);
    out.push(b'"');
    if bytes[0] == STRING {
        push_escaped(out, text);
    } else {
        out.extend_from_slice(text);
    }
    out.extend_from_slice(&[b'"', separator]);
    rest
}

#[inline]
fn push_number(out: &mut Vec<u8>, number: Number) {
    match number {
        Number::Integer(digit @ 0..=9) => out.push(b'0' + digit as u8),
        Number::Integer(small @ 10..=99) => {
            out.extend_from_slice(&[b'0' + small as u8 / 10, b'0' + small as u8 % 10]);
        }
        Number::Integer(integer) => {
            out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        }
        Number::Unsigned(integer) => {
            out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        }
        Number::Float(float) => {
            let mut buffer = zmij::Buffer::new();
            let text = buffer.format_finite(float);
            if float.abs() < 1e15 {
                out.extend_from_slice(text.as_bytes());
            } else {
                // Redis writes a positive exponent without its sign.
                out.extend(text.bytes().filter(|byte| *byte != b'+'));
            }
        }
    }
}

/// Appends a name with its colon.
pub(crate) fn push_member_name(out: &mut Vec<u8>, name: &[u8]) {
    push_string(out, name);
    out.push(b':');
}

pub(crate) fn push_string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'"');
    push_escaped(out, text);
    out.push(b'"');
}

pub(crate) fn push_escaped(out: &mut Vec<u8>, mut text: &[u8]) {
    while let Some(at) = first_escape(text) {
        out.extend_from_slice(&text[..at]);
        out.push(b'\\');
        match text[at] {
            byte @ (b'"' | b'\\') => out.push(byte),
            0x08 => out.push(b'b'),
            0x0C => out.push(b'f'),
            b'\n' => out.push(b'n'),
            b'\r' => out.push(b'r'),
            b'\t' => out.push(b't'),
            byte => out.extend_from_slice(&[
                b'u',
                b'0',
                b'0',
                b'0' + byte / 16,
                b"0123456789abcdef"[usize::from(byte % 16)],
            ]),
        }
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}

/// The offset of the first byte that JSON must escape.
pub(crate) fn first_escape(text: &[u8]) -> Option<usize> {
    let is_special =
        |byte: &u8| u8::from(*byte < 0x20) | u8::from(*byte == b'"') | u8::from(*byte == b'\\');
    // Without an early exit, the test of a block compiles to vector instructions.
    let is_plain =
        |block: &&[u8; 16]| block.iter().fold(0, |any, byte| any | is_special(byte)) == 0;
    let plain = 16 * text.as_chunks().0.iter().take_while(is_plain).count();
    Some(
        plain
            + text[plain..]
                .iter()
                .position(|byte| is_special(byte) != 0)?,
    )
}
