//! Errors that functions of the host raise in scripts.

use mlua::{Error, Lua, Table, Value};
use std::fmt;

/// An error of a function of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Raised {
    /// As a library of Lua says it: a text.
    Text(Vec<u8>),
    /// As a reply of the server: with its code, and for scripts a table.
    Reply {
        /// Code and text.
        text: Vec<u8>,
        /// Statistics know it already.
        is_counted: bool,
    },
}

impl Raised {
    /// An error of a reply that nobody has counted yet.
    pub(crate) fn reply(text: impl Into<Vec<u8>>) -> Error {
        Error::external(Self::Reply {
            text: text.into(),
            is_counted: false,
        })
    }

    /// A text with the place of the function that called the host's, as `luaL_error` gives it.
    pub(crate) fn located(lua: &Lua, text: impl AsRef<[u8]>) -> Error {
        let place = lua.inspect_stack(1, |debug| {
            let line = debug.current_line().filter(|line| *line > 0)?;
            let source = debug.source().short_src?.into_owned();
            Some(format!("{source}:{line}: "))
        });
        let mut located = place.flatten().unwrap_or_default().into_bytes();
        located.extend_from_slice(text.as_ref());
        Error::external(Self::Text(located))
    }

    /// An argument of a function of a library is not what it takes.
    pub(crate) fn argument(lua: &Lua, number: usize, function: &str, fault: &str) -> Error {
        let text = format!("bad argument #{number} to '{function}' ({fault})");
        Self::located(lua, text)
    }
}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Text(text) | Self::Reply { text, .. }) = self;
        f.write_str(&String::from_utf8_lossy(text))
    }
}

impl std::error::Error for Raised {}

/// The name of a value's type as Lua's own messages say it.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::Error(_) => "userdata",
        value => value.type_name(),
    }
}

/// What a function of the host raised, if that is what an error is.
pub(crate) fn raised(error: &Error) -> Option<&Raised> {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => raised(cause),
        other => other.downcast_ref::<Raised>(),
    }
}

/// What scripts see of an error of the host: a table for a reply, else a text.
pub(crate) fn fault_value(lua: &Lua, error: &Error) -> mlua::Result<Value> {
    match raised(error) {
        Some(Raised::Reply { text, is_counted }) => {
            error_table(lua, text, *is_counted).map(Value::Table)
        }
        Some(Raised::Text(text)) => lua.create_string(text).map(Value::String),
        None => lua.create_string(first_line(error)).map(Value::String),
    }
}

/// An error as scripts have it.
pub(crate) fn error_table(lua: &Lua, text: &[u8], is_counted: bool) -> mlua::Result<Table> {
    let table = lua.create_table_with_capacity(0, 2)?;
    table.raw_set("err", lua.create_string(text)?)?;
    if is_counted {
        table.raw_set("ignore_error_stats_update", true)?;
    }
    Ok(table)
}

/// The message of an error of Lua itself, without the traceback that may follow it.
pub(crate) fn first_line(error: &Error) -> String {
    let text = match error {
        Error::CallbackError { cause, .. } => return first_line(cause),
        Error::RuntimeError(text) | Error::MemoryError(text) => text.clone(),
        other => other.to_string(),
    };
    text.split("\nstack traceback:")
        .next()
        .unwrap_or_default()
        .to_owned()
}
