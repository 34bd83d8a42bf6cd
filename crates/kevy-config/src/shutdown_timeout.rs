//! `shutdown-timeout`. It is kept beside [`Settings`](super::Settings), where a new field would break programs' struct literals.

use super::live::failed;
use kevy_proto::resp::ErrorReply;

pub const NAME: &str = "shutdown-timeout";
/// Its key in `[server]`.
pub(super) const KEY: &str = "shutdown_timeout";
/// As in Redis.
pub const DEFAULT_SECONDS: u64 = 10;

/// Takes the setting out of the arguments of a `CONFIG SET`; its value, if it was there.
pub fn extract(arguments: &mut Vec<&[u8]>) -> Result<Option<u64>, ErrorReply> {
    let find = |arguments: &[&[u8]]| {
        arguments
            .chunks_exact(2)
            .position(|pair| pair[0].eq_ignore_ascii_case(NAME.as_bytes()))
    };
    let Some(pair) = find(arguments) else {
        return Ok(None);
    };
    let value = String::from_utf8_lossy(arguments[2 * pair + 1]).parse::<i64>();
    arguments.drain(2 * pair..2 * pair + 2);
    match value {
        _ if find(arguments).is_some() => Err(failed(NAME, "duplicate parameter")),
        Ok(seconds @ 0..=2_147_483_647) => Ok(Some(seconds as u64)),
        Ok(_) => Err(failed(
            NAME,
            "argument must be between 0 and 2147483647 inclusive",
        )),
        Err(_) => Err(failed(NAME, "argument couldn't be parsed into an integer")),
    }
}
