//! The first pass over the log: finds the chosen effects, and the keys that must be replayed to know what those have overwritten.
//!
//! Both passes number the effects from 1, in the order of the log. The snapshot has number 0.

use crate::history::change::{Change, Filter, request_of};
use kevy_log::history::Cause;
use kevy_proto::domain::Copies;
use kevy_proto::log::{Scoped, derived_request, key_of_effect, split_effect};
use kevy_proto::resp::{Args, RequestBuffer};
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;

/// The effects to undo.
pub(super) struct Choice<'a> {
    pub(super) positions: RangeInclusive<u64>,
    pub(super) times: RangeInclusive<u64>,
    pub(super) filter: &'a Filter,
    /// Deadlines that have passed are to be extended.
    pub(super) extends: bool,
}

/// A key with its database.
pub(super) type Place<'a> = (u32, &'a [u8]);

/// The keys that a flush or a swap changes in one database, or in all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Extent {
    pub(super) database: Option<u32>,
    /// The prefixes of a `SCOPED` effect, each with whether its keys are left alone.
    rules: Vec<(Vec<u8>, bool)>,
}

#[derive(Default)]
pub(super) struct Survey {
    count: u64,
    /// The effects that make a key depend on another, with their numbers.
    links: Vec<(u64, RequestBuffer)>,
    pub(super) needs: Needs,
    /// The positions of the first and the last chosen effect.
    pub(super) span: Option<(u64, u64)>,
    /// A chosen flush or swap covers only some scopes.
    pub(super) is_scoped: bool,
    /// How many effects are chosen, by command.
    pub(super) commands: BTreeMap<String, u64>,
}

/// What the second pass must replay. Each number says that the effects before it are needed.
#[derive(Default)]
pub(super) struct Needs {
    /// A name stands for that key in every database, so that moves and swaps need no attention.
    names: HashMap<Box<[u8]>, u64>,
    extents: HashMap<Extent, u64>,
    /// The number of the last chosen effect.
    pub(super) last: u64,
    pub(super) has_definitions: bool,
}

impl Choice<'_> {
    pub(super) fn covers(&self, time: u64, position: u64) -> bool {
        self.positions.contains(&position) && self.times.contains(&time)
    }

    pub(super) fn chooses(&self, change: Change<'_>) -> bool {
        // What the server has removed by itself is no mistake, unless the operator says so.
        self.covers(change.time, change.position.1)
            && !matches!(change.cause, Cause::Rename | Cause::Sync)
            && self.filter.selects(change.effect, change.cause)
            && (change.cause.name()).is_none_or(|cause| self.filter.names(cause.as_bytes()))
    }
}

fn database(word: &[u8]) -> Option<u32> {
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

impl Extent {
    /// What an effect flushes, or the two sides that it swaps. It is empty for other effects.
    pub(super) fn of(effect: Args<'_>) -> Vec<Self> {
        let request = request_of(effect);
        let databases = match request.at(0) {
            b"FLUSHALL" => vec![None],
            b"FLUSHDB" => vec![Some(split_effect(effect).0)],
            b"SWAPDB" => vec![database(request.at(1)), database(request.at(2))],
            _ => return Vec::new(),
        };
        let rules = Scoped::parse(effect).into_iter().flat_map(Scoped::rules);
        let rules: Vec<_> = rules
            .map(|(prefix, is_spared)| (prefix.to_vec(), is_spared))
            .collect();
        let extent = |database| Self {
            database,
            rules: rules.clone(),
        };
        databases.into_iter().map(extent).collect()
    }

    /// The keys of the scope with the prefix `stem`, which leaves out those of the scopes within it.
    pub(super) fn of_scope(stem: &str, scopes: &Copies) -> Self {
        let stems = scopes.0.iter().map(|(_, regions)| regions.stem());
        let rules = stems.map(|other| (other.as_bytes().into(), **other != *stem));
        Self {
            database: None,
            rules: rules.collect(),
        }
    }

    pub(super) fn has_database(&self, database: u32) -> bool {
        self.database.is_none_or(|own| own == database)
    }

    pub(super) fn contains(&self, (database, key): Place<'_>) -> bool {
        let rules = (self.rules.iter()).map(|(prefix, is_spared)| (&prefix[..], *is_spared));
        self.has_database(database) && Scoped::rules_select(rules, key)
    }
}

impl Survey {
    /// Takes the next effect of the log, and returns whether it is chosen.
    pub(super) fn take(&mut self, choice: &Choice<'_>, change: Change<'_>) -> bool {
        self.count += 1;
        let (effect, number, name) = (change.effect, self.count, request_of(change.effect).at(0));
        if matches!(name, b"RENAME" | b"MOVE" | b"SWAPDB")
            || derived_request(split_effect(effect).1).is_some()
        {
            self.links.push((number, RequestBuffer::from_args(effect)));
        }
        if !choice.chooses(change) {
            return false;
        }
        if let Some((written, removed)) = keys_of(effect) {
            for (_, key) in removed.into_iter().chain([written]) {
                self.needs.add_name(key, number);
            }
        } else {
            self.is_scoped |= Scoped::parse(effect).is_some();
            self.needs.has_definitions |= !choice.filter.has_patterns();
            (self.needs.extents).extend(
                Extent::of(effect)
                    .into_iter()
                    .map(|extent| (extent, number)),
            );
        }
        let position = change.position.1;
        self.span = Some((self.span.map_or(position, |(first, _)| first), position));
        self.needs.last = number;
        let name = change.cause.name().map_or_else(
            || name.to_ascii_uppercase().escape_ascii().to_string(),
            String::from,
        );
        *self.commands.entry(name).or_default() += 1;
        true
    }

    /// Adds the keys that the needed ones were made from. Going backwards, each link is seen after all that depend on it.
    pub(super) fn add_inputs(&mut self, filter: &Filter) {
        let needs = &mut self.needs;
        for (number, link) in std::mem::take(&mut self.links).into_iter().rev() {
            let effect = link.args();
            match keys_of(effect) {
                Some((written, _)) if !needs.contains(filter, written, number) => {}
                // Words that are not keys, such as options, at most add a key of that name.
                Some(_) => (request_of(effect).iter().skip(1))
                    .for_each(|word| needs.add_name(word, number)),
                None => needs.add_swapped(&Extent::of(effect), number),
            }
        }
    }
}

impl Needs {
    /// Whether the effect with this number must be replayed if it writes the key.
    pub(super) fn contains(&self, filter: &Filter, place: Place<'_>, number: u64) -> bool {
        let covers = |(extent, until): (&Extent, &u64)| number < *until && extent.contains(place);
        self.names.get(place.1).is_some_and(|until| number < *until)
            || (self.extents.iter().any(covers) && filter.matches(place.1))
    }

    /// Frees the names, once the replay has reached the last chosen effect.
    pub(super) fn clear(&mut self) {
        self.names = HashMap::new();
    }

    fn add_name(&mut self, key: &[u8], number: u64) {
        let until = self.names.entry(key.into()).or_default();
        *until = number.max(*until);
    }

    /// Notes that the keys which are needed on one of the `sides` of a swap were on the other before it.
    fn add_swapped(&mut self, sides: &[Extent], number: u64) {
        let mut added = Vec::new();
        for (extent, _) in self.extents.iter().filter(|(_, until)| number < **until) {
            let pairs = sides.iter().zip(sides.iter().rev());
            let others = pairs.filter(|(side, _)| side.database == extent.database);
            added.extend(others.map(|(_, other)| Extent {
                database: other.database,
                ..extent.clone()
            }));
        }
        for extent in added {
            let until = self.extents.entry(extent).or_default();
            *until = number.max(*until);
        }
    }
}
