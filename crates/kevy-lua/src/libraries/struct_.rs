//! `struct`: numbers and strings in binary form (<http://www.inf.puc-rio.br/~roberto/struct/>).

use super::super::raised::Raised;
use super::Arguments;
use mlua::{Lua, MultiValue, Table, Value};

/// Largest alignment, in bytes.
const MAX_ALIGNMENT: usize = 16;
/// How many values are unpacked at most.
const MAX_RESULTS: usize = 4000;
/// Largest integer, in bytes.
const MAX_INTEGER_BYTES: usize = 32;

/// The table of the library.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", lua.create_function(pack)?)?;
    library.raw_set("unpack", lua.create_function(unpack)?)?;
    library.raw_set("size", lua.create_function(size)?)?;
    Ok(library)
}

/// A piece of a format.
struct Item {
    option: u8,
    size: usize,
    /// Padding before it.
    padding: usize,
    is_little: bool,
}

/// Goes through a format.
struct Format<'a> {
    lua: &'a Lua,
    function: &'static str,
    text: &'a [u8],
    at: usize,
    is_little: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &'a Lua, function: &'static str, text: &'a [u8]) -> Self {
        Self {
            lua,
            function,
            text,
            at: 0,
            is_little: cfg!(target_endian = "little"),
            alignment: 1,
        }
    }

    fn number(&mut self) -> mlua::Result<Option<usize>> {
        let mut number = None;
        while let Some(digit) = self.text.get(self.at).filter(|byte| byte.is_ascii_digit()) {
            let value = number.unwrap_or(0usize);
            let grown = value
                .checked_mul(10)
                .and_then(|value| value.checked_add(usize::from(digit - b'0')))
                .filter(|value| *value < i32::MAX as usize);
            let fault = || Raised::located(self.lua, "integral size overflow");
            number = Some(grown.ok_or_else(fault)?);
            self.at += 1;
        }
        Ok(number)
    }

    fn integer_size(&mut self, default: usize) -> mlua::Result<usize> {
        let size = self.number()?.unwrap_or(default);
        if size > MAX_INTEGER_BYTES {
            let text = format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
            return Err(Raised::located(self.lua, text));
        }
        Ok(size)
    }

    /// The next piece with content; `position` is how many bytes come before it.
    fn next(&mut self, position: usize) -> mlua::Result<Option<Item>> {
        while let Some(&option) = self.text.get(self.at) {
            self.at += 1;
            let size = match option {
                b' ' => continue,
                b'<' => {
                    self.is_little = true;
                    continue;
                }
                b'>' => {
                    self.is_little = false;
                    continue;
                }
                b'!' => {
                    let alignment = self.number()?.unwrap_or(8);
                    if !alignment.is_power_of_two() {
                        let text = format!("alignment {alignment} is not a power of 2");
                        return Err(Raised::located(self.lua, text));
                    }
                    self.alignment = alignment.min(MAX_ALIGNMENT);
                    continue;
                }
                b'B' | b'b' | b'x' => 1,
                b'H' | b'h' => 2,
                b'L' | b'l' | b'T' | b'd' => 8,
                b'f' => 4,
                b'c' => self.number()?.unwrap_or(1),
                b'I' | b'i' => self.integer_size(4)?,
                b's' => 0,
                other => {
                    let fault = format!("invalid format option '{}'", char::from(other));
                    return Err(Raised::argument(self.lua, 1, self.function, &fault));
                }
            };
            let padding = self.padding(option, size, position);
            return Ok(Some(Item {
                option,
                size,
                padding,
                is_little: self.is_little,
            }));
        }
        Ok(None)
    }

    fn padding(&self, option: u8, size: usize, position: usize) -> usize {
        let align = size.min(self.alignment);
        if size == 0 || option == b'c' || align <= 1 || !align.is_power_of_two() {
            return 0;
        }
        (align - (position & (align - 1))) & (align - 1)
    }
}

/// Writes the low bits of an integer; bytes above the 64th bit are zero.
fn put_integer(out: &mut Vec<u8>, value: u64, item: &Item) {
    let mut bytes: Vec<u8> = value.to_le_bytes().to_vec();
    bytes.resize(MAX_INTEGER_BYTES, 0);
    bytes.truncate(item.size);
    if !item.is_little {
        bytes.reverse();
    }
    out.extend_from_slice(&bytes);
}

fn pack(lua: &Lua, values: MultiValue) -> mlua::Result<Value> {
    let mut arguments = Arguments::new(lua, "pack", values);
    // What is missing counts as nil.
    arguments.missing = "nil";
    let text = arguments.bytes()?;
    let mut format = Format::new(lua, "pack", &text);
    let mut out = Vec::new();
    while let Some(item) = format.next(out.len())? {
        out.resize(out.len() + item.padding, 0);
        match item.option {
            b'x' => out.push(0),
            b'd' | b'f' => {
                let number = arguments.number()?;
                let mut bytes = if item.option == b'd' {
                    number.to_le_bytes().to_vec()
                } else {
                    (number as f32).to_le_bytes().to_vec()
                };
                if !item.is_little {
                    bytes.reverse();
                }
                out.extend_from_slice(&bytes);
            }
            b'c' | b's' => {
                let string = arguments.bytes()?;
                let size = if item.option == b'c' && item.size > 0 {
                    item.size
                } else {
                    string.len()
                };
                let Some(piece) = string.get(..size) else {
                    arguments.position += 1;
                    return Err(arguments.fault("string too short"));
                };
                out.extend_from_slice(piece);
                if item.option == b's' {
                    out.push(0);
                }
            }
            _ => {
                let number = arguments.number()?;
                put_integer(&mut out, integer_of(number), &item);
            }
        }
    }
    lua.create_string(&out).map(Value::String)
}

/// A number as C converts it to 64 bits, signed or not.
fn integer_of(number: f64) -> u64 {
    if number < 0.0 {
        super::super::conversion::truncated(number).cast_unsigned()
    } else if number < 18_446_744_073_709_551_616.0 {
        number as u64
    } else {
        0
    }
}

fn get_integer(bytes: &[u8], item: &Item) -> f64 {
    let mut little = bytes.to_vec();
    if !item.is_little {
        little.reverse();
    }
    let mut low = [0; 8];
    let count = little.len().min(8);
    low[..count].copy_from_slice(&little[..count]);
    let unsigned = u64::from_le_bytes(low);
    if item.option.is_ascii_uppercase() {
        return unsigned as f64;
    }
    let unused = 64 - 8 * count as u32;
    if count == 0 {
        return 0.0;
    }
    ((unsigned << unused).cast_signed() >> unused) as f64
}

fn unpack(lua: &Lua, values: MultiValue) -> mlua::Result<MultiValue> {
    let mut arguments = Arguments::new(lua, "unpack", values);
    let text = arguments.bytes()?;
    let data = arguments.bytes()?;
    let start = arguments.number_or(1.0)?;
    if start < 1.0 {
        return Err(arguments.fault("offset must be 1 or greater"));
    }
    let mut position = (start - 1.0) as usize;
    let mut format = Format::new(lua, "unpack", &text);
    let mut results: Vec<Value> = Vec::new();
    let too_short = || Raised::argument(lua, 2, "unpack", "data string too short");
    while let Some(item) = format.next(position)? {
        if results.len() >= MAX_RESULTS {
            return Err(Raised::located(lua, "too many results"));
        }
        position += item.padding;
        let mut size = item.size;
        let available = data.len().checked_sub(position).ok_or_else(too_short)?;
        if size > available {
            return Err(too_short());
        }
        match item.option {
            b'x' => {}
            b'd' | b'f' => {
                let mut bytes = data[position..position + size].to_vec();
                if !item.is_little {
                    bytes.reverse();
                }
                results.push(Value::Number(float_of(&bytes)));
            }
            b'c' => {
                if size == 0 {
                    let counted = results.pop().as_ref().and_then(super::number_of);
                    let Some(counted) = counted.filter(|count| *count >= 0.0) else {
                        let text = "format 'c0' needs a previous size";
                        return Err(Raised::located(lua, text));
                    };
                    size = counted as usize;
                    if size > available {
                        return Err(too_short());
                    }
                }
                results.push(Value::String(
                    lua.create_string(&data[position..position + size])?,
                ));
            }
            b's' => {
                let rest = &data[position..];
                let Some(end) = rest.iter().position(|byte| *byte == 0) else {
                    return Err(Raised::located(lua, "unfinished string in data"));
                };
                size = end + 1;
                results.push(Value::String(lua.create_string(&rest[..end])?));
            }
            _ => {
                let number = get_integer(&data[position..position + size], &item);
                results.push(Value::Number(number));
            }
        }
        position += size;
    }
    results.push(Value::Number((position + 1) as f64));
    Ok(results.into_iter().collect())
}

fn float_of(little: &[u8]) -> f64 {
    if let Ok(bytes) = <[u8; 8]>::try_from(little) {
        return f64::from_le_bytes(bytes);
    }
    <[u8; 4]>::try_from(little).map_or(0.0, |bytes| f64::from(f32::from_le_bytes(bytes)))
}

fn size(lua: &Lua, values: MultiValue) -> mlua::Result<f64> {
    let mut arguments = Arguments::new(lua, "size", values);
    let text = arguments.bytes()?;
    let mut format = Format::new(lua, "size", &text);
    let mut position = 0usize;
    while let Some(item) = format.next(position)? {
        position += item.padding;
        if item.option == b's' {
            return Err(arguments.fault("option 's' has no fixed size"));
        }
        if item.option == b'c' && item.size == 0 {
            return Err(arguments.fault("option 'c0' has no fixed size"));
        }
        position = position.saturating_add(item.size);
    }
    Ok(position as f64)
}
