//! Encodes Lua values as JSON.

use super::{InvalidNumbers, Options};
use crate::ffi::{Slot, Stack};
use crate::libraries::index_of;
use crate::raised::{Raised, check_size};
use crate::value::{Value, with_general};

/// The hard limit on nesting depth when encoding, regardless of `cjson.encode_max_depth`.
const MAX_DEPTH: usize = 2000;

/// Appends the JSON of the value at `slot`.
pub(super) fn encode(
    stack: &mut Stack<'_>,
    slot: Slot,
    options: &Options,
    json: &mut Vec<u8>,
) -> Result<(), Raised> {
    Encoder { options, json }.value(stack, slot, 0)
}

struct Encoder<'a> {
    options: &'a Options,
    json: &'a mut Vec<u8>,
}

#[cold]
fn refused(value: Value<'_>, why: &str) -> Raised {
    Raised::text(format!("Cannot serialise {}: {why}", value.type_name()))
}

fn is_marked_array(stack: &mut Stack<'_>, table: Slot) -> Result<bool, Raised> {
    let Some(metatable) = stack.push_metatable(table)? else {
        return Ok(false);
    };
    let mark = stack.push_field(metatable, super::ARRAY_MARK)?;
    let is_marked = !matches!(stack.get(mark), Value::Nil | Value::Boolean(false));
    stack.truncate(metatable - 1);
    Ok(is_marked)
}

impl Encoder<'_> {
    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<(), Raised> {
        match stack.get(slot) {
            Value::Nil | Value::Null => self.json.extend_from_slice(b"null"),
            Value::Boolean(true) => self.json.extend_from_slice(b"true"),
            Value::Boolean(false) => self.json.extend_from_slice(b"false"),
            Value::Number(number) => self.number(number)?,
            Value::String(text) => self.string(text)?,
            Value::Table => self.table(stack, slot, depth + 1)?,
            other => return Err(refused(other, "type not supported")),
        }
        check_size(self.json.len())
    }

    #[inline(never)]
    fn number(&mut self, number: f64) -> Result<(), Raised> {
        let mut put = |text: &[u8]| self.json.extend_from_slice(text);
        match self.options.encode_invalid {
            InvalidNumbers::Refused if !number.is_finite() => {
                return Err(refused(Value::Number(number), "must not be NaN or Inf"));
            }
            InvalidNumbers::Null if !number.is_finite() => put(b"null"),
            _ if number.is_nan() => put(b"nan"),
            _ => with_general(number, self.options.precision, put),
        }
        Ok(())
    }

    #[inline(never)]
    fn string(&mut self, mut text: &[u8]) -> Result<(), Raised> {
        let is_escaped = |byte: &u8| matches!(byte, 0..32 | b'"' | b'\\' | b'/' | 127);
        self.json.push(b'"');
        while let Some(at) = text.iter().position(is_escaped) {
            self.json.extend_from_slice(&text[..at]);
            match text[at] {
                byte @ (b'"' | b'\\' | b'/') => self.json.extend_from_slice(&[b'\\', byte]),
                8 => self.json.extend_from_slice(b"\\b"),
                b'\t' => self.json.extend_from_slice(b"\\t"),
                b'\n' => self.json.extend_from_slice(b"\\n"),
                12 => self.json.extend_from_slice(b"\\f"),
                b'\r' => self.json.extend_from_slice(b"\\r"),
                byte => {
                    let digit = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
                    self.json.extend_from_slice(b"\\u00");
                    self.json
                        .extend_from_slice(&[digit(byte >> 4), digit(byte & 15)]);
                }
            }
            check_size(self.json.len())?;
            text = &text[at + 1..];
        }
        self.json.extend_from_slice(text);
        self.json.push(b'"');
        Ok(())
    }

    #[inline]
    fn table(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<(), Raised> {
        if depth > self.options.encode_depth.min(MAX_DEPTH) {
            return Err(Raised::text(format!(
                "Cannot serialise, excessive nesting ({depth})"
            )));
        }
        if is_marked_array(stack, table)? {
            return self.array(stack, table, stack.length(table), depth);
        }
        match self.array_length(stack, table)? {
            0 => self.object(stack, table, depth),
            length => self.array(stack, table, length, depth),
        }
    }

    /// Returns the table's length as a JSON array, or 0 if it must be an object. An array has only positive
    /// integer keys, and is not too sparse.
    #[inline(never)]
    fn array_length(&self, stack: &mut Stack<'_>, table: Slot) -> Result<usize, Raised> {
        let options = self.options;
        let (mut items, mut largest) = (0usize, 0);
        stack.for_each_pair(table, |stack, key| {
            largest = index_of(stack.get(key)).map_or(0, |index| index.max(largest));
            items += 1;
            Ok(largest > 0)
        })?;
        if options.sparse_ratio > 0
            && largest > items.saturating_mul(options.sparse_ratio)
            && largest > options.sparse_safe
        {
            if options.convert_sparse {
                return Ok(0);
            }
            return Err(refused(Value::Table, "excessively sparse array"));
        }
        // Each element encodes to at least one byte, so an array longer than the memory limit can be refused now.
        check_size(largest).map(|()| largest)
    }

    fn array(
        &mut self,
        stack: &mut Stack<'_>,
        table: Slot,
        length: usize,
        depth: usize,
    ) -> Result<(), Raised> {
        self.json.push(b'[');
        for index in 1..=length as i32 {
            if index > 1 {
                self.json.push(b',');
            }
            let element = stack.push_element(table, index)?;
            self.value(stack, element, depth)?;
            stack.pop();
        }
        self.json.push(b']');
        Ok(())
    }

    fn object(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<(), Raised> {
        self.json.push(b'{');
        let start = self.json.len();
        stack.for_each_pair(table, |stack, key| {
            if self.json.len() > start {
                self.json.push(b',');
            }
            self.key(stack.get(key))?;
            self.json.push(b':');
            self.value(stack, key + 1, depth).map(|()| true)
        })?;
        self.json.push(b'}');
        Ok(())
    }

    fn key(&mut self, key: Value<'_>) -> Result<(), Raised> {
        match key {
            Value::String(text) => self.string(text)?,
            Value::Number(number) => {
                self.json.push(b'"');
                self.number(number)?;
                self.json.push(b'"');
            }
            other => return Err(refused(other, "table key must be a number or string")),
        }
        Ok(())
    }
}
