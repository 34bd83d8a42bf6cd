//! Numbers as Redis reads them from arguments and values: stricter than most parsers.

pub use kevy_proto::number::parse_i64;
use kevy_proto::resp::ErrorReply;

/// An integer argument.
///
/// # Errors
/// [`ErrorReply::NotInteger`].
pub fn integer(text: &[u8]) -> Result<i64, ErrorReply> {
    parse_i64(text).ok_or(ErrorReply::NotInteger)
}

/// The index of one of `count` databases.
///
/// # Errors
/// As for [`database`].
pub fn database_below(text: &[u8], count: u32) -> Result<u32, ErrorReply> {
    match i32::try_from(integer(text)?) {
        Ok(index) => u32::try_from(index)
            .ok()
            .filter(|index| *index < count)
            .ok_or(ErrorReply::text("ERR DB index is out of range")),
        Err(_) => Err(ErrorReply::text(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        )),
    }
}

/// Parses a count whose sign has a meaning of its own, so that it must have an absolute value.
pub(crate) fn negatable(text: &[u8]) -> Result<i64, ErrorReply> {
    match integer(text)? {
        i64::MIN => Err(ErrorReply::text(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        count => Ok(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn integer_parsing_rejects_plus_signs_leading_zeros_spaces_and_overflow() {
        for number in [0, 1, -1, 10, i64::MAX, i64::MIN, i64::MIN + 1] {
            assert_eq!(parse_i64(number.to_string().as_bytes()), Some(number));
        }
        for text in [
            "",
            "-",
            "+1",
            "01",
            "-0",
            "-01",
            " 1",
            "1 ",
            "1.0",
            "0x1",
            "a",
            "9223372036854775808",
            "-9223372036854775809",
            "18446744073709551616",
            "99999999999999999999",
            "100000000000000000000",
            "1\n",
        ] {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text}");
        }
    }
}
