//! A replica writes the primary's snapshot to disk while it arrives, so that it need not walk and compress the same keys again.
//!
//! The file counts only once those keys are installed. The copy may be given up at any moment, and the replica then takes a snapshot
//! of its own.

use std::collections::VecDeque;

use bytes::Bytes;
use kevy_proto::log::Requests;
use kevy_proto::replication::Position;

use super::Log;
use crate::base::Env;

/// The file begins once this much has arrived. Each file begins a segment, which a link that keeps breaking must not do every time.
const LEAST_BYTES: usize = 256 * 1024;
/// The most that waits for the disk.
const QUEUED_BYTES: usize = 32 * 1024 * 1024;

/// The copy of an arriving snapshot.
#[derive(Debug, Default)]
pub(crate) struct ReceivedSnapshot {
    /// The entries that are not written yet, each with its number of effects.
    queue: VecDeque<(u64, Bytes)>,
    queued_bytes: usize,
    /// The number of the file, and where the log ended when it began.
    file: Option<(u64, u64)>,
    is_given_up: bool,
}

impl ReceivedSnapshot {
    pub(crate) fn push(&mut self, effects: &Requests<'_>) {
        self.queued_bytes += queued_size(effects.bytes());
        if self.is_given_up || self.queued_bytes > QUEUED_BYTES {
            return self.give_up();
        }
        self.queue
            .push_back((effects.len(), Bytes::copy_from_slice(effects.bytes())));
    }

    /// Stops copying. The next [`ReceivedSnapshot::write`] removes the file.
    pub(crate) fn give_up(&mut self) {
        (self.queue, self.queued_bytes, self.is_given_up) = (VecDeque::new(), 0, true);
    }

    /// Writes as much as the file takes. The old keys must be safe in a checkpoint.
    pub(crate) fn write(&mut self, env: &Env, log: &mut Log) {
        // The notes of scopes describe the old keys, and a snapshot would carry them along.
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

    /// Whether the file can still be completed. Recovery would apply any later entry of the log to the wrong keys.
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

    /// Gives the copy up, and removes its file.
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

    /// Ends the file, now that its `keys` are installed and take `data_bytes`. Returns false if there is none.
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
        log.journal.complete_snapshot(keys);
        *self = Self::default();
        true
    }
}

fn queued_size(effects: &[u8]) -> usize {
    effects.len() + size_of::<(u64, Bytes)>()
}
