//! Turns the errors of scripts into replies.

use super::raised::{Raised, first_line, raised};
use super::sandbox::Vm;
use kevy_proto::resp::ErrorReply;
use mlua::{Table, Value};

/// Why a script failed.
pub(super) struct Fault {
    /// Code and text.
    pub(super) text: Vec<u8>,
    /// Where, as Lua names the place.
    place: Option<(Vec<u8>, i64)>,
    /// Statistics know it already.
    pub(super) is_counted: bool,
}

impl Fault {
    /// What `handle` in `sandbox.lua` made of an error, or what Lua says where it had no memory to call it.
    pub(super) fn new(vm: &Vm, handled: &Value) -> Self {
        let Value::Table(parts) = handled else {
            return Self::of_value(vm, handled, None);
        };
        let value = parts.raw_get(1).unwrap_or(Value::Nil);
        let source = match parts.raw_get(2) {
            Ok(Value::String(source)) => Some(source.as_bytes().to_vec()),
            _ => None,
        };
        let line = match parts.raw_get(3) {
            Ok(Value::Integer(line)) => line,
            Ok(Value::Number(line)) => line as i64,
            _ => -1,
        };
        Self::of_value(vm, &value, source.map(|source| (source, line)))
    }

    pub(super) fn of_error(error: &mlua::Error) -> Self {
        Self {
            text: format!("ERR {}", first_line(error)).into_bytes(),
            place: None,
            is_counted: false,
        }
    }

    fn of_value(vm: &Vm, value: &Value, place: Option<(Vec<u8>, i64)>) -> Self {
        let mut is_counted = false;
        let text = match value {
            Value::Error(error) => match raised(error) {
                Some(Raised::Reply {
                    text,
                    is_counted: known,
                }) => {
                    is_counted = *known;
                    text.clone()
                }
                Some(Raised::Text(text)) => [b"ERR ", &text[..]].concat(),
                None => format!("ERR {}", first_line(error)).into_bytes(),
            },
            Value::Table(table) => {
                is_counted = is_counted_error(table);
                let text = table.raw_get("err").unwrap_or(Value::Nil);
                let text = vm.lua.coerce_string(text).ok().flatten();
                text.map_or_else(
                    || b"ERR unknown error".to_vec(),
                    |text| text.as_bytes().to_vec(),
                )
            }
            other => {
                let text = vm.lua.coerce_string(other.clone()).ok().flatten();
                match text {
                    Some(text) => [b"ERR ", &text.as_bytes()[..]].concat(),
                    None => format!("ERR {}", other.type_name()).into_bytes(),
                }
            }
        };
        Self {
            text,
            place,
            is_counted,
        }
    }

    /// What the client is told that ran `name`.
    pub(super) fn reply(mut self, name: &str) -> ErrorReply {
        if let Some((source, line)) = self.place {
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

/// Whether statistics know an error that a script has as a table.
pub(super) fn is_counted_error(table: &Table) -> bool {
    matches!(
        table.raw_get("ignore_error_stats_update"),
        Ok(Value::Boolean(true))
    )
}

/// What a client is told of code that does not compile.
pub(super) fn compile_error(before: &str, error: &mlua::Error) -> ErrorReply {
    let text = match error {
        mlua::Error::SyntaxError { message, .. } => message.clone(),
        other => first_line(other),
    };
    ErrorReply::quoting(before, text.as_bytes(), "")
}
