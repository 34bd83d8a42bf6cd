//! Marks the JSON documents that a replicated command may have changed differently than on the primary, and stores the values that the
//! link then fetches (`replication/redis/refetch.rs`).

use crate::exec::Unit;
use crate::replication::Replication;
use crate::shard::Shard;
use kevy_engine::keyspace::Entry;
use kevy_proto::command::Keys;
use kevy_proto::resp::{Args, RequestBuffer};

impl Shard {
    /// Schedules a fetch of the command's JSON documents from the Redis primary, because the local result may differ from the
    /// primary's. Returns false if one is missing here, since a fetch only replaces values.
    pub(super) fn refetch_documents(&mut self, keys: Keys, args: Args<'_>) -> bool {
        let mut positions = Vec::new();
        keys.positions(args, &mut positions);
        positions.into_iter().all(|at| {
            let bytes = self
                .keyspace_of(args.at(at))
                .held(args.at(at))
                .map(Entry::memory_bytes);
            let refetch = self
                .replication
                .as_deref_mut()
                .and_then(Replication::refetch_mut);
            if let (Some(bytes), Some(refetch)) = (bytes, refetch) {
                refetch.add((self.exec.upstream.database, args.at(at).to_vec()), bytes);
            }
            bytes.is_some()
        })
    }

    /// Overwrites local JSON documents with the values fetched from the primary, once replication has caught up with those
    /// values. Each key keeps its local expiry time, which was replicated correctly.
    pub(super) fn store_fetched_documents(&mut self, unit: &mut Unit) -> Result<(), String> {
        let Some(replication) = &mut self.replication else {
            return Ok(());
        };
        let (selected, mut result) = (self.exec.upstream.database, Ok(()));
        for ((database, key), payload) in replication.take_due_documents(&self.env) {
            self.exec.upstream.database = database;
            if let Some(entry) = self.keyspace_of(&key).held(&key) {
                let deadline = entry.deadline().map_or(0, |at| at.0.max(1)).to_string();
                let restore = [
                    &b"RESTORE"[..],
                    &key,
                    deadline.as_bytes(),
                    &payload,
                    b"REPLACE",
                    b"ABSTTL",
                ];
                result =
                    result.and(self.apply_requests(unit, &[RequestBuffer::from_slices(restore)]));
            }
        }
        self.exec.upstream.database = selected;
        result
    }

    /// If a replicated command moves or copies a JSON document that still has to be fetched from the
    /// primary, schedules a fetch of the destination key too.
    pub(super) fn track_documents(&mut self, name: &str, args: Args<'_>) {
        let (database, destination) =
            (self.exec.upstream.database, self.destination_of(name, args));
        let swapped = (name == "swapdb").then(|| [1, 2].map(|at| self.database_in(args.at(at))));
        let refetch = self
            .replication
            .as_deref_mut()
            .and_then(Replication::refetch_mut);
        match (refetch, destination, swapped) {
            (Some(refetch), Some(to), _) => refetch.copy_key((database, args.at(1)), to),
            (Some(refetch), _, Some([Ok(one), Ok(other)])) => refetch.swap_databases(one, other),
            _ => {}
        }
    }
}
