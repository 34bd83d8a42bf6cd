//! The Rust representation of Lua values, and number formatting.

use super::ffi::{Callback, Slot, Stack};
use super::raised::Raised;
use std::borrow::Cow;

/// The number of significant digits with which Lua converts a number to a string.
const LUA_DIGITS: usize = 14;

/// A value on a [`Stack`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    Thread,
    /// `cjson.null`, the only userdata there is.
    Null,
}

/// A frame of the Lua call stack.
pub(crate) struct Frame {
    pub(crate) is_native: bool,
    /// Whether the function was called as `object:name()`.
    pub(crate) is_method: bool,
    /// The name by which the function was called, if known.
    pub(crate) name: Option<Vec<u8>>,
    pub(crate) source: Vec<u8>,
    /// The shortened chunk name that error messages use.
    pub(crate) short_source: Vec<u8>,
    /// The current line number, or a negative value if it is unknown.
    pub(crate) line: i32,
}

impl<'a> Value<'a> {
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Thread => "thread",
            Self::Null => "userdata",
        }
    }

    /// Returns the bytes of a string, or a number formatted as by `tostring`. Returns `None` for other types.
    pub(crate) fn text(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::String(text) => Some(text.into()),
            Self::Number(number) => Some(with_general(number, LUA_DIGITS, <[u8]>::to_vec).into()),
            _ => None,
        }
    }
}

impl Stack<'_> {
    pub(crate) fn pop(&mut self) {
        self.truncate(self.top() - 1);
    }

    /// Pushes the only result of a [`Callback`].
    #[inline]
    pub(crate) fn result(&mut self, value: Value<'_>) -> Result<i32, Raised> {
        self.push(value).map(|_| 1)
    }

    pub(crate) fn set_field(
        &mut self,
        table: Slot,
        name: &str,
        value: Value<'_>,
    ) -> Result<(), Raised> {
        self.push(Value::String(name.as_bytes()))?;
        self.push(value)?;
        self.set_pair(table)
    }

    /// Sets a field to the value that `push` pushes.
    pub(crate) fn set_field_with<T>(
        &mut self,
        table: Slot,
        name: &str,
        push: impl FnOnce(&mut Self) -> Result<T, Raised>,
    ) -> Result<(), Raised> {
        self.push(Value::String(name.as_bytes()))?;
        push(self)?;
        self.set_pair(table)
    }

    pub(crate) fn push_callback(&mut self, callback: Callback) -> Result<(), Raised> {
        self.push(Value::Nil)?;
        self.bind_callback(callback)
    }

    /// Pushes a table of functions and constants.
    pub(crate) fn push_library(
        &mut self,
        functions: &[(&str, Callback)],
        constants: &[(&str, Value<'_>)],
    ) -> Result<Slot, Raised> {
        let table = self.push(Value::Table)?;
        for &(name, callback) in functions {
            self.set_field_with(table, name, |stack| stack.push_callback(callback))?;
        }
        for &(name, value) in constants {
            self.set_field(table, name, value)?;
        }
        Ok(table)
    }

    /// Passes the field `name` of a table to `read`, and returns the result. The stack is left unchanged.
    pub(crate) fn read_field<T>(
        &mut self,
        table: Slot,
        name: &str,
        read: impl FnOnce(Value<'_>) -> T,
    ) -> Result<T, Raised> {
        let field = self.push_field(table, name)?;
        let result = read(self.get(field));
        self.pop();
        Ok(result)
    }
}

/// Converts a double to a 64-bit integer as C does on x86-64: a value out of range becomes `i64::MIN`.
pub(crate) fn truncated(number: f64) -> i64 {
    if (-9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0).contains(&number) {
        number as i64
    } else {
        i64::MIN
    }
}

/// The number as an integer, if it is one.
pub(crate) fn whole(number: f64) -> Option<i64> {
    let integer = truncated(number);
    ((integer as f64).to_bits() == number.to_bits()).then_some(integer)
}

/// Formats a number like `printf` with `%.{digits}g`, and passes the text to `take`. `digits` must be from 1 to 17.
pub(crate) fn with_general<T>(number: f64, digits: usize, take: impl FnOnce(&[u8]) -> T) -> T {
    if let Some(integer) = whole(number) {
        if integer.unsigned_abs() < 10u64.pow(digits as u32) {
            return take(itoa::Buffer::new().format(integer).as_bytes());
        }
    } else if digits <= f64::DIGITS as usize && (1e-4..1e15).contains(&number.abs()) {
        // Fast path: for up to 15 digits, `%g` gives the shortest round-trip representation whenever that fits in `digits`.
        let mut buffer = ryu::Buffer::new();
        let text = buffer.format_finite(number);
        if text.len() <= digits + 1 {
            return take(text.as_bytes());
        }
    }
    take(general(number, digits).as_bytes())
}

/// Formats a number as Redis 8 does for a `redis.call` argument, and passes the text to `take`. An integer is
/// written in full, and any other number with the fewest digits that round-trip.
pub(crate) fn with_argument<T>(number: f64, take: impl FnOnce(&[u8]) -> T) -> T {
    /// Integers above this magnitude may be written with an exponent.
    const PLAIN_INTEGERS: u64 = 1 << 62;
    // Adding 0 turns -0 into 0.
    match whole(number + 0.0).filter(|integer| integer.unsigned_abs() <= PLAIN_INTEGERS) {
        Some(integer) => take(itoa::Buffer::new().format(integer).as_bytes()),
        None if number.is_finite() => take(shortest(number).as_bytes()),
        None => take(general(number, 1).as_bytes()),
    }
}

/// Formats a finite number with the fewest digits that round-trip. Uses an exponent in the same cases as Redis 8.
fn shortest(number: f64) -> String {
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    // The power of ten of the last digit.
    let last = exponent - (digits - 1);
    if (-6..=7).contains(&last) || (last < 0 && exponent.abs() < 4) {
        format!("{number}")
    } else {
        format!("{mantissa}e{exponent:+}")
    }
}

/// The slow path of [`with_general`], which formats any number like `%.{digits}g`.
fn general(number: f64, digits: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() {
            "-nan"
        } else {
            "nan"
        }
        .to_owned();
    }
    if number.is_infinite() {
        return if number < 0.0 { "-inf" } else { "inf" }.to_owned();
    }
    let digits = digits.max(1);
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if exponent < -4 || exponent >= digits as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{}e{sign}{:02}", shortened(mantissa), exponent.abs());
    }
    let decimals = (digits as i32 - 1 - exponent).max(0) as usize;
    shortened(&format!("{number:.decimals$}")).to_owned()
}

/// Removes trailing zeros after the decimal point.
fn shortened(digits: &str) -> &str {
    if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        digits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    #[test]
    fn numbers_are_formatted_like_printf_g() {
        for (number, digits, expected) in [
            (0.1, 17, "0.10000000000000001"),
            (3.0, 17, "3"),
            (1e17, 17, "1e+17"),
            (1e16, 17, "10000000000000000"),
            (-0.0, 17, "-0"),
            (1.5e-7, 14, "1.5e-07"),
            (0.0001, 14, "0.0001"),
            (100.0, 14, "100"),
            (1e100, 14, "1e+100"),
            (123_456.75, 3, "1.23e+05"),
            (f64::INFINITY, 14, "inf"),
        ] {
            assert_eq!(
                with_general(number, digits, <[u8]>::to_vec),
                expected.as_bytes()
            );
        }
    }

    #[test]
    fn an_out_of_range_number_converts_to_the_minimum_integer() {
        assert_eq!(truncated(3.99), 3);
        assert_eq!(truncated(-3.99), -3);
        assert_eq!(truncated(2f64.powi(63)), i64::MIN);
        assert_eq!(truncated(f64::NAN), i64::MIN);
        assert_eq!(truncated(-(2f64.powi(63))), i64::MIN);
    }

    #[test]
    fn fast_paths_of_number_formatting_agree_with_the_general_one() {
        let mut rng = Rng::from_seed(7);
        for _ in 0..20_000 {
            let size = 10u64.pow(rng.below(18) as u32 + 1);
            let number = (rng.below(size) as f64 - 3.0) / 10f64.powi(rng.below(10) as i32);
            let digits = rng.below(17) as usize + 1;
            let shown = with_general(number, digits, <[u8]>::to_vec);
            assert_eq!(
                shown,
                general(number, digits).as_bytes(),
                "{number} {digits}"
            );
        }
    }

    #[test]
    fn numeric_command_arguments_are_formatted_as_in_redis_8() {
        for (number, expected) in [
            ("0.1", "0.1"),
            ("1e17", "100000000000000000"),
            ("1.7e18", "1700000000000000000"),
            ("4e18", "4000000000000000000"),
            ("5e18", "5e+18"),
            ("1e21", "1e+21"),
            ("12345678901234567e5", "1234567890123456800000"),
            ("12345678901234567e9", "1.2345678901234566e+25"),
            ("1e-5", "0.00001"),
            ("1e-6", "0.000001"),
            ("1e-7", "1e-7"),
            ("0.00012345678", "1.2345678e-4"),
            ("0.0012345678", "0.0012345678"),
            ("1.5e300", "1.5e+300"),
            ("-0.0", "0"),
            ("-2.5", "-2.5"),
            ("0.3333333333333333", "0.3333333333333333"),
            ("123456789012.125", "123456789012.125"),
            ("12345.1234567", "1.23451234567e+4"),
            ("inf", "inf"),
        ] {
            let shown = with_argument(number.parse().unwrap(), <[u8]>::to_vec);
            assert_eq!(String::from_utf8_lossy(&shown), expected);
        }
    }
}
