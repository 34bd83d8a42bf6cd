//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`: libraries in Redis 7's RDB encoding, with the footer of `DUMP`.

use kevy_engine::rdb::{Reader, payload, put_string};
use kevy_proto::resp::ErrorReply;

/// The RDB opcode of a function library.
const LIBRARY: u8 = 245;
/// The RDB version that introduced function libraries.
const VERSION: u16 = 10;

/// Encodes library sources as a payload.
pub(super) fn encode<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for code in codes {
        bytes.push(LIBRARY);
        put_string(&mut bytes, code);
    }
    payload::seal(bytes, VERSION)
}

/// The code of each library in a payload.
///
/// # Errors
/// The payload is corrupt, or holds something other than libraries.
pub(super) fn decode(bytes: &[u8]) -> Result<Vec<Vec<u8>>, ErrorReply> {
    let mut reader = Reader::new(payload::open(bytes)?);
    let mut codes = Vec::new();
    while let Some(kind) = reader.byte() {
        if kind != LIBRARY {
            return Err(ErrorReply::text("ERR given type is not a function"));
        }
        let code = reader.string();
        let code = code.ok_or(ErrorReply::text("ERR Failed loading library data"))?;
        codes.push(code.into_owned());
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_round_trip_through_a_function_dump_payload() {
        let codes = [&b"#!lua name=a\nx"[..], b"#!lua name=b\ny"];
        let payload = encode(codes.into_iter());
        assert_eq!(decode(&payload).unwrap(), codes);
        assert_eq!(
            encode(std::iter::empty()),
            b"\n\x00]\x9b\\@\x0f\x7f\xa2\xda"
        );
        for at in 0..payload.len() {
            assert!(decode(&payload[..at]).is_err());
        }
    }
}
