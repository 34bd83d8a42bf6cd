//! Decodes JSON into Lua values.

use super::Options;
use crate::ffi::{Slot, Stack};
use crate::raised::Raised;
use crate::value::Value;

/// The hard limit on nesting depth when decoding, regardless of `cjson.decode_max_depth`.
const MAX_DEPTH: usize = 2000;

/// Parses `json`, and pushes the resulting Lua value.
pub(super) fn decode(stack: &mut Stack<'_>, options: &Options, json: &[u8]) -> Result<(), Raised> {
    if json.len() >= 2 && (json[0] == 0 || json[1] == 0) {
        let text = "JSON parser does not support UTF-16 or UTF-32";
        return Err(Raised::text(text));
    }
    let mut decoder = Decoder {
        options,
        json,
        at: 0,
        unescaped: Vec::new(),
    };
    let first = decoder.token();
    decoder.value(stack, first, 0)?;
    match decoder.token() {
        (Token::End, _) => Ok(()),
        other => Err(unexpected("the end", other)),
    }
}

#[derive(Clone, Copy)]
enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(&'a [u8]),
    /// A string that contained escapes. Its decoded bytes are in `Decoder::unescaped` until the next token is read.
    Unescaped,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Fault(&'static str),
}

impl Token<'_> {
    fn name(self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::String(_) | Self::Unescaped => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Fault(fault) => fault,
        }
    }
}

/// A token and its byte offset in the input.
type Placed<'a> = (Token<'a>, usize);

#[cold]
fn unexpected(expected: &str, (token, place): Placed<'_>) -> Raised {
    let (found, place) = (token.name(), place + 1);
    Raised::text(format!(
        "Expected {expected} but found {found} at character {place}"
    ))
}

#[cold]
fn too_deep(depth: usize, at: usize) -> Raised {
    Raised::text(format!(
        "Found too many nested data structures ({depth}) at character {at}"
    ))
}

struct Decoder<'a> {
    options: &'a Options,
    json: &'a [u8],
    at: usize,
    unescaped: Vec<u8>,
}

impl<'a> Decoder<'a> {
    fn peek(&self) -> u8 {
        self.json.get(self.at).copied().unwrap_or_default()
    }

    fn token(&mut self) -> Placed<'a> {
        while matches!(self.peek(), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let start = self.at;
        let single = match self.peek() {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b',' => Token::Comma,
            b':' => Token::Colon,
            0 => return (Token::End, start),
            b'"' => return self.string(),
            _ => return self.word(),
        };
        self.at += 1;
        (single, start)
    }

    /// Reads a number, `true`, `false` or `null`.
    fn word(&mut self) -> Placed<'a> {
        let start = self.at;
        let rest = &self.json[start..];
        for (name, token) in [
            (&b"true"[..], Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ] {
            if rest.starts_with(name) {
                self.at += name.len();
                return (token, start);
            }
        }
        if rest[0] == b'-' || rest[0].is_ascii_digit() {
            return match decimal(rest, self.options.decode_invalid) {
                Some((number, length)) => {
                    self.at += length;
                    (Token::Number(number), start)
                }
                None => (Token::Fault("invalid number"), start),
            };
        }
        if self.options.decode_invalid
            && let Some((number, length)) = no_number(rest)
        {
            self.at += length;
            return (Token::Number(number), start);
        }
        (Token::Fault("invalid token"), start)
    }

    fn string(&mut self) -> Placed<'a> {
        let start = self.at;
        self.at += 1;
        self.unescaped.clear();
        loop {
            let rest = &self.json[self.at..];
            let Some(length) = rest.iter().position(|byte| matches!(byte, b'"' | b'\\')) else {
                return (Token::Fault("unexpected end of string"), self.json.len());
            };
            self.at += length;
            let is_end = rest[length] == b'"';
            self.at += usize::from(is_end);
            if is_end && self.unescaped.is_empty() {
                return (Token::String(&rest[..length]), start);
            }
            self.unescaped.extend_from_slice(&rest[..length]);
            if is_end {
                return (Token::Unescaped, start);
            }
            if let Err(fault) = self.escape() {
                return (Token::Fault(fault), self.at);
            }
        }
    }

    fn escape(&mut self) -> Result<(), &'static str> {
        let byte = match self.json.get(self.at + 1) {
            Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
            Some(b'b') => 8,
            Some(b'f') => 12,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'u') => return self.unicode(),
            _ => return Err("invalid escape code"),
        };
        self.unescaped.push(byte);
        self.at += 2;
        Ok(())
    }

    fn unicode(&mut self) -> Result<(), &'static str> {
        const FAULT: &str = "invalid unicode escape code";
        let first = self.hexadecimal(self.at + 2).ok_or(FAULT)?;
        let mut length = 6;
        let point = if (0xd800..0xe000).contains(&first) {
            let has_second = self.json.get(self.at + 6..self.at + 8) == Some(b"\\u");
            let second = self.hexadecimal(self.at + 8);
            let second = second.filter(|low| (0xdc00..0xe000).contains(low));
            let low = second.filter(|_| has_second && first < 0xdc00);
            length = 12;
            0x1_0000 + ((first & 0x3ff) << 10 | low.ok_or(FAULT)? & 0x3ff)
        } else {
            first
        };
        let character = char::from_u32(point).ok_or(FAULT)?;
        self.unescaped
            .extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += length;
        Ok(())
    }

    fn hexadecimal(&self, at: usize) -> Option<u32> {
        let digits = self.json.get(at..at + 4)?;
        digits.iter().try_fold(0, |value, digit| {
            Some(value << 4 | char::from(*digit).to_digit(16)?)
        })
    }

    /// Parses and pushes the value that begins with the token `first`, including any nested values.
    fn value(
        &mut self,
        stack: &mut Stack<'_>,
        first: Placed<'_>,
        depth: usize,
    ) -> Result<Slot, Raised> {
        let value = match first.0 {
            Token::String(text) => Value::String(text),
            Token::Unescaped => Value::String(&self.unescaped),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::Null,
            Token::ArrayBegin | Token::ObjectBegin
                if depth >= self.options.decode_depth.min(MAX_DEPTH) =>
            {
                return Err(too_deep(depth + 1, self.at));
            }
            Token::ArrayBegin => return self.array(stack, depth + 1),
            Token::ObjectBegin => return self.object(stack, depth + 1),
            _ => return Err(unexpected("value", first)),
        };
        stack.push(value)
    }

    fn array(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<Slot, Raised> {
        let table = self.elements(stack, depth)?;
        if self.options.marks_arrays {
            let metatable = stack.push_table(0, 1)?;
            stack.set_field_with(metatable, super::ARRAY_MARK, |stack| {
                stack.push(Value::Boolean(true))
            })?;
            stack.set_read_only(metatable, true);
            stack.set_metatable(table)?;
        }
        Ok(table)
    }

    fn elements(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<Slot, Raised> {
        let mut token = self.token();
        if matches!(token.0, Token::ArrayEnd) {
            return stack.push(Value::Table);
        }
        let table = stack.push_table(1, 0)?;
        for index in 1.. {
            self.value(stack, token, depth)?;
            stack.set_element(table, index)?;
            token = match self.token() {
                (Token::Comma, _) => self.token(),
                (Token::ArrayEnd, _) => break,
                other => return Err(unexpected("comma or array end", other)),
            };
        }
        Ok(table)
    }

    fn object(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<Slot, Raised> {
        let mut token = self.token();
        if matches!(token.0, Token::ObjectEnd) {
            return stack.push(Value::Table);
        }
        // Reserve room for only one field. A larger table would change the order in which `pairs` visits the keys.
        let table = stack.push_table(0, 1)?;
        loop {
            if !matches!(token.0, Token::String(_) | Token::Unescaped) {
                return Err(unexpected("object key string", token));
            }
            self.value(stack, token, depth)?;
            token = match self.token() {
                (Token::Colon, _) => self.token(),
                other => return Err(unexpected("colon", other)),
            };
            self.value(stack, token, depth)?;
            stack.set_pair(table)?;
            token = match self.token() {
                (Token::Comma, _) => self.token(),
                (Token::ObjectEnd, _) => return Ok(table),
                other => return Err(unexpected("comma or object end", other)),
            };
        }
    }
}

/// Parses the number at the start of `text` like `strtod`. Returns it with the number of bytes consumed.
fn decimal(text: &[u8], allow_invalid: bool) -> Option<(f64, usize)> {
    let sign = usize::from(text.first() == Some(&b'-'));
    let body = &text[sign..];
    let signed =
        |(number, length): (f64, usize)| (if sign == 1 { -number } else { number }, length + sign);
    if allow_invalid && body.len() > 2 && body[..2].eq_ignore_ascii_case(b"0x") {
        let count = body[2..]
            .iter()
            .take_while(|byte| byte.is_ascii_hexdigit())
            .count();
        if count > 0 {
            let digits = body[2..2 + count].iter();
            let number = digits.fold(0.0, |number, digit| {
                number * 16.0 + f64::from(char::from(*digit).to_digit(16).unwrap_or_default())
            });
            return Some(signed((number, 2 + count)));
        }
    }
    if !allow_invalid
        && body.first() == Some(&b'0')
        && body
            .get(1)
            .is_some_and(|byte| byte.is_ascii_digit() || byte.eq_ignore_ascii_case(&b'x'))
    {
        return None;
    }
    if allow_invalid && let Some(found) = no_number(body) {
        return Some(signed(found));
    }
    let digits = |from: usize| {
        let rest = body.get(from..).unwrap_or_default();
        rest.iter().take_while(|byte| byte.is_ascii_digit()).count()
    };
    let mut length = digits(0);
    if length == 0 {
        return None;
    }
    if body.get(length) == Some(&b'.') {
        length += 1 + digits(length + 1);
    }
    if body
        .get(length)
        .is_some_and(|byte| byte.eq_ignore_ascii_case(&b'e'))
    {
        let sign = usize::from(matches!(body.get(length + 1), Some(b'+' | b'-')));
        let exponent = digits(length + 1 + sign);
        if exponent > 0 {
            length += 1 + sign + exponent;
        }
    }
    let text = std::str::from_utf8(&body[..length]).ok()?;
    Some(signed((text.parse().ok()?, length)))
}

/// Parses the names of infinity and NaN.
fn no_number(text: &[u8]) -> Option<(f64, usize)> {
    for (name, number) in [
        ("infinity", f64::INFINITY),
        ("inf", f64::INFINITY),
        ("nan", f64::NAN),
    ] {
        if text.len() >= name.len() && text[..name.len()].eq_ignore_ascii_case(name.as_bytes()) {
            return Some((number, name.len()));
        }
    }
    None
}
