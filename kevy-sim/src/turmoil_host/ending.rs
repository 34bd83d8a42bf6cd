//! Keeps a piece of a transaction's reply from looking like a whole reply.

use std::borrow::Cow;

/// It begins the reply to a transaction of one command.
const HEADER: [u8; 4] = *b"*1\r\n";

/// The last bytes that a connection has sent.
#[derive(Debug, Default)]
pub(super) struct Ending([u8; HEADER.len()]);

impl Ending {
    /// The next piece, behind the header of its array if that has gone with earlier ones.
    pub(super) fn join<'a>(&mut self, piece: &'a [u8]) -> Cow<'a, [u8]> {
        let is_element = self.0 == HEADER;
        for byte in &piece[piece.len().saturating_sub(HEADER.len())..] {
            self.0.rotate_left(1);
            self.0[HEADER.len() - 1] = *byte;
        }
        if is_element {
            [&HEADER, piece].concat().into()
        } else {
            piece.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_element_that_is_cut_from_its_header_gets_it() {
        let mut ending = Ending::default();
        let pieces = ["+QUEUED\r\n*", "1\r\n", ":1\r\n", ":2\r\n"];
        let shown = pieces.map(|piece| ending.join(piece.as_bytes()).into_owned());
        let expected = ["+QUEUED\r\n*", "1\r\n", "*1\r\n:1\r\n", ":2\r\n"];
        assert_eq!(shown, expected.map(str::as_bytes));
    }
}
