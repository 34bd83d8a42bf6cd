//! Selects logged effects, in the same way for `kevy log` and `kevy undo`.

use super::change::{Change, Sent, keys_of, request_of};
use kevy_engine::glob;
use kevy_log::changes_libraries;
use kevy_proto::log::{changes_indexes, split_effect};
use std::collections::BTreeSet;
use std::ffi::OsString;

/// The flags that select effects.
#[derive(Debug, clap::Args)]
pub(super) struct Filter {
    /// Only the writes of clients whose name, library, address or host matches one of these patterns
    #[arg(long = "client", value_name = "PATTERN")]
    clients: Vec<OsString>,
    /// Only changes in these databases
    #[arg(long = "db", value_name = "NUMBER", value_delimiter = ',')]
    databases: Vec<u32>,
    /// Only changes of keys that match one of these patterns, as for KEYS, and those of whole databases
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
    /// Only these commands, as they were sent or as they are logged: DEL also stands for every other removal of a key, and SET for most changes of a string. 'expired' and 'evicted' stand for what the server has removed by itself
    #[arg(long = "command", value_name = "NAME", value_delimiter = ',')]
    commands: Vec<String>,
    /// Only these commands, as they were sent
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    sent: Vec<String>,
}

fn matches_any(patterns: &[OsString], text: &[u8]) -> bool {
    (patterns.iter()).any(|pattern| glob::matches(pattern.as_encoded_bytes(), text))
}

fn is_among(names: &[String], name: &[u8]) -> bool {
    (names.iter()).any(|other| other.as_bytes().eq_ignore_ascii_case(name))
}

impl Sent<'_> {
    /// Whether `names` has the command, its first word, or the transaction that it was part of.
    fn is_among(&self, names: &[String]) -> bool {
        let wrappers = ["multi", "exec"]
            .into_iter()
            .filter(|_| self.is_transaction);
        (self
            .command
            .split('|')
            .take(1)
            .chain([self.command])
            .chain(wrappers))
        .any(|name| is_among(names, name.as_bytes()))
    }
}

impl Filter {
    /// Whether the filter names keys or databases, which leaves out functions and indexes.
    pub(super) fn is_for_keys(&self) -> bool {
        !(self.patterns.is_empty() && self.databases.is_empty())
    }

    /// Whether the filter can select some effects of a unit, and leave others.
    pub(super) fn narrows(&self) -> bool {
        self.is_for_keys() || !self.commands.is_empty()
    }

    /// Warns if the filter needs to know who has sent what, and the log does not say that for `count` changes.
    pub(super) fn warn_of_anonymous(&self, count: u64) {
        if count > 0 && !(self.clients.is_empty() && self.sent.is_empty()) {
            eprintln!(
                "kevy: warning: the log does not name the clients of {count} changes in that range, so they are left out. An older release, an embedded store or a Redis has made them"
            );
        }
    }

    pub(super) fn matches(&self, key: &[u8]) -> bool {
        self.patterns.is_empty() || matches_any(&self.patterns, key)
    }

    pub(super) fn has_database(&self, database: u32) -> bool {
        self.databases.is_empty() || self.databases.contains(&database)
    }

    /// Whether `--command` has this name.
    pub(super) fn names(&self, name: &[u8]) -> bool {
        is_among(&self.commands, name)
    }

    /// Whether each of an entry's changes is selected. A command that moves a value between keys is selected whole.
    pub(super) fn select(&self, changes: &[Change<'_>]) -> Vec<bool> {
        let selected: Vec<_> = changes.iter().map(|it| self.selects(it)).collect();
        let moves: BTreeSet<_> = (changes.iter().zip(&selected))
            .filter(|(change, is_selected)| **is_selected && change.is_of_move())
            .map(|(change, _)| change.position.1)
            .collect();
        let is_moved =
            |change: &Change<'_>| change.is_of_move() && moves.contains(&change.position.1);
        (changes.iter().zip(selected))
            .map(|(change, is_selected)| is_selected || is_moved(change))
            .collect()
    }

    fn selects(&self, change: &Change<'_>) -> bool {
        let is_sent = |names| change.sent.is_some_and(|sent| sent.is_among(names));
        let mut names = change
            .cause
            .name()
            .map(str::as_bytes)
            .into_iter()
            .chain([request_of(change.effect).at(0)]);
        (self.commands.is_empty() || names.any(|name| self.names(name)) || is_sent(&self.commands))
            && (self.sent.is_empty() || is_sent(&self.sent))
            && self.selects_client(change)
            && self.selects_keys(change)
    }

    fn selects_client(&self, change: &Change<'_>) -> bool {
        self.clients.is_empty()
            || change
                .sent
                .and_then(|sent| sent.client)
                .is_some_and(|client| {
                    let address = str::from_utf8(client.address).unwrap_or_default();
                    let host = address
                        .rsplit_once(':')
                        .map_or("", |(host, _)| host.trim_matches(['[', ']']));
                    // An address or a library's name may contain brackets, which a pattern would take for a set of letters.
                    [client.name, client.library, client.address, host.as_bytes()]
                        .into_iter()
                        .any(|text| {
                            let is_literal =
                                || self.clients.iter().any(|it| it.as_encoded_bytes() == text);
                            !text.is_empty() && (is_literal() || matches_any(&self.clients, text))
                        })
                })
    }

    fn selects_keys(&self, change: &Change<'_>) -> bool {
        let (effect, request) = (change.effect, request_of(change.effect));
        if let Some((written, removed)) = keys_of(effect) {
            let mut places = removed.into_iter().chain([written]);
            return places.any(|(database, key)| self.has_database(database) && self.matches(key));
        }
        match request.at(0) {
            b"FLUSHDB" => self.has_database(split_effect(effect).0),
            b"SWAPDB" => (request.iter().skip(1).filter_map(super::change::database))
                .any(|it| self.has_database(it)),
            _ => !(self.is_for_keys() && (changes_libraries(effect) || changes_indexes(effect))),
        }
    }
}
