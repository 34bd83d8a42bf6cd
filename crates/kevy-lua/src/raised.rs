//! Errors that Rust callbacks raise in scripts.

use super::ffi::{MEMORY_BYTES, Slot, Stack};
use super::value::Value;

/// The field that marks an error table as already counted in the statistics.
const IS_COUNTED: &str = "ignore_error_stats_update";

/// An error that a Rust callback raises in the calling script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Raised {
    /// A message prefixed with the caller's location, as Lua's own libraries raise it.
    Text(Vec<u8>),
    /// A message without a location.
    Bare(&'static str),
    /// An invalid argument: its 1-based position, and the reason.
    Argument(Slot, String),
    /// A server error reply with its code, which scripts see as a table.
    Reply {
        /// The error code followed by the message, such as `ERR syntax error`.
        text: Vec<u8>,
        /// Whether the error statistics have already counted this error.
        is_counted: bool,
    },
    OutOfMemory,
}

impl Raised {
    /// Creates an error reply that the error statistics have not counted yet.
    #[cold]
    pub(crate) fn reply(text: impl Into<Vec<u8>>) -> Self {
        Self::Reply {
            text: text.into(),
            is_counted: false,
        }
    }

    #[cold]
    pub(crate) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::Text(text.into())
    }

    /// Pushes the error in the form that scripts see.
    #[cold]
    pub(crate) fn push(self, stack: &mut Stack<'_>) -> Result<Slot, Self> {
        let text = match self {
            Self::Text(text) => text,
            Self::Bare(text) => return stack.push(Value::String(text.as_bytes())),
            Self::Argument(number, fault) => {
                let frame = stack.frame(0);
                let number = number - Slot::from(frame.as_ref().is_some_and(|at| at.is_method));
                let name = frame.and_then(|frame| frame.name);
                let name = String::from_utf8_lossy(name.as_deref().unwrap_or(b"?"));
                format!("bad argument #{number} to '{name}' ({fault})").into_bytes()
            }
            Self::Reply { text, is_counted } => return push_error(stack, &text, is_counted),
            Self::OutOfMemory => return Err(self),
        };
        let caller = stack.frame(1).filter(|frame| frame.line > 0);
        let place = caller.map(|at| [at.short_source, format!(":{}: ", at.line).into()].concat());
        stack.push(Value::String(&[place.unwrap_or_default(), text].concat()))
    }

    /// Converts the error to the text of an error reply, for errors that go directly to the client instead of into a script.
    pub(crate) fn into_reply_text(self) -> Vec<u8> {
        let text = match &self {
            Self::Text(text) => text,
            Self::Bare(text) => text.as_bytes(),
            Self::Argument(_, text) => text.as_bytes(),
            Self::Reply { text, .. } => return text.clone(),
            Self::OutOfMemory => b"not enough memory",
        };
        [b"ERR ", text].concat()
    }
}

/// Applies Lua's memory limit to a buffer that Rust builds from a script's values. A small table can refer to
/// one large string many times, so the buffer could otherwise be far larger than the Lua heap.
#[inline]
pub(crate) fn check_size(bytes: usize) -> Result<(), Raised> {
    if bytes > MEMORY_BYTES {
        return Err(Raised::OutOfMemory);
    }
    Ok(())
}

/// Pushes an error reply as the table `{err = text}`.
pub(crate) fn push_error(
    stack: &mut Stack<'_>,
    text: &[u8],
    is_counted: bool,
) -> Result<Slot, Raised> {
    let table = stack.push(Value::Table)?;
    stack.set_field(table, "err", Value::String(text))?;
    if is_counted {
        stack.set_field(table, IS_COUNTED, Value::Boolean(true))?;
    }
    Ok(table)
}

/// Whether an error table of a script is already counted in the statistics.
pub(crate) fn is_counted_error(stack: &mut Stack<'_>, table: Slot) -> bool {
    stack.read_field(table, IS_COUNTED, |value| value == Value::Boolean(true)) == Ok(true)
}
