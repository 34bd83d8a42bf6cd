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

/// The requests of an entry that concern one shard.
#[derive(Clone, Debug)]
pub struct OwnRequests {
    /// The requests, encoded as one entry.
    entry: Bytes,
}

impl OwnRequests {
    /// The selected requests.
    pub fn requests(&self) -> Requests<'_> {
        requests_of(&self.entry)
    }
}

impl Share {
    /// Selects the requests on this shard's keys, and those on whole databases.
    pub fn own(self, requests: &Requests<'_>) -> OwnRequests {
        let map = SlotMap::new(self.shards);
        let mut entry = BytesMut::new();
        push_selected_effects(&mut entry, requests, |args| {
            key_of_effect(args).is_none_or(|key| map.owner_of_key(key) == self.shard)
        });
        OwnRequests {
            entry: entry.freeze(),
        }
    }

    /// An entry with this shard's requests of `payload`.
    pub(crate) fn own_entry(self, payload: &[u8]) -> Bytes {
        self.own(&requests_of(payload)).entry
    }
}

pub(crate) fn requests_of(payload: &[u8]) -> Requests<'_> {
    match Entries::of(payload).next() {
        Some(Ok(Entry::Effects(requests) | Entry::Part(_, requests))) => requests,
        _ => Requests::none(),
    }
}
