//! `cjson`: JSON, as Lua CJSON documents it (<https://kyne.au/~mark/software/lua-cjson-manual.html>).
//!
//! What a script configures counts until it ends.

mod decode;
mod encode;

use super::super::raised::Raised;
use super::Arguments;
use crate::sandbox::unmetered;
use mlua::{LightUserData, Lua, MultiValue, Table, Value};
use parking_lot::Mutex;
use std::sync::Arc;

/// Most digits of a number.
const MAX_PRECISION: i32 = 14;

/// What may be configured.
#[derive(Clone, Copy, Debug)]
struct Options {
    /// Whether an array with too many holes is written as an object.
    convert_sparse: bool,
    sparse_ratio: usize,
    sparse_safe: usize,
    encode_depth: usize,
    decode_depth: usize,
    precision: usize,
    keep_buffer: bool,
    encode_invalid: InvalidNumbers,
    decode_invalid: bool,
}

/// What becomes of numbers that JSON does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvalidNumbers {
    Refused,
    Written,
    Null,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            convert_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: MAX_PRECISION as usize,
            keep_buffer: true,
            encode_invalid: InvalidNumbers::Refused,
            decode_invalid: true,
        }
    }
}

/// The options in force, as functions of one table share them.
type Shared = Arc<Mutex<Options>>;

/// The options of the library that all scripts of a shard share.
#[derive(Debug)]
pub(crate) struct JsonOptions(Shared);

impl JsonOptions {
    /// Forgets what a script has configured.
    pub(crate) fn reset(&self) {
        *self.0.lock() = Options::default();
    }
}

/// What `null` is in Lua.
fn null() -> Value {
    Value::LightUserData(LightUserData(std::ptr::null_mut()))
}

/// The table of the library, and its options.
pub(super) fn library(lua: &Lua) -> mlua::Result<(Table, JsonOptions)> {
    let options = Shared::default();
    let library = lua.create_table()?;
    let shared = options.clone();
    let encode = move |lua: &Lua, values: MultiValue| {
        if values.len() != 1 {
            return Err(Raised::argument(lua, 1, "encode", "expected 1 argument"));
        }
        let options = *shared.lock();
        let value = values.into_iter().next().unwrap_or(Value::Nil);
        let json = encode::encode(lua, &options, &value)?;
        lua.create_string(&json)
    };
    library.raw_set("encode", lua.create_function(encode)?)?;
    let shared = options.clone();
    let decode = move |lua: &Lua, values: MultiValue| {
        if values.len() != 1 {
            return Err(Raised::argument(lua, 1, "decode", "expected 1 argument"));
        }
        let options = *shared.lock();
        let json = Arguments::new(lua, "decode", values).bytes()?;
        unmetered(lua, json.len(), || decode::decode(lua, &options, &json))
    };
    library.raw_set("decode", lua.create_function(decode)?)?;
    library.raw_set(
        "new",
        lua.create_function(|lua, ()| Ok(self::library(lua)?.0))?,
    )?;
    library.raw_set("null", null())?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    add_numbers(lua, &library, &options)?;
    add_switches(lua, &library, &options)?;
    Ok((library, JsonOptions(options)))
}

/// Adds a function that changes options, if it gets arguments, and returns them.
fn add(
    lua: &Lua,
    library: &Table,
    options: &Shared,
    name: &'static str,
    run: fn(&mut Options, &mut Arguments<'_>) -> mlua::Result<MultiValue>,
) -> mlua::Result<()> {
    let shared = options.clone();
    let function = lua.create_function(move |lua, values: MultiValue| {
        let mut changed = *shared.lock();
        let results = run(&mut changed, &mut Arguments::new(lua, name, values))?;
        *shared.lock() = changed;
        Ok(results)
    })?;
    library.raw_set(name, function)
}

/// The next argument as a whole number in a range; what it was if there is none.
fn whole(arguments: &mut Arguments<'_>, old: usize, least: i32, most: i32) -> mlua::Result<usize> {
    let number = arguments.number_or(old as f64)?;
    let given = number as i64;
    if given < i64::from(least) || given > i64::from(most) {
        let fault = format!("expected integer between {least} and {most}");
        return Err(arguments.fault(&fault));
    }
    Ok(given as usize)
}

/// The next argument as a switch; what it was if there is none.
fn switch(arguments: &mut Arguments<'_>, old: bool) -> mlua::Result<bool> {
    match arguments.next() {
        None | Some(Value::Nil) => Ok(old),
        Some(Value::Boolean(on)) => Ok(on),
        Some(Value::String(text)) => match &*text.as_bytes() {
            b"on" => Ok(true),
            b"off" => Ok(false),
            other => {
                let fault = format!("invalid option '{}'", String::from_utf8_lossy(other));
                Err(arguments.fault(&fault))
            }
        },
        other => Err(arguments.expected("string", other.as_ref())),
    }
}

fn results(values: impl IntoIterator<Item = Value>) -> mlua::Result<MultiValue> {
    Ok(values.into_iter().collect())
}

fn number(value: usize) -> Value {
    Value::Number(value as f64)
}

fn add_numbers(lua: &Lua, library: &Table, options: &Shared) -> mlua::Result<()> {
    add(
        lua,
        library,
        options,
        "encode_sparse_array",
        |options, arguments| {
            options.convert_sparse = switch(arguments, options.convert_sparse)?;
            options.sparse_ratio = whole(arguments, options.sparse_ratio, 0, i32::MAX)?;
            options.sparse_safe = whole(arguments, options.sparse_safe, 0, i32::MAX)?;
            results([
                Value::Boolean(options.convert_sparse),
                number(options.sparse_ratio),
                number(options.sparse_safe),
            ])
        },
    )?;
    add(
        lua,
        library,
        options,
        "encode_max_depth",
        |options, arguments| {
            options.encode_depth = whole(arguments, options.encode_depth, 1, i32::MAX)?;
            results([number(options.encode_depth)])
        },
    )?;
    add(
        lua,
        library,
        options,
        "decode_max_depth",
        |options, arguments| {
            options.decode_depth = whole(arguments, options.decode_depth, 1, i32::MAX)?;
            results([number(options.decode_depth)])
        },
    )?;
    add(
        lua,
        library,
        options,
        "encode_number_precision",
        |options, arguments| {
            options.precision = whole(arguments, options.precision, 1, MAX_PRECISION)?;
            results([number(options.precision)])
        },
    )
}

fn add_switches(lua: &Lua, library: &Table, options: &Shared) -> mlua::Result<()> {
    add(
        lua,
        library,
        options,
        "encode_keep_buffer",
        |options, arguments| {
            options.keep_buffer = switch(arguments, options.keep_buffer)?;
            results([Value::Boolean(options.keep_buffer)])
        },
    )?;
    add(
        lua,
        library,
        options,
        "decode_invalid_numbers",
        |options, arguments| {
            options.decode_invalid = switch(arguments, options.decode_invalid)?;
            results([Value::Boolean(options.decode_invalid)])
        },
    )?;
    add(
        lua,
        library,
        options,
        "encode_invalid_numbers",
        |options, arguments| {
            let given = arguments.values.get(arguments.position);
            let is_null =
                matches!(given, Some(Value::String(text)) if *text.as_bytes() == *b"null");
            options.encode_invalid = if is_null {
                InvalidNumbers::Null
            } else if switch(arguments, options.encode_invalid == InvalidNumbers::Written)? {
                InvalidNumbers::Written
            } else {
                InvalidNumbers::Refused
            };
            results([match options.encode_invalid {
                InvalidNumbers::Null => arguments.values.front().cloned().unwrap_or(Value::Nil),
                other => Value::Boolean(other == InvalidNumbers::Written),
            }])
        },
    )
}
