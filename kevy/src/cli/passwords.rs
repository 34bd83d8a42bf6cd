//! Removes the password of `--masterauth` from the command line, which every user of the machine can list.

#![expect(
    unsafe_code,
    reason = "the kernel shows the memory of the arguments, which no safe interface can change"
)]

use kevy_config::credentials::PASSWORD_NAMES;
use std::ffi::OsString;

// SAFETY: both glibc and musl define this variable as a `char *`, and set it before `main`.
unsafe extern "C" {
    /// The C library's pointer to the first argument.
    static program_invocation_name: *mut u8;
}

/// Overwrites the passwords among the process's arguments, which are `words`. Call it before any thread starts.
pub(super) fn hide(words: &[OsString]) {
    let words: Vec<_> = words.iter().map(|word| word.as_encoded_bytes()).collect();
    let (given, masked) = (words.join(&0), masked(&words).join(&0));
    if masked == given {
        return;
    }
    // SAFETY: the kernel stores the arguments one after another, each followed by a zero, in writable memory that lasts as long as the
    // process. `words` are copies of all of them. No other thread exists, and nothing else refers to that memory during this call.
    let stored = unsafe { std::slice::from_raw_parts_mut(program_invocation_name, given.len()) };
    // A loader that runs the program, such as `ld.so --argv0`, may have rearranged the arguments.
    if *stored == *given {
        stored.copy_from_slice(&masked);
    }
}

/// The words with asterisks in place of each password.
fn masked(words: &[&[u8]]) -> Vec<Vec<u8>> {
    let flags = PASSWORD_NAMES.map(|name| format!("--{name}").into_bytes());
    let mut masked: Vec<_> = words.iter().map(|word| word.to_vec()).collect();
    for (at, word) in words.iter().enumerate() {
        match flags.iter().find_map(|flag| word.strip_prefix(&flag[..])) {
            Some([]) if at + 1 < words.len() => masked[at + 1].fill(b'*'),
            Some([b'=' | b' ', password @ ..]) => {
                masked[at][word.len() - password.len()..].fill(b'*');
            }
            Some(_) | None => {}
        }
    }
    masked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_masked_in_every_form_of_its_flags() {
        let given =
            "kevy|--masterauth|abc|--primaryauth=de|--masterauth f|--masteruser|me|--masterauth";
        let words: Vec<_> = given.split('|').map(str::as_bytes).collect();
        assert_eq!(
            String::from_utf8(masked(&words).join(&b'|')).unwrap(),
            "kevy|--masterauth|***|--primaryauth=**|--masterauth *|--masteruser|me|--masterauth"
        );
    }
}
