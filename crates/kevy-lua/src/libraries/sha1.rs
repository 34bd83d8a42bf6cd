//! SHA-1, by which scripts are named.

use sha1::{Digest, Sha1};

/// The digest of `bytes` in lower-case hexadecimal digits.
pub fn sha1_digits(bytes: &[u8]) -> [u8; 40] {
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    let mut digits = [0; 40];
    for (pair, byte) in digits.chunks_exact_mut(2).zip(Sha1::digest(bytes)) {
        pair.copy_from_slice(&[digit(byte >> 4), digit(byte & 15)]);
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sha1_hex(bytes: &[u8]) -> String {
        sha1_digits(bytes).into_iter().map(char::from).collect()
    }

    #[test]
    fn sha1_digests_match_known_test_vectors() {
        for (text, digest) in [
            ("", "da39a3ee5e6b4b0d3255bfef95601890afd80709"),
            ("abc", "a9993e364706816aba3e25717850c26c9cd0d89d"),
            ("return 1", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"),
        ] {
            assert_eq!(sha1_hex(text.as_bytes()), digest);
        }
        // Lengths around the padding's block boundary.
        assert_eq!(
            sha1_hex(&[b'a'; 64]),
            "0098ba824b5c16427bd7a1122a5a442a25ec644d"
        );
        assert_eq!(
            sha1_hex(&[b'a'; 55]),
            "c1c8bbdc22796e28c0e15163d20899b65621d65a"
        );
    }
}
