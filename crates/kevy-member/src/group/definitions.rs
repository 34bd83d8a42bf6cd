//! The search indexes, aliases and dictionaries that members share. They belong to no key prefix, so no replication stream has them.

use super::change_times::{ChangeTimes, Texts};
use kevy_engine::Keyspace;
use kevy_engine::index_requests::{decode, encode, is_alias_of, removal_of};
use kevy_proto::domain::{ChangeTime, NamedChange};
use kevy_proto::resp::{ErrorReply, RequestBuffer};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// A copy of the keyspace's search definitions with the times of their changes. It can be read without locking a shard.
#[derive(Debug, Default)]
pub struct Definitions {
    state: Mutex<State>,
    library_times: OnceLock<Vec<ChangeTime>>,
}

#[derive(Debug, Default)]
struct State {
    version: u64,
    /// The encoded command that creates each definition, keyed by its first two words, such as `FT.CREATE myindex`.
    texts: Texts,
    times: ChangeTimes,
    /// The key prefixes of each index and alias.
    prefixes: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

impl Definitions {
    /// A number that grows with each change. It is 0 until the first.
    pub fn version(&self) -> u64 {
        self.state.lock().version
    }

    /// Recalls the times in `changes.meta`, once the definitions in the log have been [mirrored](Definitions::mirror).
    pub(super) fn restore(&self, stored: Vec<ChangeTime>) {
        let (definitions, libraries): (Vec<_>, _) =
            stored.into_iter().partition(ChangeTime::is_definition);
        let state = &mut *self.state.lock();
        state.times.restore(&state.texts, definitions.iter());
        state.version += u64::from(!definitions.is_empty());
        self.library_times.get_or_init(|| libraries);
    }

    /// The times of the function libraries in `changes.meta`, for a server to restore. `None` until the file is read.
    pub fn stored_library_times(&self) -> Option<&[ChangeTime]> {
        self.library_times.get().map(Vec::as_slice)
    }

    /// The last change of each definition, in an order in which they can be applied.
    pub fn last_changes(&self) -> Vec<NamedChange> {
        let state = self.state.lock();
        let mut changes = state.times.last_changes(&state.texts);
        changes.sort_by_key(|change| change.name.starts_with("FT.ALIAS"));
        changes
    }

    /// The key prefixes of the index with this name or alias. An unknown index has none.
    pub fn prefixes(&self, name: &[u8]) -> Vec<Vec<u8>> {
        self.state
            .lock()
            .prefixes
            .get(name)
            .cloned()
            .unwrap_or_default()
    }

    /// Copies the definitions of `keyspace`. If a client of this member has changed them, `at` is the time in Unix microseconds.
    pub fn mirror(&self, keyspace: &Keyspace, at: Option<u64>) {
        let state = &mut *self.state.lock();
        let old = std::mem::take(&mut state.texts);
        state.prefixes.clear();
        for definition in keyspace.index_definitions() {
            let (verb, name) = (definition.args().at(0), definition.args().at(1));
            state.texts.insert(
                format!("{} {}", verb.escape_ascii(), name.escape_ascii()),
                encode(&definition),
            );
            state.prefixes.insert(
                name.to_vec(),
                keyspace.index_prefixes(name).unwrap_or_default().to_vec(),
            );
        }
        let new = &state.texts;
        let removed = old.keys().filter(|name| !new.contains_key(*name));
        for name in removed.chain(new.keys().filter(|name| old.get(*name) != new.get(*name))) {
            state.version += 1;
            if let Some(at) = at {
                state.times.note(new, name, at);
            }
        }
    }

    /// Applies another member's change if it is the later one. Returns false if the versions differ and neither has a timestamp.
    /// `run` must run a request on all shards, which the caller has locked, and then call [`Definitions::mirror`] without a time.
    ///
    /// # Errors
    /// If the change is malformed, or a request fails.
    pub fn adopt(
        &self,
        theirs: &NamedChange,
        run: &mut dyn FnMut(&RequestBuffer) -> Result<(), ErrorReply>,
    ) -> Result<bool, ErrorReply> {
        let mut guard = self.state.lock();
        let State { texts, times, .. } = &mut *guard;
        let own = match times.outdated_by(texts, theirs) {
            Ok(own) => own.code.as_deref().and_then(decode),
            Err(is_settled) => return Ok(is_settled),
        };
        let mut requests = Vec::from_iter(own.map(|own| removal_of(own.args())));
        if let Some(code) = &theirs.code {
            let new = decode(code).ok_or(ErrorReply::Syntax)?;
            requests.push(new.clone());
            // Dropping the outdated index also removes its aliases. The incoming change does not include them, so add them again.
            let known = texts.values().filter_map(|text| decode(text));
            requests.extend(known.filter(|known| is_alias_of(known.args(), new.args())));
        }
        drop(guard);
        requests.iter().try_for_each(run)?;
        let state = &mut *self.state.lock();
        state.times.note(&state.texts, &theirs.name, theirs.at);
        state.version += 1;
        Ok(true)
    }
}
