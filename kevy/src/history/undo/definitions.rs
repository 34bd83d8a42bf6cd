//! The function libraries, search indexes, aliases and dictionaries that chosen effects have changed.

use super::old_value::{apply, scratch_keyspace};
use crate::history::change::Word;
use kevy_engine::Keyspace;
use kevy_engine::index_requests::removal_of;
use kevy_log::changes_libraries;
use kevy_node::scripting::LibrarySet;
use kevy_proto::log::GRAPH;
use kevy_proto::resp::{Args, RequestBuffer};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// An alias comes last, since it needs its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Library,
    Dictionary,
    Index,
    Alias,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(Kind, Vec<u8>);

/// The request that creates each definition.
type Texts = BTreeMap<Name, RequestBuffer>;

struct Changed {
    old: Option<RequestBuffer>,
    is_written: bool,
}

/// All definitions as the log has them so far.
pub(super) struct Definitions {
    keyspace: Keyspace,
    libraries: LibrarySet,
    changed: BTreeMap<Name, Changed>,
}

/// The requests that give a definition its old form, and the request that would create it as it is now.
pub(super) struct Reversal {
    pub(super) name: Name,
    pub(super) requests: Vec<RequestBuffer>,
    pub(super) replaced: Option<RequestBuffer>,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}",
            format!("{:?}", self.0).to_lowercase(),
            Word(&self.1)
        )
    }
}

fn is_same(one: Option<&RequestBuffer>, other: Option<&RequestBuffer>) -> bool {
    match one.zip(other) {
        Some((one, other)) => one.args().iter().eq(other.args().iter()),
        None => one.is_none() && other.is_none(),
    }
}

impl Definitions {
    pub(super) fn new() -> Self {
        Self {
            keyspace: scratch_keyspace(0),
            libraries: LibrarySet::default(),
            changed: BTreeMap::new(),
        }
    }

    fn texts(&self) -> Texts {
        let libraries = self.libraries.named_codes().map(|(name, code)| {
            let request = RequestBuffer::from_slices([b"FUNCTION", &b"LOAD"[..], b"REPLACE", code]);
            (Name(Kind::Library, name.into()), request)
        });
        let others = self
            .keyspace
            .index_definitions()
            .into_iter()
            .map(|request| {
                let kind = match request.args().at(0) {
                    b"FT.CREATE" => Kind::Index,
                    b"FT.DICTADD" => Kind::Dictionary,
                    _ => Kind::Alias,
                };
                (Name(kind, request.args().at(1).into()), request)
            });
        libraries.chain(others).collect()
    }

    fn run(&mut self, effect: Args<'_>) -> Result<(), String> {
        let outcome = if changes_libraries(effect) {
            self.libraries.apply(effect)
        } else {
            apply(&mut self.keyspace, effect)
        };
        outcome.map_err(|error| format!("{}: {error}", effect.at(0).escape_ascii()))
    }

    /// Applies an effect without a key. A flush is one, since it can drop indexes.
    pub(super) fn apply(&mut self, effect: Args<'_>, is_chosen: bool) -> Result<(), String> {
        if effect.at(0) == GRAPH {
            return Ok(());
        } else if !is_chosen && self.changed.is_empty() {
            return self.run(effect);
        }
        let before = self.texts();
        self.run(effect)?;
        let after = self.texts();
        for name in before
            .keys()
            .chain(after.keys())
            .filter(|name| !is_same(before.get(name), after.get(name)))
        {
            if is_chosen {
                let old = before.get(name).cloned();
                self.changed.entry(name.clone()).or_insert(Changed {
                    old,
                    is_written: false,
                });
            } else if let Some(changed) = self.changed.get_mut(name) {
                changed.is_written = true;
            }
        }
        Ok(())
    }

    pub(super) fn note_gap(&mut self) {
        self.changed
            .values_mut()
            .for_each(|changed| changed.is_written = true);
    }

    /// The definitions that differ from their old form, each with whether it was changed again since the mistake.
    pub(super) fn differing(&self) -> Vec<(Name, bool)> {
        let texts = self.texts();
        let differing = (self.changed.iter())
            .filter(|(name, changed)| !is_same(changed.old.as_ref(), texts.get(name)));
        differing
            .map(|(name, changed)| (name.clone(), changed.is_written))
            .collect()
    }

    /// What brings the old definitions back, in order. Those that were changed again are left out, unless `replaces` is set.
    pub(super) fn reverse(mut self, replaces: bool) -> Vec<Reversal> {
        let mut wanted = self.texts();
        let mut names: BTreeSet<_> = wanted.keys().cloned().collect();
        for (name, changed) in self
            .changed
            .iter()
            .filter(|(_, changed)| replaces || !changed.is_written)
        {
            wanted.remove(name);
            wanted.extend(changed.old.clone().map(|old| (name.clone(), old)));
            names.insert(name.clone());
        }
        // Dropping an index removes its aliases too, so each step is tried here, and the next is compared with its outcome.
        let (mut reversals, mut texts) = (Vec::new(), self.texts());
        for name in names {
            let (present, old) = (texts.get(&name).cloned(), wanted.remove(&name));
            if is_same(present.as_ref(), old.as_ref()) {
                continue;
            }
            let removal = match (name.0, &present) {
                (Kind::Library, _) if old.is_none() => Some(RequestBuffer::from_slices([
                    &b"FUNCTION"[..],
                    b"DELETE",
                    &name.1,
                ])),
                (Kind::Library, _) | (_, None) => None,
                (_, Some(present)) => Some(removal_of(present.args())),
            };
            let requests: Vec<_> = removal.into_iter().chain(old).collect();
            let is_possible = requests
                .iter()
                .all(|request| self.run(request.args()).is_ok());
            texts = self.texts();
            if is_possible || self.changed.contains_key(&name) {
                reversals.push(Reversal {
                    name,
                    requests,
                    replaced: present,
                });
            }
        }
        reversals
    }
}
