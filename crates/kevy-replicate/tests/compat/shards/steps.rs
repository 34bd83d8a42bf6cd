//! The random steps of the test, and functions that find the transactions in a state.

use super::{BRANCH, SHARDS};
use bytes::Bytes;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry};
use kevy_replicate::{Contained, TransactionKey};
use proptest::prelude::*;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Append(u16, usize),
    Begin(Vec<u16>),
    Log(usize),
    Carry(u16, usize),
    Release,
    Cut(u16),
    Persist(u16),
    PersistAll,
    CrashReplica,
    /// The replica crashes and this shard loses its files. The other shards forget which transaction parts they have applied.
    CrashAndWipe(u16),
    Pass(u64),
}

pub(super) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let shard = 0..SHARDS;
    let with = prop::sample::subsequence(vec![0, 1, 2], 2..=3);
    let step = prop_oneof![
        3 => (shard.clone(), 0..300_usize).prop_map(|(shard, padding)| Step::Append(shard, padding)),
        4 => with.prop_map(Step::Begin),
        12 => any::<usize>().prop_map(Step::Log),
        10 => (shard.clone(), 1..2000_usize).prop_map(|(shard, bytes)| Step::Carry(shard, bytes)),
        6 => Just(Step::Release),
        1 => shard.clone().prop_map(Step::Cut),
        1 => shard.clone().prop_map(Step::Persist),
        2 => Just(Step::PersistAll),
        1 => Just(Step::CrashReplica),
        1 => shard.prop_map(Step::CrashAndWipe),
        3 => (1..1500_u64).prop_map(Step::Pass),
    ];
    prop::collection::vec(step, 1..250)
}

/// The transaction that an entry is a part of.
pub(super) fn transaction(entry: &Bytes) -> Option<(TransactionKey, Vec<ShardId>)> {
    let Entry::Part(part, _) = Entries::of(entry).next()?.expect("sound") else {
        return None;
    };
    let key = TransactionKey {
        history: BRANCH,
        id: part.id,
    };
    Some((key, part.participants))
}

/// The sequence number below which all transactions are logged on every shard, according to the parts in `log`.
pub(super) fn settled_in(log: &[Bytes]) -> u64 {
    let said = log.iter().map(|entry| match Entries::of(entry).next() {
        Some(Ok(Entry::Part(part, _))) => part.settled_below,
        _ => 0,
    });
    said.max().unwrap_or(0)
}

/// Lists the transactions in `state` from `settled_below` on, which may still be incomplete on other shards.
pub(super) fn contained(
    state: &[Bytes],
    settled_below: u64,
    others: Vec<(ShardId, u64)>,
) -> Contained {
    let parts = state.iter().filter_map(transaction);
    let open = parts.filter(|(key, ..)| key.id.sequence >= settled_below);
    Contained {
        settled_below: vec![(BRANCH, ShardId(0), settled_below)],
        parts: open.collect(),
        others,
    }
}
