//! The search indexes, aliases and dictionaries that members share. They belong to no key prefix, so no replication stream has them.

use super::change_times::{ChangeTimes, Texts};
use kevy_engine::Keyspace;
use kevy_engine::index_requests::{
    additions, decode, encode, is_alias_of, removal_of, with_synonyms,
};
use kevy_proto::domain::{ChangeTime, NamedChange};
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// A definition is copied and sent whole. From this size on, its new synonyms are collected first, so that their cost does not grow with
/// the square of their number.
const LARGE_DEFINITION_BYTES: usize = 4096;
/// The most `FT.SYNUPDATE` commands that are collected for one index.
const MOST_COLLECTED: usize = 4096;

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
    /// The `FT.SYNUPDATE` commands that each of `texts` lacks, with the time of the last.
    collected: BTreeMap<String, (Vec<RequestBuffer>, u64)>,
}

fn name_of(verb: &[u8], name: &[u8]) -> String {
    format!("{} {}", verb.escape_ascii(), name.escape_ascii())
}

impl State {
    fn apply_collected(&mut self) {
        for (name, (updates, at)) in std::mem::take(&mut self.collected) {
            let old = self.texts.get(&name).and_then(|text| decode(text));
            if let Some(new) = old.and_then(|old| with_synonyms(old.args(), &updates)) {
                self.texts.insert(name.clone(), encode(&new));
                self.times.note(&self.texts, &name, at);
                self.version += 1;
            }
        }
    }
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
        state.apply_collected();
        let old = std::mem::take(&mut state.texts);
        state.prefixes.clear();
        for definition in keyspace.index_definitions() {
            let (verb, name) = (definition.args().at(0), definition.args().at(1));
            state.texts.insert(name_of(verb, name), encode(&definition));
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

    /// Notes a client's `FT.SYNUPDATE`, which has succeeded, for [`Definitions::apply_collected`]. Returns false if the caller must
    /// [mirror](Definitions::mirror) the definitions instead.
    pub fn collect_synonyms(&self, update: Args<'_>, at: u64) -> bool {
        let (state, name) = (&mut *self.state.lock(), name_of(b"FT.CREATE", update.at(1)));
        if (state.texts.get(&name)).is_none_or(|text| text.len() < LARGE_DEFINITION_BYTES) {
            return false;
        }
        let (updates, last_at) = state.collected.entry(name).or_default();
        updates.push(RequestBuffer::from_args(update));
        *last_at = at;
        updates.len() < MOST_COLLECTED
    }

    /// Adds the collected synonyms to their definitions. It must be called at intervals, and before a request goes to another member.
    pub fn apply_collected(&self) {
        self.state.lock().apply_collected();
    }

    /// Applies another member's change if it is the later one. Returns false if the versions differ and neither has a timestamp.
    /// `run` must run the requests on all shards, which the caller has locked, and then call [`Definitions::mirror`] without a time.
    ///
    /// # Errors
    /// If the change is malformed, or a request fails.
    pub fn adopt(
        &self,
        theirs: &NamedChange,
        run: &mut dyn FnMut(&[RequestBuffer]) -> Result<(), ErrorReply>,
    ) -> Result<bool, ErrorReply> {
        let mut guard = self.state.lock();
        guard.apply_collected();
        let State { texts, times, .. } = &mut *guard;
        let own = match times.outdated_by(texts, theirs) {
            Ok(own) => own.code.as_deref().and_then(decode),
            Err(is_settled) => return Ok(is_settled),
        };
        let new = (theirs.code.as_deref())
            .map(|code| decode(code).ok_or(ErrorReply::Syntax))
            .transpose()?;
        let added = own
            .as_ref()
            .zip(new.as_ref())
            .and_then(|(own, new)| additions(own.args(), new.args()));
        let requests = added.unwrap_or_else(|| {
            let mut requests = Vec::from_iter(own.map(|own| removal_of(own.args())));
            if let Some(new) = new {
                requests.push(new.clone());
                // Dropping the outdated index also removes its aliases. The incoming change does not include them, so add them again.
                let known = texts.values().filter_map(|text| decode(text));
                requests.extend(known.filter(|known| is_alias_of(known.args(), new.args())));
            }
            requests
        });
        drop(guard);
        run(&requests)?;
        let state = &mut *self.state.lock();
        state.times.note(&state.texts, &theirs.name, theirs.at);
        state.version += 1;
        Ok(true)
    }
}
