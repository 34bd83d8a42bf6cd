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

/// The transaction that gives some definitions their old form.
#[derive(Default)]
pub(super) struct Reversal {
    pub(super) names: Vec<Name>,
    /// The first `removals` of them remove the definitions that exist.
    pub(super) requests: Vec<RequestBuffer>,
    pub(super) removals: usize,
    /// The requests that would create the definitions as they are now.
    pub(super) replaced: Vec<(Name, RequestBuffer)>,
}

impl Reversal {
    fn new(names: Vec<Name>, present: &Texts, wanted: &Texts) -> Self {
        let replaced: Vec<_> = (names.iter())
            .filter_map(|name| Some((name.clone(), present.get(name)?.clone())))
            .collect();
        let removals = replaced.iter().map(|(name, text)| match name.0 {
            Kind::Library => RequestBuffer::from_slices([&b"FUNCTION"[..], b"DELETE", &name.1]),
            Kind::Dictionary | Kind::Index | Kind::Alias => removal_of(text.args()),
        });
        let creations = names.iter().filter_map(|name| wanted.get(name).cloned());
        Self {
            requests: removals.chain(creations).collect(),
            removals: replaced.len(),
            names,
            replaced,
        }
    }
}

/// The functions of a library, in lower case, from the request that loads it.
fn functions_of(text: Option<&RequestBuffer>) -> BTreeSet<String> {
    let mut library = LibrarySet::default();
    _ = text.map(|text| library.apply(text.args()));
    library.functions().map(String::from).collect()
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

    /// What brings the old definitions back, in order, and the definitions that stay. Those were changed again and `replaces` is not set,
    /// or they are libraries that share a function with one that stays.
    pub(super) fn reverse(&self, replaces: bool) -> (Vec<Reversal>, Vec<Name>) {
        let mut texts = self.texts();
        let differing = (self.changed.iter())
            .filter(|(name, changed)| !is_same(changed.old.as_ref(), texts.get(name)));
        let (mut wanted, mut left, mut libraries) = (texts.clone(), Vec::new(), Vec::new());
        for (name, changed) in differing {
            if changed.is_written && !replaces {
                left.push(name.clone());
                continue;
            }
            libraries.extend((name.0 == Kind::Library).then(|| name.clone()));
            wanted.remove(name);
            wanted.extend(changed.old.clone().map(|old| (name.clone(), old)));
        }
        self.hold_libraries(&texts, &mut libraries, &mut left);
        // A function may have moved between the libraries, so all are removed before any is loaded.
        let mut reversals = Vec::from_iter(
            (!libraries.is_empty()).then(|| Reversal::new(libraries, &texts, &wanted)),
        );

        // Dropping an index removes its aliases too, so each step is tried here, and the next is compared with its outcome.
        let names = texts
            .keys()
            .chain(wanted.keys())
            .filter(|name| name.0 != Kind::Library);
        let (names, mut trial): (BTreeSet<_>, _) = (names.cloned().collect(), Self::new());
        for name in &names {
            _ = texts.get(name).map(|text| trial.run(text.args()));
        }
        for name in names {
            if is_same(texts.get(&name), wanted.get(&name)) {
                continue;
            }
            let (is_changed, reversal) = (
                self.changed.contains_key(&name),
                Reversal::new(vec![name], &texts, &wanted),
            );
            let is_possible =
                (reversal.requests.iter()).all(|request| trial.run(request.args()).is_ok());
            texts = trial.texts();
            reversals.extend((is_possible || is_changed).then_some(reversal));
        }
        (reversals, left)
    }

    /// Moves each of the `reversed` libraries to `left` if its old form cannot be loaded beside the libraries that stay, or if it has a
    /// function now that one of those had before.
    fn hold_libraries(&self, texts: &Texts, reversed: &mut Vec<Name>, left: &mut Vec<Name>) {
        let old = |name: &Name| functions_of(self.changed.get(name).and_then(|it| it.old.as_ref()));
        while !reversed.is_empty() {
            let staying = (texts.iter())
                .filter(|(name, _)| name.0 == Kind::Library && !reversed.contains(name));
            let taken: BTreeSet<_> = staying
                .flat_map(|(_, text)| functions_of(Some(text)))
                .collect();
            let moved: BTreeSet<_> = (left.iter().filter(|name| name.0 == Kind::Library))
                .flat_map(old)
                .collect();
            let is_held = |name: &mut Name| {
                !old(name).is_disjoint(&taken) || !functions_of(texts.get(name)).is_disjoint(&moved)
            };
            let held: Vec<_> = reversed.extract_if(.., is_held).collect();
            if held.is_empty() {
                return;
            }
            left.extend(held);
        }
    }
}
