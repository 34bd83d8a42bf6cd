//! Queues the I/O on spooled full syncs and on files of unreplicated keys. One operation runs at a time.

use bytes::Bytes;
use kevy_elect::scope::ScopeIndex;
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask, MOST_COPIES_ASIDE};
use kevy_proto::domain::SavedKeys;
use kevy_proto::time::{Instant, UnixMillis};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Limits on the files in which resyncs back up unreplicated keys, as `(count, total bytes)`. If either is exceeded, old files are
/// deleted, but never to fewer than [`MOST_COPIES_ASIDE`].
const SMALL_FILES: (usize, u64) = (256, 16 * 1024 * 1024);

#[derive(Debug, Default)]
pub(super) struct Storage {
    /// The queued jobs. There are only a few per scope, because a follower waits for its reads and writes.
    jobs: VecDeque<Job>,
    /// How many actions of the first job have succeeded.
    step: usize,
    /// How many jobs have ended.
    done: u64,
    /// The job number and the result of each scope's last job from [`Storage::attempt`], which is not retried on failure.
    results: BTreeMap<ScopeIndex, (u64, DiskResult)>,
    retry_at: Instant,
    /// The files of unreplicated keys, the oldest first.
    saved: Vec<SavedKeys>,
    last_number: u64,
}

#[derive(Debug)]
struct Job {
    file: String,
    actions: Vec<DiskAction>,
    /// The scope that receives the result. If `None`, the job is retried until it succeeds.
    attempt_of: Option<ScopeIndex>,
}

impl Storage {
    fn add(&mut self, file: &str, actions: Vec<DiskAction>, attempt_of: Option<ScopeIndex>) -> u64 {
        self.jobs.push_back(Job {
            file: file.into(),
            actions,
            attempt_of,
        });
        self.done + self.jobs.len() as u64
    }

    /// Queues a file action that is retried until it succeeds.
    pub(super) fn request(&mut self, file: &str, action: DiskAction) {
        self.add(file, vec![action], None);
    }

    /// Queues a write and a sync, which are retried until they succeed. Returns a number for
    /// [`Storage::is_done`].
    pub(super) fn write(&mut self, file: &str, offset: u64, bytes: Bytes) -> u64 {
        self.add(
            file,
            vec![DiskAction::Write { offset, bytes }, DiskAction::Sync],
            None,
        )
    }

    pub(super) fn is_done(&self, number: u64) -> bool {
        number <= self.done
    }

    /// Queues file actions that are not retried on failure. Returns a number for [`Storage::take_result`].
    pub(super) fn attempt(
        &mut self,
        scope: ScopeIndex,
        file: &str,
        actions: Vec<DiskAction>,
    ) -> u64 {
        self.add(file, actions, Some(scope))
    }

    pub(super) fn take_result(&mut self, scope: ScopeIndex, number: u64) -> Option<DiskResult> {
        self.results
            .remove(&scope)
            .filter(|(job, _)| *job == number)
            .map(|(_, result)| result)
    }

    pub(super) fn saved(&self) -> &[SavedKeys] {
        &self.saved
    }

    /// Starts a new file for saving keys with unreplicated writes before a resync overwrites them.
    pub(super) fn new_file(&mut self, now: UnixMillis) -> SavedKeys {
        let file = SavedKeys {
            number: (now.0.max(0) as u64).max(self.last_number.saturating_add(1)),
            keys: 0,
            bytes: 0,
        };
        self.note_file(file.clone());
        file
    }

    /// Records the size of a file of unreplicated keys, and deletes surplus files. The oldest is always kept, like `kevy.replaced.*`.
    pub(super) fn note_file(&mut self, file: SavedKeys) {
        self.last_number = self.last_number.max(file.number);
        match self
            .saved
            .iter_mut()
            .find(|known| known.number == file.number)
        {
            Some(known) => *known = file,
            None => self.saved.push(file),
        }
        let is_small = |saved: &[SavedKeys]| {
            saved.len() <= SMALL_FILES.0
                && saved
                    .iter()
                    .map(|file| file.bytes)
                    .fold(0, u64::saturating_add)
                    <= SMALL_FILES.1
        };
        // Ignore files of size 0: they are still being written, and may turn out to be unnecessary.
        while let complete = self
            .saved
            .iter()
            .filter(|file| file.bytes > 0)
            .cloned()
            .collect::<Vec<_>>()
            && complete.len() > MOST_COPIES_ASIDE
            && !is_small(&complete)
        {
            tracing::warn!(
                "Removing {}: only {MOST_COPIES_ASIDE} large files of unreplicated keys are kept",
                complete[1].file()
            );
            self.remove_file(&complete[1]);
        }
    }

    pub(super) fn remove_file(&mut self, file: &SavedKeys) {
        self.saved.retain(|known| known.number != file.number);
        self.request(&file.file(), DiskAction::Remove);
    }

    pub(super) fn poll(&self, now: Instant) -> Option<DiskOperation> {
        let job = self.jobs.front().filter(|_| self.retry_at <= now)?;
        Some(DiskOperation {
            task: DiskTask::Scopes,
            file: job.file.as_str().into(),
            action: job.actions[self.step].clone(),
        })
    }

    pub(super) fn handle(&mut self, result: &DiskResult, now: Instant) {
        let job = &self.jobs[0];
        if let Err(fault) = result {
            tracing::error!(
                "{}: {fault}. A full sync has to wait. Check the disk and its free space",
                job.file
            );
            // After a failed sync nobody knows what the file holds, so the job starts over.
            (self.step, self.retry_at) = (0, now + RETRY_AFTER);
        } else {
            self.step += 1;
        }
        if self.step == job.actions.len() || (result.is_err() && job.attempt_of.is_some()) {
            (self.step, self.done) = (0, self.done + 1);
            self.results.extend(
                job.attempt_of
                    .map(|scope| (scope, (self.done, result.clone()))),
            );
            self.jobs.pop_front();
        }
    }
}
