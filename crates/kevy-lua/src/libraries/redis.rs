//! `redis`: the table through which scripts reach the server.

use super::sha1_digits;
use crate::call::{self, Context};
use crate::conversion::wrapped;
use crate::ffi::{Callback, Slot, Stack};
use crate::functions::register;
use crate::raised::{Raised, check_size, push_error};
use crate::value::Value;
use kevy_proto::REDIS_VERSION;
use kevy_proto::resp::RespVersion;

const FUNCTIONS: &[(&str, Callback)] = &[
    ("call", call::call),
    ("pcall", call::pcall),
    ("acl_check_cmd", call::check),
    ("log", log),
    ("setresp", setresp),
    ("sha1hex", sha1hex),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("set_repl", set_repl),
    ("replicate_commands", |stack, _| {
        stack.result(Value::Boolean(true))
    }),
    // There is no debugger, so the debugging functions do nothing.
    ("breakpoint", |stack, _| stack.result(Value::Boolean(false))),
    ("debug", |_, _| Ok(0)),
];

const REPLICATION_FLAGS: [(&str, f64); 5] = [
    ("REPL_NONE", 0.0),
    ("REPL_AOF", 1.0),
    ("REPL_SLAVE", 2.0),
    ("REPL_REPLICA", 2.0),
    ("REPL_ALL", 3.0),
];

const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

/// Pushes the `redis` table that running scripts and functions see.
pub(super) fn push(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    let table = push_with_constants(stack, FUNCTIONS)?;
    for (name, flags) in REPLICATION_FLAGS {
        stack.set_field(table, name, Value::Number(flags))?;
    }
    Ok(table)
}

/// Pushes the restricted `redis` table that a library sees during `FUNCTION LOAD`.
pub(crate) fn push_while_loading(stack: &mut Stack<'_>) -> Result<Slot, Raised> {
    push_with_constants(stack, &[("log", log), ("register_function", register)])
}

fn push_with_constants(
    stack: &mut Stack<'_>,
    functions: &[(&str, Callback)],
) -> Result<Slot, Raised> {
    let version = REDIS_VERSION.split('.').fold(0, |number, part| {
        number << 8 | part.parse::<u32>().unwrap_or_default()
    });
    let constants = [
        ("LOG_DEBUG", Value::Number(0.0)),
        ("LOG_VERBOSE", Value::Number(1.0)),
        ("LOG_NOTICE", Value::Number(2.0)),
        ("LOG_WARNING", Value::Number(3.0)),
        ("REDIS_VERSION", Value::String(REDIS_VERSION.as_bytes())),
        ("REDIS_VERSION_NUM", Value::Number(version.into())),
    ];
    stack.push_library(functions, &constants)
}

fn setresp(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    if stack.arguments() != 1 {
        return Err(Raised::reply("ERR redis.setresp() requires one argument."));
    }
    context.run.version = match stack.number(1).map(|number| number as i64) {
        Some(2) => RespVersion::V2,
        Some(3) => RespVersion::V3,
        _ => return Err(Raised::reply("ERR RESP version must be 2 or 3.")),
    };
    Ok(0)
}

fn sha1hex(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    if stack.arguments() != 1 {
        return Err(Raised::reply("ERR wrong number of arguments"));
    }
    let text = stack.argument(1).text().unwrap_or_default();
    stack.result(Value::String(&sha1_digits(&text)))
}

fn error_reply(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let (1, Value::String(text)) = (stack.arguments(), stack.argument(1)) else {
        return push_error(stack, WRONG_ARGUMENTS, false).map(|_| 1);
    };
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let has_code = text.contains(&b' ');
    let code = if has_code { &b""[..] } else { b"ERR " };
    push_error(stack, &[code, text].concat(), false).map(|_| 1)
}

fn status_reply(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    let (1, Value::String(_)) = (stack.arguments(), stack.argument(1)) else {
        return push_error(stack, WRONG_ARGUMENTS, false).map(|_| 1);
    };
    wrapped(stack, "ok", |stack| stack.push_copy(1)).map(|_| 1)
}

/// `redis.set_repl`. It only validates its argument, since kevy always logs and replicates a script's writes.
fn set_repl(stack: &mut Stack<'_>, _: &mut Context<'_>) -> Result<i32, Raised> {
    if stack.arguments() != 1 {
        return Err(Raised::reply(
            "ERR redis.set_repl() requires two arguments.",
        ));
    }
    if !(0..=3).contains(&(stack.number(1).unwrap_or_default() as i64)) {
        return Err(Raised::reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    Ok(0)
}

/// Escapes control characters, with which a script could forge log lines or send terminal escape sequences.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

fn log(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    if stack.arguments() < 2 {
        return Err(Raised::reply(
            "ERR redis.log() requires two arguments or more.",
        ));
    }
    let Some(level) = stack.number(1) else {
        return Err(Raised::reply(
            "ERR First argument must be a number (log level).",
        ));
    };
    let pieces = (2..=stack.arguments()).filter_map(|slot| stack.argument(slot).text());
    let pieces: Vec<_> = pieces.collect();
    check_size(pieces.iter().map(|piece| piece.len()).sum())?;
    let text = pieces.join(&b' ');
    let text = printable(&String::from_utf8_lossy(&text));
    match level as i64 {
        0..=3 if context.host.as_ref().is_some_and(|host| host.is_dry_run()) => {}
        0 => tracing::debug!(target: "script", "{text}"),
        1 | 2 => tracing::info!(target: "script", "{text}"),
        3 => tracing::warn!(target: "script", "{text}"),
        _ => return Err(Raised::reply("ERR Invalid debug level.")),
    }
    Ok(0)
}
