//! Headers: the lines that announce how many arguments or elements follow (`*3`), or how many bytes (`$16`).

use super::ProtocolError;

/// The longest header that is accepted without checking [`super::Limits::header_bytes`]: the type byte and ten digits.
pub(super) const USUAL_HEADER_BYTES: usize = 1 + USUAL_DIGITS;
const USUAL_DIGITS: usize = 10;
/// The length of a header's CRLF. Redis checks only the CR.
pub(super) const LINE_END_BYTES: usize = 2;

#[derive(Clone, Copy)]
pub(super) enum HeaderKind {
    Count,
    Bulk,
}

impl HeaderKind {
    pub(super) fn byte(self) -> u8 {
        match self {
            Self::Count => b'*',
            Self::Bulk => b'$',
        }
    }

    pub(super) fn invalid(self) -> ProtocolError {
        match self {
            Self::Count => ProtocolError::InvalidMultibulkLength,
            Self::Bulk => ProtocolError::InvalidBulkLength,
        }
    }

    pub(super) fn too_long(self) -> ProtocolError {
        match self {
            Self::Count => ProtocolError::TooBigMultibulkCount,
            Self::Bulk => ProtocolError::TooBigBulkCount,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) number: usize,
    /// Bytes of the header with its line end.
    pub(super) length_bytes: usize,
}

/// The fast path for a complete header with a short, non-negative number. `None` leaves the header to the slow path.
#[inline]
pub(super) fn usual_header(line: &[u8], kind: u8) -> Option<Header> {
    // Almost every header has one or two digits, so match those cases without a loop.
    let (number, length_bytes) = match *line {
        [first, digit @ b'0'..=b'9', b'\r', _, ..] if first == kind => {
            (usize::from(digit - b'0'), 4)
        }
        [first, tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] if first == kind => {
            (usize::from(tens - b'0') * 10 + usize::from(ones - b'0'), 5)
        }
        [first, ref digits @ ..] if first == kind => {
            let (number, length) = unsigned(digits)?;
            // The header is the type byte, the digits and a line end, whose second byte is not checked.
            let length_bytes = 1 + length + LINE_END_BYTES;
            (length_bytes <= line.len()).then_some((number, length_bytes))?
        }
        _ => return None,
    };
    Some(Header {
        number,
        length_bytes,
    })
}

/// Parses up to ten digits followed by CR. Returns the number and the count of digits.
fn unsigned(digits: &[u8]) -> Option<(usize, usize)> {
    let mut number = 0_usize;
    for (at, byte) in digits.iter().enumerate().take(USUAL_DIGITS + 1) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return (*byte == b'\r' && at > 0).then_some((number, at));
        }
        // Leading zeros are wrong.
        if at > 0 && number == 0 {
            return None;
        }
        number = number * 10 + usize::from(digit);
    }
    None
}
