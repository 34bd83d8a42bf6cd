//! A small file whose text can be changed durably with one sync. Replacing a file takes two, one for its content and one for its name.
//!
//! The file has four slots of equal size. Each version of the text is written to two of them, alternately to the first and third and to
//! the second and fourth. A crash during a write therefore leaves the previous version, and damage to one slot leaves the newest.
//!
//! ```text
//! kevy slot 1 size 4096 version 7 length 63
//! ...                   the text, of that length
//! crc32c 1b2c3d4e       of all lines before
//!                       spaces and a line end, up to the size
//! ```

use crate::sealed::{seal, unseal};
use alloc::format;
use alloc::string::String;

const TITLE: &str = "kevy slot 1";
const SLOTS: usize = 4;
/// Slots are multiples of this size, so that writing one never touches a disk sector of another. It is a part of the format, and
/// the same on every host: where pages are larger, a write can only repeat the unchanged sectors of other slots.
const SECTOR_BYTES: usize = 4096;
/// An upper bound on the length of a slot's first line.
const HEAD_BYTES: usize = 128;
const CHECKSUM_LINE_BYTES: usize = "crc32c 1b2c3d4e\n".len();

/// The geometry of a file, and the number of one version of its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    slot_bytes: usize,
    number: u64,
}

/// The largest size of a file whose text has at most `text_bytes`.
pub const fn most_bytes(text_bytes: usize) -> usize {
    SLOTS * slot_bytes_for(text_bytes)
}

/// The size of the slots of a new file, which leaves room for the text to double.
const fn slot_bytes_for(text_bytes: usize) -> usize {
    (HEAD_BYTES + 2 * text_bytes + CHECKSUM_LINE_BYTES).next_multiple_of(SECTOR_BYTES)
}

/// Returns the content of a new file that holds `text`.
///
/// # Panics
/// If `text` does not fit the slot that was sized for it.
pub fn create(text: &str) -> (Version, String) {
    let version = Version {
        slot_bytes: slot_bytes_for(text.len()),
        number: 0,
    };
    let slot = version.encode(text).expect("the slot is sized for it");
    (version, slot.repeat(SLOTS))
}

/// The newest intact text of `file`. Returns `None` if the file has no slots, or none that is intact.
pub fn newest(file: &[u8]) -> Option<(Version, &str)> {
    let slot_bytes = file.len() / SLOTS;
    if slot_bytes == 0 || !file.len().is_multiple_of(SLOTS) {
        return None;
    }
    let intact = file.chunks(slot_bytes).filter_map(decode);
    intact.max_by_key(|(version, _)| version.number)
}

/// The newest text of a file with slots, and the whole content of any other file.
pub fn content(file: &[u8]) -> &[u8] {
    newest(file).map_or(file, |(_, text)| text.as_bytes())
}

fn decode(slot: &[u8]) -> Option<(Version, &str)> {
    let head_bytes = 1 + (slot.iter().take(HEAD_BYTES)).position(|byte| *byte == b'\n')?;
    let head = core::str::from_utf8(&slot[..head_bytes - 1]).ok()?;
    let (size, rest) =
        (head.strip_prefix(TITLE)?.strip_prefix(" size ")?).split_once(" version ")?;
    let (number, length) = rest.split_once(" length ")?;
    let version = Version {
        slot_bytes: size.parse().ok()?,
        number: number.parse().ok()?,
    };
    let end = (head_bytes + CHECKSUM_LINE_BYTES).checked_add(length.parse().ok()?)?;
    let text = unseal(slot.get(..end)?, end)?.get(head_bytes..)?;
    // In a truncated file an older slot may be the only one left, so a slot of another size than recorded does not count.
    (version.slot_bytes == slot.len()).then_some((version, text))
}

impl Version {
    /// Returns the version after this one, the slot that holds `text`, and the offsets to write it to. Returns `None` if the text does
    /// not fit, so that the file must be [created](create) again.
    pub fn next(self, text: &str) -> Option<(Self, String, [u64; 2])> {
        let number = self.number.checked_add(1)?;
        let next = Self { number, ..self };
        let offsets = [0, 2].map(|slot| (slot + number % 2) * self.slot_bytes as u64);
        Some((next, next.encode(text)?, offsets))
    }

    fn encode(self, text: &str) -> Option<String> {
        let (Self { slot_bytes, number }, length) = (self, text.len());
        let slot = seal(&format!(
            "{TITLE} size {slot_bytes} version {number} length {length}\n{text}"
        ));
        let padding = slot_bytes.checked_sub(slot.len() + 1)?;
        Some(slot + &" ".repeat(padding) + "\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// Writes the next version to `file`, but only the first `kept` bytes of each copy.
    fn write(file: &mut [u8], text: &str, kept: [usize; 2]) {
        let (_, slot, offsets) = newest(file).unwrap().0.next(text).unwrap();
        for (offset, kept) in offsets.into_iter().zip(kept) {
            let kept = kept.min(slot.len());
            file[offset as usize..][..kept].copy_from_slice(&slot.as_bytes()[..kept]);
        }
    }

    fn file_with(texts: &[&str]) -> Vec<u8> {
        let mut file = create(texts[0]).1.into_bytes();
        for text in &texts[1..] {
            write(&mut file, text, [usize::MAX; 2]);
        }
        file
    }

    #[test]
    fn the_sample_files_in_format_1_give_their_newest_texts() {
        use crate::domain::State;
        use crate::election::Ballot;
        let ballot = Ballot::decode(include_bytes!("../../tests/data/slots-1/elect.meta"));
        let text = ballot.unwrap().encode();
        assert!(text.starts_with("kevy ballot 1\nepoch 1\nvote for n0\n"));
        let state = State::decode(include_bytes!("../../tests/data/slots-1/scopes.meta"));
        assert!(state.unwrap().encode().ends_with("crc32c 16a17bec\n"));
    }

    #[test]
    fn a_torn_write_leaves_the_previous_text_or_the_new_one() {
        for texts in [&["old\n"][..], &["a\n", "old\n"], &["a\n", "b\n", "old\n"]] {
            for first in 0..80 {
                for second in [0, 30, 80] {
                    let mut file = file_with(texts);
                    write(&mut file, "new\n", [first, second]);
                    let text = content(&file);
                    assert!(text == b"new\n" || (text == b"old\n" && second < 80));
                }
            }
        }
    }

    #[test]
    fn damage_to_one_slot_loses_nothing() {
        let whole = file_with(&["a\n", "b\n", "newest\n"]);
        for slot in 0..SLOTS {
            for at in 0..80 {
                let mut file = whole.clone();
                file[slot * SECTOR_BYTES + at] ^= 1;
                assert_eq!(content(&file), b"newest\n");
            }
        }
    }

    #[test]
    fn a_truncated_file_never_gives_an_older_text() {
        let file = file_with(&["old\n", "newest\n"]);
        assert!((0..file.len()).all(|length| newest(&file[..length]).is_none()));
    }

    #[test]
    fn a_text_that_outgrows_its_slot_needs_a_new_file() {
        let (version, file) = create("short\n");
        assert_eq!(file.len(), most_bytes(6));
        assert_eq!(version.next(&"x".repeat(SECTOR_BYTES)), None);
    }
}
