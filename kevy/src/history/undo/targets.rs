//! The second pass over the log: replays the needed keys up to the chosen effects to get their old values, and then notes which of
//! them are written again.

use super::definitions::Definitions;
use super::old_value::{NOW, OldValue, apply, scratch_keyspace};
use super::survey::{Choice, Extent, Needs, Place, keys_of};
use crate::history::change::{Change, request_of};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::is_staging_key;
use kevy_log::changes_libraries;
use kevy_log::history::{Cause, Step, replay_selected};
use kevy_proto::log::{Requests, changes_indexes, key_of_effect};
use kevy_proto::resp::Args;
use std::collections::{BTreeMap, BTreeSet};

/// What has become of a key since the first chosen effect on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Only chosen effects, expiry and eviction have changed it.
    Pending,
    /// It was written again.
    Written,
    /// It has its old value again, as after an earlier run of this command.
    Undone,
    /// It had its old value again, and was written since.
    Superseded,
    /// This run has dealt with it.
    Finished,
}

/// A key that a chosen effect has changed.
pub(super) struct Target {
    pub(super) old: Option<OldValue>,
    pub(super) fate: Fate,
    /// It is false only if the key is known to be absent now.
    pub(super) may_exist: bool,
}

pub(super) type Keys = BTreeMap<u32, BTreeMap<Box<[u8]>, Target>>;

pub(super) struct Targets<'a> {
    choice: &'a Choice<'a>,
    needs: Needs,
    count: u64,
    /// The needed keys, until the last chosen effect.
    scratch: Keyspace,
    /// The first effect that could not be replayed.
    pub(super) failed: Option<String>,
    /// The keys have changed after the mistake in ways that the log does not show.
    pub(super) has_gap: bool,
    /// How many evictions of any keys have been read.
    pub(super) evictions: u64,
    pub(super) keys: Keys,
    /// `None` unless a chosen effect can have changed functions or indexes.
    pub(super) definitions: Option<Definitions>,
}

impl Target {
    fn note_chosen(&mut self, may_exist: bool) {
        self.may_exist = may_exist;
        self.fate = match self.fate {
            Fate::Pending | Fate::Undone => Fate::Pending,
            Fate::Written | Fate::Superseded => Fate::Written,
            Fate::Finished => unreachable!("all chosen effects are read before the first write"),
        };
    }

    fn note_other(&mut self, may_exist: bool, is_undone: bool) {
        self.may_exist = may_exist;
        self.fate = match self.fate {
            Fate::Finished => Fate::Finished,
            _ if is_undone => Fate::Undone,
            Fate::Pending | Fate::Written => Fate::Written,
            Fate::Undone | Fate::Superseded => Fate::Superseded,
        };
    }
}

impl<'a> Targets<'a> {
    pub(super) fn new(choice: &'a Choice<'a>, needs: Needs, seed: u64) -> Self {
        Self {
            choice,
            count: 0,
            scratch: scratch_keyspace(seed),
            failed: None,
            has_gap: false,
            evictions: 0,
            keys: Keys::new(),
            definitions: needs.has_definitions.then(Definitions::new),
            needs,
        }
    }

    pub(super) fn get(&mut self, (database, key): Place<'_>) -> Option<&mut Target> {
        self.keys.get_mut(&database)?.get_mut(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Place<'_>, &Target)> {
        (self.keys.iter()).flat_map(|(database, keys)| {
            keys.iter()
                .map(|(key, target)| ((*database, &**key), target))
        })
    }

    /// Loads the needed keys among these effects of the snapshot.
    pub(super) fn load(&mut self, requests: &Requests<'_>) -> Result<(), String> {
        let mut failed = Ok(());
        replay_selected(&mut self.scratch, *NOW, requests, None, |effect| {
            if let Some(definitions) = &mut self.definitions
                && (changes_libraries(effect) || changes_indexes(effect))
                && failed.is_ok()
            {
                failed = definitions.apply(effect, false);
            }
            keys_of(effect)
                .is_some_and(|(place, _)| self.needs.contains(self.choice.filter, place, 0))
        })
        .and(failed)
    }

    /// Takes the next step of the log. Returns false after a failure.
    pub(super) fn take(&mut self, step: Step<'_>) -> bool {
        match step {
            Step::Entry(entry) => Change::for_each(entry, |change| self.take_change(change)),
            Step::Gap => {
                self.note_gap(&Extent::default());
                self.definitions.iter_mut().for_each(Definitions::note_gap);
            }
            Step::ScopeGap(prefix, scopes) => self.note_gap(&Extent::of_scope(prefix, scopes)),
        }
        self.failed.is_none()
    }

    /// Notes that some keys may have been written in ways that the log does not show.
    fn note_gap(&mut self, extent: &Extent) {
        for (database, keys) in &mut self.keys {
            for (_, target) in keys
                .iter_mut()
                .filter(|(key, _)| extent.contains((*database, key)))
            {
                self.has_gap = true;
                target.note_other(true, false);
            }
        }
    }

    fn take_change(&mut self, change: Change<'_>) {
        self.count += 1;
        if change.cause == Cause::Rename {
            return;
        }
        let (effect, is_chosen) = (
            change.effect,
            self.count <= self.needs.last && self.choice.chooses(change),
        );
        let mut outcome = Ok(());
        if let Some((written, removed)) = keys_of(effect) {
            let is_deletion = request_of(effect).at(0) == b"DEL";
            for (place, may_exist) in removed
                .map(|place| (place, false))
                .into_iter()
                .chain([(written, !is_deletion)])
            {
                if is_chosen {
                    self.add(place, change.time, may_exist);
                } else {
                    self.note_write(place, change, may_exist);
                }
            }
        } else {
            self.take_flush_or_swap(change, is_chosen);
            if let Some(definitions) = &mut self.definitions {
                outcome = definitions.apply(effect, is_chosen);
            }
        }
        if self.count < self.needs.last {
            outcome = outcome.and(self.replay(effect));
        } else if self.count == self.needs.last {
            self.scratch = scratch_keyspace(0);
            self.needs.clear();
        }
        self.failed = self.failed.take().or(outcome.err());
    }

    fn replay(&mut self, effect: Args<'_>) -> Result<(), String> {
        let is_needed = |place| self.needs.contains(self.choice.filter, place, self.count);
        match keys_of(effect) {
            Some((written, _)) if is_needed(written) => {}
            Some((_, removed)) => {
                if let Some((database, key)) = removed {
                    self.scratch
                        .in_database(database, |keyspace| keyspace.delete(key));
                }
                return Ok(());
            }
            None if Extent::of(effect).is_empty() => return Ok(()),
            None => {}
        }
        let name = || {
            [
                request_of(effect).at(0),
                key_of_effect(effect).unwrap_or_default(),
            ]
            .join(&b' ')
        };
        apply(&mut self.scratch, effect)
            .map_err(|error| format!("{}: {error}", name().escape_ascii()))
    }

    /// Notes a chosen effect on a key, before it is replayed.
    fn add(&mut self, (database, key): Place<'_>, time: u64, may_exist: bool) {
        // The temporary key of a large rename is not the application's.
        if is_staging_key(key) {
            return;
        }
        let old = |keyspace: &mut Keyspace| OldValue::of(keyspace.held(key)?, time);
        let target = self.keys.entry(database).or_default().entry(key.into());
        let target = target.or_insert_with(|| Target {
            old: self.scratch.in_database(database, old),
            fate: Fate::Pending,
            may_exist,
        });
        target.note_chosen(may_exist);
    }

    /// Notes an effect on a key that is not chosen.
    fn note_write(&mut self, place: Place<'_>, change: Change<'_>, may_exist: bool) {
        self.evictions += u64::from(change.cause == Cause::Eviction);
        // Without an extension, an earlier run has left out what had expired by its time.
        let expired_by = if self.choice.extends { 0 } else { change.time };
        let Some(target) = self
            .get(place)
            .filter(|target| target.fate != Fate::Finished)
        else {
            return;
        };
        match (change.cause, &target.old) {
            (Cause::Eviction, _) if target.fate == Fate::Undone => target.note_chosen(false),
            (Cause::Eviction | Cause::Expiry, _) => target.may_exist &= may_exist,
            // The writer may still have a key that this server has dropped from its copy.
            (Cause::Sync, _) => target.note_other(true, false),
            (Cause::Restore, Some(old)) => {
                let is_undone = old.is_restored_by(change, place.1, expired_by);
                target.note_other(may_exist, is_undone);
            }
            (Cause::Command | Cause::Rename | Cause::Restore, old) => {
                let was_absent = old.as_ref().is_none_or(|old| old.has_expired(expired_by));
                target.note_other(may_exist, was_absent && !may_exist);
            }
        }
    }

    fn take_flush_or_swap(&mut self, change: Change<'_>, is_chosen: bool) {
        let (extents, filter) = (Extent::of(change.effect), self.choice.filter);
        if change.cause == Cause::Sync {
            return extents.iter().for_each(|extent| self.note_gap(extent));
        }
        let is_swap = extents.len() > 1;
        for extent in &extents {
            for (database, keys) in self
                .keys
                .iter_mut()
                .filter(|(database, _)| extent.has_database(**database))
            {
                for (key, target) in keys
                    .iter_mut()
                    .filter(|(key, _)| extent.contains((*database, key)))
                {
                    if is_chosen && filter.matches(key) {
                        target.note_chosen(is_swap);
                    } else if is_swap || target.may_exist {
                        // A flush does not write a key that is absent, so a second one does not keep the first from being undone.
                        target.note_other(is_swap, !is_swap && target.old.is_none());
                    }
                }
            }
        }
        if is_chosen && !extents.is_empty() {
            let is_changed = |place: Place<'_>| {
                extents.iter().any(|extent| extent.contains(place)) && filter.matches(place.1)
            };
            for (database, key) in self
                .scratch
                .keys_where(|database, entry| is_changed((database, entry.key())))
            {
                // A swap also creates or overwrites the key of that name in the other database.
                let sides = extents
                    .iter()
                    .map(|extent| extent.database.unwrap_or(database));
                for database in sides.collect::<BTreeSet<_>>() {
                    self.add((database, &key), change.time, is_swap);
                }
            }
        }
    }
}
