//! `bit`: operations on 32 bits, as Lua `BitOp` documents them (<https://bitop.luajit.org/api.html>).

use super::Arguments;
use crate::ffi::{Callback, Slot, Stack};
use crate::raised::Raised;
use crate::value::Value;

const FUNCTIONS: &[(&str, Callback)] = &[
    ("tobit", |stack, _| unary(stack, |bits| bits)),
    ("bnot", |stack, _| unary(stack, |bits| !bits)),
    ("bswap", |stack, _| unary(stack, u32::swap_bytes)),
    ("band", |stack, _| fold(stack, |left, right| left & right)),
    ("bor", |stack, _| fold(stack, |left, right| left | right)),
    ("bxor", |stack, _| fold(stack, |left, right| left ^ right)),
    ("lshift", |stack, _| shift(stack, |bits, by| bits << by)),
    ("rshift", |stack, _| shift(stack, |bits, by| bits >> by)),
    ("arshift", |stack, _| {
        shift(stack, |bits, by| (bits.cast_signed() >> by).cast_unsigned())
    }),
    ("rol", |stack, _| shift(stack, u32::rotate_left)),
    ("ror", |stack, _| shift(stack, u32::rotate_right)),
    ("tohex", |stack, _| tohex(stack)),
];

/// Pushes the table of the library.
pub(super) fn push(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    stack.push_library(FUNCTIONS, &[])
}

/// Rounds a number to the nearest integer (ties to even), modulo 2^32. Like Lua `BitOp`, it does so by adding 2^52 + 2^51.
fn bits_of(number: f64) -> u32 {
    (number + 6_755_399_441_055_744.0).to_bits() as u32
}

fn signed(bits: u32) -> Value<'static> {
    Value::Number(bits.cast_signed().into())
}

fn hexadecimal(bits: u32, digits: i32) -> String {
    let count = digits.unsigned_abs().min(8) as usize;
    let all = if digits < 0 {
        format!("{bits:08X}")
    } else {
        format!("{bits:08x}")
    };
    all[8 - count..].to_owned()
}

fn tohex(stack: &mut Stack<'_>) -> Result<i32, Raised> {
    let mut arguments = Arguments::new(stack);
    let bits = bits_of(arguments.number()?);
    let digits = bits_of(arguments.number_or(8.0)?).cast_signed();
    stack.result(Value::String(hexadecimal(bits, digits).as_bytes()))
}

fn unary(stack: &mut Stack<'_>, run: fn(u32) -> u32) -> Result<i32, Raised> {
    let bits = bits_of(Arguments::new(stack).number()?);
    stack.result(signed(run(bits)))
}

fn fold(stack: &mut Stack<'_>, run: fn(u32, u32) -> u32) -> Result<i32, Raised> {
    let mut arguments = Arguments::new(stack);
    let mut bits = bits_of(arguments.number()?);
    for _ in 1..stack.arguments() {
        bits = run(bits, bits_of(arguments.number()?));
    }
    stack.result(signed(bits))
}

fn shift(stack: &mut Stack<'_>, run: fn(u32, u32) -> u32) -> Result<i32, Raised> {
    let mut arguments = Arguments::new(stack);
    let bits = bits_of(arguments.number()?);
    let by = bits_of(arguments.number()?) & 31;
    stack.result(signed(run(bits, by)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_wrap_around_at_32_bits() {
        assert_eq!(bits_of(4_294_967_297.0), 1);
        assert_eq!(bits_of(-1.0), u32::MAX);
        assert_eq!(bits_of(2.5), 2);
        assert_eq!(hexadecimal(255, 4), "00ff");
        assert_eq!(hexadecimal(255, -8), "000000FF");
    }
}
