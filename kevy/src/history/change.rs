//! Reads and prints logged effects, for `kevy log` and `kevy undo`.

use super::time::show;
use crate::json::{self, is_plain};
use kevy_log::clients::KnownClients;
use kevy_log::history::{Cause, Changes};
use kevy_proto::log::units::ClientDetails;
use kevy_proto::log::{Scoped, derived_request, key_of_effect, split_effect};
use kevy_proto::resp::Args;
use serde_json::json;
use std::fmt::{self, Write};

/// How many clients a reader remembers at least. The log repeats the details of one that writes again after a while.
const REMEMBERED_CLIENTS: usize = 128 * 1024;
/// The commands that move a key, and those that move an element.
const KEY_MOVES: [&str; 3] = ["rename", "renamenx", "move"];
const ELEMENT_MOVES: [&str; 5] = ["lmove", "blmove", "rpoplpush", "brpoplpush", "smove"];

/// A key with its database.
pub(super) type Place<'a> = (u32, &'a [u8]);

pub(super) fn database(word: &[u8]) -> Option<u32> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// The key that an effect writes, and the key that it removes to do so. `None` if it names no key.
pub(super) fn keys_of(effect: Args<'_>) -> Option<(Place<'_>, Option<Place<'_>>)> {
    let (own, key, request) = (
        split_effect(effect).0,
        key_of_effect(effect)?,
        request_of(effect),
    );
    Some(match request.at(0) {
        b"RENAME" => ((own, request.at(2)), Some((own, key))),
        b"MOVE" => ((database(request.at(2))?, key), Some((own, key))),
        // A derived effect has the request as the client spelled it.
        name if name.eq_ignore_ascii_case(b"COPY") => {
            let option = (3..request.len()).rfind(|at| request.at(*at).eq_ignore_ascii_case(b"DB"));
            let other = option.and_then(|at| database(request.at(at + 1)));
            ((other.unwrap_or(own), key), None)
        }
        _ => ((own, key), None),
    })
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
    /// The position of its unit, after the name of its track in a backup.
    pub(super) position: (&'a str, u64),
    pub(super) effect: Args<'a>,
    pub(super) cause: Cause,
    /// It is `None` if the server has made the change by itself, or if the log does not say who has.
    pub(super) sent: Option<Sent<'a>>,
}

/// The command that has caused an effect.
#[derive(Clone, Copy)]
pub(super) struct Sent<'a> {
    pub(super) command: &'a str,
    pub(super) is_transaction: bool,
    /// It is `None` if the details were logged before the place where reading began.
    pub(super) client: Option<ClientDetails<'a>>,
}

/// The details of the clients that a log has named so far.
pub(super) struct Clients(KnownClients);

impl Clients {
    pub(super) fn new() -> Self {
        Self(KnownClients::new(REMEMBERED_CLIENTS))
    }

    /// Takes the next entry of the log, and returns its changes.
    pub(super) fn read<'a>(
        &'a mut self,
        time: u64,
        (track, first): (&'a str, u64),
        changes: &'a Changes<'a>,
    ) -> Vec<Change<'a>> {
        let server = changes.label().map_or(0, |label| label.server());
        if let Some(label) = changes.label() {
            self.0.note(&label);
        }
        let known = &self.0;
        let changes = changes.iter().map(|(effect, cause, unit)| {
            let is_sent = unit.run.client > 0 && cause.is_requested();
            let sent = is_sent.then(|| Sent {
                command: unit.run.command,
                is_transaction: unit.run.is_transaction,
                client: known.get((server, unit.run.client)),
            });
            Change {
                time,
                position: (track, first + unit.index),
                effect,
                cause,
                sent,
            }
        });
        changes.collect()
    }
}

impl<'a> Change<'a> {
    /// Whether the change comes from a command that moves a whole key.
    pub(super) fn moves_key(&self) -> bool {
        self.sent
            .is_some_and(|sent| KEY_MOVES.contains(&sent.command))
    }

    /// Whether its unit is one command that moves a key or an element.
    pub(super) fn is_of_move(&self) -> bool {
        self.sent.is_some_and(|sent| {
            !sent.is_transaction && (self.moves_key() || ELEMENT_MOVES.contains(&sent.command))
        })
    }

    /// Whether a client may have made the change, but the log does not say which.
    pub(super) fn is_anonymous(&self) -> bool {
        matches!(self.cause, Cause::Command | Cause::Restore)
            && self.sent.is_none_or(|sent| sent.client.is_none())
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
            words.iter().map(json::word).collect(),
        );
        let mut object =
            json!({"time": time, "position": position, "database": database, "command": command});
        if let Some(cause) = self.cause.name() {
            object["cause"] = cause.into();
        }
        if let Some(sent) = self.sent {
            object["sent"] = sent.command.to_ascii_uppercase().into();
            object["transaction"] = sent.is_transaction.into();
        }
        if let Some(client) = self.sent.and_then(|sent| sent.client) {
            object["client"] = json!({
                "address": json::word(client.address),
                "name": json::word(client.name),
                "library": json::word(client.library),
                "version": json::word(client.version),
            });
        }
        json::line(&object)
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
        if let Some(sent) = self.sent {
            let within = if sent.is_transaction { " in MULTI" } else { "" };
            write!(
                f,
                " ({}{within}",
                Word(sent.command.to_ascii_uppercase().as_bytes())
            )?;
            sent.client
                .map_or(Ok(()), |client| write!(f, " by {client}"))?;
            f.write_char(')')?;
        }
        self.cause
            .name()
            .map_or(Ok(()), |cause| write!(f, " ({cause})"))
    }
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
