//! How many subscribers each shard of the process has for each channel and pattern.

use super::{Subscribed, Topic};
use crate::clients::read_mostly::ReadMostly;
use bytes::Bytes;
use kevy_engine::glob;
use kevy_proto::ids::ShardId;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Invariant: no count is zero, and no inner map is empty.
type Counts = BTreeMap<Bytes, BTreeMap<ShardId, usize>>;

/// The subscriptions of all shards.
#[derive(Debug)]
pub(crate) struct Directory {
    by_topic: ReadMostly<[Counts; 3]>,
    total: AtomicUsize,
}

impl Directory {
    pub(in crate::clients) fn new(shards: u16) -> Self {
        Self {
            by_topic: ReadMostly::new(shards),
            total: AtomicUsize::new(0),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.total.load(Ordering::SeqCst) == 0
    }

    /// Counts a subscriber. Returns the interned name, which all of its subscribers share.
    pub(super) fn add(&self, topic: Topic, name: &[u8], shard: ShardId) -> Bytes {
        let counts = &mut self.by_topic.write()[topic as usize];
        let entry = counts.entry(Bytes::copy_from_slice(name));
        let name = entry.key().clone();
        *entry.or_default().entry(shard).or_default() += 1;
        self.total.fetch_add(1, Ordering::SeqCst);
        name
    }

    pub(super) fn remove(&self, topic: Topic, name: &[u8], shard: ShardId) {
        let counts = &mut self.by_topic.write()[topic as usize];
        if let Some(shards) = counts.get_mut(name)
            && discount(shards, shard)
        {
            if shards.is_empty() {
                counts.remove(name);
            }
            self.total.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Moves a session's subscription counts to another shard atomically, so that every publisher counts them exactly once.
    pub(in crate::clients) fn relocate(&self, subscribed: &Subscribed, from: ShardId, to: ShardId) {
        let mut by_topic = self.by_topic.write();
        for (topic, name) in subscribed.all() {
            let shards = by_topic[topic as usize].get_mut(name);
            let shards = shards.expect("every subscription is in the directory");
            assert!(discount(shards, from), "its shard has counted it");
            *shards.entry(to).or_default() += 1;
        }
    }

    /// How many deliveries a message on `channel` makes, and on which shards.
    pub(super) fn receivers(
        &self,
        reader: ShardId,
        channel: &[u8],
        sharded: bool,
    ) -> (usize, SmallVec<[ShardId; 8]>) {
        let (mut total, mut shards) = (0, SmallVec::new());
        if self.is_empty() {
            return (total, shards);
        }
        let by_topic = self.by_topic.read(reader);
        let topic = if sharded {
            Topic::ShardChannel
        } else {
            Topic::Channel
        };
        let patterns = by_topic[Topic::Pattern as usize]
            .iter()
            .take_while(|_| !sharded);
        let matching = patterns.filter(|(pattern, _)| glob::matches(pattern, channel));
        let all = matching
            .map(|(_, counts)| counts)
            .chain(by_topic[topic as usize].get(channel));
        for (shard, count) in all.flatten() {
            total += count;
            shards.push(*shard);
        }
        shards.sort_unstable();
        shards.dedup();
        (total, shards)
    }

    pub(crate) fn has_receivers(&self, reader: ShardId, channel: &[u8], sharded: bool) -> bool {
        self.receivers(reader, channel, sharded).0 > 0
    }

    /// The channels or patterns that have subscribers, sorted.
    pub(crate) fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.by_topic
            .inspect(|all| all[topic as usize].keys().cloned().collect())
    }

    /// How many names have subscribers.
    pub(crate) fn len(&self, topic: Topic) -> usize {
        self.by_topic.inspect(|all| all[topic as usize].len())
    }

    pub(crate) fn subscribers(&self, topic: Topic, name: &[u8]) -> usize {
        self.by_topic.inspect(|all| {
            all[topic as usize]
                .get(name)
                .map_or(0, |shards| shards.values().sum())
        })
    }
}

/// Decrements the subscriber count of `shard`. Returns false if it has no subscriber.
fn discount(shards: &mut BTreeMap<ShardId, usize>, shard: ShardId) -> bool {
    let Some(count) = shards.get_mut(&shard) else {
        return false;
    };
    *count -= 1;
    if *count == 0 {
        shards.remove(&shard);
    }
    true
}
