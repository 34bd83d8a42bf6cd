//! What a running script asks of the server: `redis.call` and its kin.

use super::conversion::{general, value_of_reply};
use super::raised::{Raised, error_table, raised};
use bytes::BytesMut;
use kevy_proto::resp::{Args, RequestBuffer, RespVersion};
use mlua::{Lua, MultiValue, Value};
use std::time::Duration;

/// Room for most requests and replies of scripts.
const USUAL_BYTES: usize = 256;
/// From here on a number shows an exponent.
const LARGEST_PLAIN: u64 = 100_000_000_000_000_000;

/// The server, as a running script sees it.
pub trait Host {
    /// Carries out a command, and appends its reply, which may be an error.
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut);

    /// Whether `args` name a command, whatever their number.
    fn has_command(&mut self, args: Args<'_>) -> bool;

    /// The script is slow, and has run for `elapsed`. Returns whether it is to be killed.
    fn attend(&mut self, elapsed: Duration) -> bool;
}

/// `redis.call`.
pub(crate) fn call(
    host: &mut impl Host,
    lua: &Lua,
    values: &MultiValue,
    version: RespVersion,
) -> mlua::Result<Value> {
    let reply = reply_to(host, values, version)?;
    match error_text(&reply) {
        Some(text) => Err(mlua::Error::external(Raised::Reply {
            text: text.to_vec(),
            is_counted: true,
        })),
        None => value_of_reply(lua, &reply),
    }
}

/// `redis.pcall`.
pub(crate) fn pcall(
    host: &mut impl Host,
    lua: &Lua,
    values: &MultiValue,
    version: RespVersion,
) -> mlua::Result<Value> {
    match reply_to(host, values, version) {
        Ok(reply) => value_of_reply(lua, &reply),
        Err(error) => match raised(&error) {
            Some(Raised::Reply { text, is_counted }) => {
                error_table(lua, text, *is_counted).map(Value::Table)
            }
            Some(Raised::Text(_)) | None => Err(error),
        },
    }
}

/// `redis.acl_check_cmd`: everybody may do everything there is.
pub(crate) fn check(host: &mut impl Host, values: &MultiValue) -> mlua::Result<bool> {
    let is_known = host.has_command(request_of(values)?.args());
    is_known
        .then_some(true)
        .ok_or_else(|| Raised::reply("ERR Invalid command passed to redis.acl_check_cmd()"))
}

fn reply_to(
    host: &mut impl Host,
    values: &MultiValue,
    version: RespVersion,
) -> mlua::Result<BytesMut> {
    let request = request_of(values)?;
    let mut reply = BytesMut::with_capacity(USUAL_BYTES);
    host.call(request.args(), version, &mut reply);
    Ok(reply)
}

/// The text of an encoded error.
fn error_text(reply: &[u8]) -> Option<&[u8]> {
    let text = reply.strip_prefix(b"-")?;
    Some(text.strip_suffix(b"\r\n").unwrap_or(text))
}

/// The request that a script's arguments make.
fn request_of(values: &MultiValue) -> mlua::Result<RequestBuffer> {
    if values.is_empty() {
        return Err(Raised::reply(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    let mut request = RequestBuffer::with_capacity(values.len(), USUAL_BYTES);
    for value in values {
        match value {
            Value::String(text) => request.push(&text.as_bytes()),
            Value::Integer(number) if number.unsigned_abs() < LARGEST_PLAIN => {
                request.push(itoa::Buffer::new().format(*number).as_bytes());
            }
            Value::Integer(number) => request.push(general(*number as f64, 17).as_bytes()),
            Value::Number(number) => request.push(general(*number, 17).as_bytes()),
            _ => {
                return Err(Raised::reply(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
    }
    Ok(request)
}
