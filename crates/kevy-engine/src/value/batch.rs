//! Splits the commands that rebuild a collection, such as `RPUSH`, into batches of limited size.

use crate::Effects;
use alloc::vec::Vec;

/// The most elements of one request.
const MOST_ELEMENTS: usize = 128;
/// The room that is reserved at first, so that the request for a small collection takes one allocation.
const FEW_WORDS: usize = 32;
/// A request ends once its elements total this many bytes.
const ENOUGH_BYTES: usize = 64 * 1024;

/// Emits `command key element ...` as often as it takes for all of `elements`.
pub(crate) fn emit_in_batches<'a>(
    effects: &mut Effects,
    command: &[u8],
    key: &[u8],
    elements: impl Iterator<Item = &'a [u8]>,
) {
    let mut elements = elements.peekable();
    if !effects.wanted() {
        if elements.peek().is_some() {
            effects.emit(&[command, key]);
        }
        return;
    }
    let mut request = Vec::with_capacity(FEW_WORDS);
    request.extend([command, key]);
    let mut bytes = 0;
    for element in elements {
        request.push(element);
        bytes += element.len();
        if request.len() == MOST_ELEMENTS + 2 || bytes >= ENOUGH_BYTES {
            effects.emit(&request);
            request.truncate(2);
            bytes = 0;
        }
    }
    if request.len() > 2 {
        effects.emit(&request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_long_rpush_is_logged_as_several_commands_of_bounded_element_count_and_size() {
        let mut effects = Effects::on();
        let small = [&b"x"[..]; 300];
        let large = vec![b'x'; 40_000];
        emit_in_batches(&mut effects, b"RPUSH", b"k", small.into_iter());
        emit_in_batches(&mut effects, b"RPUSH", b"k", [&large[..]; 3].into_iter());
        emit_in_batches(&mut effects, b"RPUSH", b"k", [].into_iter());
        let sizes: Vec<usize> = effects.iter().map(|args| args.len() - 2).collect();
        assert_eq!(sizes, [128, 128, 44, 2, 1]);
    }
}
