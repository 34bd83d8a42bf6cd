//! From JSON to values of Lua.

use super::super::super::raised::Raised;
use super::{Options, null};
use mlua::{Lua, Table, Value};

/// The most values of Lua that are nested while they are read, whatever is configured.
const MAX_DEPTH: usize = 2000;

/// The value that `json` shows.
pub(super) fn decode(lua: &Lua, options: &Options, json: &[u8]) -> mlua::Result<Value> {
    if json.len() >= 2 && (json[0] == 0 || json[1] == 0) {
        let text = "JSON parser does not support UTF-16 or UTF-32";
        return Err(Raised::located(lua, text));
    }
    let mut decoder = Decoder {
        lua,
        options,
        json,
        at: 0,
        open: Vec::new(),
    };
    let value = decoder.whole()?;
    match decoder.token() {
        (Token::End, _) => Ok(value),
        other => Err(decoder.unexpected("the end", &other)),
    }
}

/// A piece of JSON; with it comes the place where it begins.
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Fault(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::String(_) => "T_STRING",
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

struct Decoder<'a> {
    lua: &'a Lua,
    options: &'a Options,
    json: &'a [u8],
    at: usize,
    /// Arrays and objects that have begun: they are on a list instead of the stack, which is not without end.
    open: Vec<Open>,
}

/// An array or object that has begun.
struct Open {
    table: Table,
    at: Place,
}

/// Where the next value of an array or object goes.
enum Place {
    Element(usize),
    Field(mlua::String),
}

impl Decoder<'_> {
    fn unexpected(&self, expected: &str, (token, place): &(Token, usize)) -> mlua::Error {
        let found = token.name();
        let place = place + 1;
        let text = format!("Expected {expected} but found {found} at character {place}");
        Raised::located(self.lua, text)
    }

    fn peek(&self) -> u8 {
        self.json.get(self.at).copied().unwrap_or_default()
    }

    fn token(&mut self) -> (Token, usize) {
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

    /// A number or a name.
    fn word(&mut self) -> (Token, usize) {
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

    fn string(&mut self) -> (Token, usize) {
        let start = self.at;
        self.at += 1;
        let mut text = Vec::new();
        loop {
            match self.json.get(self.at) {
                None => return (Token::Fault("unexpected end of string"), self.at),
                Some(b'"') => {
                    self.at += 1;
                    return (Token::String(text), start);
                }
                Some(b'\\') => {
                    if let Err(fault) = self.escape(&mut text) {
                        return (Token::Fault(fault), self.at);
                    }
                }
                Some(byte) => {
                    text.push(*byte);
                    self.at += 1;
                }
            }
        }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), &'static str> {
        let byte = match self.json.get(self.at + 1) {
            Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
            Some(b'b') => 8,
            Some(b'f') => 12,
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'u') => return self.unicode(text),
            _ => return Err("invalid escape code"),
        };
        text.push(byte);
        self.at += 2;
        Ok(())
    }

    fn unicode(&mut self, text: &mut Vec<u8>) -> Result<(), &'static str> {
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
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += length;
        Ok(())
    }

    fn hexadecimal(&self, at: usize) -> Option<u32> {
        let digits = self.json.get(at..at + 4)?;
        digits.iter().try_fold(0, |value, digit| {
            Some(value << 4 | char::from(*digit).to_digit(16)?)
        })
    }

    /// Reads a value with everything in it.
    fn whole(&mut self) -> mlua::Result<Value> {
        let mut token = self.token();
        loop {
            let mut value = match self.scalar_or_begin(token)? {
                Ok(value) => value,
                Err(first) => {
                    token = first;
                    continue;
                }
            };
            // A value ends; perhaps what it is in does, too.
            loop {
                let Some(mut open) = self.open.pop() else {
                    return Ok(value);
                };
                match &mut open.at {
                    Place::Element(index) => {
                        open.table.raw_set(*index, value)?;
                        *index += 1;
                    }
                    Place::Field(key) => open.table.raw_set(&*key, value)?,
                }
                let is_array = matches!(open.at, Place::Element(_));
                let next = self.token();
                match (&next.0, is_array) {
                    (Token::ArrayEnd, true) | (Token::ObjectEnd, false) => {
                        value = Value::Table(open.table);
                        continue;
                    }
                    (Token::Comma, true) => token = self.token(),
                    (Token::Comma, false) => {
                        let key = self.token();
                        open.at = Place::Field(self.key(key)?);
                        token = self.token();
                    }
                    (_, true) => return Err(self.unexpected("comma or array end", &next)),
                    (_, false) => return Err(self.unexpected("comma or object end", &next)),
                }
                self.open.push(open);
                break;
            }
        }
    }

    /// A value that is whole, or the first token of the first value in one that begins.
    fn scalar_or_begin(
        &mut self,
        token: (Token, usize),
    ) -> mlua::Result<Result<Value, (Token, usize)>> {
        let is_array = match token.0 {
            Token::String(text) => return Ok(Ok(Value::String(self.lua.create_string(&text)?))),
            Token::Number(number) => return Ok(Ok(Value::Number(number))),
            Token::Boolean(value) => return Ok(Ok(Value::Boolean(value))),
            Token::Null => return Ok(Ok(null())),
            Token::ArrayBegin => true,
            Token::ObjectBegin => false,
            _ => return Err(self.unexpected("value", &token)),
        };
        let depth = self.open.len() + 1;
        if depth > self.options.decode_depth.min(MAX_DEPTH) {
            let at = self.at;
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(Raised::located(self.lua, text));
        }
        let table = self.lua.create_table()?;
        let first = self.token();
        let (first, at) = match (&first.0, is_array) {
            (Token::ArrayEnd, true) | (Token::ObjectEnd, false) => {
                return Ok(Ok(Value::Table(table)));
            }
            (_, true) => (first, Place::Element(1)),
            (_, false) => {
                let key = self.key(first)?;
                (self.token(), Place::Field(key))
            }
        };
        self.open.push(Open { table, at });
        Ok(Err(first))
    }

    /// The key that a token is, and the colon behind it.
    fn key(&mut self, token: (Token, usize)) -> mlua::Result<mlua::String> {
        let Token::String(key) = token.0 else {
            return Err(self.unexpected("object key string", &token));
        };
        match self.token() {
            (Token::Colon, _) => self.lua.create_string(&key),
            other => Err(self.unexpected("colon", &other)),
        }
    }
}

/// The number at the start of `text`, as `strtod` reads it, and how many bytes it has.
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

/// Infinity and what is no number, by their names.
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
