//! `GROUPBY`. It takes rows one by one, and holds only the state of each group.

use super::reducer::{Place, Reducer, State};
use crate::Result;
use crate::meter::Meter;
use crate::row::Row;
use crate::value::Value;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;
use std::hash::{BuildHasher, Hash, Hasher};

#[derive(Debug, Default)]
pub(crate) struct Grouping {
    pub(super) keys: Vec<usize>,
    pub(super) reducers: Vec<Reducer>,
    /// The number of values in an output row: the group's keys, the reducers' results, and those that later `APPLY` steps add.
    pub(super) slots: usize,
}

#[derive(Debug)]
struct Group {
    key: Box<[Value]>,
    states: Box<[State]>,
}

#[derive(Debug, Default)]
pub(crate) struct Groups {
    table: HashTable<Group>,
    hasher: RandomState,
}

#[inline]
fn hash_of<'v>(hasher: &RandomState, key: impl Iterator<Item = &'v Value>) -> u64 {
    let mut state = hasher.build_hasher();
    key.for_each(|value| value.hash(&mut state));
    state.finish()
}

impl Groups {
    /// The number of groups and values that a merge has to go through.
    pub(crate) fn size(&self) -> usize {
        let states = self.table.iter().flat_map(|group| &group.states);
        self.table.len() + states.map(State::size).sum::<usize>()
    }

    /// The group with this key, if there is one.
    #[inline]
    fn find<'v>(&mut self, key: &(impl Iterator<Item = &'v Value> + Clone)) -> Option<&mut Group> {
        let hash = hash_of(&self.hasher, key.clone());
        let group = self.table.find_mut(hash, |group| {
            group.key.iter().zip(key.clone()).all(|(a, b)| a == b)
        })?;
        for (kept, value) in group.key.iter_mut().zip(key.clone()) {
            if value.is_preferred_to(kept) {
                *kept = value.clone();
            }
        }
        Some(group)
    }

    fn insert(&mut self, group: Group) -> &mut Group {
        let hash = |group: &Group| hash_of(&self.hasher, group.key.iter());
        self.table
            .insert_unique(hash(&group), group, hash)
            .into_mut()
    }
}

/// The values that `value` stands for in the key of a group.
#[inline]
fn key_items(value: &Value) -> &[Value] {
    match value.items() {
        [] | [Value::Missing] => &[Value::Null],
        items => items,
    }
}

impl Grouping {
    /// The positions of the values that it reads from a row.
    pub(super) fn input_slots(&self) -> impl Iterator<Item = usize> {
        (self.keys.iter().copied()).chain(self.reducers.iter().flat_map(Reducer::slots))
    }

    /// Adds a row to its group. A row with a list as a key joins the group of each item.
    #[inline]
    pub(crate) fn add<'p>(
        &self,
        groups: &mut Groups,
        row: &[Value],
        place: &dyn Fn() -> Place<'p>,
        meter: &Meter<'_>,
    ) -> Result<()> {
        let lists = self.keys.iter().map(|slot| key_items(&row[*slot]));
        let combinations = lists.clone().map(<[_]>::len).fold(1, usize::saturating_mul);
        if combinations == 1 {
            return self.add_to(groups, &lists.map(|items| &items[0]), (row, place), meter);
        }
        // Enumerate the Cartesian product of the lists, by reading `combination` as a number with one digit for each list.
        for mut combination in 0..combinations {
            let digit = |items: &'_ [Value]| {
                let digit = combination % items.len();
                combination /= items.len();
                digit
            };
            let digits: SmallVec<[usize; 4]> = lists.clone().map(digit).collect();
            let key = lists
                .clone()
                .zip(&digits)
                .map(|(items, digit)| &items[*digit]);
            self.add_to(groups, &key, (row, place), meter)?;
        }
        Ok(())
    }

    #[inline]
    fn add_to<'v, 'p>(
        &self,
        groups: &mut Groups,
        key: &(impl Iterator<Item = &'v Value> + Clone),
        (row, place): (&[Value], &dyn Fn() -> Place<'p>),
        meter: &Meter<'_>,
    ) -> Result<()> {
        let reduce = |group: &mut Group| {
            let mut pairs = self.reducers.iter().zip(&mut group.states);
            pairs.try_for_each(|(reducer, state)| reducer.add(state, row, place, meter))
        };
        meter.spend(self.keys.len() + self.reducers.len())?;
        if let Some(group) = groups.find(key) {
            return reduce(group);
        }
        meter.allocate(self.group_bytes(key.clone()))?;
        reduce(groups.insert(Group {
            key: key.clone().cloned().collect(),
            states: self.reducers.iter().map(Reducer::start).collect(),
        }))
    }

    /// The memory of a new group, in a table that is at least half full.
    fn group_bytes<'v>(&self, key: impl Iterator<Item = &'v Value>) -> usize {
        2 * size_of::<Group>()
            + self.reducers.len() * size_of::<State>()
            + key.map(Value::memory_bytes).sum::<usize>()
    }

    /// Adds the groups of another shard.
    pub(crate) fn merge(
        &self,
        groups: &mut Groups,
        mut other: Groups,
        meter: &Meter<'_>,
    ) -> Result<()> {
        if groups.table.len() < other.table.len() {
            std::mem::swap(groups, &mut other);
        }
        for group in other.table {
            meter.spend(4)?;
            let Some(known) = groups.find(&group.key.iter()) else {
                groups.insert(group);
                continue;
            };
            meter.release(self.group_bytes(group.key.iter()));
            for ((reducer, state), other) in self
                .reducers
                .iter()
                .zip(&mut known.states)
                .zip(group.states)
            {
                reducer.merge(state, other, meter)?;
            }
        }
        Ok(())
    }

    /// One row for each group, in the order of their keys.
    pub(super) fn finish(&self, groups: Groups, meter: &Meter<'_>) -> Result<Vec<Row>> {
        let mut rows = Vec::with_capacity(groups.table.len());
        for Group { key, states } in groups.table {
            meter.release(self.group_bytes(key.iter()));
            let mut values = Vec::with_capacity(self.slots);
            values.extend(key);
            for (reducer, state) in self.reducers.iter().zip(states) {
                meter.spend(state.size())?;
                values.push(reducer.finish(state));
            }
            values.resize(self.slots, Value::Missing);
            let row = Row::new(values);
            meter.allocate(size_of::<Row>() + row.heap_bytes())?;
            rows.push(row);
        }
        let keys = ..self.keys.len();
        meter.sort(&mut rows, &|a, b| a.values[keys].cmp(&b.values[keys]))?;
        Ok(rows)
    }
}
