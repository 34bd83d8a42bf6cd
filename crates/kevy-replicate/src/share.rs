//! Filters a stream of all keys down to the keys of one shard.

use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry, Requests, key_of_effect, push_selected_effects};
use kevy_proto::slot::SlotMap;

/// Selects one shard's keys from a stream that carries all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The selected shard.
    pub shard: ShardId,
    /// The total number of shards.
    pub shards: u16,
}

impl Share {
    /// An entry with the requests of `payload` that concern this shard's keys or whole databases.
    pub(crate) fn own_entry(self, payload: &[u8]) -> Bytes {
        let map = SlotMap::new(self.shards);
        let mut entry = BytesMut::new();
        push_selected_effects(&mut entry, &requests_of(payload), |args| {
            key_of_effect(args).is_none_or(|key| map.owner_of_key(key) == self.shard)
        });
        entry.freeze()
    }
}

pub(crate) fn requests_of(payload: &[u8]) -> Requests<'_> {
    match Entries::of(payload).next() {
        Some(Ok(Entry::Effects(requests) | Entry::Part(_, requests))) => requests,
        _ => Requests::none(),
    }
}
