//! `cjson`: JSON, as Lua CJSON documents it (<https://kyne.au/~mark/software/lua-cjson-manual.html>).
//!
//! Options that a script changes apply only until that script ends.

mod decode;
mod encode;

use super::Arguments;
use crate::call::Context;
use crate::ffi::{Callback, Slot, Stack};
use crate::raised::Raised;
use crate::value::Value;

/// The maximum number of significant digits in an encoded number.
const MAX_PRECISION: i32 = 14;

/// The `cjson` settings that a script can change.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub(crate) struct Options {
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
    /// Whether a decoded array gets a metatable with [`ARRAY_MARK`].
    marks_arrays: bool,
}

/// A table whose metatable has this field is encoded as an array, even if it is empty.
const ARRAY_MARK: &str = "__is_cjson_array";

/// How NaN and infinity are encoded, which JSON cannot represent.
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
            marks_arrays: false,
        }
    }
}

impl Options {
    /// Encodes the options as the numbers that a `cjson.new` instance stores.
    fn to_numbers(self) -> [usize; 10] {
        [
            self.convert_sparse.into(),
            self.sparse_ratio,
            self.sparse_safe,
            self.encode_depth,
            self.decode_depth,
            self.precision,
            self.keep_buffer.into(),
            self.encode_invalid as usize,
            self.decode_invalid.into(),
            self.marks_arrays.into(),
        ]
    }

    fn from_numbers(numbers: [usize; 10]) -> Self {
        Self {
            convert_sparse: numbers[0] != 0,
            sparse_ratio: numbers[1],
            sparse_safe: numbers[2],
            encode_depth: numbers[3],
            decode_depth: numbers[4],
            precision: numbers[5],
            keep_buffer: numbers[6] != 0,
            encode_invalid: match numbers[7] {
                0 => InvalidNumbers::Refused,
                1 => InvalidNumbers::Written,
                _ => InvalidNumbers::Null,
            },
            decode_invalid: numbers[8] != 0,
            marks_arrays: numbers[9] != 0,
        }
    }

    /// Loads the options of the `cjson` instance that was called. For a `cjson.new` instance, also returns the slot of its options table.
    fn load(stack: &mut Stack<'_>, context: &Context<'_>) -> Result<(Self, Option<Slot>), Raised> {
        let table = stack.push_bound()?;
        if stack.get(table) != Value::Table {
            return Ok((context.run.json, None));
        }
        let mut numbers = [0; 10];
        for (index, number) in (1..).zip(&mut numbers) {
            let element = stack.push_element(table, index)?;
            *number = stack.number(element).unwrap_or_default() as usize;
            stack.pop();
        }
        Ok((Self::from_numbers(numbers), Some(table)))
    }

    fn store(self, stack: &mut Stack<'_>, table: Slot) -> Result<(), Raised> {
        for (index, value) in (1..).zip(self.to_numbers()) {
            stack.push(number(value))?;
            stack.set_element(table, index)?;
        }
        Ok(())
    }
}

const FUNCTIONS: &[(&str, Callback)] = &[
    ("encode", encode),
    ("decode", decode),
    ("new", new),
    ("encode_sparse_array", |stack, context| {
        configure(stack, context, sparse_array)
    }),
    ("encode_max_depth", |stack, context| {
        configure(stack, context, |options, given| {
            Ok(vec![whole(given, &mut options.encode_depth, 1, i32::MAX)?])
        })
    }),
    ("decode_max_depth", |stack, context| {
        configure(stack, context, |options, given| {
            Ok(vec![whole(given, &mut options.decode_depth, 1, i32::MAX)?])
        })
    }),
    ("encode_number_precision", |stack, context| {
        configure(stack, context, |options, given| {
            Ok(vec![whole(
                given,
                &mut options.precision,
                1,
                MAX_PRECISION,
            )?])
        })
    }),
    ("encode_keep_buffer", |stack, context| {
        configure(stack, context, |options, given| {
            Ok(vec![switch(given, &mut options.keep_buffer)?])
        })
    }),
    ("decode_invalid_numbers", |stack, context| {
        configure(stack, context, |options, given| {
            Ok(vec![switch(given, &mut options.decode_invalid)?])
        })
    }),
    ("decode_array_with_array_mt", |stack, context| {
        configure(stack, context, |options, given| {
            Ok(vec![switch(given, &mut options.marks_arrays)?])
        })
    }),
    ("encode_invalid_numbers", |stack, context| {
        configure(stack, context, invalid_numbers)
    }),
];

const CONSTANTS: &[(&str, Value<'_>)] = &[
    ("null", Value::Null),
    ("_NAME", Value::String(b"cjson")),
    ("_VERSION", Value::String(b"2.1.0")),
];

/// Pushes the table of the library.
pub(super) fn push(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    stack.push_library(FUNCTIONS, CONSTANTS)
}

/// `cjson.new`: creates a copy of the library with its own options.
fn new(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let options = stack.push(Value::Table)?;
    Options::default().store(stack, options)?;
    let library = stack.push_library(&[], CONSTANTS)?;
    for &(name, callback) in FUNCTIONS {
        stack.set_field_with(library, name, |stack| {
            stack.push_copy(options)?;
            stack.bind_callback(callback)
        })?;
    }
    Ok(1)
}

fn check_one_argument(stack: &Stack<'_>) -> Result<(), Raised> {
    if stack.arguments() != 1 {
        return Err(Raised::Argument(1, "expected 1 argument".into()));
    }
    Ok(())
}

fn encode(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    check_one_argument(stack)?;
    let (options, _) = Options::load(stack, context)?;
    let json = &mut context.lasting.text;
    json.clear();
    encode::encode(stack, 1, &options, json)?;
    stack.result(Value::String(json))
}

fn decode(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    check_one_argument(stack)?;
    let (options, _) = Options::load(stack, context)?;
    let json = Arguments::new(stack).bytes()?;
    decode::decode(stack, &options, &json).map(|()| 1)
}

type Settings = Result<Vec<Value<'static>>, Raised>;

/// Implements a `cjson` setting function. `change` updates the options from any arguments, and the script gets the resulting values.
fn configure(
    stack: &mut Stack<'_>,
    context: &mut Context<'_>,
    change: fn(&mut Options, &mut Arguments<'_, '_>) -> Settings,
) -> Result<i32, Raised> {
    let (mut options, table) = Options::load(stack, context)?;
    let results = change(&mut options, &mut Arguments::new(stack))?;
    match table {
        Some(table) => options.store(stack, table)?,
        None => context.run.json = options,
    }
    for result in &results {
        stack.push(*result)?;
    }
    Ok(results.len() as i32)
}

fn sparse_array(options: &mut Options, arguments: &mut Arguments<'_, '_>) -> Settings {
    Ok(vec![
        switch(arguments, &mut options.convert_sparse)?,
        whole(arguments, &mut options.sparse_ratio, 0, i32::MAX)?,
        whole(arguments, &mut options.sparse_safe, 0, i32::MAX)?,
    ])
}

fn invalid_numbers(options: &mut Options, arguments: &mut Arguments<'_, '_>) -> Settings {
    const NULL: Value<'_> = Value::String(b"null");
    let given = arguments.stack.argument(1);
    if given == NULL || (given == Value::Nil && options.encode_invalid == InvalidNumbers::Null) {
        options.encode_invalid = InvalidNumbers::Null;
        return Ok(vec![NULL]);
    }
    let mut is_written = options.encode_invalid == InvalidNumbers::Written;
    let result = switch(arguments, &mut is_written)?;
    options.encode_invalid = if is_written {
        InvalidNumbers::Written
    } else {
        InvalidNumbers::Refused
    };
    Ok(vec![result])
}

/// Sets `option` to the next argument, if there is one. The argument must be an integer from `least` to `most`.
fn whole(
    arguments: &mut Arguments<'_, '_>,
    option: &mut usize,
    least: i32,
    most: i32,
) -> Result<Value<'static>, Raised> {
    let given = arguments.number_or(*option as f64)? as i64;
    if given < i64::from(least) || given > i64::from(most) {
        let fault = format!("expected integer between {least} and {most}");
        return Err(arguments.fault(&fault));
    }
    *option = given as usize;
    Ok(number(*option))
}

/// Sets `option` to the next argument, if there is one. The argument must be a boolean, `"on"` or `"off"`.
fn switch(arguments: &mut Arguments<'_, '_>, option: &mut bool) -> Result<Value<'static>, Raised> {
    *option = match arguments.next() {
        Value::Nil => *option,
        Value::Boolean(on) => on,
        Value::String(b"on") => true,
        Value::String(b"off") => false,
        Value::String(other) => {
            let fault = format!("invalid option '{}'", String::from_utf8_lossy(other));
            return Err(arguments.fault(&fault));
        }
        _ => return Err(arguments.expected("string")),
    };
    Ok(Value::Boolean(*option))
}

fn number(value: usize) -> Value<'static> {
    Value::Number(value as f64)
}
