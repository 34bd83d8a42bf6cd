//! What can go wrong for a user of a store, and whose fault it is.

use kevy_proto::resp::ErrorReply;
use kevy_proto::resp::values::{Refusal, ValueFault};
use std::io;

/// The result of everything this crate does.
///
/// ```
/// use kevy_embedded::{KevyResult, Store};
///
/// fn visits(store: &Store) -> KevyResult<i64> {
///     store.incr(b"visits")
/// }
/// # assert_eq!(visits(&Store::open(kevy_embedded::Config::default())?)?, 1);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
pub type KevyResult<T> = Result<T, KevyError>;

/// Why something was not done. Nothing was changed then, unless a variant says otherwise. The texts of what a command refuses
/// are the server's.
///
/// ```
/// use kevy_embedded::{Config, KevyError, Store};
///
/// let store = Store::open(Config::default())?;
/// store.set(b"name", b"kevy")?;
/// assert!(matches!(store.lpush(b"name", &[b"x"]), Err(KevyError::WrongType)));
/// # Ok::<(), KevyError>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KevyError {
    /// The key holds another type than the command works on.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The value, or the argument, is no 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The value, or the argument, is no floating point number.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The sum is no 64-bit integer.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// An index or an argument is beyond what is there.
    #[error("ERR index out of range")]
    OutOfRange,
    /// The command needs the key to exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// The store is at its `maxmemory` and may not evict enough.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The store is a replica: its primary decides what it holds.
    #[error("READONLY You can't write against a read only replica.")]
    ReadOnly,
    /// Another member writes these keys: see [`Config::with_scopes`](crate::Config::with_scopes).
    #[error("MISDIRECTED writer is {writer}")]
    Misdirected {
        /// Where that member takes writes, `host:port`, as the table of members says.
        writer: String,
    },
    /// The scope of these keys is being moved, or has no writer with a lease and enough followers just now. Try again later.
    #[error("{0}")]
    Unavailable(String),
    /// The write was done here, but the store lost its lease or its followers before it could be confirmed. It may or may not
    /// survive a take-over.
    #[error("the write is not confirmed: {0}")]
    Unconfirmed(&'static str),
    /// Any other refusal of a command, in the server's words.
    #[error("{0}")]
    Command(String),
    /// A command's reply had an unexpected type. This is a bug in kevy, not in the caller.
    #[error("{0}")]
    Unexpected(String),
    /// An argument that no store would accept.
    #[error("invalid input: {0}")]
    InvalidInput(String),
    /// An embedded store does not support the operation.
    #[error("unsupported: {0}")]
    Unsupported(String),
    /// The caller's own reason to abort a transaction. [`Store::atomic`](crate::Store::atomic) does not interpret it.
    #[error("aborted: {0}")]
    Aborted(String),
    /// The log cannot be written: writes are refused until it can. If it happens while a write waits to be durable, that
    /// write is in the store, and in the log as soon as the disk works again. Under `Always`, reads that could see
    /// it fail too until then.
    #[error("MISCONF the log cannot be written: {0}")]
    NotDurable(String),
    /// The data directory cannot be opened: what is wrong with it, and what helps.
    #[error("{0}")]
    Data(String),
    /// The data directory is used by another store or server.
    #[error("{path} is used by another kevy (pid {pid})")]
    Locked {
        /// The directory.
        path: String,
        /// The id of the process that holds the lock.
        pid: String,
    },
    /// The operating system refused.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The store was shut down.
    #[error("the store is closed")]
    Closed,
    /// A bug of kevy has left some keys in doubt. Those are not served any more; a store with a directory can be opened again.
    #[error("an internal error may have corrupted these keys; reopen the store and report the bug")]
    Broken,
}

impl KevyError {
    /// The error that an error reply with this text stands for.
    pub(crate) fn from_error_reply(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        match Refusal::of(&text) {
            Some(Refusal::WrongType) => Self::WrongType,
            Some(Refusal::NotInteger) => Self::NotInteger,
            Some(Refusal::NotFloat) => Self::NotFloat,
            Some(Refusal::Overflow) => Self::Overflow,
            Some(Refusal::OutOfRange) => Self::OutOfRange,
            Some(Refusal::NoSuchKey) => Self::NoSuchKey,
            Some(Refusal::OutOfMemory) => Self::OutOfMemory,
            Some(Refusal::ReadOnly) => Self::ReadOnly,
            None => Self::Command(text.into_owned()),
        }
    }
}

impl From<ValueFault> for KevyError {
    fn from(fault: ValueFault) -> Self {
        match fault {
            ValueFault::Refused(text) => Self::from_error_reply(&text),
            ValueFault::Unexpected(text) => Self::Unexpected(text),
        }
    }
}

impl From<ErrorReply> for KevyError {
    fn from(error: ErrorReply) -> Self {
        Self::from_error_reply(error.to_string().as_bytes())
    }
}

impl From<KevyError> for io::Error {
    fn from(error: KevyError) -> Self {
        use io::ErrorKind;
        let kind = match error {
            KevyError::Io(error) => return error,
            KevyError::OutOfMemory => ErrorKind::OutOfMemory,
            KevyError::ReadOnly | KevyError::Misdirected { .. } => ErrorKind::PermissionDenied,
            KevyError::InvalidInput(_) => ErrorKind::InvalidInput,
            KevyError::NoSuchKey => ErrorKind::NotFound,
            KevyError::Unsupported(_) => ErrorKind::Unsupported,
            KevyError::Locked { .. } | KevyError::Unavailable(_) => ErrorKind::ResourceBusy,
            KevyError::Closed => ErrorKind::BrokenPipe,
            KevyError::WrongType
            | KevyError::NotInteger
            | KevyError::NotFloat
            | KevyError::Overflow
            | KevyError::OutOfRange
            | KevyError::Command(_)
            | KevyError::Unexpected(_)
            | KevyError::Data(_) => ErrorKind::InvalidData,
            KevyError::Aborted(_)
            | KevyError::NotDurable(_)
            | KevyError::Unconfirmed(_)
            | KevyError::Broken => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_errors_are_parsed_back_from_their_text() {
        for error in [
            KevyError::WrongType,
            KevyError::NotInteger,
            KevyError::NotFloat,
            KevyError::Overflow,
            KevyError::OutOfRange,
            KevyError::NoSuchKey,
            KevyError::OutOfMemory,
            KevyError::ReadOnly,
        ] {
            let text = error.to_string();
            let read = KevyError::from_error_reply(text.as_bytes());
            assert_eq!(
                std::mem::discriminant(&read),
                std::mem::discriminant(&error),
                "{text}"
            );
        }
        let other = KevyError::from(ErrorReply::Syntax);
        assert!(matches!(other, KevyError::Command(text) if text == "ERR syntax error"));
    }
}
