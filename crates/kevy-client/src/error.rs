//! The error types of the clients.

use std::io;

use kevy_proto::resp::ProtocolError;
use kevy_proto::resp::values::{Refusal, ValueFault};

/// The result type of this crate.
///
/// ```
/// use kevy_client::{Client, KevyResult};
///
/// fn visits(client: &mut Client, user: &str) -> KevyResult<i64> {
///     client.incr(format!("visits:{user}").as_bytes())
/// }
/// ```
pub type KevyResult<T> = Result<T, KevyError>;

/// The reason why a request failed.
///
/// ```
/// use kevy_client::{KevyError, StoreError};
///
/// let error = KevyError::from(StoreError::WrongType);
/// assert!(error.to_string().starts_with("WRONGTYPE"));
/// let error = std::io::Error::from(KevyError::TimedOut);
/// assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KevyError {
    /// The server refused the command because of the key's type or value, or for lack of memory.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The connection failed. It is unknown whether the server ran the command.
    #[error("{0}")]
    Io(io::Error),
    /// The reply was malformed or had an unexpected type, or it was an error without a variant of its own. In
    /// the last case the string is the server's error text.
    #[error("{0}")]
    Protocol(String),
    /// The server is a read-only replica.
    #[error("READONLY You can't write against a read only replica.")]
    ReadOnly,
    /// An argument that no server would accept; nothing was sent.
    #[error("invalid input: {0}")]
    InvalidInput(String),
    /// The requested item does not exist.
    #[error("not found")]
    NotFound,
    /// This client or this kind of connection does not support the operation. Nothing was sent.
    #[error("unsupported: {0}")]
    Unsupported(String),
    /// No reply arrived within the timeout in [`crate::Options`]. It is unknown whether the server ran the command.
    #[error("timed out")]
    TimedOut,
    /// The connection is closed.
    #[error("the connection is closed")]
    Closed,
}

/// The reason for a [`KevyError::Store`]. Each variant displays as the server's error text.
///
/// ```
/// use kevy_client::{Client, KevyError, KevyResult, StoreError};
///
/// /// Counts, and begins anew where something else was.
/// fn count(client: &mut Client, key: &[u8]) -> KevyResult<i64> {
///     match client.incr(key) {
///         Err(KevyError::Store(StoreError::NotInteger | StoreError::WrongType)) => {
///             client.set(key, b"1").map(|()| 1)
///         }
///         counted => counted,
///     }
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The key holds the wrong type of value for the command.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The value or the argument is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The result would overflow a 64-bit integer.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// An index or an argument is out of range.
    #[error("ERR index out of range")]
    OutOfRange,
    /// The command needs the key to exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// The value or the argument is not a floating point number.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The server is at its `maxmemory`.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
}

impl KevyError {
    /// Converts the text of an error reply to the matching variant.
    ///
    /// ```
    /// use kevy_client::KevyError;
    ///
    /// let error = KevyError::from_error_reply(b"READONLY You can't write against a read only replica.");
    /// assert!(matches!(error, KevyError::ReadOnly));
    /// ```
    pub fn from_error_reply(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        let refused = match Refusal::of(&text) {
            Some(Refusal::WrongType) => StoreError::WrongType,
            Some(Refusal::NotInteger) => StoreError::NotInteger,
            Some(Refusal::NotFloat) => StoreError::NotFloat,
            Some(Refusal::Overflow) => StoreError::Overflow,
            Some(Refusal::OutOfRange) => StoreError::OutOfRange,
            Some(Refusal::NoSuchKey) => StoreError::NoSuchKey,
            Some(Refusal::OutOfMemory) => StoreError::OutOfMemory,
            Some(Refusal::ReadOnly) => return Self::ReadOnly,
            None => return Self::Protocol(text.into_owned()),
        };
        Self::Store(refused)
    }

    /// Whether this error makes the connection unusable.
    pub(crate) fn ends_connection(&self) -> bool {
        matches!(self, Self::Io(_) | Self::Closed | Self::Protocol(_))
    }
}

impl From<ValueFault> for KevyError {
    fn from(fault: ValueFault) -> Self {
        match fault {
            ValueFault::Refused(text) => Self::from_error_reply(&text),
            ValueFault::Unexpected(text) => Self::Protocol(text),
        }
    }
}

impl From<io::Error> for KevyError {
    /// Linux reports a socket timeout as `WouldBlock`, so that kind also becomes `TimedOut`.
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{TimedOut, UnexpectedEof, WouldBlock};
        let kind = error.kind();
        if kind == WouldBlock || kind == TimedOut {
            Self::TimedOut
        } else if kind == UnexpectedEof {
            Self::Closed
        } else {
            Self::Io(error)
        }
    }
}

impl From<ProtocolError> for KevyError {
    fn from(error: ProtocolError) -> Self {
        Self::Protocol(error.to_string())
    }
}

impl From<KevyError> for io::Error {
    fn from(error: KevyError) -> Self {
        use io::ErrorKind;
        let kind = match error {
            KevyError::Io(error) => return error,
            KevyError::Store(StoreError::OutOfMemory) => ErrorKind::OutOfMemory,
            KevyError::Store(_) | KevyError::Protocol(_) => ErrorKind::InvalidData,
            KevyError::ReadOnly => ErrorKind::PermissionDenied,
            KevyError::InvalidInput(_) => ErrorKind::InvalidInput,
            KevyError::NotFound => ErrorKind::NotFound,
            KevyError::Unsupported(_) => ErrorKind::Unsupported,
            KevyError::TimedOut => ErrorKind::TimedOut,
            KevyError::Closed => ErrorKind::ConnectionAborted,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_store_error_is_read_back_from_its_text() {
        use StoreError::{
            NoSuchKey, NotFloat, NotInteger, OutOfMemory, OutOfRange, Overflow, WrongType,
        };
        for error in [
            WrongType,
            NotInteger,
            Overflow,
            OutOfRange,
            NoSuchKey,
            NotFloat,
            OutOfMemory,
        ] {
            let read = KevyError::from_error_reply(error.to_string().as_bytes());
            assert!(
                matches!(read, KevyError::Store(found) if found == error),
                "{error}"
            );
        }
        let other = KevyError::from_error_reply(b"NOREPLICAS no");
        assert!(matches!(other, KevyError::Protocol(text) if text == "NOREPLICAS no"));
        assert!(matches!(
            KevyError::from_error_reply(b"READONLY x"),
            KevyError::ReadOnly
        ));
    }

    #[test]
    fn io_errors_keep_their_kind() {
        for kind in [io::ErrorKind::ConnectionRefused, io::ErrorKind::TimedOut] {
            let there = KevyError::from(io::Error::from(kind));
            assert_eq!(io::Error::from(there).kind(), kind);
        }
    }
}
