//! `struct`: numbers and strings in binary form (<http://www.inf.puc-rio.br/~roberto/struct/>).

use super::Arguments;
use crate::call::Context;
use crate::ffi::{Slot, Stack};
use crate::raised::{Raised, check_size};
use crate::value::{Value, truncated};

/// Largest alignment, in bytes.
const MAX_ALIGNMENT: usize = 16;
/// Largest integer, in bytes.
const MAX_INTEGER_BYTES: usize = 32;

/// Pushes the table of the library.
pub(super) fn push(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    stack.push_library(&[("pack", pack), ("unpack", unpack), ("size", size)], &[])
}

/// One field of a format string.
struct Item {
    option: u8,
    size: usize,
    /// The number of alignment bytes before the field.
    padding: usize,
    is_little: bool,
}

/// A parser for `struct` format strings.
struct Format<'a> {
    text: &'a [u8],
    at: usize,
    is_little: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8]) -> Self {
        Self {
            text,
            at: 0,
            is_little: cfg!(target_endian = "little"),
            alignment: 1,
        }
    }

    fn number(&mut self) -> Result<Option<usize>, Raised> {
        let mut number = None;
        while let Some(digit) = self.text.get(self.at).filter(|byte| byte.is_ascii_digit()) {
            let value = number.unwrap_or(0usize);
            let grown = value
                .checked_mul(10)
                .and_then(|value| value.checked_add(usize::from(digit - b'0')))
                .filter(|value| *value < i32::MAX as usize);
            let fault = || Raised::text("integral size overflow");
            number = Some(grown.ok_or_else(fault)?);
            self.at += 1;
        }
        Ok(number)
    }

    fn integer_size(&mut self, default: usize) -> Result<usize, Raised> {
        let size = self.number()?.unwrap_or(default);
        if size > MAX_INTEGER_BYTES {
            let text = format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
            return Err(Raised::text(text));
        }
        Ok(size)
    }

    /// Returns the next field, after applying any byte order and alignment options. `position` is the current offset in the packed data.
    fn next(&mut self, position: usize) -> Result<Option<Item>, Raised> {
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
                        return Err(Raised::text(text));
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
                    return Err(Raised::Argument(1, fault));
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

fn pack(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let mut arguments = Arguments::new(stack);
    // The errors of `struct.pack` report a missing argument as "nil" instead of "no value".
    arguments.missing = "nil";
    let text = arguments.bytes()?;
    let mut format = Format::new(&text);
    let mut out = Vec::new();
    while let Some(item) = format.next(out.len())? {
        check_size(out.len())?;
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
    stack.result(Value::String(&out))
}

/// Converts a number to 64 bits like a C cast: signed if it is negative, and otherwise unsigned.
fn integer_of(number: f64) -> u64 {
    if number < 0.0 {
        truncated(number).cast_unsigned()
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

fn unpack(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let mut arguments = Arguments::new(stack);
    let text = arguments.bytes()?;
    let data = arguments.bytes()?;
    let start = arguments.number_or(1.0)?;
    if start < 1.0 {
        return Err(arguments.fault("offset must be 1 or greater"));
    }
    let mut position = (start - 1.0) as usize;
    let mut format = Format::new(&text);
    let too_short = || Raised::Argument(2, "data string too short".into());
    while let Some(item) = format.next(position)? {
        position = position.saturating_add(item.padding);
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
                stack.push(Value::Number(float_of(&bytes)))?;
            }
            b'c' => {
                if size == 0 {
                    let has_result = stack.top() > stack.arguments();
                    let counted = stack.number(stack.top()).filter(|_| has_result);
                    let Some(counted) = counted.filter(|count| *count >= 0.0) else {
                        let text = "format 'c0' needs a previous size";
                        return Err(Raised::text(text));
                    };
                    stack.pop();
                    size = counted as usize;
                    if size > available {
                        return Err(too_short());
                    }
                }
                stack.push(Value::String(&data[position..position + size]))?;
            }
            b's' => {
                let rest = &data[position..];
                let Some(end) = rest.iter().position(|byte| *byte == 0) else {
                    return Err(Raised::text("unfinished string in data"));
                };
                size = end + 1;
                stack.push(Value::String(&rest[..end]))?;
            }
            _ => {
                let number = get_integer(&data[position..position + size], &item);
                stack.push(Value::Number(number))?;
            }
        }
        position += size;
    }
    stack.push(Value::Number((position + 1) as f64))?;
    Ok(stack.top() - stack.arguments())
}

fn float_of(little: &[u8]) -> f64 {
    if let Ok(bytes) = <[u8; 8]>::try_from(little) {
        return f64::from_le_bytes(bytes);
    }
    <[u8; 4]>::try_from(little).map_or(0.0, |bytes| f64::from(f32::from_le_bytes(bytes)))
}

fn size(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let mut arguments = Arguments::new(stack);
    let text = arguments.bytes()?;
    let mut format = Format::new(&text);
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
    stack.result(Value::Number(position as f64))
}
