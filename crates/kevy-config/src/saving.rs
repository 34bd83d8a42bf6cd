//! `dbfilename` and `stop-writes-on-bgsave-error`. They are kept beside [`Settings`](super::Settings), where a new field would break
//! programs' struct literals.

use super::kind::Invalid;
use super::live::failed;
use kevy_proto::resp::ErrorReply;

/// The setting, and its key in `[persistence]`.
pub const FILE_NAME: &str = "dbfilename";
pub const DEFAULT_FILE: &str = "dump.rdb";
pub const STOP_WRITES_NAME: &str = "stop-writes-on-bgsave-error";
/// Its key in `[persistence]`.
pub(super) const STOP_WRITES_KEY: &str = "stop_writes_on_bgsave_error";

pub(super) fn parse_switch(value: &[u8]) -> Option<bool> {
    let is = |word: &[u8]| value.eq_ignore_ascii_case(word);
    (is(b"yes") || is(b"no")).then(|| is(b"yes"))
}

/// Takes `stop-writes-on-bgsave-error` out of the arguments of a `CONFIG SET`; its value, if it was there.
pub fn extract(arguments: &mut Vec<&[u8]>) -> Result<Option<bool>, ErrorReply> {
    let find = |arguments: &[&[u8]], name: &str| {
        let mut pairs = arguments.chunks_exact(2);
        pairs.position(|pair| pair[0].eq_ignore_ascii_case(name.as_bytes()))
    };
    if find(arguments, FILE_NAME).is_some() {
        return Err(failed(FILE_NAME, "can't set protected config"));
    }
    let Some(pair) = find(arguments, STOP_WRITES_NAME) else {
        return Ok(None);
    };
    let value = parse_switch(arguments[2 * pair + 1]);
    arguments.drain(2 * pair..2 * pair + 2);
    match value {
        _ if find(arguments, STOP_WRITES_NAME).is_some() => {
            Err(failed(STOP_WRITES_NAME, "duplicate parameter"))
        }
        Some(_) => Ok(value),
        None => Err(failed(STOP_WRITES_NAME, &Invalid::NotASwitch.to_string())),
    }
}
