//! Finds the keys between which a command, transaction or script has moved data. They are undone together or not at all, since the
//! destination may have the only copy.

use super::old_value::query;
use super::survey::is_link;
use crate::client::{items, text};
use crate::history::change::{Change, Place, keys_of, request_of};
use bytes::Bytes;
use kevy_engine::keyspace::is_staging_key;
use kevy_engine::{Effects, Keyspace};
use kevy_log::history::Cause;
use kevy_proto::resp::Args;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A key with its database.
pub(super) type Key = (u32, Box<[u8]>);

/// The effects that may take data out of their key. Trimming a stream is left out, since that is how it is capped.
const REMOVALS: [&[u8]; 10] = [
    b"DEL",
    b"LPOP",
    b"RPOP",
    b"LREM",
    b"LTRIM",
    b"SREM",
    b"ZREM",
    b"ZREMRANGEBYRANK",
    b"HDEL",
    b"XDEL",
];

fn is_removal(effect: Args<'_>) -> bool {
    REMOVALS.contains(&request_of(effect).at(0))
}

/// The key of a client's effect, unless that is the temporary key of a large rename.
fn place_of<'a>(change: &Change<'a>) -> Option<Place<'a>> {
    let (place, _) = keys_of(change.effect)?;
    (matches!(change.cause, Cause::Command | Cause::Restore) && !is_staging_key(place.1))
        .then_some(place)
}

/// Whether each of an entry's changes may be part of a move. Its unit then has a chosen change, a removal, and an addition to another key.
pub(super) fn find_candidates(changes: &[Change<'_>], chosen: &[bool]) -> Vec<bool> {
    let mut units = BTreeMap::<u64, [BTreeSet<Place<'_>>; 2]>::new();
    for (change, _) in changes
        .iter()
        .zip(chosen)
        .filter(|(_, is_chosen)| **is_chosen)
    {
        units.entry(change.position.1).or_default();
    }
    for change in changes {
        if let Some((keys, place)) = units.get_mut(&change.position.1).zip(place_of(change)) {
            keys[usize::from(is_removal(change.effect))].insert(place);
        }
    }
    units.retain(|_, [added, removed]| {
        !added.is_empty() && !removed.is_empty() && added.union(removed).nth(1).is_some()
    });
    (changes.iter())
        .map(|change| units.contains_key(&change.position.1) && place_of(change).is_some())
        .collect()
}

/// The words of an effect that are the application's data, and not a key, a field's name, a score or an option.
fn data_of(request: Args<'_>) -> Vec<Bytes> {
    let (first, step) = match request.at(0) {
        b"LPUSH" | b"RPUSH" | b"SADD" | b"SREM" | b"ZREM" => (2, 1),
        b"ZADD" | b"HSET" => (3, 2),
        b"SET" => (2, request.len()),
        b"DEL" | b"PEXPIREAT" | b"HPEXPIREAT" | b"PERSIST" | b"HPERSIST" | b"XSETID" | b"XTRIM"
        | b"XGROUP" | b"XCLAIM" | b"XACK" => return Vec::new(),
        _ => (request.len() - 1, 1),
    };
    request
        .iter()
        .skip(first)
        .step_by(step)
        .map(Bytes::copy_from_slice)
        .collect()
}

/// The data that a removal is about to take out of its key in `keyspace`.
fn removed_by(
    keyspace: &mut Keyspace,
    (database, key): Place<'_>,
    request: Args<'_>,
) -> Vec<Bytes> {
    let mut ask = |words: &[&[u8]]| items(&query(keyspace, database, words)).to_vec();
    let number = |at| str::from_utf8(request.at(at)).ok()?.parse::<i64>().ok();
    let mut range = |first: i64, last: i64| {
        ask(&[
            b"LRANGE",
            key,
            first.to_string().as_bytes(),
            last.to_string().as_bytes(),
        ])
    };
    let replies = match request.at(0) {
        b"LPOP" => range(0, number(2).unwrap_or(1) - 1),
        b"RPOP" => range(-number(2).unwrap_or(1), -1),
        b"LTRIM" => {
            let (first, last) = (number(2).unwrap_or(0), number(3).unwrap_or(-1));
            let mut head = if first == 0 {
                Vec::new()
            } else {
                range(0, first.saturating_sub(1))
            };
            head.extend(if last == -1 {
                Vec::new()
            } else {
                range(last.saturating_add(1), -1)
            });
            head
        }
        b"ZREMRANGEBYRANK" => ask(&[b"ZRANGE", key, request.at(2), request.at(3)]),
        b"HDEL" => ask(&[&b"HMGET"[..]]
            .into_iter()
            .chain(request.iter().skip(1))
            .collect::<Vec<_>>()),
        b"XDEL" => (request
            .iter()
            .skip(2)
            .flat_map(|id| ask(&[b"XRANGE", key, id, id])))
        .filter_map(|entry| items(items(&entry).get(1)?).last().cloned())
        .collect(),
        b"DEL" => {
            let mut effects = Effects::on();
            keyspace.in_database(database, |it| {
                it.held(key).map(|entry| entry.emit_effects(&mut effects))
            });
            return effects.iter().flat_map(data_of).collect();
        }
        _ => return data_of(request),
    };
    replies.iter().map(text).collect()
}

/// One end of a move.
#[derive(Clone)]
struct End {
    key: Key,
    is_chosen: bool,
}

/// What one unit has taken out of keys, and what it has put into keys.
#[derive(Default)]
struct Unit {
    /// The index in `sources` of the keys from which each datum was removed.
    removed: HashMap<Bytes, BTreeSet<usize>>,
    /// The keys of the removals, each with whether it was deleted whole.
    sources: Vec<(End, bool)>,
    /// The keys of the additions, with their data. That is `None` if the effect does not show it, as for a `RESTORE` or a `COPY`.
    destinations: Vec<(End, Option<Vec<Bytes>>, bool)>,
}

/// The moves that chosen effects are part of.
#[derive(Default)]
pub(super) struct Moves {
    /// The units of the current entry, by position.
    units: BTreeMap<u64, Unit>,
    /// The keys to or from which each key has had a chosen move.
    neighbours: BTreeMap<Key, BTreeSet<Key>>,
    /// The keys that cannot be undone, because the other end of their move is not chosen.
    pub(super) halves: BTreeSet<Key>,
}

impl Moves {
    /// Takes a change that [`find_candidates`] has found, before it is replayed in `keyspace`.
    pub(super) fn take(&mut self, keyspace: &mut Keyspace, change: &Change<'_>, is_chosen: bool) {
        let Some(place) = place_of(change) else {
            return;
        };
        let (unit, request) = (
            self.units.entry(change.position.1).or_default(),
            request_of(change.effect),
        );
        let end = End {
            key: (place.0, place.1.into()),
            is_chosen,
        };
        if is_removal(change.effect) {
            for datum in removed_by(keyspace, place, request) {
                unit.removed
                    .entry(datum)
                    .or_default()
                    .insert(unit.sources.len());
            }
            unit.sources.push((end, request.at(0) == b"DEL"));
        } else {
            // The effect `RENAME` names its source itself, unless that is the temporary key of a large value.
            let is_named = keys_of(change.effect)
                .and_then(|(_, from)| from)
                .is_some_and(|(_, from)| !is_staging_key(from));
            let is_opaque = !is_named
                && (is_link(change.effect)
                    || request.at(0) == b"RESTORE"
                    || change.is_of_move() && change.moves_key());
            let data = if is_named {
                Vec::new()
            } else {
                data_of(request)
            };
            unit.destinations
                .push((end, (!is_opaque).then_some(data), change.moves_key()));
        }
    }

    /// Finds the moves among the changes of an entry, once all of them are taken.
    pub(super) fn end_entry(&mut self) {
        for unit in std::mem::take(&mut self.units).into_values() {
            let deleted: Vec<_> = (0..unit.sources.len())
                .filter(|at| unit.sources[*at].1)
                .collect();
            for (to, data, is_whole) in &unit.destinations {
                let found = data
                    .iter()
                    .flatten()
                    .filter_map(|datum| unit.removed.get(datum))
                    .flatten();
                let sources: BTreeSet<_> = found
                    .chain(deleted.iter().filter(|_| data.is_none()))
                    .collect();
                for (from, _) in sources.into_iter().map(|at| &unit.sources[*at]) {
                    match (from.is_chosen, to.is_chosen) {
                        _ if from.key == to.key => {}
                        (true, true) => self.join(from.key.clone(), to.key.clone()),
                        (false, true) => _ = self.halves.insert(to.key.clone()),
                        // Restoring the source alone loses nothing, but a rename must not end with two keys.
                        (true, false) if *is_whole => _ = self.halves.insert(from.key.clone()),
                        (_, false) => {}
                    }
                }
            }
        }
    }

    /// Notes a chosen move between two keys.
    pub(super) fn join(&mut self, one: Key, other: Key) {
        if !(is_staging_key(&one.1) || is_staging_key(&other.1)) {
            self.neighbours
                .entry(one.clone())
                .or_default()
                .insert(other.clone());
            self.neighbours.entry(other).or_default().insert(one);
        }
    }

    /// Removes and returns the sets of keys that are connected by moves.
    pub(super) fn take_groups(&mut self) -> Vec<Vec<Key>> {
        let mut groups = Vec::new();
        while let Some(first) = self.neighbours.keys().next().cloned() {
            let (mut group, mut open) = (Vec::new(), vec![first]);
            while let Some(key) = open.pop() {
                if let Some(neighbours) = self.neighbours.remove(&key) {
                    open.extend(neighbours);
                    group.push(key);
                }
            }
            groups.push(group);
        }
        groups
    }
}
