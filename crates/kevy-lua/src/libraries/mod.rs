//! The libraries that scripts can use in addition to Lua's standard ones.

mod bit;
mod cjson;
mod cmsgpack;
mod random;
mod redis;
mod sha1;
mod struct_;

pub(crate) use cjson::Options as JsonOptions;
pub(crate) use random::{Random, random, randomseed};
pub(crate) use redis::push_while_loading as push_redis_while_loading;
pub use sha1::sha1_digits;

use crate::call::Context;
use crate::ffi::{Slot, Stack};
use crate::raised::Raised;
use crate::value::Value;
use std::borrow::Cow;

/// Pushes a table that maps each library's name to the library.
pub(crate) fn push_all(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    let table = stack.push(Value::Table)?;
    stack.set_field_with(table, "bit", bit::push)?;
    stack.set_field_with(table, "cjson", cjson::push)?;
    stack.set_field_with(table, "cmsgpack", cmsgpack::push)?;
    stack.set_field_with(table, "os", |stack| {
        stack.push_library(&[("clock", clock)], &[])
    })?;
    stack.set_field_with(table, "redis", redis::push)?;
    stack.set_field_with(table, "struct", struct_::push)?;
    Ok(table)
}

/// `os.clock`: the seconds since an arbitrary starting point, for measuring intervals.
fn clock(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    stack.result(Value::Number(context.run.limit.clock().as_secs_f64()))
}

/// Reads a library function's arguments, with the same conversions and error messages as Lua's standard libraries.
struct Arguments<'a, 'b> {
    stack: &'b Stack<'a>,
    /// The position of the last argument that was read.
    position: Slot,
    /// How error messages describe a missing argument.
    missing: &'static str,
}

impl<'a, 'b> Arguments<'a, 'b> {
    fn new(stack: &'b Stack<'a>) -> Self {
        Self {
            stack,
            position: 0,
            missing: "no value",
        }
    }

    fn next(&mut self) -> Value<'a> {
        self.position += 1;
        self.stack.argument(self.position)
    }

    fn fault(&self, fault: &str) -> Raised {
        Raised::Argument(self.position, fault.to_owned())
    }

    fn expected(&self, expected: &str) -> Raised {
        let got = if self.position > self.stack.arguments() {
            self.missing
        } else {
            self.stack.argument(self.position).type_name()
        };
        self.fault(&format!("{expected} expected, got {got}"))
    }

    fn number(&mut self) -> Result<f64, Raised> {
        let number = match self.next() {
            Value::Number(number) => Some(number),
            Value::String(_) => self.stack.number(self.position),
            _ => None,
        };
        number.ok_or_else(|| self.expected("number"))
    }

    fn number_or(&mut self, default: f64) -> Result<f64, Raised> {
        if self.stack.argument(self.position + 1) == Value::Nil {
            self.position += 1;
            return Ok(default);
        }
        self.number()
    }

    fn bytes(&mut self) -> Result<Cow<'a, [u8]>, Raised> {
        self.next().text().ok_or_else(|| self.expected("string"))
    }
}

/// Returns a table key as an array index, if it is a positive integer.
fn index_of(key: Value<'_>) -> Option<usize> {
    match key {
        Value::Number(number) if number >= 1.0 && number.fract() == 0.0 => Some(number as usize),
        _ => None,
    }
}
