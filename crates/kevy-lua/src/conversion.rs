//! From replies to values of Lua and back
//! (<https://redis.io/docs/latest/develop/programmability/lua-api/#data-type-conversion>).

use super::raised::error_table;
use super::sandbox::unmetered;
use super::walk::{Item, Walk, next_function};
use kevy_proto::resp::{Encoder, ErrorReply, RespVersion};
use mlua::{Lua, Table, Value};

/// How deep tables are nested in a reply at most.
pub(crate) const RESULT_DEPTH: usize = 1024;

/// The value of an encoded reply of our own, whole and well-formed.
pub(crate) fn value_of_reply(lua: &Lua, reply: &[u8]) -> mlua::Result<Value> {
    unmetered(lua, reply.len(), || Reader { lua, rest: reply }.value())
}

/// Reads encoded replies.
struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn line(&mut self) -> (u8, &'a [u8]) {
        let end = memchr(b'\r', self.rest).unwrap_or(self.rest.len());
        let (line, rest) = self.rest.split_at(end);
        self.rest = rest.get(2..).unwrap_or_default();
        match line.split_first() {
            Some((kind, text)) => (*kind, text),
            None => (b'_', line),
        }
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length.min(self.rest.len()));
        self.rest = rest.get(2..).unwrap_or_default();
        taken
    }

    fn value(&mut self) -> mlua::Result<Value> {
        let (kind, text) = self.line();
        match kind {
            b':' => Ok(Value::Number(number(text) as f64)),
            b'$' | b'*' | b'>' if number(text) < 0 => Ok(Value::Boolean(false)),
            b'$' => {
                let text = self.take(length(text));
                self.lua.create_string(text).map(Value::String)
            }
            b'*' | b'>' => self.array(length(text)).map(Value::Table),
            b'+' => self.wrapped("ok", text),
            b'-' => error_table(self.lua, text, true).map(Value::Table),
            b'#' => Ok(Value::Boolean(text == b"t")),
            b',' => {
                let table = self.lua.create_table_with_capacity(0, 1)?;
                table.raw_set("double", double(text))?;
                Ok(Value::Table(table))
            }
            b'(' => self.wrapped("big_number", text),
            b'=' => {
                let text = self.take(length(text));
                self.verbatim(text)
            }
            b'%' => self.keyed("map", length(text), true),
            b'~' => self.keyed("set", length(text), false),
            _ => Ok(Value::Nil),
        }
    }

    fn array(&mut self, length: usize) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(length.min(4096), 0)?;
        for index in 1..=length {
            let element = self.value()?;
            table.raw_set(index, element)?;
        }
        Ok(table)
    }

    fn wrapped(&self, name: &str, text: &[u8]) -> mlua::Result<Value> {
        let table = self.lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, self.lua.create_string(text)?)?;
        Ok(Value::Table(table))
    }

    fn keyed(&mut self, name: &str, count: usize, has_values: bool) -> mlua::Result<Value> {
        let inner = self.lua.create_table_with_capacity(0, count.min(4096))?;
        for _ in 0..count {
            let key = self.value()?;
            let value = if has_values {
                self.value()?
            } else {
                Value::Boolean(true)
            };
            if !key.is_nil() {
                inner.raw_set(key, value)?;
            }
        }
        let table = self.lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, inner)?;
        Ok(Value::Table(table))
    }

    fn verbatim(&self, text: &[u8]) -> mlua::Result<Value> {
        let (format, string) = text.split_at(3.min(text.len()));
        let inner = self.lua.create_table_with_capacity(0, 2)?;
        inner.raw_set("format", self.lua.create_string(format)?)?;
        let string = string.get(1..).unwrap_or_default();
        inner.raw_set("string", self.lua.create_string(string)?)?;
        let table = self.lua.create_table_with_capacity(0, 1)?;
        table.raw_set("verbatim_string", inner)?;
        Ok(Value::Table(table))
    }
}

fn memchr(byte: u8, bytes: &[u8]) -> Option<usize> {
    bytes.iter().position(|candidate| *candidate == byte)
}

fn number(text: &[u8]) -> i64 {
    let text = std::str::from_utf8(text).ok();
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

fn length(text: &[u8]) -> usize {
    number(text).max(0) as usize
}

fn double(text: &[u8]) -> f64 {
    match text {
        b"inf" => f64::INFINITY,
        b"-inf" => f64::NEG_INFINITY,
        b"nan" | b"-nan" => f64::NAN,
        text => {
            let text = std::str::from_utf8(text).ok();
            text.and_then(|text| text.parse().ok()).unwrap_or_default()
        }
    }
}

/// Writes what a script returned.
pub(crate) struct Writer<'a, 'b> {
    /// Where to.
    pub(crate) reply: &'a mut Encoder<'b>,
    /// What the script set with `redis.setresp`: in RESP2 booleans are one and nothing.
    pub(crate) script_version: RespVersion,
}

impl Writer<'_, '_> {
    /// Writes `value`.
    ///
    /// # Errors
    /// What Lua says if it has no memory; the reply is not whole then.
    pub(crate) fn value(&mut self, lua: &Lua, value: &Value) -> mlua::Result<()> {
        let next = next_function(lua)?;
        let mut open: Vec<(Walk, bool)> = self.one(value, 0)?.into_iter().collect();
        while let Some((walk, with_values)) = open.last_mut() {
            let with_values = *with_values;
            let (first, second) = match walk.next(&next)? {
                None => {
                    open.pop();
                    continue;
                }
                Some(Item::Element(element)) => (element, None),
                Some(Item::Pair(key, value)) => (key, with_values.then_some(value)),
            };
            let depth = open.len();
            let inner = self.one(&first, depth)?;
            match (inner, second) {
                (Some(_), Some(_)) => {
                    // No client can use a table as a key: the value behind it is written, the rest is lost on it.
                    return Err(mlua::Error::runtime("a table as a key of a map"));
                }
                (Some(inner), None) => open.push(inner),
                (None, Some(value)) => open.extend(self.one(&value, depth)?),
                (None, None) => {}
            }
        }
        Ok(())
    }

    /// Writes a value, or the head of one whose elements follow.
    fn one(&mut self, value: &Value, depth: usize) -> mlua::Result<Option<(Walk, bool)>> {
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Integer(number) => self.reply.integer(*number),
            Value::Number(number) => self.reply.integer(truncated(*number)),
            Value::Boolean(value) if self.script_version == RespVersion::V3 => {
                self.reply.boolean(*value);
            }
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth >= RESULT_DEPTH => {
                self.reply
                    .error(&ErrorReply::text("ERR reached lua stack limit"));
            }
            Value::Table(table) => return self.table(table),
            _ => self.reply.null(),
        }
        Ok(None)
    }

    fn table(&mut self, table: &Table) -> mlua::Result<Option<(Walk, bool)>> {
        let field = |name: &str| table.raw_get::<Value>(name);
        if let Some(text) = text_of(&field("err")?) {
            self.reply.error(&ErrorReply::Quoting(text));
        } else if let Some(text) = text_of(&field("ok")?) {
            let on_one_line = text.iter().map(|byte| match byte {
                b'\r' | b'\n' => b' ',
                byte => *byte,
            });
            let line: Vec<u8> = on_one_line.collect();
            self.reply.raw(&[b"+", &line[..], b"\r\n"].concat());
        } else if let Some(number) = double_of(&field("double")?) {
            self.reply.double(number);
        } else if let Value::Table(map) = field("map")? {
            self.reply.map(map.pairs::<Value, Value>().count());
            return Ok(Some((Walk::pairs(map), true)));
        } else if let Value::Table(set) = field("set")? {
            self.reply.set(set.pairs::<Value, Value>().count());
            return Ok(Some((Walk::pairs(set), false)));
        } else if let Value::String(digits) = field("big_number")? {
            let digits = digits.to_string_lossy().replace(['\r', '\n'], " ");
            self.reply.big_number(&digits);
        } else {
            let is_written = match field("verbatim_string")? {
                Value::Table(verbatim) => self.verbatim(&verbatim),
                _ => false,
            };
            if !is_written {
                return self.array(table);
            }
        }
        Ok(None)
    }

    fn verbatim(&mut self, verbatim: &Table) -> bool {
        let field = |name: &str| text_of(&verbatim.raw_get(name).unwrap_or(Value::Nil));
        let (Some(format), Some(string)) = (field("format"), field("string")) else {
            return false;
        };
        let mut three = [b' '; 3];
        let length = format.len().min(3);
        three[..length].copy_from_slice(&format[..length]);
        self.reply.verbatim(&three, &string);
        true
    }

    fn array(&mut self, table: &Table) -> mlua::Result<Option<(Walk, bool)>> {
        let mut length = 0;
        while !table.raw_get::<Value>(length + 1)?.is_nil() {
            length += 1;
        }
        self.reply.array(length);
        Ok(Some((Walk::elements(table.clone(), Some(length)), false)))
    }
}

fn double_of(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(*number),
        Value::Integer(number) => Some(*number as f64),
        _ => None,
    }
}

/// The text of an error or a status, if it is one.
fn text_of(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        _ => None,
    }
}

/// As C converts a double to a 64-bit integer on our machines: what does not fit becomes the least.
pub(crate) fn truncated(number: f64) -> i64 {
    if (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number) {
        number as i64
    } else {
        i64::MIN
    }
}

/// A number as `printf` shows it with `%.{digits}g`.
pub(crate) fn general(number: f64, digits: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() {
            "-nan"
        } else {
            "nan"
        }
        .to_owned();
    }
    if number.is_infinite() {
        return if number < 0.0 { "-inf" } else { "inf" }.to_owned();
    }
    let digits = digits.max(1);
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if exponent < -4 || exponent >= digits as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", shortened(mantissa), exponent.abs());
    }
    let decimals = (digits as i32 - 1 - exponent).max(0) as usize;
    shortened(&format!("{number:.decimals$}")).to_owned()
}

/// Without the zeros behind a decimal point that say nothing.
fn shortened(digits: &str) -> &str {
    if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        digits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;
    use kevy_proto::rng::Rng;

    #[test]
    fn numbers_look_as_printf_shows_them() {
        for (number, digits, expected) in [
            (0.1, 17, "0.10000000000000001"),
            (3.0, 17, "3"),
            (1e17, 17, "1e+17"),
            (1e16, 17, "10000000000000000"),
            (-0.0, 17, "-0"),
            (1.5e-7, 14, "1.5e-07"),
            (0.0001, 14, "0.0001"),
            (100.0, 14, "100"),
            (1e100, 14, "1e+100"),
            (123_456.75, 3, "1.23e+05"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(general(number, digits), expected);
        }
    }

    #[test]
    fn what_fits_no_integer_becomes_the_least() {
        assert_eq!(truncated(3.99), 3);
        assert_eq!(truncated(-3.99), -3);
        assert_eq!(truncated(2f64.powi(63)), i64::MIN);
        assert_eq!(truncated(f64::NAN), i64::MIN);
        assert_eq!(truncated(-(2f64.powi(63))), i64::MIN);
    }

    /// Writes a reply of a random shape, as a command may give it.
    fn put_random(reply: &mut Encoder<'_>, rng: &mut Rng, depth: u64) {
        match rng.below(if depth > 4 { 6 } else { 9 }) {
            0 => reply.integer(rng.below(1 << 40) as i64 - (1 << 39)),
            1 => reply.bulk(&rng.below(u64::MAX).to_le_bytes()[..rng.below(9) as usize]),
            2 => reply.null(),
            3 => reply.simple("FINE"),
            4 => reply.error(&ErrorReply::text("CODE text")),
            5 => reply.bulk(b""),
            _ => {
                let length = rng.below(5);
                reply.array(length as usize);
                (0..length).for_each(|_| put_random(reply, rng, depth + 1));
            }
        }
    }

    #[test]
    fn replies_come_back_from_lua_as_they_went_in() {
        let lua = Lua::new();
        let mut rng = Rng::from_seed(7);
        for _ in 0..2000 {
            let mut reply = BytesMut::new();
            put_random(&mut Encoder::new(&mut reply, RespVersion::V2), &mut rng, 0);
            let value = value_of_reply(&lua, &reply).unwrap();
            let mut written = BytesMut::new();
            let mut writer = Writer {
                reply: &mut Encoder::new(&mut written, RespVersion::V2),
                script_version: RespVersion::V2,
            };
            writer.value(&lua, &value).unwrap();
            assert_eq!(written, reply);
        }
    }

    #[test]
    fn what_is_nested_without_end_is_cut() {
        let lua = Lua::new();
        let table: Table = lua.load("local t = {} t[1] = t return t").eval().unwrap();
        let mut written = BytesMut::new();
        let mut writer = Writer {
            reply: &mut Encoder::new(&mut written, RespVersion::V2),
            script_version: RespVersion::V2,
        };
        writer.value(&lua, &Value::Table(table)).unwrap();
        assert!(written.ends_with(b"-ERR reached lua stack limit\r\n"));
        assert_eq!(written.len(), RESULT_DEPTH * 4 + 30);
    }
}
