//! Requests as a client sends them, and short ways to look at replies.

use bytes::Bytes;
pub use kevy_proto::resp::Reply;

/// A request: its arguments, the command's name first.
pub type Request = Vec<Vec<u8>>;

/// Builds a request of texts.
pub fn request<S: AsRef<[u8]>>(args: impl IntoIterator<Item = S>) -> Request {
    args.into_iter().map(|arg| arg.as_ref().to_vec()).collect()
}

/// A string reply.
pub fn bulk(text: impl AsRef<[u8]>) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_ref()))
}

/// An error reply.
pub(crate) fn error(text: impl AsRef<[u8]>) -> Reply {
    Reply::Error(Bytes::copy_from_slice(text.as_ref()))
}

/// The number in an integer reply or in a string.
pub(crate) fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Integer(number) = reply {
        return Some(*number);
    }
    std::str::from_utf8(reply.as_bytes()?).ok()?.parse().ok()
}

/// The elements of an array.
pub(crate) fn elements(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(elements) = reply {
        Some(elements)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stand_in_integers_and_strings() {
        assert_eq!(number(&Reply::Integer(-3)), Some(-3));
        assert_eq!(number(&bulk("42")), Some(42));
        assert_eq!(number(&bulk("x")), None);
        assert_eq!(number(&Reply::Null), None);
    }
}
