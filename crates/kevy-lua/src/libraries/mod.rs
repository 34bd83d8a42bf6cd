//! The libraries that scripts have beside Lua's own.

mod bit;
mod cjson;
mod cmsgpack;
mod random;
mod sha1;
mod struct_;

pub(crate) use cjson::JsonOptions;
pub(crate) use random::Random;
pub use sha1::sha1_digits;
pub(crate) use sha1::sha1_hex;

use super::raised::{Raised, type_name};
use mlua::{Lua, MultiValue, Table, Value};

/// All libraries, by their names, and what scripts may configure of one.
pub(crate) fn all(lua: &Lua) -> mlua::Result<(Table, JsonOptions)> {
    let libraries = lua.create_table()?;
    libraries.raw_set("bit", bit::library(lua)?)?;
    let (json, options) = cjson::library(lua)?;
    libraries.raw_set("cjson", json)?;
    libraries.raw_set("cmsgpack", cmsgpack::library(lua)?)?;
    libraries.raw_set("struct", struct_::library(lua)?)?;
    Ok((libraries, options))
}

/// Reads the arguments of a function of a library as Lua's own libraries do.
struct Arguments<'a> {
    lua: &'a Lua,
    function: &'static str,
    values: MultiValue,
    position: usize,
    /// What an argument that is missing is called.
    missing: &'static str,
}

impl<'a> Arguments<'a> {
    fn new(lua: &'a Lua, function: &'static str, values: MultiValue) -> Self {
        Self {
            lua,
            function,
            values,
            position: 0,
            missing: "no value",
        }
    }

    fn next(&mut self) -> Option<Value> {
        let value = self.values.get(self.position).cloned();
        self.position += 1;
        value
    }

    fn fault(&self, fault: &str) -> mlua::Error {
        Raised::argument(self.lua, self.position, self.function, fault)
    }

    fn expected(&self, expected: &str, value: Option<&Value>) -> mlua::Error {
        let got = value.map_or(self.missing, type_name);
        self.fault(&format!("{expected} expected, got {got}"))
    }

    fn number(&mut self) -> mlua::Result<f64> {
        let value = self.next();
        let number = value.as_ref().and_then(number_of);
        number.ok_or_else(|| self.expected("number", value.as_ref()))
    }

    fn number_or(&mut self, default: f64) -> mlua::Result<f64> {
        match self.values.get(self.position) {
            None | Some(Value::Nil) => {
                self.position += 1;
                Ok(default)
            }
            Some(_) => self.number(),
        }
    }

    fn bytes(&mut self) -> mlua::Result<Vec<u8>> {
        match self.next() {
            Some(Value::String(text)) => Ok(text.as_bytes().to_vec()),
            Some(value @ (Value::Integer(_) | Value::Number(_))) => {
                let text = self.lua.coerce_string(value)?;
                Ok(text
                    .map(|text| text.as_bytes().to_vec())
                    .unwrap_or_default())
            }
            other => Err(self.expected("string", other.as_ref())),
        }
    }
}

/// The number that a value is or, as text, shows.
fn number_of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        Value::String(text) => text.to_str().ok()?.trim().parse().ok(),
        _ => None,
    }
}
