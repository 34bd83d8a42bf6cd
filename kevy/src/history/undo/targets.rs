//! The second pass over the log: replays the needed keys up to the chosen effects to get their old values, and then notes which of
//! them are written again.

use super::definitions::Definitions;
use super::merge::{Ends, Plan, Present, Writer};
use super::moves::{Key, Moves, find_candidates};
use super::old_value::{Clock, NOW, OldValue, apply, scratch_keyspace};
use super::survey::{Choice, Extent, Needs, is_link};
use super::target::{Action, Fate, Target};
use super::writers::LIBRARY;
use crate::history::change::{Change, Clients, Place, keys_of, request_of};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::is_staging_key;
use kevy_log::changes_libraries;
use kevy_log::history::{Cause, Step, replay_selected};
use kevy_proto::log::{Requests, changes_indexes, key_of_effect};
use kevy_proto::resp::Args;
use std::collections::{BTreeMap, BTreeSet, HashMap};

type Keys = BTreeMap<u32, BTreeMap<Box<[u8]>, Target>>;

pub(super) struct Targets<'a> {
    choice: &'a Choice<'a>,
    /// The name of this run's connections.
    own_name: &'a str,
    needs: Needs,
    count: u64,
    /// The needed keys, until the last chosen effect. For a merge it goes on to have the present values of the targets.
    scratch: Keyspace,
    /// The first effect that could not be replayed.
    pub(super) failed: Option<String>,
    /// The keys have changed after the mistake in ways that the log does not show.
    pub(super) has_gap: bool,
    /// How many evictions of any keys have been read.
    pub(super) evictions: u64,
    keys: Keys,
    moves: Moves,
    /// How the application uses the needed lists, if they are to be merged.
    ends: HashMap<Key, Ends>,
    /// `None` unless a chosen effect can have changed functions or indexes.
    pub(super) definitions: Option<Definitions>,
}

fn owned((database, key): Place<'_>) -> Key {
    (database, key.into())
}

fn find<'k>(keys: &'k mut Keys, (database, key): Place<'_>) -> Option<&'k mut Target> {
    keys.get_mut(&database)?.get_mut(key)
}

/// The targets in `extent`.
fn within<'k>(
    keys: &'k mut Keys,
    extent: &'k Extent,
) -> impl Iterator<Item = (Place<'k>, &'k mut Target)> {
    let databases = keys
        .iter_mut()
        .filter(|(database, _)| extent.has_database(**database));
    let all = databases.flat_map(|(database, keys)| {
        keys.iter_mut()
            .map(|(key, target)| ((*database, &**key), target))
    });
    all.filter(|(place, _)| extent.contains(*place))
}

impl<'a> Targets<'a> {
    pub(super) fn new(choice: &'a Choice<'a>, own_name: &'a str, needs: Needs, seed: u64) -> Self {
        Self {
            choice,
            own_name,
            count: 0,
            scratch: scratch_keyspace(seed),
            failed: None,
            has_gap: false,
            evictions: 0,
            keys: Keys::new(),
            moves: Moves::default(),
            ends: HashMap::new(),
            definitions: needs.has_definitions.then(Definitions::new),
            needs,
        }
    }

    /// The target with this key, which must be one.
    pub(super) fn get(&mut self, (database, key): &Key) -> &mut Target {
        find(&mut self.keys, (*database, key)).expect("it is a target")
    }

    /// Divides the targets into the groups that are undone whole or not at all. All chosen effects must have been read.
    pub(super) fn take_groups(&mut self) -> Vec<Vec<Key>> {
        let mut groups = self.moves.take_groups();
        let grouped: BTreeSet<_> = groups
            .iter()
            .flatten()
            .map(|(database, key)| (*database, &**key))
            .collect();
        let all = Extent::default();
        let single = within(&mut self.keys, &all).filter(|(place, _)| !grouped.contains(place));
        let single: Vec<_> = single.map(|(place, _)| vec![owned(place)]).collect();
        groups.extend(single);
        groups
    }

    /// What the undo would do now with each key of a group.
    pub(super) fn actions<'k>(
        &mut self,
        group: &'k [Key],
        replaces: bool,
        clock: Clock,
    ) -> Vec<(&'k Key, Action)> {
        let mut actions = Vec::new();
        for key in group {
            let (keyspace, place) = (&mut self.scratch, (key.0, &*key.1));
            let target = find(&mut self.keys, place).expect("it is a target");
            actions.push((
                key,
                target.action(replaces, clock, &mut Present { keyspace, place }),
            ));
        }
        let stays = |(key, action): &(&Key, Action)| {
            *action == Action::Stay
                || (*action != Action::Nothing && self.moves.halves.contains(*key))
        };
        if actions.iter().any(stays) {
            for (_, action) in &mut actions {
                if matches!(action, Action::Restore | Action::Merge) {
                    *action = Action::Hold;
                }
            }
        }
        actions
    }

    /// As [`Targets::actions`], for all groups and in the order of the keys.
    pub(super) fn all_actions<'k>(
        &mut self,
        groups: &'k [Vec<Key>],
        replaces: bool,
        clock: Clock,
    ) -> Vec<(&'k Key, Action)> {
        let mut all: Vec<_> = groups
            .iter()
            .flat_map(|group| self.actions(group, replaces, clock))
            .collect();
        all.sort_by_key(|(key, _)| *key);
        all
    }

    /// The plan for a key whose action is [`Action::Merge`], with the reply of `TYPE` that it expects.
    pub(super) fn plan_merge(&mut self, key: &Key, clock: Clock) -> (Plan, &'static str) {
        let (keyspace, place) = (&mut self.scratch, (key.0, &*key.1));
        let target = find(&mut self.keys, place).expect("it is a target");
        if let Some(counter) = &target.counter {
            return (counter.plan(&Present { keyspace, place }), "string");
        }
        let (merge, ends) = (
            target.merge.as_mut().expect("it can be merged"),
            self.ends.get(key).copied(),
        );
        (
            merge.plan(
                clock,
                ends.unwrap_or_default(),
                &mut Present { keyspace, place },
            ),
            merge.type_name(),
        )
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
    pub(super) fn take(&mut self, step: Step<'_>, clients: &mut Clients) -> bool {
        match step {
            Step::Entry(entry) => {
                self.take_entry(&clients.read(entry.time, ("", entry.position), &entry.changes()));
            }
            Step::Gap => {
                self.note_gap(&Extent::default());
                self.definitions.iter_mut().for_each(Definitions::note_gap);
            }
            Step::ScopeGap(prefix, scopes) => self.note_gap(&Extent::of_scope(prefix, scopes)),
        }
        self.failed.is_none()
    }

    fn take_entry(&mut self, changes: &[Change<'_>]) {
        // What was logged after the survey is not chosen, even if the times reach to the present.
        if self.count >= self.needs.last {
            return changes
                .iter()
                .for_each(|change| self.take_change(*change, false));
        }
        let chosen = self.choice.choose(changes);
        let may_move = find_candidates(changes, &chosen);
        for ((change, is_chosen), may_move) in changes.iter().zip(chosen).zip(may_move) {
            if may_move {
                self.moves.take(&mut self.scratch, change, is_chosen);
            }
            self.take_change(*change, is_chosen);
        }
        self.moves.end_entry();
    }

    /// Notes that some keys may have been written in ways that the log does not show.
    fn note_gap(&mut self, extent: &Extent) {
        for (_, target) in within(&mut self.keys, extent) {
            self.has_gap = true;
            target.note_gap();
        }
    }

    fn writer_of(&self, change: Change<'_>, is_chosen: bool) -> Writer {
        match change.sent.and_then(|sent| sent.client) {
            _ if is_chosen => Writer::Chosen,
            Some(client) if client.name == self.own_name.as_bytes() => Writer::ThisUndo,
            Some(client) if client.library == LIBRARY => Writer::AnyUndo,
            None if change.is_anonymous() => Writer::AnyUndo,
            Some(_) | None => Writer::Application,
        }
    }

    fn take_change(&mut self, change: Change<'_>, is_chosen: bool) {
        self.count += 1;
        if change.cause == Cause::Rename {
            return;
        }
        let (effect, writer) = (change.effect, self.writer_of(change, is_chosen));
        let mut outcome = Ok(());
        if let Some((written, removed)) = keys_of(effect) {
            self.evictions += u64::from(change.cause == Cause::Eviction && !is_chosen);
            if let Some(removed) = removed {
                self.take_key(removed, change, writer, false);
                if is_chosen {
                    self.moves.join(owned(removed), owned(written));
                }
            }
            self.take_key(written, change, writer, request_of(effect).at(0) != b"DEL");
        } else {
            self.take_flush_or_swap(change, writer);
            if let Some(definitions) = &mut self.definitions {
                outcome = definitions.apply(effect, is_chosen);
            }
        }
        if self.count < self.needs.last || self.choice.merges {
            outcome = outcome.and(self.replay(effect));
        } else if self.count == self.needs.last {
            self.scratch = scratch_keyspace(0);
        }
        if self.count == self.needs.last {
            self.needs.clear();
        }
        self.failed = self.failed.take().or(outcome.err());
    }

    /// Notes an effect on a key, before it is replayed.
    fn take_key(&mut self, place: Place<'_>, change: Change<'_>, writer: Writer, may_exist: bool) {
        if writer == Writer::Chosen {
            self.add(place, change.time);
        }
        let (target, request) = (find(&mut self.keys, place), request_of(change.effect));
        if self.choice.merges
            && (writer == Writer::Application
                || (writer == Writer::AnyUndo && change.is_anonymous()))
            && Ends::are_used_by(request)
            && (target.is_some() || self.needs.contains(self.choice.filter, place, self.count))
        {
            self.ends.entry(owned(place)).or_default().note(request);
        }
        let Some(target) = target else { return };
        let before = target.fate;
        target.count(change, writer);
        match writer {
            Writer::Chosen => target.note_chosen(may_exist),
            Writer::ThisUndo if before == Fate::Written && self.choice.merges => {}
            Writer::ThisUndo | Writer::AnyUndo | Writer::Application => {
                let expired_by = if self.choice.extends { 0 } else { change.time };
                target.note_write(place.1, change, may_exist, expired_by);
            }
        }
        let keyspace = &mut self.scratch;
        target.follow(before, change, writer, &mut Present { keyspace, place });
    }

    fn replay(&mut self, effect: Args<'_>) -> Result<(), String> {
        match keys_of(effect) {
            Some((written, _)) if self.needs.contains(self.choice.filter, written, self.count) => {}
            Some((written, removed)) => match find(&mut self.keys, written) {
                Some(target) if target.is_followed && !is_link(effect) => {}
                target => {
                    // The key is not needed, or is made from others whose values are unknown here.
                    target.into_iter().for_each(Target::stop_following);
                    if let Some((database, key)) = removed {
                        self.scratch
                            .in_database(database, |keyspace| keyspace.delete(key));
                    }
                    return Ok(());
                }
            },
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

    /// Makes a key a target unless it is one, before the first chosen effect on it is replayed.
    fn add(&mut self, (database, key): Place<'_>, time: u64) {
        // The temporary key of a large rename is not the application's.
        if is_staging_key(key) || find(&mut self.keys, (database, key)).is_some() {
            return;
        }
        let old = (self.scratch)
            .in_database(database, |keyspace| OldValue::of(keyspace.held(key)?, time));
        (self.keys.entry(database).or_default())
            .insert(key.into(), Target::new(old, self.choice.merges));
    }

    fn take_flush_or_swap(&mut self, change: Change<'_>, writer: Writer) {
        let (extents, filter) = (Extent::of(change.effect), self.choice.filter);
        if change.cause == Cause::Sync {
            return extents.iter().for_each(|extent| self.note_gap(extent));
        }
        let is_swap = extents.len() > 1;
        // A swap moves keys, so both of its databases are chosen.
        let is_chosen = |(database, key): Place<'_>| {
            writer == Writer::Chosen
                && filter.matches(key)
                && (is_swap || filter.has_database(database))
        };
        if writer == Writer::Chosen && !extents.is_empty() {
            let is_changed =
                |place: Place<'_>| extents.iter().any(|it| it.contains(place)) && is_chosen(place);
            for (database, key) in self
                .scratch
                .keys_where(|database, entry| is_changed((database, entry.key())))
            {
                // A swap also creates or overwrites the key of that name in the other database.
                for side in extents.iter().map(|it| it.database.unwrap_or(database)) {
                    self.add((side, &key), change.time);
                    if side != database {
                        self.moves
                            .join(owned((database, &key)), owned((side, &key)));
                    }
                }
            }
        }
        for extent in &extents {
            for (place, target) in within(&mut self.keys, extent) {
                let (before, keyspace) = (target.fate, &mut self.scratch);
                target.counter = None;
                if is_chosen(place) {
                    target.note_chosen(is_swap);
                    target.follow(before, change, writer, &mut Present { keyspace, place });
                    continue;
                } else if is_swap {
                    target.note_gap();
                } else if target.may_exist {
                    // A flush does not write a key that is absent, so a second one does not keep the first from being undone.
                    target.note_other(false, target.old.is_none());
                }
                target.merge = None;
            }
        }
    }
}
