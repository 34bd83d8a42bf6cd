//! `cmsgpack`: `MessagePack` (<https://github.com/msgpack/msgpack/blob/master/spec.md>), with the functions of lua-cmsgpack.

use super::{Arguments, index_of};
use crate::call::Context;
use crate::ffi::{Callback, Slot, Stack};
use crate::raised::{Raised, check_size};
use crate::value::Value;

/// The maximum nesting depth when packing. Deeper tables are packed as nil.
const MAX_PACKED_DEPTH: usize = 16;
/// The maximum nesting depth when unpacking.
const MAX_UNPACKED_DEPTH: usize = 200;

const FUNCTIONS: &[(&str, Callback)] = &[
    ("pack", pack),
    ("unpack", |stack, _| {
        let data = Arguments::new(stack).bytes()?;
        unpack(stack, &data, None, 0)
    }),
    ("unpack_one", |stack, _| {
        let mut arguments = Arguments::new(stack);
        let data = arguments.bytes()?;
        let offset = arguments.number_or(0.0)? as i64;
        unpack(stack, &data, Some(1), offset)
    }),
    ("unpack_limit", |stack, _| {
        let mut arguments = Arguments::new(stack);
        let data = arguments.bytes()?;
        let limit = arguments.number()? as i64;
        let offset = arguments.number_or(0.0)? as i64;
        unpack(stack, &data, Some(limit), offset)
    }),
];

const CONSTANTS: &[(&str, Value<'_>)] = &[
    ("_NAME", Value::String(b"cmsgpack")),
    ("_VERSION", Value::String(b"lua-cmsgpack 0.4.0")),
    (
        "_COPYRIGHT",
        Value::String(b"Copyright (C) 2012, Salvatore Sanfilippo"),
    ),
    (
        "_DESCRIPTION",
        Value::String(b"MessagePack C implementation for Lua"),
    ),
];

/// Pushes the table of the library.
pub(super) fn push(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    stack.push_library(FUNCTIONS, CONSTANTS)
}

fn pack(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    if stack.arguments() == 0 {
        return Err(Raised::Argument(0, "MessagePack pack needs input.".into()));
    }
    let out = &mut context.lasting.text;
    out.clear();
    for slot in 1..=stack.arguments() {
        put(out, stack, slot, 0)?;
    }
    stack.result(Value::String(out))
}

fn put(out: &mut Vec<u8>, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<(), Raised> {
    match stack.get(slot) {
        Value::String(text) => put_string(out, text),
        Value::Boolean(value) => out.push(if value { 0xc3 } else { 0xc2 }),
        Value::Number(number) => put_number(out, number),
        Value::Table if depth < MAX_PACKED_DEPTH => put_table(out, stack, slot, depth + 1)?,
        _ => out.push(0xc0),
    }
    check_size(out.len())
}

/// Writes a length header in its smallest form: within the type byte, or as 16 or 32 bits after it.
fn put_head(out: &mut Vec<u8>, length: usize, small: (u8, usize), middle: u8, large: u8) {
    if length < small.1 {
        out.push(small.0 | length as u8);
    } else if length <= 0xffff {
        out.push(middle);
        out.extend_from_slice(&(length as u16).to_be_bytes());
    } else {
        out.push(large);
        out.extend_from_slice(&(length as u32).to_be_bytes());
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    if (32..256).contains(&text.len()) {
        out.extend_from_slice(&[0xd9, text.len() as u8]);
    } else {
        put_head(out, text.len(), (0xa0, 32), 0xda, 0xdb);
    }
    out.extend_from_slice(text);
}

fn put_number(out: &mut Vec<u8>, number: f64) {
    let is_whole = number.fract() == 0.0
        && (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number);
    if is_whole {
        put_integer(out, number as i64);
    } else if f64::from(number as f32).total_cmp(&number).is_eq() {
        out.push(0xca);
        out.extend_from_slice(&(number as f32).to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend_from_slice(&number.to_be_bytes());
    }
}

fn put_integer(out: &mut Vec<u8>, number: i64) {
    let bytes = number.to_be_bytes();
    let (kind, size) = match number {
        -32..=0x7f => return out.push(number as u8),
        0x80..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -128..=-33 => (0xd0, 1),
        -0x8000..=-129 => (0xd1, 2),
        -0x8000_0000..=-0x8001 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    out.push(kind);
    out.extend_from_slice(&bytes[8 - size..]);
}

fn put_table(
    out: &mut Vec<u8>,
    stack: &mut Stack<'_>,
    table: Slot,
    depth: usize,
) -> Result<(), Raised> {
    let (mut count, mut largest) = (0, 0);
    stack.for_each_pair(table, |stack, key| {
        largest = index_of(stack.get(key)).unwrap_or(usize::MAX).max(largest);
        count += 1;
        Ok(true)
    })?;
    if largest != count {
        put_head(out, count, (0x80, 16), 0xde, 0xdf);
        return stack.for_each_pair(table, |stack, key| {
            put(out, stack, key, depth)?;
            put(out, stack, key + 1, depth).map(|()| true)
        });
    }
    put_head(out, count, (0x90, 16), 0xdc, 0xdd);
    for index in 1..=count {
        let element = stack.push_element(table, index as i32)?;
        put(out, stack, element, depth)?;
        stack.pop();
    }
    Ok(())
}

/// Unpacks the values from `offset` on. With a `limit`, it unpacks at most that many, and the first Lua
/// result is the offset of the next value, or -1 at the end of the input.
fn unpack(
    stack: &mut Stack<'_>,
    data: &[u8],
    limit: Option<i64>,
    offset: i64,
) -> Result<i32, Raised> {
    if offset < 0 || limit.is_some_and(|limit| limit < 0) {
        let limit = data.len();
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Raised::text(text));
    }
    if offset as usize > data.len() {
        let length = data.len();
        let text = format!("Start offset {offset} greater than input length {length}.");
        return Err(Raised::text(text));
    }
    let limit = limit.filter(|limit| *limit > 0 || offset > 0);
    let mut reader = Reader {
        stack,
        data,
        at: offset as usize,
    };
    let mut count = 0;
    while reader.at < data.len() && limit.is_none_or(|limit| i64::from(count) < limit) {
        reader.value(0)?;
        count += 1;
    }
    if limit.is_none() {
        return Ok(count);
    }
    let next = if reader.at < data.len() {
        reader.at as f64
    } else {
        -1.0
    };
    // The next offset must be the first result but is known last, so push it and then push copies of the values.
    let first = stack.push(Value::Number(next))? - count;
    for slot in first..first + count {
        stack.push_copy(slot)?;
    }
    Ok(count + 1)
}

struct Reader<'a, 'b> {
    stack: &'a mut Stack<'b>,
    data: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a, '_> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Raised> {
        let rest = self.data.get(self.at..).unwrap_or_default();
        let Some(taken) = rest.get(..count) else {
            return Err(Raised::text("Missing bytes in input."));
        };
        self.at += count;
        Ok(taken)
    }

    fn unsigned(&mut self, size: usize) -> Result<u64, Raised> {
        let bytes = self.take(size)?.iter();
        Ok(bytes.fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn signed(&mut self, size: usize) -> Result<i64, Raised> {
        let unused = 64 - 8 * size as u32;
        Ok((self.unsigned(size)? << unused).cast_signed() >> unused)
    }

    fn value(&mut self, depth: usize) -> Result<Slot, Raised> {
        let kind = self.take(1)?[0];
        let number = match kind {
            0..0x80 => f64::from(kind),
            0xe0.. => f64::from(kind.cast_signed()),
            0xcc => self.unsigned(1)? as f64,
            0xcd => self.unsigned(2)? as f64,
            0xce => self.unsigned(4)? as f64,
            0xcf => self.unsigned(8)? as f64,
            0xd0 => self.signed(1)? as f64,
            0xd1 => self.signed(2)? as f64,
            0xd2 => self.signed(4)? as f64,
            0xd3 => self.signed(8)? as f64,
            0xca => f64::from(f32::from_bits(self.unsigned(4)? as u32)),
            0xcb => f64::from_bits(self.unsigned(8)?),
            _ => return self.composite(kind, depth),
        };
        self.stack.push(Value::Number(number))
    }

    fn composite(&mut self, kind: u8, depth: usize) -> Result<Slot, Raised> {
        match kind {
            0xc0 => self.stack.push(Value::Nil),
            0xc2 => self.stack.push(Value::Boolean(false)),
            0xc3 => self.stack.push(Value::Boolean(true)),
            0xa0..0xc0 => self.string(u64::from(kind & 31)),
            0xc4 | 0xd9 => self.sized_string(1),
            0xc5 | 0xda => self.sized_string(2),
            0xc6 | 0xdb => self.sized_string(4),
            0x90..0xa0 => self.array(u64::from(kind & 15), depth),
            0xdc => {
                let count = self.unsigned(2)?;
                self.array(count, depth)
            }
            0xdd => {
                let count = self.unsigned(4)?;
                self.array(count, depth)
            }
            0x80..0x90 => self.map(u64::from(kind & 15), depth),
            0xde => {
                let count = self.unsigned(2)?;
                self.map(count, depth)
            }
            0xdf => {
                let count = self.unsigned(4)?;
                self.map(count, depth)
            }
            _ => Err(Raised::text("Bad data format in input.")),
        }
    }

    fn sized_string(&mut self, size: usize) -> Result<Slot, Raised> {
        let length = self.unsigned(size)?;
        self.string(length)
    }

    fn string(&mut self, length: u64) -> Result<Slot, Raised> {
        let text = self.take(length as usize)?;
        self.stack.push(Value::String(text))
    }

    fn deeper(depth: usize) -> Result<usize, Raised> {
        if depth >= MAX_UNPACKED_DEPTH {
            return Err(Raised::text("Bad data format in input."));
        }
        Ok(depth + 1)
    }

    fn array(&mut self, count: u64, depth: usize) -> Result<Slot, Raised> {
        let depth = Self::deeper(depth)?;
        let table = self.stack.push(Value::Table)?;
        for index in 1..=count {
            self.value(depth)?;
            self.stack.set_element(table, index as i32)?;
        }
        Ok(table)
    }

    fn map(&mut self, count: u64, depth: usize) -> Result<Slot, Raised> {
        let depth = Self::deeper(depth)?;
        let table = self.stack.push(Value::Table)?;
        for _ in 0..count {
            self.value(depth)?;
            self.value(depth)?;
            self.stack.set_pair(table)?;
        }
        Ok(table)
    }
}
