//! The first pass over the log: finds the chosen effects, and the keys that must be replayed to know what those have overwritten.
//!
//! Both passes number the effects from 1, in the order of the log. The snapshot has number 0.

use super::moves;
use crate::history::change::{Change, Place, database, keys_of, request_of};
use crate::history::filter::Filter;
use kevy_log::history::Cause;
use kevy_proto::domain::Copies;
use kevy_proto::log::{Scoped, derived_request, split_effect};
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
    /// Collections that were written again are to be merged.
    pub(super) merges: bool,
}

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
    /// How many of them come from each application. Its clients differ only in their ports.
    pub(super) applications: BTreeMap<String, u64>,
    /// How many of them come from clients whose commands the log does not tell apart.
    pub(super) undivided: u64,
}

/// What the second pass must replay. Each number says that the effects before it are needed.
#[derive(Default)]
pub(super) struct Needs {
    /// A name stands for that key in every database, so that moves and swaps need no attention.
    names: HashMap<Box<[u8]>, u64>,
    extents: HashMap<Extent, u64>,
    /// The number of the last effect that is chosen, or that may be part of a chosen move.
    pub(super) last: u64,
    pub(super) has_definitions: bool,
}

impl Choice<'_> {
    pub(super) fn covers(&self, time: u64, position: u64) -> bool {
        self.positions.contains(&position) && self.times.contains(&time)
    }

    /// Whether each of an entry's changes is chosen.
    pub(super) fn choose(&self, changes: &[Change<'_>]) -> Vec<bool> {
        let is_wanted = |change: &Change<'_>| {
            // What the server has removed by itself is no mistake, unless the operator says so.
            self.covers(change.time, change.position.1)
                && !matches!(change.cause, Cause::Read | Cause::Rename | Cause::Sync)
                && (change.cause.name()).is_none_or(|cause| self.filter.names(cause.as_bytes()))
        };
        if !changes.iter().any(is_wanted) {
            return vec![false; changes.len()];
        }
        let selected = changes.iter().zip(self.filter.select(changes));
        selected
            .map(|(change, is_selected)| is_selected && is_wanted(change))
            .collect()
    }
}

/// Whether an effect makes a key from others, so that its replay needs those.
pub(super) fn is_link(effect: Args<'_>) -> bool {
    matches!(request_of(effect).at(0), b"RENAME" | b"MOVE" | b"SWAPDB")
        || derived_request(split_effect(effect).1).is_some()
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
    /// Takes the next entry of the log, and returns whether each of its changes is chosen.
    pub(super) fn take(&mut self, choice: &Choice<'_>, changes: &[Change<'_>]) -> Vec<bool> {
        let chosen = choice.choose(changes);
        let may_move = moves::find_candidates(changes, &chosen);
        for ((change, is_chosen), may_move) in changes.iter().zip(&chosen).zip(may_move) {
            self.count += 1;
            if is_link(change.effect) {
                self.links
                    .push((self.count, RequestBuffer::from_args(change.effect)));
            }
            // What a removal has taken from its key shows whether that was only moved, so the key is needed even if it is not chosen.
            if let Some(((_, key), _)) = keys_of(change.effect).filter(|_| may_move) {
                self.needs.add_name(key, self.count);
                self.needs.last = self.count;
            }
            if *is_chosen {
                self.take_chosen(choice, change);
            }
        }
        chosen
    }

    fn take_chosen(&mut self, choice: &Choice<'_>, change: &Change<'_>) {
        // A merge follows its keys beyond the chosen effects, so those are replayed too.
        let (effect, number) = (change.effect, self.count + u64::from(choice.merges));
        if let Some((written, removed)) = keys_of(effect) {
            for (_, key) in removed.into_iter().chain([written]) {
                self.needs.add_name(key, number);
            }
        } else {
            self.is_scoped |= Scoped::parse(effect).is_some();
            self.needs.has_definitions |= !choice.filter.is_for_keys();
            (self.needs.extents).extend(
                Extent::of(effect)
                    .into_iter()
                    .map(|extent| (extent, number)),
            );
        }
        let position = change.position.1;
        self.span = Some((self.span.map_or(position, |(first, _)| first), position));
        self.needs.last = self.count;
        let name = change.cause.name().map_or_else(
            || {
                request_of(effect)
                    .at(0)
                    .to_ascii_uppercase()
                    .escape_ascii()
                    .to_string()
            },
            String::from,
        );
        *self.commands.entry(name).or_default() += 1;
        self.undivided += u64::from(change.sent.is_none() && change.is_anonymous());
        if let Some(mut client) = change.sent.and_then(|sent| sent.client) {
            let port = client.address.iter().rposition(|byte| *byte == b':');
            client.address = &client.address[..port.unwrap_or(client.address.len())];
            *self.applications.entry(client.to_string()).or_default() += 1;
        }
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
