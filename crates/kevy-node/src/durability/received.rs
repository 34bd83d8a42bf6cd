//! A replica writes the primary's snapshot to disk as it arrives, so that it need not scan and compress the same keys again.
//!
//! The file becomes valid only once the received keys are installed. It may be abandoned at any moment, and the replica
//! then takes a snapshot of its own.

use std::collections::VecDeque;

use bytes::Bytes;
use kevy_proto::log::Requests;
use kevy_proto::replication::Position;

use super::Log;
use crate::base::Env;

/// The replica creates its snapshot file only once this much of the primary's snapshot has arrived. Each snapshot
/// starts a new log segment, and a flapping link must not start one on every attempt.
const LEAST_BYTES: usize = 256 * 1024;
/// Once the file exists, the primary's stream is not read while this many bytes are waiting for the disk.
const BACKPRESSURE_BYTES: usize = 4 * 1024 * 1024;
/// Writing the snapshot as it arrives is abandoned if more than this many bytes wait for the disk, as when another snapshot is still
/// running.
const QUEUED_BYTES: usize = 32 * 1024 * 1024;

/// Writes a snapshot to disk while it arrives from the primary.
#[derive(Debug, Default)]
pub(crate) struct ReceivedSnapshot {
    /// The entries that are not written yet, each with its number of effects.
    queue: VecDeque<(u64, Bytes)>,
    queued_bytes: usize,
    /// The number of the snapshot file, and the end position of the log when the file was created.
    file: Option<(u64, u64)>,
    is_given_up: bool,
}

impl ReceivedSnapshot {
    /// Whether the disk must catch up before more of the snapshot is read.
    pub(crate) fn is_congested(&self) -> bool {
        self.file.is_some() && self.queued_bytes >= BACKPRESSURE_BYTES
    }

    /// How much waits for the file, if the snapshot is being written to one.
    pub(crate) fn queued_bytes(&self) -> Option<u64> {
        (self.file.is_some() && !self.is_given_up).then_some(self.queued_bytes as u64)
    }

    pub(crate) fn push(&mut self, effects: &Requests<'_>) {
        self.queued_bytes += queued_size(effects.bytes());
        if self.is_given_up || self.queued_bytes > QUEUED_BYTES {
            return self.give_up();
        }
        self.queue
            .push_back((effects.len(), Bytes::copy_from_slice(effects.bytes())));
    }

    /// Stops writing the primary's snapshot to disk. The next [`ReceivedSnapshot::write`] removes the file.
    pub(crate) fn give_up(&mut self) {
        (self.queue, self.queued_bytes, self.is_given_up) = (VecDeque::new(), 0, true);
    }

    /// Writes as many queued entries as the snapshot file accepts. The old data files must already be listed in `kevy.checkpoint`, so
    /// that an interrupted sync can return to them.
    pub(crate) fn write(&mut self, env: &Env, log: &mut Log) {
        // Do not start the file while the journal still has replication positions for scopes (key prefixes). The snapshot would record
        // them, although they describe the old keys.
        if self.file.is_none()
            && self.queued_bytes >= env.large_value_bytes().unwrap_or(LEAST_BYTES)
            && log.may_save_full_sync(env)
            && log.journal.copies().is_none()
        {
            log.journal.retain_no_present_segment();
            log.journal.begin_snapshot(Some(&Position::doubtful()));
            log.journal.defer_stamp();
            self.file = log.journal.snapshot_number().zip(Some(log.end()));
        }
        if self.is_intact(log) {
            while log.journal.wants_entries() && self.write_entry(log) {}
        } else if self.file.is_some() {
            self.discard(log);
        }
    }

    /// Whether the file can still be completed. It cannot if the log has grown, since recovery would apply those entries to the new keys.
    fn is_intact(&self, log: &Log) -> bool {
        !self.is_given_up
            && self.file.is_some()
            && self.file == log.journal.snapshot_number().zip(Some(log.end()))
    }

    fn write_entry(&mut self, log: &mut Log) -> bool {
        let Some((count, bytes)) = self.queue.pop_front() else {
            return false;
        };
        self.queued_bytes -= queued_size(&bytes);
        log.journal
            .push_encoded_entries(&Requests::encoded(count, &bytes));
        true
    }

    /// Abandons the snapshot, and removes its file.
    pub(crate) fn discard(&mut self, log: &mut Log) {
        self.give_up();
        if self
            .file
            .take()
            .is_some_and(|(number, _)| log.journal.snapshot_number() == Some(number))
        {
            log.journal.abandon_snapshot();
        }
    }

    /// Completes the file after the received keys, which use `data_bytes` of memory, have been installed. Returns false
    /// if there is no usable file.
    pub(crate) fn complete(
        &mut self,
        env: &Env,
        log: &mut Log,
        keys: u64,
        data_bytes: u64,
    ) -> bool {
        if !self.is_intact(log) {
            self.discard(log);
            return false;
        }
        while self.write_entry(log) {}
        log.journal
            .stamp_snapshot(Log::time_of_frame(env), data_bytes);
        debug_assert_eq!(self.queued_bytes, 0, "all received entries are in the file");
        log.journal.complete_snapshot(keys);
        *self = Self::default();
        true
    }
}

fn queued_size(effects: &[u8]) -> usize {
    effects.len() + size_of::<(u64, Bytes)>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_snapshot_write_queue_pauses_a_full_sync_if_the_file_exists_and_otherwise_abandons_the_file()
     {
        let block = vec![0; 1 << 20];
        for file in [None, Some((2, 0))] {
            let mut snapshot = ReceivedSnapshot {
                file,
                ..ReceivedSnapshot::default()
            };
            for _ in 0..=QUEUED_BYTES / block.len() {
                if !snapshot.is_congested() {
                    snapshot.push(&Requests::encoded(1, &block));
                }
            }
            assert_eq!(
                (snapshot.is_congested(), snapshot.is_given_up),
                (file.is_some(), file.is_none())
            );
        }
    }
}
