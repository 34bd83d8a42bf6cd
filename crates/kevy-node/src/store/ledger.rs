//! The commit groups of the process, in order, until they are durable in every log that has a part of them.
//!
//! Commands that write over several stores join the open group. The first owner that logs its part seals the group, which
//! fixes its participants. Recovery drops the first incomplete group and everything logged behind it or a later one
//! (decision 0008), so a group is *settled* only once it and all earlier ones are durable everywhere. Likewise it
//! survives a kill of the process only once it and all earlier ones are written everywhere.

use kevy_proto::ids::ShardId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

/// The groups that are not settled. Backpressure from the logs bounds them.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    groups: Mutex<VecDeque<Group>>,
    /// The number of the first of `groups`. Changed only under their lock.
    settled_below: AtomicU64,
    /// Changed only under their lock.
    written_below: AtomicU64,
}

#[derive(Debug, Default)]
struct Group {
    /// Sorted.
    participants: Vec<ShardId>,
    written_parts: usize,
    durable_parts: usize,
    is_sealed: bool,
}

impl Ledger {
    /// All groups before this one are settled.
    pub(crate) fn settled_below(&self) -> u64 {
        self.settled_below.load(Ordering::Acquire)
    }

    /// Adds `stores` to the newest group if it is open and numbered `earliest` or later, else to a new one. Returns its number.
    pub(crate) fn join(&self, stores: &[ShardId], earliest: u64) -> u64 {
        let mut groups = self.groups.lock();
        let next = self.settled_below() + groups.len() as u64;
        if groups
            .back()
            .is_none_or(|group| group.is_sealed || next <= earliest)
        {
            groups.push_back(Group::default());
        }
        let last = groups.len() - 1;
        let participants = &mut groups[last].participants;
        for store in stores {
            if let Err(place) = participants.binary_search(store) {
                participants.insert(place, *store);
            }
        }
        self.settled_below() + last as u64
    }

    /// Adds a group that no command joins. Returns its number.
    pub(crate) fn add_sealed(&self, participants: Vec<ShardId>) -> u64 {
        debug_assert!(participants.is_sorted());
        let mut groups = self.groups.lock();
        groups.push_back(Group {
            participants,
            written_parts: 0,
            durable_parts: 0,
            is_sealed: true,
        });
        self.settled_below() + groups.len() as u64 - 1
    }

    /// Counts all groups as settled, because there is no log any more.
    pub(crate) fn settle_all(&self) {
        let mut groups = self.groups.lock();
        let next = self.settled_below() + groups.len() as u64;
        groups.clear();
        self.settled_below.store(next, Ordering::Release);
        self.written_below.store(next, Ordering::Release);
    }

    /// Admits no further store to a group. Returns its participants.
    pub(crate) fn seal(&self, number: u64) -> Vec<ShardId> {
        let mut groups = self.groups.lock();
        let group = &mut groups[(number - self.settled_below()) as usize];
        group.is_sealed = true;
        group.participants.clone()
    }

    /// Admits no further store to any group.
    pub(crate) fn seal_last(&self) {
        if let Some(group) = self.groups.lock().back_mut() {
            group.is_sealed = true;
        }
    }

    /// All groups before this one are written to all of their logs.
    pub(crate) fn written_below(&self) -> u64 {
        self.written_below.load(Ordering::Acquire)
    }

    /// One part of each of these groups is written. Returns the participants of the groups that now survive a kill.
    pub(crate) fn note_written(&self, numbers: impl Iterator<Item = u64>) -> Vec<ShardId> {
        let mut groups = self.groups.lock();
        let first = self.settled_below();
        for number in numbers {
            groups[(number - first) as usize].written_parts += 1;
        }
        let mut concerned = Vec::new();
        while let Some(group) = groups.get((self.written_below() - first) as usize)
            && group.written_parts == group.participants.len()
        {
            concerned.extend(&group.participants);
            self.written_below.fetch_add(1, Ordering::Release);
        }
        concerned
    }

    /// One written part of each of these groups is durable. Returns the participants of the groups that this settles.
    pub(crate) fn note_durable(&self, numbers: impl Iterator<Item = u64>) -> Vec<ShardId> {
        let mut groups = self.groups.lock();
        for number in numbers {
            let group = &mut groups[(number - self.settled_below()) as usize];
            debug_assert!(group.is_sealed && group.durable_parts < group.written_parts);
            group.durable_parts += 1;
        }
        let mut concerned = Vec::new();
        while let Some(group) =
            groups.pop_front_if(|group| group.durable_parts == group.participants.len())
        {
            concerned.extend(group.participants);
            self.settled_below.fetch_add(1, Ordering::Release);
        }
        drop(groups);
        concerned.sort_unstable();
        concerned.dedup();
        concerned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ShardId = ShardId(0);
    const B: ShardId = ShardId(1);
    const C: ShardId = ShardId(2);

    #[test]
    fn commands_share_a_group_until_it_is_sealed_or_full() {
        let ledger = Ledger::default();
        assert_eq!(ledger.join(&[C, B], 0), 0);
        assert_eq!(ledger.join(&[A, B], 0), 0);
        assert_eq!(ledger.seal(0), [A, B, C]);
        assert_eq!(ledger.join(&[A, B], 0), 1);
        assert_eq!(ledger.join(&[A, B], 1), 1);
        assert_eq!(ledger.join(&[A, C], 2), 2);
        assert_eq!(ledger.seal(1), [A, B]);
    }

    #[test]
    fn a_group_is_neither_written_nor_settled_before_earlier_ones() {
        let ledger = Ledger::default();
        ledger.add_sealed(vec![A, B]);
        ledger.add_sealed(vec![B, C]);
        assert_eq!(ledger.note_written([0, 1, 1].into_iter()), []);
        assert_eq!(ledger.written_below(), 0);
        assert_eq!(ledger.note_written([0].into_iter()), [A, B, B, C]);
        assert_eq!(ledger.written_below(), 2);
        assert_eq!(ledger.note_durable([0, 1, 1].into_iter()), []);
        assert_eq!(ledger.settled_below(), 0);
        assert_eq!(ledger.note_durable([0].into_iter()), [A, B, C]);
        assert_eq!(ledger.settled_below(), 2);
    }
}
