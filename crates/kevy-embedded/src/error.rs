//! The error type of the embedded store.

use kevy_proto::resp::ErrorReply;
use kevy_proto::resp::values::{Refusal, ValueFault};
use std::io;

/// The result type of this crate.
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

/// The reason why an operation failed. Nothing was changed, unless the variant says otherwise. Command errors
/// have the same text as on the server.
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
    /// The key holds the wrong type of value for the command.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The value or the argument is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The value or the argument is not a floating point number.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The result would overflow a 64-bit integer.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// An index or an argument is out of range.
    #[error("ERR index out of range")]
    OutOfRange,
    /// The command needs the key to exist.
    #[error("ERR no such key")]
    NoSuchKey,
    /// The store has reached its `maxmemory`, and cannot evict enough keys.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The store is a replica, and accepts changes only from its primary.
    #[error("READONLY You can't write against a read only replica.")]
    ReadOnly,
    /// Another member writes these keys: see [`Config::with_scopes`](crate::Config::with_scopes).
    #[error("MISDIRECTED writer is {writer}")]
    Misdirected {
        /// The `host:port` at which that member accepts writes, from the peer list.
        writer: String,
    },
    /// The keys' prefix (scope) is being moved to another member, or currently has no writer with a lease and
    /// enough followers. A replica also gives this error before its first sync. Try again later.
    #[error("{0}")]
    Unavailable(String),
    /// The write was applied locally, but the store lost its lease or its followers before confirming it. The
    /// write may be lost if another member takes over.
    #[error("the write is not confirmed: {0}")]
    Unconfirmed(&'static str),
    /// Any other command error, with the text that a server would send.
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
    /// The log cannot be written, and writes are refused until the disk recovers. A write that gets this
    /// error while waiting to become durable has been applied, and is logged once the disk works again. Until
    /// then, under `AppendFsync::Always`, reads that could see that write fail too.
    #[error("MISCONF the log cannot be written: {0}")]
    NotDurable(String),
    /// The data directory cannot be opened. The text describes the problem and the remedy.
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
    /// A system call failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The store was shut down.
    #[error("the store is closed")]
    Closed,
    /// A bug in kevy may have corrupted some keys, and they are no longer served. A persistent store can be reopened to recover them.
    #[error("an internal error may have corrupted these keys; reopen the store and report the bug")]
    Broken,
}

impl KevyError {
    /// Converts the text of an error reply to the matching variant.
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
