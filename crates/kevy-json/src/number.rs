//! JSON numbers, which remember whether they are integers.

use alloc::format;
use core::cmp::Ordering;

/// A number. `==` tells an integer from a float of the same value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Integer(i64),
    /// An integer above `i64::MAX`. It is stored exactly, but arithmetic treats it as a float.
    Unsigned(u64),
    /// A finite float.
    Float(f64),
}

impl Number {
    /// Converts a number in JSON's syntax, unless it is too large even for a float.
    pub(crate) fn from_digits(digits: &[u8]) -> Option<Self> {
        let text = str::from_utf8(digits).ok()?;
        let integer = text
            .parse()
            .map(Self::Integer)
            .or_else(|_| text.parse().map(Self::Unsigned));
        let number = integer.or_else(|_| text.parse().map(Self::Float));
        number.ok().filter(|number| number.to_f64().is_finite())
    }

    #[inline]
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(number) => number as f64,
            Self::Unsigned(number) => number as f64,
            Self::Float(number) => number,
        }
    }

    /// Compares by value, so that 1 equals 1.0.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(left), Self::Integer(right)) => Some(left.cmp(&right)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }
}

/// A floating-point format to which `JSON.SET ... FPHA` rounds arrays of numbers.
#[derive(Clone, Copy, Debug)]
pub struct Precision {
    name: &'static str,
    significant_bits: i32,
    /// Every finite number is below two to this power.
    max_exponent: i32,
}

impl Precision {
    /// The format that a request calls `word`.
    pub fn named(word: &[u8]) -> Option<Self> {
        let (name, significant_bits, max_exponent) = match &word.to_ascii_uppercase()[..] {
            b"FP16" => ("F16", 11, 16),
            b"BF16" => ("BF16", 8, 128),
            b"FP32" => ("F32", 24, 128),
            b"FP64" => ("F64", 53, 1024),
            _ => return None,
        };
        Some(Self {
            name,
            significant_bits,
            max_exponent,
        })
    }

    pub(crate) fn name(self) -> &'static str {
        self.name
    }

    /// Rounds `number` to this floating-point format, and returns the shortest decimal with the same rounded value. Returns `None` if it
    /// is out of the format's range.
    pub(crate) fn shorten(self, number: f64) -> Option<f64> {
        let rounded = self.round(number)?;
        match self.significant_bits as u32 {
            f64::MANTISSA_DIGITS => Some(rounded),
            f32::MANTISSA_DIGITS => zmij::Buffer::new()
                .format_finite(rounded as f32)
                .parse()
                .ok(),
            _ => (0..=f64::DIGITS as usize)
                .filter_map(|digits| format!("{rounded:.digits$e}").parse().ok())
                .find(|decimal| self.round(*decimal) == Some(rounded)),
        }
    }

    fn round(self, number: f64) -> Option<f64> {
        // Subnormal numbers have the spacing of the smallest normal exponent.
        let exponent = libm::frexp(number).1.max(3 - self.max_exponent);
        let shift = self.significant_bits - exponent;
        let rounded = libm::scalbn(libm::rint(libm::scalbn(number, shift)), -shift);
        (rounded.abs() < libm::scalbn(1.0, self.max_exponent)).then_some(rounded)
    }
}
