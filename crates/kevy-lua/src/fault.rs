//! Turns the errors of scripts into replies.

use super::call::Context;
use super::ffi::Stack;
use super::raised::{Raised, is_counted_error};
use super::value::{Frame, Value};
use kevy_proto::resp::ErrorReply;
use std::borrow::Cow;

/// Why a script failed.
pub(super) struct Fault {
    /// The error code followed by the message, such as `ERR syntax error`.
    pub(super) text: Vec<u8>,
    /// Whether the error statistics have already counted this error.
    pub(super) is_counted: bool,
}

impl Fault {
    /// Reads the error on top of the stack.
    pub(super) fn of_top(stack: &mut Stack<'_>) -> Self {
        let error = stack.top();
        let value = stack.get(error);
        if value != Value::Table {
            let text = value.text().unwrap_or(value.type_name().as_bytes().into());
            return Self::uncounted([b"ERR ", &text[..]].concat());
        }
        let text = stack.read_field(error, "err", |text| text.text().map(Cow::into_owned));
        Self {
            text: text
                .ok()
                .flatten()
                .unwrap_or_else(|| b"ERR unknown error".to_vec()),
            is_counted: is_counted_error(stack, error),
        }
    }

    pub(super) fn uncounted(text: impl Into<Vec<u8>>) -> Self {
        Self {
            text: text.into(),
            is_counted: false,
        }
    }

    /// Builds the error reply for the client. If the location is known, appends it along with the script's `name`.
    pub(super) fn reply(mut self, name: &str, place: Option<Frame>) -> ErrorReply {
        if let Some(Frame { source, line, .. }) = place {
            let line = format!(":{line}.");
            let place = [
                b" script: ",
                name.as_bytes(),
                b", on ",
                &source,
                line.as_bytes(),
            ];
            self.text.extend_from_slice(&place.concat());
        }
        ErrorReply::Quoting(self.text)
    }
}

impl From<Raised> for Fault {
    fn from(raised: Raised) -> Self {
        Self::uncounted(raised.into_reply_text())
    }
}

/// Returns the stack frame at `level` as an error's location, or its caller's frame if that function is not written in Lua.
pub(super) fn place(stack: &Stack<'_>, level: i32) -> Option<Frame> {
    let frame = stack.frame(level).filter(|frame| !frame.is_native);
    frame.or_else(|| stack.frame(level + 1))
}

/// The Lua error handler for scripts. It records where the error was raised, and returns the error unchanged.
pub(super) fn note_place(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    if context.run.limit.ended().is_none() {
        context.run.place = place(stack, 1);
    }
    Ok(1)
}
