//! Converts between RESP replies and Lua values (<https://redis.io/docs/latest/develop/programmability/lua-api/#data-type-conversion>).

use super::ffi::{Slot, Stack};
use super::raised::{Raised, check_size, push_error};
use super::value::{Value, truncated};
use kevy_proto::resp::{Encoder, ErrorReply, RespVersion};

/// The maximum nesting depth of tables in a script's result.
pub(crate) const RESULT_DEPTH: usize = 1024;

/// Converts an encoded reply to a Lua value, and pushes it. The reply comes from this server, so it is assumed to be complete and valid.
pub(crate) fn push_reply(stack: &mut Stack<'_>, reply: &[u8]) -> Result<Slot, Raised> {
    Reader { rest: reply }.value(stack)
}

/// Reads encoded replies.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn line(&mut self) -> (u8, &'a [u8]) {
        let end = self.rest.iter().position(|byte| *byte == b'\r');
        let line = self.take(end.unwrap_or(self.rest.len()));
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

    fn value(&mut self, stack: &mut Stack<'_>) -> Result<Slot, Raised> {
        let (kind, text) = self.line();
        match kind {
            b':' => stack.push(Value::Number(number(text) as f64)),
            b'$' | b'*' | b'>' if text.starts_with(b"-") => stack.push(Value::Boolean(false)),
            b'$' => stack.push(Value::String(self.take(length(text)))),
            b'*' | b'>' => self.array(stack, length(text)),
            b'+' => wrapped(stack, "ok", |stack| stack.push(Value::String(text))),
            b'-' => push_error(stack, text, true),
            b'#' => stack.push(Value::Boolean(text == b"t")),
            b',' => wrapped(stack, "double", |stack| {
                stack.push(Value::Number(double(text)))
            }),
            b'(' => wrapped(stack, "big_number", |stack| stack.push(Value::String(text))),
            b'=' => wrapped(stack, "verbatim_string", |stack| {
                self.verbatim(stack, length(text))
            }),
            b'%' => wrapped(stack, "map", |stack| self.keyed(stack, length(text), true)),
            b'~' => wrapped(stack, "set", |stack| self.keyed(stack, length(text), false)),
            _ => stack.push(Value::Nil),
        }
    }

    fn array(&mut self, stack: &mut Stack<'_>, length: usize) -> Result<Slot, Raised> {
        let table = stack.push_table(length, 0)?;
        for index in 1..=length {
            self.value(stack)?;
            stack.set_element(table, index as i32)?;
        }
        Ok(table)
    }

    fn keyed(
        &mut self,
        stack: &mut Stack<'_>,
        count: usize,
        has_values: bool,
    ) -> Result<Slot, Raised> {
        let table = stack.push(Value::Table)?;
        for _ in 0..count {
            let key = self.value(stack)?;
            if has_values {
                self.value(stack)?;
            } else {
                stack.push(Value::Boolean(true))?;
            }
            if stack.get(key) == Value::Nil {
                stack.truncate(table);
            } else {
                stack.set_pair(table)?;
            }
        }
        Ok(table)
    }

    fn verbatim(&mut self, stack: &mut Stack<'_>, length: usize) -> Result<Slot, Raised> {
        let text = self.take(length);
        let (format, string) = text.split_at(3.min(text.len()));
        let table = stack.push(Value::Table)?;
        stack.set_field(
            table,
            "string",
            Value::String(string.get(1..).unwrap_or_default()),
        )?;
        stack.set_field(table, "format", Value::String(format))?;
        Ok(table)
    }
}

/// Pushes the table `{ [name] = value }`, where `push` supplies the value.
pub(crate) fn wrapped<'a>(
    stack: &mut Stack<'a>,
    name: &str,
    push: impl FnOnce(&mut Stack<'a>) -> Result<Slot, Raised>,
) -> Result<Slot, Raised> {
    let table = stack.push_table(0, 1)?;
    stack.set_field_with(table, name, push)?;
    Ok(table)
}

fn number(text: &[u8]) -> i64 {
    let (sign, digits) = text
        .strip_prefix(b"-")
        .map_or((1, text), |digits| (-1, digits));
    digits.iter().fold(0i64, |number, digit| {
        number
            .wrapping_mul(10)
            .wrapping_add(sign * i64::from(digit & 15))
    })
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

/// Encodes a script's return value as a RESP reply.
pub(crate) struct Writer<'a, 'b> {
    reply: &'a mut Encoder<'b>,
    /// The offset in the output buffer at which this result begins.
    mark: usize,
    /// The version that the script set with `redis.setresp`. In RESP2, `true` becomes 1 and `false` becomes null.
    script_version: RespVersion,
}

impl<'a, 'b> Writer<'a, 'b> {
    /// Writes the value at `slot`.
    ///
    /// # Errors
    /// If the reply exceeds the memory limit. Nothing is written in that case.
    pub(crate) fn write(
        stack: &mut Stack<'_>,
        slot: Slot,
        script_version: RespVersion,
        reply: &'a mut Encoder<'b>,
    ) -> Result<(), Raised> {
        let mark = reply.mark();
        let mut writer = Self {
            reply,
            mark,
            script_version,
        };
        let written = writer.value(stack, slot, 0);
        if written.is_err() {
            writer.reply.truncate(mark);
        }
        written
    }

    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<(), Raised> {
        match stack.get(slot) {
            Value::String(text) => self.reply.bulk(text),
            Value::Number(number) => self.reply.integer(truncated(number)),
            Value::Boolean(value) if self.script_version == RespVersion::V3 => {
                self.reply.boolean(value);
            }
            Value::Boolean(true) => self.reply.integer(1),
            // The rest is skipped, since a client over its output limit is disconnected.
            Value::Table if self.reply.is_over_limit() => {}
            Value::Table if depth >= RESULT_DEPTH => {
                self.reply
                    .error(&ErrorReply::text("ERR reached lua stack limit"));
            }
            Value::Table => {
                let top = stack.top();
                if !(stack.may_have_fields(slot) && self.tagged(stack, slot, depth + 1)?) {
                    self.array(stack, slot, depth + 1)?;
                }
                stack.truncate(top);
            }
            _ => self.reply.null(),
        }
        check_size(self.reply.mark() - self.mark)
    }

    /// Writes a table whose field selects a reply type, such as `{err = ...}` or `{map = ...}`. Returns `false` for any other table.
    fn tagged(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<bool, Raised> {
        for name in [
            "err",
            "ok",
            "double",
            "map",
            "set",
            "big_number",
            "verbatim_string",
        ] {
            let field = stack.push_field(table, name)?;
            match (name, stack.get(field)) {
                ("err", Value::String(text)) => {
                    self.reply.error(&ErrorReply::Quoting(text.to_vec()));
                }
                ("ok", Value::String(text)) => self.status(text),
                ("double", Value::Number(number)) => self.reply.double(number),
                ("map" | "set", Value::Table) => self.keyed(stack, field, name == "map", depth)?,
                ("big_number", Value::String(digits)) => {
                    let digits = String::from_utf8_lossy(digits).replace(['\r', '\n'], " ");
                    self.reply.big_number(&digits);
                }
                ("verbatim_string", Value::Table) => return self.verbatim(stack, field),
                _ => {
                    stack.pop();
                    continue;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn status(&mut self, text: &[u8]) {
        self.reply.raw(b"+");
        for (index, line) in text.split(|byte| matches!(byte, b'\r' | b'\n')).enumerate() {
            self.reply.raw(if index == 0 { b"" } else { b" " });
            self.reply.raw(line);
        }
        self.reply.raw(b"\r\n");
    }

    fn keyed(
        &mut self,
        stack: &mut Stack<'_>,
        table: Slot,
        has_values: bool,
        depth: usize,
    ) -> Result<(), Raised> {
        let mut count = 0;
        stack.for_each_pair(table, |_, _| {
            count += 1;
            Ok(true)
        })?;
        if has_values {
            self.reply.map(count);
        } else {
            self.reply.set(count);
        }
        stack.for_each_pair(table, |stack, key| {
            self.value(stack, key, depth)?;
            if has_values {
                self.value(stack, key + 1, depth)?;
            }
            count -= 1;
            Ok(true)
        })?;
        // Pad the reply for the pairs that the garbage collector has removed from a weak table since they were counted.
        (0..count * (1 + usize::from(has_values))).for_each(|_| self.reply.null());
        Ok(())
    }

    fn verbatim(&mut self, stack: &mut Stack<'_>, table: Slot) -> Result<bool, Raised> {
        let (format, string) = (
            stack.push_field(table, "format")?,
            stack.push_field(table, "string")?,
        );
        let (Value::String(format), Value::String(string)) = (stack.get(format), stack.get(string))
        else {
            return Ok(false);
        };
        let mut three = [b' '; 3];
        let length = format.len().min(3);
        three[..length].copy_from_slice(&format[..length]);
        self.reply.verbatim(&three, string);
        Ok(true)
    }

    fn array(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<(), Raised> {
        let mut length = 0;
        loop {
            let element = stack.push_element(table, length + 1)?;
            let is_end = matches!(stack.get(element), Value::Nil);
            stack.pop();
            if is_end {
                break;
            }
            length += 1;
        }
        self.reply.array(length as usize);
        for index in 1..=length {
            let element = stack.push_element(table, index)?;
            self.value(stack, element, depth)?;
            stack.pop();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ffi::State;
    use bytes::BytesMut;
    use kevy_proto::rng::Rng;

    /// Writes a random, possibly nested, RESP2 reply.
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

    fn written(stack: &mut Stack<'_>, slot: Slot) -> BytesMut {
        let mut out = BytesMut::new();
        let mut reply = Encoder::new(&mut out, RespVersion::V2);
        Writer::write(stack, slot, RespVersion::V2, &mut reply).unwrap();
        out
    }

    #[test]
    fn replies_round_trip_through_lua_values() {
        let mut state = State::new();
        let stack = &mut state.stack();
        let mut rng = Rng::from_seed(7);
        for _ in 0..2000 {
            let mut reply = BytesMut::new();
            put_random(&mut Encoder::new(&mut reply, RespVersion::V2), &mut rng, 0);
            let slot = push_reply(stack, &reply).unwrap();
            assert_eq!(written(stack, slot), reply);
            stack.pop();
        }
    }

    #[test]
    fn conversion_of_endlessly_nested_tables_stops_at_a_depth_limit() {
        let mut state = State::new();
        let stack = &mut state.stack();
        let table = stack.push(Value::Table).unwrap();
        stack.push_copy(table).unwrap();
        stack.set_element(table, 1).unwrap();
        let written = written(stack, table);
        assert!(written.ends_with(b"-ERR reached lua stack limit\r\n"));
        assert_eq!(written.len(), RESULT_DEPTH * 4 + 30);
    }
}
