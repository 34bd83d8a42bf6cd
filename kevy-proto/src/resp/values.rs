//! Converts replies to Rust values for the client libraries. RESP2 and RESP3 yield the same value.

use super::Reply;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

/// Why a reply is not the value that was wanted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueFault {
    /// The server replied with this error. [`Refusal::of`] classifies it.
    #[error("{}", String::from_utf8_lossy(.0))]
    Refused(Bytes),
    /// The reply has another type, which the text describes.
    #[error("{0}")]
    Unexpected(String),
}

impl ValueFault {
    /// Builds the error for a reply of an unexpected type.
    pub fn unexpected(reply: &Reply) -> Self {
        let found = match reply {
            Reply::Simple(text) => format!("status \"{}\"", text.escape_ascii()),
            Reply::Error(text) => format!("error \"{}\"", text.escape_ascii()),
            Reply::Bulk(text) | Reply::Verbatim { text, .. } => {
                format!("string \"{}\"", text.escape_ascii())
            }
            Reply::BigNumber(digits) => format!("big number {}", digits.escape_ascii()),
            Reply::Integer(number) => format!("integer {number}"),
            Reply::Double(number) => format!("double {number}"),
            Reply::Boolean(value) => format!("boolean {value}"),
            Reply::Null | Reply::NullArray => "null".to_string(),
            Reply::Array(items) => format!("array of length {}", items.len()),
            Reply::Set(items) => format!("set of size {}", items.len()),
            Reply::Push(items) => format!("push of length {}", items.len()),
            Reply::Map(pairs) => format!("map of size {}", pairs.len()),
        };
        Self::Unexpected(format!("unexpected reply: {found}"))
    }
}

/// The kinds of error reply that a program may want to tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The key holds another type than the command works on.
    WrongType,
    /// The value, or the argument, is no 64-bit integer.
    NotInteger,
    /// The value, or the argument, is no floating point number.
    NotFloat,
    /// An increment or decrement would overflow a 64-bit integer.
    Overflow,
    /// An index or an argument is out of range.
    OutOfRange,
    /// The command needs the key to exist.
    NoSuchKey,
    /// The store is at its `maxmemory`.
    OutOfMemory,
    /// The store is a read-only replica.
    ReadOnly,
}

impl Refusal {
    /// Classifies the text of an error reply. Returns `None` if it matches no variant.
    pub fn of(text: &str) -> Option<Self> {
        match text.split(' ').next()? {
            "WRONGTYPE" => return Some(Self::WrongType),
            "OOM" => return Some(Self::OutOfMemory),
            "READONLY" => return Some(Self::ReadOnly),
            _ => {}
        }
        Some(match text {
            "ERR value is not an integer or out of range" | "ERR hash value is not an integer" => {
                Self::NotInteger
            }
            "ERR increment or decrement would overflow" => Self::Overflow,
            "ERR index out of range"
            | "ERR offset is out of range"
            | "ERR value is out of range"
            | "ERR value is out of range, must be positive" => Self::OutOfRange,
            "ERR no such key" => Self::NoSuchKey,
            "ERR value is not a valid float" | "ERR hash value is not a float" => Self::NotFloat,
            _ => return None,
        })
    }
}

/// The reply, unless it is an error.
///
/// # Errors
/// [`ValueFault::Refused`], with the text of the error reply.
pub fn no_error(reply: Reply) -> Result<Reply, ValueFault> {
    if let Reply::Error(text) = reply {
        return Err(ValueFault::Refused(text));
    }
    Ok(reply)
}

/// Whether the reply is a RESP2 or RESP3 null.
pub fn is_null(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}

/// Accepts any status reply, such as `OK`.
///
/// # Errors
/// For any other reply.
pub(crate) fn done(reply: Reply) -> Result<(), ValueFault> {
    let reply = no_error(reply)?;
    if matches!(reply, Reply::Simple(_)) {
        return Ok(());
    }
    Err(ValueFault::unexpected(&reply))
}

/// An integer.
///
/// # Errors
/// For any other reply.
pub(crate) fn integer(reply: Reply) -> Result<i64, ValueFault> {
    let reply = no_error(reply)?;
    if let Reply::Integer(number) = reply {
        return Ok(number);
    }
    Err(ValueFault::unexpected(&reply))
}

/// A count: an integer that is not negative.
///
/// # Errors
/// For any other reply.
pub(crate) fn count(reply: Reply) -> Result<usize, ValueFault> {
    let number = integer(reply)?;
    usize::try_from(number).map_err(|_| ValueFault::unexpected(&Reply::Integer(number)))
}

/// A boolean, which RESP2 sends as an integer.
///
/// # Errors
/// For any other reply.
pub(crate) fn boolean(reply: Reply) -> Result<bool, ValueFault> {
    if let Reply::Boolean(value) = reply {
        return Ok(value);
    }
    integer(reply).map(|number| number != 0)
}

/// A floating point number; RESP2 sends text.
///
/// # Errors
/// For any other reply.
pub(crate) fn double(reply: Reply) -> Result<f64, ValueFault> {
    let reply = no_error(reply)?;
    if let Reply::Double(number) = reply {
        return Ok(number);
    }
    let text = reply
        .as_bytes()
        .and_then(|text| core::str::from_utf8(text).ok());
    text.and_then(|text| text.parse().ok())
        .ok_or_else(|| ValueFault::unexpected(&reply))
}

/// A string of any kind.
///
/// # Errors
/// For any other reply.
pub(crate) fn bytes(reply: Reply) -> Result<Vec<u8>, ValueFault> {
    let reply = no_error(reply)?;
    let bytes = reply.as_bytes().cloned();
    let bytes = bytes.ok_or_else(|| ValueFault::unexpected(&reply))?;
    drop(reply);
    // `reply` was dropped above so that `bytes` is the only owner, and this conversion does not copy.
    Ok(Vec::from(bytes))
}

/// A string that is UTF-8.
///
/// # Errors
/// For any other reply.
pub(crate) fn text(reply: Reply) -> Result<String, ValueFault> {
    String::from_utf8(bytes(reply)?).map_err(|error| ValueFault::Unexpected(error.to_string()))
}

/// The elements of an array, or of a RESP3 set or push.
///
/// # Errors
/// For any other reply.
pub fn elements(reply: Reply) -> Result<Vec<Reply>, ValueFault> {
    let reply = no_error(reply)?;
    if let Reply::Array(items) | Reply::Set(items) | Reply::Push(items) = reply {
        return Ok(items);
    }
    Err(ValueFault::unexpected(&reply))
}

/// The elements of an array that has exactly `N` of them.
///
/// # Errors
/// For any other reply.
pub fn exactly<const N: usize>(reply: Reply) -> Result<[Reply; N], ValueFault> {
    <[Reply; N]>::try_from(elements(reply)?)
        .map_err(|items| ValueFault::Unexpected(format!("{} elements instead of {N}", items.len())))
}

/// Pairs as RESP2 sends them (one after the other) or RESP3 (a map, or an array of pairs).
///
/// # Errors
/// For any other reply, and for half a pair.
pub fn pairs(reply: Reply) -> Result<Vec<(Reply, Reply)>, ValueFault> {
    let reply = no_error(reply)?;
    if let Reply::Map(pairs) = reply {
        return Ok(pairs);
    }
    let items = elements(reply)?;
    if items.iter().all(|item| matches!(item, Reply::Array(_))) {
        let pair = |item| exactly(item).map(|[first, second]| (first, second));
        return items.into_iter().map(pair).collect();
    }
    let mut pairs = Vec::with_capacity(items.len() / 2);
    let mut items = items.into_iter();
    while let Some(first) = items.next() {
        let half = || ValueFault::Unexpected("a value is missing in a reply of pairs".to_string());
        pairs.push((first, items.next().ok_or_else(half)?));
    }
    Ok(pairs)
}

/// Splits a reply of the `SCAN` family into the next cursor and the items.
///
/// # Errors
/// For any other reply.
pub fn page(reply: Reply) -> Result<(u64, Reply), ValueFault> {
    let [cursor, items] = exactly(reply)?;
    let cursor = text(cursor)?;
    match cursor.parse() {
        Ok(cursor) => Ok((cursor, items)),
        Err(_) => Err(ValueFault::Unexpected(format!("invalid cursor: {cursor}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn bulk(text: &'static str) -> Reply {
        Reply::Bulk(text.into())
    }

    #[test]
    fn resp2_and_resp3_replies_convert_to_the_same_pairs() {
        let flat = Reply::Array(vec![bulk("a"), bulk("1"), bulk("b"), bulk("2")]);
        let nested = Reply::Array(vec![
            Reply::Array(vec![bulk("a"), bulk("1")]),
            Reply::Array(vec![bulk("b"), bulk("2")]),
        ]);
        let map = Reply::Map(vec![(bulk("a"), bulk("1")), (bulk("b"), bulk("2"))]);
        for reply in [flat, nested, map] {
            let expected = vec![(bulk("a"), bulk("1")), (bulk("b"), bulk("2"))];
            assert_eq!(pairs(reply), Ok(expected));
        }
        assert!(pairs(Reply::Array(vec![bulk("a")])).is_err());
    }

    #[test]
    fn converting_a_reply_of_the_wrong_type_fails() {
        assert!(integer(bulk("1")).is_err());
        assert!(done(Reply::Integer(1)).is_err());
        assert!(count(Reply::Integer(-1)).is_err());
        assert_eq!(count(Reply::Integer(1)), Ok(1));
        assert_eq!(boolean(Reply::Integer(1)), boolean(Reply::Boolean(true)));
        assert!(bytes(Reply::Null).is_err());
        assert!(text(Reply::Bulk(Bytes::from_static(b"\xff"))).is_err());
        assert!(double(bulk("x")).is_err());
        assert_eq!(double(bulk("1.5")), double(Reply::Double(1.5)));
        assert!(elements(Reply::Integer(1)).is_err());
        assert!(exactly::<2>(Reply::Array(vec![bulk("a")])).is_err());
        assert!(page(Reply::Array(vec![bulk("x"), bulk("y")])).is_err());
        let page = page(Reply::Array(vec![bulk("7"), bulk("y")]));
        assert_eq!(page, Ok((7, bulk("y"))));
        let error = ValueFault::Refused("ERR no such key".into());
        assert_eq!(integer(Reply::Error("ERR no such key".into())), Err(error));
    }

    #[test]
    fn the_kind_of_an_error_reply_is_recognized_by_its_text() {
        let wrong = "WRONGTYPE Operation against a key holding the wrong kind of value";
        assert_eq!(Refusal::of(wrong), Some(Refusal::WrongType));
        assert_eq!(Refusal::of("READONLY x"), Some(Refusal::ReadOnly));
        assert_eq!(
            Refusal::of("ERR offset is out of range"),
            Some(Refusal::OutOfRange)
        );
        assert_eq!(Refusal::of("ERR syntax error"), None);
        assert_eq!(Refusal::of(""), None);
    }
}
