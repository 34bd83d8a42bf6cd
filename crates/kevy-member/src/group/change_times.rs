//! Decides between the members' versions of a function library or a search definition. For each name the last change wins.

use bytes::Bytes;
use kevy_proto::domain::{ChangeTime, NamedChange};
use std::collections::BTreeMap;

/// How many deletions of libraries or search definitions are remembered, so that a member that was down learns of them when it returns.
const MAX_DELETED: usize = 4096;

/// The source code of each function library, or the command that creates each search definition, by name.
pub(super) type Texts = BTreeMap<String, Bytes>;

/// When each name was last set or deleted on any member, in Unix microseconds.
#[derive(Debug, Default)]
pub struct ChangeTimes(BTreeMap<String, u64>);

impl ChangeTimes {
    /// Whether no change is recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the time of a change. It is always later than the previous one, even if the clocks disagree.
    pub fn note(&mut self, texts: &Texts, name: &str, at: u64) {
        let after = self
            .0
            .get(name)
            .map_or(0, |before| before.saturating_add(1));
        self.0.insert(name.into(), at.max(after));
        if self.0.len() > texts.len() + MAX_DELETED {
            let deleted = self.0.iter().filter(|(name, _)| !texts.contains_key(*name));
            let oldest = deleted
                .min_by_key(|(_, at)| **at)
                .map(|(name, _)| name.clone());
            self.0.remove(&oldest.unwrap_or_default());
        }
    }

    /// Recalls the `stored` times after a restart, for the names that have not changed since.
    pub fn restore<'a>(&mut self, texts: &Texts, stored: impl Iterator<Item = &'a ChangeTime>) {
        for time in stored {
            let now = ChangeTime::of(&self.last_change(texts, &time.name));
            // The file is written after the log is synced, so another text is a later one. A text that is missing may have been lost
            // with the data, and must not count as deleted.
            let at = match now.checksum {
                checksum if checksum == time.checksum => time.at,
                Some(_) => time.at.saturating_add(1),
                None => continue,
            };
            self.0.entry(now.name).or_insert(at);
        }
    }

    fn last_change(&self, texts: &Texts, name: &str) -> NamedChange {
        NamedChange {
            name: name.into(),
            at: self.0.get(name).copied().unwrap_or(0),
            code: texts.get(name).cloned(),
        }
    }

    /// The last change of each name. Deletions come first, since another library may have taken over the names of their functions.
    pub fn last_changes(&self, texts: &Texts) -> Vec<NamedChange> {
        let deleted = self.0.keys().filter(|name| !texts.contains_key(*name));
        deleted
            .chain(texts.keys())
            .map(|name| self.last_change(texts, name))
            .collect()
    }

    /// Returns this member's last change of the same name, if `theirs` must replace it.
    ///
    /// # Errors
    /// If `theirs` must not be applied. `Err(true)` means that the local version is equal or newer. `Err(false)` means an unresolved
    /// conflict: the versions differ, and neither has a timestamp.
    pub fn outdated_by(
        &mut self,
        texts: &Texts,
        theirs: &NamedChange,
    ) -> Result<NamedChange, bool> {
        let own = self.last_change(texts, &theirs.name);
        if theirs.at == 0 && own.at == 0 && own.code.is_some() {
            return Err(own.code == theirs.code);
        }
        // If the timestamps are equal, compare the texts, so that all members keep the same version.
        if (theirs.at, &theirs.code) <= (own.at, &own.code) {
            return Err(true);
        }
        if theirs.code == own.code {
            self.note(texts, &theirs.name, theirs.at);
            return Err(true);
        }
        Ok(own)
    }
}
