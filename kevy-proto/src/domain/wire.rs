//! One encoding for all types of this module. Numbers are LEB128, sequences begin with their length, a struct is its fields in
//! order, and an enum is a tag and the fields of its variant.

use crate::election::{NodeId, Vote};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::{Buf, Bytes, BytesMut};
use unsigned_varint::{decode, encode};

/// A value with a binary form.
pub trait Wire: Sized {
    /// Appends the value.
    fn put(&self, out: &mut BytesMut);

    /// Takes a value off the front of `input`. Returns `None` if the bytes are malformed.
    fn take(input: &mut Bytes) -> Option<Self>;

    /// Reads a value that fills all of `input`.
    fn from_bytes(mut input: Bytes) -> Option<Self> {
        Self::take(&mut input).filter(|_| input.is_empty())
    }
}

/// Reads a value from the hexadecimal digits of its binary form.
pub(super) fn from_hex<T: Wire>(digits: &str) -> Option<T> {
    let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Option<_> = (0..digits.len()).step_by(2).map(byte).collect();
    T::from_bytes(bytes?)
}

macro_rules! wire_struct {
    ($name:ident { $($field:tt),* }) => {
        impl super::Wire for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                $(super::Wire::put(&self.$field, out);)*
            }

            fn take(input: &mut bytes::Bytes) -> Option<Self> {
                Some(Self { $($field: super::Wire::take(input)?),* })
            }
        }
    };
}

macro_rules! wire_enum {
    ($name:ident { $($tag:literal => $variant:ident $(($($field:ident),*))?),* }) => {
        impl super::Wire for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                match self {
                    $(Self::$variant $(($($field),*))? => {
                        <u64 as super::Wire>::put(&$tag, out);
                        $($(super::Wire::put($field, out);)*)?
                    })*
                }
            }

            fn take(input: &mut bytes::Bytes) -> Option<Self> {
                match <u64 as super::Wire>::take(input)? {
                    $($tag => {
                        $($(let $field = super::Wire::take(input)?;)*)?
                        Some(Self::$variant $(($($field),*))?)
                    })*
                    _ => None,
                }
            }
        }
    };
}

pub(super) use {wire_enum, wire_struct};

wire_enum!(Vote { 0 => None, 1 => For(id), 2 => Unknown });

impl Wire for u64 {
    fn put(&self, out: &mut BytesMut) {
        // Most numbers are flags, tags and lengths of one byte.
        if *self < 0x80 {
            out.extend_from_slice(&[*self as u8]);
        } else {
            out.extend_from_slice(encode::u64(*self, &mut encode::u64_buffer()));
        }
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        let (number, rest) = match &input[..] {
            [byte @ ..0x80, rest @ ..] => (u64::from(*byte), rest),
            bytes => decode::u64(bytes).ok()?,
        };
        input.advance(input.len() - rest.len());
        Some(number)
    }
}

macro_rules! wire_as_number {
    ($($name:ty: $convert:expr),*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut BytesMut) {
                u64::from(*self).put(out);
            }

            fn take(input: &mut Bytes) -> Option<Self> {
                u64::take(input).and_then($convert)
            }
        }
    )*};
}

wire_as_number!(
    u32: |number| number.try_into().ok(),
    u16: |number| number.try_into().ok(),
    u8: |number| number.try_into().ok(),
    bool: |number| (number <= 1).then_some(number == 1)
);

/// Reads the length of a sequence. Each item takes at least a byte, so a length beyond the remaining input is malformed.
fn take_length(input: &mut Bytes) -> Option<usize> {
    let length = usize::try_from(u64::take(input)?).ok()?;
    (length <= input.len()).then_some(length)
}

fn put_bytes(bytes: &[u8], out: &mut BytesMut) {
    (bytes.len() as u64).put(out);
    out.extend_from_slice(bytes);
}

impl Wire for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(self, out);
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        let length = take_length(input)?;
        Some(input.split_to(length))
    }
}

macro_rules! wire_as_text {
    ($($name:ty: $text:expr, $convert:expr);*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut BytesMut) {
                put_bytes(str::as_bytes($text(self)), out);
            }

            fn take(input: &mut Bytes) -> Option<Self> {
                let length = take_length(input)?;
                let value = core::str::from_utf8(&input[..length]).ok().and_then($convert);
                input.advance(length);
                value
            }
        }
    )*};
}

wire_as_text!(
    String: String::as_str, |text| Some(text.into());
    NodeId: NodeId::as_str, |text| NodeId::new(text).ok();
    Arc<str>: Arc::as_ref, |text| (text.is_empty() || crate::scope::Prefix::new(text).is_ok()).then(|| text.into())
);

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        (self.len() as u64).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        (0..take_length(input)?).map(|_| T::take(input)).collect()
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        Some(if bool::take(input)? {
            Some(T::take(input)?)
        } else {
            None
        })
    }
}

impl<T: Wire> Wire for Box<T> {
    fn put(&self, out: &mut BytesMut) {
        T::put(self, out);
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        T::take(input).map(Self::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        Some((A::take(input)?, B::take(input)?))
    }
}
