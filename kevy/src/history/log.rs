//! `kevy log` prints the logged writes, one per line.

use super::source::Source;
use super::time::{parse_time, show};
use super::{Outcome, fail};
use kevy_engine::glob;
use kevy_log::history::Timeline;
use kevy_log::{at_once, changes_libraries};
use kevy_proto::log::{
    Requests, Scoped, changes_indexes, derived_request, is_label, key_of_effect, split_effect,
};
use kevy_proto::resp::Args;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// What to print.
#[derive(Debug, clap::Args)]
pub(crate) struct Log {
    /// A data directory, whose server may be running, or the directory of `kevy backup --follow`. It is only read
    dir: PathBuf,
    /// Only from this time on: RFC 3339, Unix seconds, or an age such as '10m ago'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// Only up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    /// Only changes of keys that match one of these patterns, as for KEYS, and those of whole databases
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Only these commands, as they are logged: DEL stands for every removal of a key, and SET for most changes of a string
    #[arg(long = "command", value_name = "NAME", value_delimiter = ',')]
    commands: Vec<String>,
    /// Print one JSON object on each line
    #[arg(long)]
    json: bool,
}

impl Log {
    pub(crate) fn run(&self) -> ExitCode {
        match self.print() {
            Ok(is_whole) => ExitCode::from(u8::from(!is_whole)),
            Err(error)
                if error
                    .downcast_ref::<io::Error>()
                    .is_some_and(|error| error.kind() == ErrorKind::BrokenPipe) =>
            {
                ExitCode::SUCCESS
            }
            Err(error) => fail(&*error),
        }
    }

    /// Prints the matching writes. Returns whether all files could be read.
    fn print(&self) -> Outcome<bool> {
        let (mut out, mut is_whole) = (BufWriter::new(io::stdout().lock()), true);
        let times = self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX);
        let mut has_found = false;
        for mut source in Source::open_all(&self.dir)? {
            if (1..*times.start()).contains(&source.bounds().1) {
                continue;
            }
            let mut written = Ok(());
            let mut visit = |time, position, requests: &Requests<'_>| {
                if times.contains(&time) {
                    requests.for_each(|effect| {
                        if written.is_ok() && self.selects(effect) {
                            has_found = true;
                            written = self.write(
                                &mut out,
                                time,
                                &format!("{}{position}", source.prefix),
                                effect,
                            );
                        }
                    });
                }
                written.is_ok()
            };
            let timeline = at_once(Timeline::scan(
                &mut source.files,
                &source.listing,
                None,
                Some(&mut visit),
            ));
            written.and_then(|()| out.flush())?;
            source.warn_of_faults(&timeline);
            is_whole &= timeline.faults.is_empty();
        }
        if !has_found {
            eprintln!(
                "kevy: no change in the history matches. Commands are logged by their effect, such as INCR as SET"
            );
        }
        Ok(is_whole)
    }

    fn selects(&self, effect: Args<'_>) -> bool {
        let (_, words) = split_effect(effect);
        let name = Scoped::parse(effect)
            .map(Scoped::request)
            .or(derived_request(words))
            .unwrap_or(words)
            .at(0);
        let matches = |key| {
            self.patterns
                .iter()
                .any(|pattern| glob::matches(pattern.as_encoded_bytes(), key))
        };
        let has_key = || {
            key_of_effect(effect).map_or(
                !(changes_libraries(effect) || changes_indexes(effect)),
                |key| matches(key) || (name == b"RENAME" && matches(words.at(2))),
            )
        };
        !is_label(effect)
            && (self.commands.is_empty()
                || self
                    .commands
                    .iter()
                    .any(|command| command.as_bytes().eq_ignore_ascii_case(name)))
            && (self.patterns.is_empty() || has_key())
    }

    fn write(
        &self,
        out: &mut impl Write,
        time: u64,
        position: &str,
        effect: Args<'_>,
    ) -> io::Result<()> {
        let ((database, words), time) = (split_effect(effect), (time > 0).then(|| show(time)));
        let words = derived_request(words).unwrap_or(words);
        if self.json {
            let command: Vec<_> = words.iter().map(json_word).collect();
            return writeln!(
                out,
                "{}",
                json!({"time": time, "position": position, "database": database, "command": command})
            );
        }
        write!(
            out,
            "{} {position} db{database}",
            time.as_deref().unwrap_or("-")
        )?;
        words.iter().try_for_each(|word| write_word(out, word))?;
        writeln!(out)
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

/// Writes an argument, quoted in `redis-cli` syntax if needed, so that it cannot inject line breaks or terminal escape sequences.
fn write_word(out: &mut impl Write, word: &[u8]) -> io::Result<()> {
    let is_plain = |letter: char| letter.escape_debug().len() == 1;
    if let Ok(text) = str::from_utf8(word)
        && !text.is_empty()
        && text.chars().all(|letter| letter != ' ' && is_plain(letter))
    {
        return write!(out, " {text}");
    }
    write!(out, " \"")?;
    for chunk in word.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if is_plain(letter) || letter == '\'' {
                write!(out, "{letter}")?;
            } else {
                write!(out, "{}", letter.to_string().as_bytes().escape_ascii())?;
            }
        }
        write!(out, "{}", chunk.invalid().escape_ascii())?;
    }
    write!(out, "\"")
}
