//! What one shard keeps on disk: the log that is being written, and the work on its set of files.
//!
//! A pure machine. It says what is to be done ([`Journal::poll_operation`]) and is told how that ended
//! ([`Journal::handle_done`]). One piece of work on the set of files is under way at a time:
//!
//! * **rolling**: the segment is synced to its end, the next one's header is written and synced, then the manifest names
//!   it, then entries go there. So a segment that is named exists, and only the last one can be torn;
//! * **adopting a snapshot**: once its file is synced the manifest names it and the segments from its position on; what it
//!   replaces is removed afterwards, but for the segments that the replication backlog needs.

mod archiving;
mod backoff;
mod endings;
mod health;
mod long_entries;
mod noting;
mod pinning;
mod recovery;
mod retention;
mod snapshots;
#[cfg(test)]
mod tests;

pub(crate) use recovery::push_closing;

use super::checkpoint::CHECKPOINT_FILE;
use super::manifest::{Files, Manifest};
use super::notes::Notes;
use super::operation::{DiskAction, DiskFault, DiskOperation, DiskTask};
use super::snapshot::SnapshotWriter;
use super::survey::Survey;
use super::writer::{LogWriter, Operation, SyncPolicy};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::{Entry, FileKind, SegmentHeader};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;

/// How long a segment grows before the next begins, in bytes.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// Under a limit on the size of files, segments are no shorter than this.
const SHORTEST_SEGMENT_BYTES: u64 = 256 * 1024;

/// What a shard is told of its files at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// The file names of the current generation.
    pub files: Files,
    /// The snapshot and segments that hold the shard's data.
    pub manifest: Manifest,
    /// This run of the process: a number that no other run has.
    pub run: u64,
}

/// One shard's files.
#[expect(
    clippy::struct_excessive_bools,
    reason = "one for each kind of operation"
)]
#[derive(Debug)]
pub struct Journal {
    config: JournalConfig,
    pub(crate) writer: LogWriter,
    segment_file: Arc<str>,
    /// How long a segment grows before the next begins.
    segment_bytes: u64,
    /// What the log tells about transactions.
    pub(crate) survey: Survey,
    file_job: FileJob,
    /// A disk operation for `file_job` is running.
    is_file_job_busy: bool,
    file_job_retry_at: Option<Instant>,
    snapshot: Option<SnapshotWriter>,
    backoff: backoff::Backoff,
    /// Every transaction that the snapshot holds is durable on all shards.
    is_snapshot_settled: bool,
    /// An operation is under way for a snapshot that was given up.
    is_abandoned_busy: bool,
    /// Files that are not needed any more, and what becomes of them. The first is under way if `is_removing`.
    unneeded: VecDeque<(Arc<str>, DiskAction)>,
    is_removing: bool,
    pin: pinning::Pin,
    retention: retention::Retention,
    notes: Notes,
    /// What went wrong last, until something succeeds.
    fault: Option<DiskFault>,
    health: health::Health,
    /// Size of the snapshot that the log builds on, in bytes.
    base_bytes: u64,
    /// How many bytes compression has saved in that snapshot.
    saved_bytes: u64,
    archive: Option<Arc<crate::history::Archive>>,
    /// What the derived effects since the start of the last snapshot have read.
    derived_bytes: u64,
    /// A segment has begun.
    is_open: bool,
    is_closed: bool,
    may_lack_writes: bool,
    closing_rolls: u8,
}

/// The next step of maintenance on the set of files, such as starting a segment or replacing the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FileJob {
    None,
    /// The segment is synced to its end.
    Drain,
    /// The next segment's header is written.
    Header,
    HeaderSync,
    /// The index of the segments that stay behind a snapshot is written, and then this manifest.
    Backlog(Bytes, Manifest),
    /// The manifest is replaced by this one.
    Manifest(Manifest),
    /// The checkpoint is replaced by this text.
    Checkpoint(Bytes),
}

/// The outcome of a completed journal operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// Nothing that anybody waits for.
    Nothing,
    /// More of the log is durable.
    Synced,
    /// The first segment of this run has begun.
    Opened,
    /// A snapshot was adopted.
    SnapshotAdopted,
    /// A snapshot could not be written and was given up.
    SnapshotFailed(DiskFault),
}

impl Journal {
    /// Continues at `position`, the end of the log; the first segment of this run is still to
    /// begin. `base_bytes` is the size of the snapshot that was loaded.
    pub fn new(
        config: JournalConfig,
        policy: SyncPolicy,
        position: u64,
        survey: Survey,
        base_bytes: u64,
        now: Instant,
    ) -> Self {
        let (_, last) = config.manifest.segments;
        let mut writer = LogWriter::new(policy, last, position, now);
        writer.roll();
        let mut survey = survey;
        survey.begin_run(config.run);
        Self {
            segment_file: config.files.segment(config.manifest.shard, last).into(),
            segment_bytes: SEGMENT_BYTES,
            config,
            writer,
            survey,
            file_job: FileJob::Drain,
            is_file_job_busy: false,
            file_job_retry_at: None,
            snapshot: None,
            backoff: backoff::Backoff::default(),
            derived_bytes: 0,
            saved_bytes: 0,
            archive: None,
            is_snapshot_settled: false,
            is_abandoned_busy: false,
            unneeded: VecDeque::new(),
            is_removing: false,
            pin: pinning::Pin::default(),
            retention: retention::Retention::default(),
            notes: Notes::default(),
            fault: None,
            health: health::Health::default(),
            base_bytes,
            is_open: false,
            is_closed: false,
            may_lack_writes: false,
            closing_rolls: 0,
        }
    }

    // ---- what is written -----------------------------------------------------------------------------------------

    /// Appends an entry of `epoch`: `push` encodes it.
    pub fn append(&mut self, now: Instant, epoch: u64, push: impl FnOnce(&mut BytesMut)) {
        self.writer.append(now, epoch, push);
    }

    /// As [`LogWriter::reserve`].
    #[doc(hidden)]
    pub fn reserve(&mut self, bytes: usize) {
        self.writer.reserve(bytes);
    }

    /// Records an appended entry in the survey of transactions.
    pub fn note(&mut self, entry: &Entry<'_>) {
        self.survey.note(entry);
    }

    /// Where the log ends: what was appended last is durable once [`Journal::synced`] has come here.
    pub fn end(&self) -> u64 {
        self.writer.end()
    }

    /// Up to where the log is durable.
    pub fn synced(&self) -> u64 {
        self.writer.synced()
    }

    /// Up to where the kernel has the log.
    pub fn written(&self) -> u64 {
        self.writer.written()
    }

    /// Bytes that are held because they are not known to be durable.
    pub fn held_bytes(&self) -> u64 {
        self.writer.held_bytes()
    }

    /// The current disk error. Writes should be refused while there is one.
    pub fn fault(&self) -> Option<&DiskFault> {
        self.fault.as_ref()
    }

    /// Keeps segments well below a limit on the size of files: they go on growing while they are synced for a roll.
    #[doc(hidden)]
    pub fn limit_files(&mut self, largest_bytes: u64) {
        self.segment_bytes = (largest_bytes / 4).clamp(SHORTEST_SEGMENT_BYTES, SEGMENT_BYTES);
    }

    /// Changes when the log is synced.
    pub fn set_policy(&mut self, policy: SyncPolicy) {
        self.writer.set_policy(policy);
    }

    /// Wants all that was appended to be durable soon, whatever the policy says.
    pub fn request_sync(&mut self) {
        self.writer.request_sync();
    }

    /// Names of the files, and what makes up the shard.
    pub fn config(&self) -> &JournalConfig {
        &self.config
    }

    /// Whether all that was appended is durable and no work on the set of files is under way: then the files say what the
    /// shard holds.
    pub fn is_at_rest(&self) -> bool {
        self.is_open
            && self.file_job == FileJob::None
            && self.snapshot.is_none()
            && self.synced() == self.end()
    }

    /// Size of the log since the snapshot it builds on, in bytes, and the size of that snapshot.
    pub fn sizes(&self) -> (u64, u64) {
        let base = self
            .config
            .manifest
            .snapshot
            .map_or(0, |snapshot| snapshot.position);
        (self.writer.end() - base, self.base_bytes)
    }

    /// How many segments there are.
    pub fn segments(&self) -> u64 {
        let (first, last) = self.config.manifest.segments;
        last - first + 1
    }

    // ---- what is to be done --------------------------------------------------------------------------------------

    /// The next thing to be done with a file, if there is one now.
    pub fn poll_operation(&mut self, now: Instant) -> Option<DiskOperation> {
        self.roll_if_long();
        let operation = self.writer.poll_operation(now);
        operation
            .map(|operation| self.on_segment(operation))
            .or_else(|| self.poll_file_job(now))
            .or_else(|| self.poll_snapshot())
            .or_else(|| self.poll_removal())
    }

    /// Starts a new segment if the current one is long. Writes stall during the switch, so most of the segment is
    /// synced beforehand.
    fn roll_if_long(&mut self) {
        let limit = self.writer.segment_start() + self.segment_bytes;
        if self.writer.end() < limit || self.file_job != FileJob::None || !self.is_open {
            return;
        }
        if self.writer.synced() < limit {
            return self.writer.request_sync();
        }
        self.writer.roll();
        self.file_job = FileJob::Drain;
    }

    /// The next write to the log, for a host that writes on the caller's thread and leaves all else to another.
    pub fn poll_write(&mut self, now: Instant) -> Option<DiskOperation> {
        let operation = self.writer.poll_write(now)?;
        Some(self.on_segment(operation))
    }

    /// The next write or sync of the log, for a thread that leaves the work on the set of files to another.
    #[doc(hidden)]
    pub fn poll_segment(&mut self, now: Instant) -> Option<DiskOperation> {
        let operation = self.writer.poll_operation(now)?;
        Some(self.on_segment(operation))
    }

    fn on_segment(&self, operation: Operation) -> DiskOperation {
        let file = Arc::clone(&self.segment_file);
        match operation {
            Operation::Write { offset, bytes, .. } => DiskOperation {
                task: DiskTask::LogWrite,
                file,
                action: DiskAction::Write { offset, bytes },
            },
            Operation::Sync { .. } => DiskOperation {
                task: DiskTask::LogSync,
                file,
                action: DiskAction::Sync,
            },
        }
    }

    fn poll_file_job(&mut self, now: Instant) -> Option<DiskOperation> {
        if self.is_file_job_busy || self.file_job_retry_at.is_some_and(|at| now < at) {
            return None;
        }
        if self.file_job == FileJob::Drain && self.writer.has_drained() {
            self.file_job = FileJob::Header;
        }
        self.adopt_snapshot_if_ready();
        self.begin_checkpoint_if_due();
        let shard = self.config.manifest.shard;
        let next_segment = || Arc::from(self.config.files.segment(shard, self.next_segment()));
        let (file, action) = match &self.file_job {
            FileJob::None | FileJob::Drain => return None,
            FileJob::Header => {
                let header = self.header(FileKind::Log, self.writer.synced());
                let bytes = Bytes::copy_from_slice(&header.encode());
                (next_segment(), DiskAction::Write { offset: 0, bytes })
            }
            FileJob::HeaderSync => (next_segment(), DiskAction::Sync),
            FileJob::Backlog(text, manifest) => {
                let name = self.config.files.backlog(shard, manifest.segments.0);
                (name.into(), DiskAction::Replace(text.clone()))
            }
            FileJob::Checkpoint(text) => {
                (CHECKPOINT_FILE.into(), DiskAction::Replace(text.clone()))
            }
            FileJob::Manifest(manifest) => {
                let text = Bytes::from(manifest.to_string());
                let name = self.config.files.manifest(shard);
                (name.into(), DiskAction::Replace(text))
            }
        };
        self.is_file_job_busy = true;
        Some(DiskOperation {
            task: DiskTask::Files,
            file,
            action,
        })
    }

    /// The next removal of a file, for an owner that must not begin a segment yet.
    #[doc(hidden)]
    pub fn poll_removal(&mut self) -> Option<DiskOperation> {
        if self.is_removing {
            return None;
        }
        let (file, action) = self.unneeded.front()?.clone();
        self.is_removing = true;
        Some(DiskOperation {
            task: DiskTask::Remove,
            file,
            action,
        })
    }

    /// When [`Journal::poll_operation`] is to be called at the latest, if anything is left to be done.
    pub fn deadline(&self) -> Option<Instant> {
        let file_job = self.file_job_retry_at;
        Instant::earliest(&[self.writer.deadline(), file_job])
    }

    fn next_segment(&self) -> u64 {
        self.config.manifest.segments.1 + 1
    }

    fn header(&self, kind: FileKind, position: u64) -> SegmentHeader {
        SegmentHeader {
            kind,
            shard: self.config.manifest.shard,
            shards: self.config.manifest.shards,
            segment: self.next_segment(),
            position,
            run: self.config.run,
        }
    }
}
