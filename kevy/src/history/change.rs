//! Selects and prints logged effects, for `kevy log` and `kevy undo`.

use super::time::show;
use kevy_engine::glob;
use kevy_log::changes_libraries;
use kevy_log::history::{Cause, Logged};
use kevy_proto::log::{Scoped, changes_indexes, derived_request, key_of_effect, split_effect};
use kevy_proto::resp::Args;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::fmt::{self, Write};

/// The flags that select effects.
#[derive(Debug, clap::Args)]
pub(super) struct Filter {
    /// Only changes of keys that match one of these patterns, as for KEYS, and those of whole databases
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Only these commands, as they are logged: DEL stands for every removal of a key, and SET for most changes of a string. 'expired' and 'evicted' stand for what the server has removed by itself
    #[arg(long = "command", value_name = "NAME", value_delimiter = ',')]
    commands: Vec<String>,
}

impl Filter {
    pub(super) fn has_patterns(&self) -> bool {
        !self.patterns.is_empty()
    }

    pub(super) fn matches(&self, key: &[u8]) -> bool {
        let matches = |pattern: &OsString| glob::matches(pattern.as_encoded_bytes(), key);
        !self.has_patterns() || self.patterns.iter().any(matches)
    }

    /// Whether `--command` has this name.
    pub(super) fn names(&self, name: &[u8]) -> bool {
        (self.commands.iter()).any(|command| command.as_bytes().eq_ignore_ascii_case(name))
    }

    pub(super) fn selects(&self, effect: Args<'_>, cause: Cause) -> bool {
        let request = request_of(effect);
        let name = request.at(0);
        let has_key = match key_of_effect(effect) {
            Some(key) => self.matches(key) || (name == b"RENAME" && self.matches(request.at(2))),
            None => {
                !(self.has_patterns() && (changes_libraries(effect) || changes_indexes(effect)))
            }
        };
        let names_cause = cause
            .name()
            .is_some_and(|cause| self.names(cause.as_bytes()));
        has_key && (self.commands.is_empty() || self.names(name) || names_cause)
    }
}

/// The command of an effect, without its database, `SCOPED` or `DERIVE`.
pub(super) fn request_of(effect: Args<'_>) -> Args<'_> {
    let (_, words) = split_effect(effect);
    let scoped = Scoped::parse(effect).map(Scoped::request);
    scoped.or(derived_request(words)).unwrap_or(words)
}

/// An effect with its place in the log. It is displayed as a line of `kevy log`.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) time: u64,
    /// The position, after the name of its track in a backup.
    pub(super) position: (&'a str, u64),
    pub(super) effect: Args<'a>,
    pub(super) cause: Cause,
}

impl<'a> Change<'a> {
    /// Calls `visit` with each effect of an entry in a running server's log.
    pub(super) fn for_each(entry: Logged<'_>, mut visit: impl FnMut(Change<'_>)) {
        let (time, position) = (entry.time, ("", entry.position));
        entry.for_each_change(|effect, cause| {
            visit(Change {
                time,
                position,
                effect,
                cause,
            });
        });
    }

    fn parts(self) -> (Option<String>, u32, Args<'a>) {
        let (database, words) = split_effect(self.effect);
        let time = (self.time > 0).then(|| show(self.time));
        (time, database, derived_request(words).unwrap_or(words))
    }

    pub(super) fn to_json(self) -> String {
        let ((time, database, words), (track, position)) = (self.parts(), self.position);
        let (position, command): (_, Vec<_>) = (
            format!("{track}{position}"),
            words.iter().map(json_word).collect(),
        );
        let mut object =
            json!({"time": time, "position": position, "database": database, "command": command});
        if let Some(cause) = self.cause.name() {
            object["cause"] = cause.into();
        }
        // JSON allows control characters beyond ASCII's first 32, but a terminal would act on them.
        let mut text = String::new();
        for letter in object.to_string().chars() {
            if is_plain(letter) || matches!(letter, '"' | '\\' | '\'') {
                text.push(letter);
            } else {
                for unit in letter.encode_utf16(&mut [0; 2]) {
                    _ = write!(text, "\\u{unit:04x}");
                }
            }
        }
        text
    }
}

impl fmt::Display for Change<'_> {
    /// A precision, as in `{:.8}`, limits the number of words, and their lengths.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHORT_WORD_BYTES: usize = 100;
        let ((time, database, words), (track, position)) = (self.parts(), self.position);
        write!(
            f,
            "{} {track}{position} db{database}",
            time.as_deref().unwrap_or("-")
        )?;
        let (most_words, most_bytes) = f
            .precision()
            .map_or((usize::MAX, usize::MAX), |words| (words, SHORT_WORD_BYTES));
        for word in words.iter().take(most_words) {
            let more = if word.len() > most_bytes { "..." } else { "" };
            write!(f, " {}{more}", Word(&word[..word.len().min(most_bytes)]))?;
        }
        if words.len() > most_words {
            write!(f, " ...")?;
        }
        self.cause
            .name()
            .map_or(Ok(()), |cause| write!(f, " ({cause})"))
    }
}

/// Encodes a command argument for JSON: as a string, unless it is not UTF-8.
fn json_word(word: &[u8]) -> Value {
    let hex = || {
        word.iter()
            .flat_map(|byte| [byte >> 4, byte & 15])
            .filter_map(|digit| char::from_digit(digit.into(), 16))
            .collect::<String>()
    };
    str::from_utf8(word).map_or_else(|_| json!({"hex": hex()}), Value::from)
}

fn is_plain(letter: char) -> bool {
    letter.escape_debug().len() == 1
}

/// Displays an argument, quoted in `redis-cli` syntax if needed, so that it cannot inject line breaks or terminal escape sequences.
pub(super) struct Word<'a>(pub(super) &'a [u8]);

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Ok(text) = str::from_utf8(self.0)
            && !text.is_empty()
            && text.chars().all(|letter| letter != ' ' && is_plain(letter))
        {
            return f.write_str(text);
        }
        f.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for letter in chunk.valid().chars() {
                if is_plain(letter) || letter == '\'' {
                    f.write_char(letter)?;
                } else {
                    write!(f, "{}", letter.to_string().as_bytes().escape_ascii())?;
                }
            }
            write!(f, "{}", chunk.invalid().escape_ascii())?;
        }
        f.write_char('"')
    }
}
