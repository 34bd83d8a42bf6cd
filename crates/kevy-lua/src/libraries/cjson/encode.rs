//! From values of Lua to JSON.

use super::super::super::conversion::general;
use super::super::super::raised::{Raised, type_name};
use super::super::super::walk::{Item, Walk, next_function};
use super::{InvalidNumbers, Options};
use mlua::{Lua, Table, Value};

/// The most values of Lua that are nested while they are written, whatever is configured.
const MAX_DEPTH: usize = 2000;

/// The JSON of `value`.
pub(super) fn encode(lua: &Lua, options: &Options, value: &Value) -> mlua::Result<Vec<u8>> {
    let next = next_function(lua)?;
    let mut encoder = Encoder {
        lua,
        options,
        json: Vec::new(),
    };
    let mut open: Vec<Open> = encoder.value(value, 0)?.into_iter().collect();
    while let Some(innermost) = open.last_mut() {
        let is_first = innermost.walk.is_at_begin();
        let Some(item) = innermost.walk.next(&next)? else {
            let end: &[u8] = match (innermost.is_array, is_first) {
                (true, _) => b"]",
                (false, false) => b"}",
                (false, true) => b"{}",
            };
            encoder.json.extend_from_slice(end);
            open.pop();
            continue;
        };
        let value = match item {
            Item::Element(value) => {
                if !is_first {
                    encoder.json.push(b',');
                }
                value
            }
            Item::Pair(key, value) => {
                encoder.json.push(if is_first { b'{' } else { b',' });
                encoder.key(&key)?;
                encoder.json.push(b':');
                value
            }
        };
        let depth = open.len();
        open.extend(encoder.value(&value, depth)?);
    }
    Ok(encoder.json)
}

/// A table that is being written.
struct Open {
    walk: Walk,
    is_array: bool,
}

struct Encoder<'a> {
    lua: &'a Lua,
    options: &'a Options,
    json: Vec<u8>,
}

/// How a table is written.
enum Shape {
    Array(usize),
    Object,
}

impl Encoder<'_> {
    fn refused(&self, value: &Value, why: &str) -> mlua::Error {
        let name = type_name(value);
        Raised::located(self.lua, format!("Cannot serialise {name}: {why}"))
    }

    /// Writes a value, or begins a table.
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<Option<Open>> {
        match value {
            Value::Nil => self.json.extend_from_slice(b"null"),
            Value::LightUserData(data) if data.0.is_null() => {
                self.json.extend_from_slice(b"null");
            }
            Value::Boolean(true) => self.json.extend_from_slice(b"true"),
            Value::Boolean(false) => self.json.extend_from_slice(b"false"),
            Value::Integer(number) => self.number(*number as f64, value)?,
            Value::Number(number) => self.number(*number, value)?,
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(table) => return self.table(table, value, depth + 1),
            other => return Err(self.refused(other, "type not supported")),
        }
        Ok(None)
    }

    fn number(&mut self, number: f64, value: &Value) -> mlua::Result<()> {
        if !number.is_finite() {
            match self.options.encode_invalid {
                InvalidNumbers::Refused => {
                    return Err(self.refused(value, "must not be NaN or Inf"));
                }
                InvalidNumbers::Null => {
                    self.json.extend_from_slice(b"null");
                    return Ok(());
                }
                InvalidNumbers::Written if number.is_nan() => {
                    self.json.extend_from_slice(b"nan");
                    return Ok(());
                }
                InvalidNumbers::Written => {}
            }
        }
        let text = general(number, self.options.precision);
        self.json.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) {
        self.json.push(b'"');
        for &byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.json.extend_from_slice(&[b'\\', byte]),
                8 => self.json.extend_from_slice(b"\\b"),
                b'\t' => self.json.extend_from_slice(b"\\t"),
                b'\n' => self.json.extend_from_slice(b"\\n"),
                12 => self.json.extend_from_slice(b"\\f"),
                b'\r' => self.json.extend_from_slice(b"\\r"),
                0..32 | 127 => self
                    .json
                    .extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
                _ => self.json.push(byte),
            }
        }
        self.json.push(b'"');
    }

    fn table(&mut self, table: &Table, value: &Value, depth: usize) -> mlua::Result<Option<Open>> {
        if depth > self.options.encode_depth.min(MAX_DEPTH) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Raised::located(self.lua, text));
        }
        let shape = self.shape(table, value)?;
        let table = table.clone();
        let (walk, is_array) = match shape {
            Shape::Array(length) => {
                self.json.push(b'[');
                (Walk::elements(table, Some(length)), true)
            }
            Shape::Object => (Walk::pairs(table), false),
        };
        Ok(Some(Open { walk, is_array }))
    }

    /// An array if all keys are whole and positive and there are not too many holes.
    fn shape(&self, table: &Table, value: &Value) -> mlua::Result<Shape> {
        let (mut items, mut largest) = (0usize, 0usize);
        for pair in table.pairs::<Value, Value>() {
            let position = match pair?.0 {
                Value::Integer(number) if number > 0 => number as usize,
                Value::Number(number) if number > 0.0 && number.fract() == 0.0 => number as usize,
                _ => return Ok(Shape::Object),
            };
            items += 1;
            largest = largest.max(position);
        }
        let options = self.options;
        if options.sparse_ratio > 0
            && largest > items.saturating_mul(options.sparse_ratio)
            && largest > options.sparse_safe
        {
            if options.convert_sparse {
                return Ok(Shape::Object);
            }
            return Err(self.refused(value, "excessively sparse array"));
        }
        Ok(if largest > 0 {
            Shape::Array(largest)
        } else {
            Shape::Object
        })
    }

    fn key(&mut self, key: &Value) -> mlua::Result<()> {
        match key {
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Integer(_) | Value::Number(_) => {
                self.json.push(b'"');
                let number = super::super::number_of(key).unwrap_or_default();
                self.number(number, key)?;
                self.json.push(b'"');
            }
            other => return Err(self.refused(other, "table key must be a number or string")),
        }
        Ok(())
    }
}
