//! Converts replies to the return types of the client libraries' methods. RESP2 and RESP3 yield the same value.

use super::Reply;
use super::values::{self, ValueFault, is_null};
use alloc::string::String;
use alloc::vec::Vec;

/// A type that can be converted from a reply.
///
/// ```
/// use kevy_proto::resp::{FromReply, Reply};
///
/// let pairs = Reply::Array(vec![Reply::Bulk("a".into()), Reply::Bulk("1.5".into())]);
/// let scores = Vec::<(String, f64)>::from_reply(pairs)?;
/// assert_eq!(scores, [("a".to_owned(), 1.5)]);
/// assert_eq!(Option::<i64>::from_reply(Reply::Null)?, None);
/// # Ok::<(), kevy_proto::resp::values::ValueFault>(())
/// ```
pub trait FromReply: Sized {
    /// Converts the reply.
    ///
    /// # Errors
    /// [`ValueFault::Refused`] for an error reply, [`ValueFault::Unexpected`] for a reply of another type.
    fn from_reply(reply: Reply) -> Result<Self, ValueFault>;
}

impl FromReply for Reply {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::no_error(reply)
    }
}

/// Accepts any status reply, such as `OK`.
impl FromReply for () {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::done(reply)
    }
}

impl FromReply for i64 {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::integer(reply)
    }
}

/// A count: an integer that is not negative.
impl FromReply for usize {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::count(reply)
    }
}

impl FromReply for bool {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::boolean(reply)
    }
}

/// RESP2 sends a double as text.
impl FromReply for f64 {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::double(reply)
    }
}

impl FromReply for Vec<u8> {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::bytes(reply)
    }
}

/// Text; bytes that are no UTF-8 are an error.
impl FromReply for String {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        values::text(reply)
    }
}

/// A null reply becomes `None`.
impl<T: FromReply> FromReply for Option<T> {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        if is_null(&reply) {
            return Ok(None);
        }
        T::from_reply(reply).map(Some)
    }
}

impl<T: FromReply> FromReply for Vec<T> {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        let elements = values::elements(reply)?;
        elements.into_iter().map(T::from_reply).collect()
    }
}

/// Pairs as RESP2 sends them (one after the other) or RESP3 (a map, or an array of pairs).
impl<A: FromReply, B: FromReply> FromReply for Vec<(A, B)> {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        let pairs = values::pairs(reply)?.into_iter();
        pairs
            .map(|(a, b)| Ok((A::from_reply(a)?, B::from_reply(b)?)))
            .collect()
    }
}

/// The reply of a blocking pop: the key and the element, or `None` on timeout.
impl<A: FromReply, B: FromReply> FromReply for Option<(A, B)> {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        if is_null(&reply) {
            return Ok(None);
        }
        let [a, b] = values::exactly(reply)?;
        Ok(Some((A::from_reply(a)?, B::from_reply(b)?)))
    }
}

/// The reply of a blocking sorted-set pop: the key, the member and its score, or `None` on timeout.
impl<A: FromReply, B: FromReply, C: FromReply> FromReply for Option<(A, B, C)> {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        if is_null(&reply) {
            return Ok(None);
        }
        let [a, b, c] = values::exactly(reply)?;
        Ok(Some((
            A::from_reply(a)?,
            B::from_reply(b)?,
            C::from_reply(c)?,
        )))
    }
}

/// One step of an iteration over keys, fields or members.
///
/// ```
/// use kevy_proto::resp::{FromReply, Page, Reply};
///
/// let found = Reply::Array(vec![Reply::Bulk("user:7".into())]);
/// let page = Page::<String>::from_reply(Reply::Array(vec![Reply::Bulk("12".into()), found]))?;
/// assert_eq!((page.cursor, &*page.items[0]), (12, "user:7"));
/// # Ok::<(), kevy_proto::resp::values::ValueFault>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// The cursor for the next call, or 0 when the iteration is complete.
    pub cursor: u64,
    /// What this step found, possibly nothing.
    pub items: Vec<T>,
}

impl<T> FromReply for Page<T>
where
    Vec<T>: FromReply,
{
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        let (cursor, items) = values::page(reply)?;
        Ok(Self {
            cursor,
            items: Vec::from_reply(items)?,
        })
    }
}

/// An entry of a stream.
///
/// ```
/// use kevy_proto::resp::{FromReply, Reply, StreamEntry};
///
/// let fields = Reply::Array(vec![Reply::Bulk("f".into()), Reply::Bulk("v".into())]);
/// let entry = StreamEntry::from_reply(Reply::Array(vec![Reply::Bulk("1-1".into()), fields]))?;
/// assert_eq!((&*entry.id, entry.fields.len()), ("1-1", 1));
/// # Ok::<(), kevy_proto::resp::values::ValueFault>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamEntry {
    /// Its id: milliseconds, `-`, and a number.
    pub id: String,
    /// The fields and values, in order. Empty if the entry was deleted while it was pending.
    pub fields: Vec<(Vec<u8>, Vec<u8>)>,
}

impl FromReply for StreamEntry {
    fn from_reply(reply: Reply) -> Result<Self, ValueFault> {
        let [id, fields] = values::exactly(reply)?;
        let fields: Option<Vec<(Vec<u8>, Vec<u8>)>> = Option::from_reply(fields)?;
        Ok(Self {
            id: String::from_reply(id)?,
            fields: fields.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_reply_that_cannot_be_converted_is_an_error() {
        let error = Reply::Error("ERR no such key".into());
        assert_eq!(
            Option::<i64>::from_reply(error),
            Err(ValueFault::Refused("ERR no such key".into()))
        );
        assert!(matches!(
            i64::from_reply(Reply::Bulk("1".into())),
            Err(ValueFault::Unexpected(_))
        ));
        let pairs = Reply::Map(vec![(Reply::Bulk("a".into()), Reply::Double(1.0))]);
        let pairs = Vec::<(String, f64)>::from_reply(pairs).unwrap();
        assert_eq!(pairs, [("a".into(), 1.0)]);
    }

    #[test]
    fn resp2_and_resp3_nulls_convert_to_none() {
        for null in [Reply::Null, Reply::NullArray] {
            assert_eq!(Option::<Vec<u8>>::from_reply(null.clone()).unwrap(), None);
            assert_eq!(
                Option::<(String, String, f64)>::from_reply(null).unwrap(),
                None
            );
        }
    }
}
