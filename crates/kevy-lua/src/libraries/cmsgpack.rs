//! `cmsgpack`: `MessagePack` (<https://github.com/msgpack/msgpack/blob/master/spec.md>), with the functions of lua-cmsgpack.

use super::super::raised::Raised;
use super::Arguments;
use crate::sandbox::unmetered;
use mlua::{Lua, MultiValue, Table, Value};

/// How deep tables are packed; what is deeper becomes nil.
const MAX_PACKED_DEPTH: usize = 16;
/// How many values are returned at most.
const MAX_RESULTS: usize = 4000;
/// How deep what is unpacked may be nested.
const MAX_UNPACKED_DEPTH: usize = 200;

/// The table of the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", lua.create_function(pack)?)?;
    let unpack_all = |lua: &Lua, values: MultiValue| {
        let mut arguments = Arguments::new(lua, "unpack", values);
        let data = arguments.bytes()?;
        unpack(lua, &data, None, 0)
    };
    library.raw_set("unpack", lua.create_function(unpack_all)?)?;
    let unpack_one = |lua: &Lua, values: MultiValue| {
        let mut arguments = Arguments::new(lua, "unpack_one", values);
        let data = arguments.bytes()?;
        let offset = arguments.number_or(0.0)? as i64;
        unpack(lua, &data, Some(1), offset)
    };
    library.raw_set("unpack_one", lua.create_function(unpack_one)?)?;
    let unpack_limit = |lua: &Lua, values: MultiValue| {
        let mut arguments = Arguments::new(lua, "unpack_limit", values);
        let data = arguments.bytes()?;
        let limit = arguments.number()? as i64;
        let offset = arguments.number_or(0.0)? as i64;
        unpack(lua, &data, Some(limit), offset)
    };
    library.raw_set("unpack_limit", lua.create_function(unpack_limit)?)?;
    library.raw_set("_NAME", "cmsgpack")?;
    library.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    library.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    library.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(library)
}

fn pack(lua: &Lua, values: MultiValue) -> mlua::Result<mlua::String> {
    if values.is_empty() {
        let fault = "MessagePack pack needs input.";
        return Err(Raised::argument(lua, 0, "pack", fault));
    }
    let mut out = Vec::new();
    for value in &values {
        put(&mut out, value, 0)?;
    }
    lua.create_string(&out)
}

fn put(out: &mut Vec<u8>, value: &Value, depth: usize) -> mlua::Result<()> {
    match value {
        Value::String(text) => put_string(out, &text.as_bytes()),
        Value::Boolean(value) => out.push(if *value { 0xc3 } else { 0xc2 }),
        Value::Integer(number) => put_integer(out, *number),
        Value::Number(number) => put_number(out, *number),
        Value::Table(table) if depth < MAX_PACKED_DEPTH => put_table(out, table, depth)?,
        _ => out.push(0xc0),
    }
    Ok(())
}

/// A head of one of three sizes: the small one with the length in it, else a byte and 16 or 32 bits.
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

fn put_table(out: &mut Vec<u8>, table: &Table, depth: usize) -> mlua::Result<()> {
    let (mut count, mut largest, mut is_array) = (0usize, 0usize, true);
    for pair in table.pairs::<Value, Value>() {
        match pair?.0 {
            Value::Integer(number) if number > 0 => largest = largest.max(number as usize),
            Value::Number(number) if number > 0.0 && number.fract() == 0.0 => {
                largest = largest.max(number as usize);
            }
            _ => is_array = false,
        }
        count += 1;
    }
    if is_array && largest == count {
        put_head(out, largest, (0x90, 16), 0xdc, 0xdd);
        for index in 1..=largest {
            let element: Value = table.raw_get(index)?;
            put(out, &element, depth + 1)?;
        }
    } else {
        put_head(out, count, (0x80, 16), 0xde, 0xdf);
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            put(out, &key, depth + 1)?;
            put(out, &value, depth + 1)?;
        }
    }
    Ok(())
}

/// Unpacks all values, or at most `limit` of them from `offset` on; then the offset behind them comes first, -1 at the end.
fn unpack(lua: &Lua, data: &[u8], limit: Option<i64>, offset: i64) -> mlua::Result<MultiValue> {
    if offset < 0 || limit.is_some_and(|limit| limit < 0) {
        let limit = data.len();
        let text =
            format!("Invalid request to unpack with offset of {offset} and limit of {limit}.");
        return Err(Raised::located(lua, text));
    }
    if offset as usize > data.len() {
        let length = data.len();
        let text = format!("Start offset {offset} greater than input length {length}.");
        return Err(Raised::located(lua, text));
    }
    let limit = limit.filter(|limit| *limit > 0 || offset > 0);
    let mut reader = Reader {
        lua,
        data,
        at: offset as usize,
    };
    let mut values = Vec::new();
    while reader.at < data.len() && limit.is_none_or(|limit| (values.len() as i64) < limit) {
        if values.len() >= MAX_RESULTS {
            return Err(Raised::located(lua, "too many results to unpack"));
        }
        values.push(unmetered(lua, data.len(), || reader.value(0))?);
    }
    if limit.is_some() {
        let next = if reader.at < data.len() {
            reader.at as f64
        } else {
            -1.0
        };
        values.insert(0, Value::Number(next));
    }
    Ok(values.into_iter().collect())
}

struct Reader<'a> {
    lua: &'a Lua,
    data: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> mlua::Result<&'a [u8]> {
        let rest = self.data.get(self.at..).unwrap_or_default();
        let Some(taken) = rest.get(..count) else {
            return Err(Raised::located(self.lua, "Missing bytes in input."));
        };
        self.at += count;
        Ok(taken)
    }

    fn unsigned(&mut self, size: usize) -> mlua::Result<u64> {
        let bytes = self.take(size)?.iter();
        Ok(bytes.fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn signed(&mut self, size: usize) -> mlua::Result<i64> {
        let unused = 64 - 8 * size as u32;
        Ok((self.unsigned(size)? << unused).cast_signed() >> unused)
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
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
        Ok(Value::Number(number))
    }

    fn composite(&mut self, kind: u8, depth: usize) -> mlua::Result<Value> {
        match kind {
            0xc0 => Ok(Value::Nil),
            0xc2 => Ok(Value::Boolean(false)),
            0xc3 => Ok(Value::Boolean(true)),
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
            _ => Err(Raised::located(self.lua, "Bad data format in input.")),
        }
    }

    fn sized_string(&mut self, size: usize) -> mlua::Result<Value> {
        let length = self.unsigned(size)?;
        self.string(length)
    }

    fn string(&mut self, length: u64) -> mlua::Result<Value> {
        let text = self.take(length as usize)?;
        self.lua.create_string(text).map(Value::String)
    }

    fn deeper(&self, depth: usize) -> mlua::Result<usize> {
        if depth >= MAX_UNPACKED_DEPTH {
            return Err(Raised::located(self.lua, "Bad data format in input."));
        }
        Ok(depth + 1)
    }

    fn array(&mut self, count: u64, depth: usize) -> mlua::Result<Value> {
        let depth = self.deeper(depth)?;
        let table = self.lua.create_table()?;
        for index in 1..=count {
            let element = self.value(depth)?;
            table.raw_set(index as f64, element)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, count: u64, depth: usize) -> mlua::Result<Value> {
        let depth = self.deeper(depth)?;
        let table = self.lua.create_table()?;
        for _ in 0..count {
            let key = self.value(depth)?;
            let value = self.value(depth)?;
            let is_key =
                !matches!(&key, Value::Nil) && !matches!(&key, Value::Number(n) if n.is_nan());
            if !is_key {
                return Err(Raised::located(self.lua, "Bad data format in input."));
            }
            table.raw_set(key, value)?;
        }
        Ok(Value::Table(table))
    }
}
