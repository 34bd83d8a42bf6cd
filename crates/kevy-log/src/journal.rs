//! Manages one shard's files: appends to the log, starts new segments and installs snapshots.
//!
//! This is a sans-I/O state machine. [`Journal::poll_operation`] returns file operations, and [`Journal::handle_done`]
//! receives their results. Only one change to the set of files runs at a time:
//!
//! * **Rolling** begins the next segment, as `rolling` describes. The manifest lists a segment only once the previous one and its own
//!   header are durable, so of the listed segments only the last can be torn.
//! * **Adopting a snapshot** syncs it, and writes a manifest that lists it and the segments after it. The superseded files
//!   are then removed, except for segments that the replication backlog needs.

mod archiving;
mod backoff;
mod confirming;
mod endings;
mod erasing;
mod health;
mod long_entries;
mod noting;
mod pinning;
mod recovery;
mod retention;
mod rolling;
mod snapshots;
#[cfg(test)]
mod tests;

pub(crate) use recovery::push_closing;

use super::checkpoint::CHECKPOINT_FILE;
use super::manifest::{Files, Manifest};
use super::notes::Notes;
use super::operation::{DiskAction, DiskFault, DiskOperation, DiskTask};
use super::snapshot::SnapshotWriter;
use super::writer::{LogWriter, Operation, SyncPolicy};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::{FileKind, SegmentHeader};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;

/// How long a segment grows before the next begins, in bytes.
pub(crate) const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// No log works under a lower limit on the size of files (`ulimit -f`), so the operator has to raise such a limit.
const LEAST_FILE_LIMIT_BYTES: u64 = 16 * 1024;
/// How long a segment grows in a process that has started under such a limit.
const CAUTIOUS_SEGMENT_BYTES: u64 = 256 * 1024;

/// The files and the run id with which a shard's journal starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// The file names of the current generation.
    pub files: Files,
    /// The snapshot and segments that hold the shard's data.
    pub manifest: Manifest,
    /// A unique id for this run of the process.
    pub run: u64,
}

/// Manages one shard's log segments, snapshots and manifest.
#[expect(
    clippy::struct_excessive_bools,
    reason = "one for each kind of operation"
)]
#[derive(Debug)]
pub struct Journal {
    config: JournalConfig,
    pub(crate) writer: LogWriter,
    /// The number and the name of the segment that was written or synced last.
    segment_file: (u64, Arc<str>),
    spare: rolling::Spare,
    /// A snapshot is about to begin a segment, so none is begun for the size of the log.
    is_spare_reserved: bool,
    /// How long a segment grows before the next begins.
    segment_bytes: u64,
    /// This run has logged that the recovery of the earlier runs is final.
    has_settled_earlier_runs: bool,
    file_job: FileJob,
    /// A disk operation for `file_job` is running.
    is_file_job_busy: bool,
    file_job_retry_at: Option<Instant>,
    snapshot: Option<SnapshotWriter>,
    backoff: backoff::Backoff,
    /// Every cross-shard transaction in the running snapshot is durable on all shards, so the snapshot may replace the log.
    is_snapshot_settled: bool,
    /// A disk operation is still in flight for an abandoned snapshot.
    is_abandoned_busy: bool,
    expendable: endings::Expendable,
    /// The queue of obsolete files to remove or rename. The first operation is in flight if `is_removing`.
    unneeded: VecDeque<(Arc<str>, DiskAction)>,
    is_removing: bool,
    pin: pinning::Pin,
    retention: retention::Retention,
    unsaved: erasing::Unsaved,
    notes: Notes,
    /// The last disk error, until a retry succeeds.
    fault: Option<DiskFault>,
    health: health::Health,
    confirming: confirming::Confirming,
    /// Size of the snapshot that the log builds on, in bytes.
    base_bytes: u64,
    /// How many bytes compression has saved in that snapshot.
    saved_bytes: u64,
    archive: Option<Arc<crate::history::Archive>>,
    /// How many bytes a replay would read to recompute the `DERIVE` entries logged since the last snapshot began. Such an entry holds a
    /// command, such as `SUNIONSTORE`, instead of its result.
    derived_bytes: u64,
    /// The first segment of this server run has been created.
    is_open: bool,
    is_closed: bool,
    closing_rolls: u8,
}

/// The next step of maintenance on the set of files, such as starting a segment or replacing the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
enum FileJob {
    None,
    /// Sync the current segment to its end.
    Drain,
    /// Write the next segment's header.
    Header,
    HeaderSync,
    /// Create the next segment's file ahead of its use, make its name durable, and announce it in the manifest.
    Create,
    CreateSync,
    Announce,
    /// Wait until the header of the announced segment, which is in use by now, is durable. Then list it in the manifest.
    Switch,
    List,
    /// Write the `.backlog` index of the superseded segments that are kept, and then this manifest.
    Backlog(Bytes, Manifest),
    /// Replace the manifest with this one.
    Manifest(Manifest),
    /// Replace the checkpoint file with this text.
    Checkpoint(Bytes),
}

/// The outcome of a completed journal operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// The caller has nothing to do.
    Nothing,
    /// More of the log is durable.
    Synced,
    /// The first segment since startup has been created.
    Opened,
    /// A snapshot is durable, and the manifest now lists it.
    SnapshotAdopted,
    /// A snapshot could not be written and was given up.
    SnapshotFailed(DiskFault),
}

impl Journal {
    /// Creates a journal that continues the log at `position`. Its first operations create a new segment. `base_bytes`
    /// is the size of the loaded snapshot.
    pub fn starting_at(
        config: JournalConfig,
        policy: SyncPolicy,
        position: u64,
        base_bytes: u64,
        now: Instant,
    ) -> Self {
        let (_, last) = config.manifest.segments;
        let mut writer = LogWriter::new(policy, last, position, now);
        writer.roll();
        Self {
            segment_file: (
                last,
                config.files.segment(config.manifest.shard, last).into(),
            ),
            spare: rolling::Spare::None,
            is_spare_reserved: false,
            segment_bytes: SEGMENT_BYTES,
            has_settled_earlier_runs: false,
            config,
            writer,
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
            expendable: endings::Expendable::default(),
            unneeded: VecDeque::new(),
            is_removing: false,
            pin: pinning::Pin::default(),
            retention: retention::Retention::default(),
            unsaved: erasing::Unsaved::default(),
            notes: Notes::default(),
            fault: None,
            health: health::Health::default(),
            confirming: confirming::Confirming::default(),
            base_bytes,
            is_open: false,
            is_closed: false,
            closing_rolls: 0,
        }
    }

    // ---- appending -----------------------------------------------------------------------------------------------

    /// Appends the entry that `push` encodes. `timestamp` is recorded in its frame.
    pub fn append(&mut self, now: Instant, timestamp: u64, push: impl FnOnce(&mut BytesMut)) {
        self.writer.append(now, timestamp, push);
    }

    /// Reserves buffer space for `bytes` of entries. See [`LogWriter::reserve`].
    pub fn reserve(&mut self, bytes: usize) {
        self.writer.reserve(bytes);
    }

    /// The end position of the log. Everything appended so far is durable once [`Journal::synced`] reaches it.
    pub fn end(&self) -> u64 {
        self.writer.end()
    }

    /// The position up to which the log is durable.
    pub fn synced(&self) -> u64 {
        self.writer.synced()
    }

    /// The position up to which the log has been written, but not necessarily synced.
    pub fn written(&self) -> u64 {
        self.writer.written()
    }

    /// The number of log bytes kept in memory because they are not known to be durable.
    pub fn held_bytes(&self) -> u64 {
        self.writer.held_bytes()
    }

    /// The current disk error. Writes should be refused while there is one.
    pub fn fault(&self) -> Option<&DiskFault> {
        self.fault.as_ref()
    }

    /// Whether a write or a sync of the log is in flight.
    pub fn awaits_disk(&self) -> bool {
        self.writer.awaits_disk()
    }

    /// Keeps segments well below the file size limit `largest_bytes`, because a full segment keeps growing while it is synced.
    pub fn limit_files(&mut self, largest_bytes: u64) {
        self.segment_bytes = match largest_bytes {
            ..LEAST_FILE_LIMIT_BYTES => CAUTIOUS_SEGMENT_BYTES,
            _ => SEGMENT_BYTES.min(largest_bytes / 4),
        };
        self.writer
            .limit_zeros(self.segment_bytes.min(largest_bytes / 4));
    }

    /// Replaces [`FEWEST_ZEROS`](crate::FEWEST_ZEROS), so that the short logs of a simulation get zeros too.
    pub fn set_fewest_zeros(&mut self, count: u64) {
        self.writer.set_fewest_zeros(count);
    }

    /// Changes when the log is synced.
    pub fn set_policy(&mut self, policy: SyncPolicy) {
        self.writer.set_policy(policy);
    }

    /// Requests a sync of everything appended so far, regardless of `appendfsync`.
    pub fn request_sync(&mut self) {
        self.writer.request_sync();
    }

    /// Under `always`, delays the next write and its sync until `until`, because more entries are expected.
    pub fn gather_until(&mut self, until: Instant) {
        self.writer.gather_until(until);
    }

    /// Ends that delay, because the entries have arrived.
    pub fn end_gathering(&mut self) {
        self.writer.end_gathering();
    }

    /// The file names, the current manifest and the run id.
    pub fn config(&self) -> &JournalConfig {
        &self.config
    }

    /// Whether everything appended is durable and no snapshot or file change is in progress, so that the files match the shard's data.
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
    pub(crate) fn segments(&self) -> u64 {
        let (first, last) = self.config.manifest.segments;
        last - first + 1
    }

    // ---- disk operations -----------------------------------------------------------------------------------------

    /// Returns the next file operation that is due, if any.
    pub fn poll_operation(&mut self, now: Instant) -> Option<DiskOperation> {
        self.roll_if_long(now);
        self.install_compressed_copy();
        if let Some(operation) = self.writer.poll_operation(now) {
            return Some(self.on_segment(operation));
        }
        self.begin_file_job_if_due(now);
        let is_idle = matches!(self.file_job, FileJob::None)
            && self.snapshot.is_none()
            && self.unneeded.is_empty();
        if is_idle {
            return None;
        }
        self.poll_rare_operation(now)
    }

    /// Every event-loop iteration polls the journal several times, and these operations would make that slower if they were inlined.
    #[inline(never)]
    fn poll_rare_operation(&mut self, now: Instant) -> Option<DiskOperation> {
        self.poll_file_job(now)
            .or_else(|| self.poll_snapshot())
            .or_else(|| self.poll_removal())
    }

    /// Returns only the next log write, for callers that write on their own thread and leave other operations to another thread.
    pub fn poll_write(&mut self, now: Instant) -> Option<DiskOperation> {
        let operation = self.writer.poll_write(now)?;
        Some(self.on_segment(operation))
    }

    /// Returns only the next log write or sync, for callers that leave snapshots and new segments to another thread.
    pub fn poll_segment(&mut self, now: Instant) -> Option<DiskOperation> {
        self.switch_if_long(now);
        let operation = self.writer.poll_operation(now)?;
        Some(self.on_segment(operation))
    }

    fn on_segment(&mut self, operation: Operation) -> DiskOperation {
        let (Operation::Write { segment, .. }
        | Operation::Sync { segment }
        | Operation::Truncate { segment, .. }) = operation;
        if self.segment_file.0 != segment {
            let shard = self.config.manifest.shard;
            self.segment_file = (segment, self.config.files.segment(shard, segment).into());
        }
        let (task, action) = match operation {
            Operation::Write { offset, bytes, .. } => {
                (DiskTask::LogWrite, DiskAction::Write { offset, bytes })
            }
            Operation::Sync { .. } => (DiskTask::LogSync, DiskAction::Sync),
            Operation::Truncate { length, .. } => (DiskTask::LogSync, DiskAction::Cut { length }),
        };
        let file = Arc::clone(&self.segment_file.1);
        DiskOperation { task, file, action }
    }

    #[inline]
    fn may_poll_file_job(&self, now: Instant) -> bool {
        !self.is_file_job_busy && self.file_job_retry_at.is_none_or(|at| now >= at)
    }

    #[inline]
    fn begin_file_job_if_due(&mut self, now: Instant) {
        if !self.may_poll_file_job(now) {
            return;
        }
        if matches!(self.file_job, FileJob::Drain) && self.writer.has_drained() {
            self.file_job = FileJob::Header;
        }
        self.adopt_snapshot_if_ready();
        self.begin_checkpoint_if_due();
        self.prepare_spare_if_due();
    }

    fn poll_file_job(&mut self, now: Instant) -> Option<DiskOperation> {
        if !self.may_poll_file_job(now) {
            return None;
        }
        let shard = self.config.manifest.shard;
        let next_segment = || Arc::from(self.config.files.segment(shard, self.next_segment()));
        let (file, action) = match &self.file_job {
            FileJob::None | FileJob::Drain | FileJob::Switch => return None,
            FileJob::Create => {
                let bytes = Bytes::new();
                (next_segment(), DiskAction::Write { offset: 0, bytes })
            }
            FileJob::Header => {
                let header = self.header(FileKind::Log, self.writer.synced());
                let bytes = Bytes::copy_from_slice(&header.encode());
                (next_segment(), DiskAction::Write { offset: 0, bytes })
            }
            FileJob::HeaderSync | FileJob::CreateSync => (next_segment(), DiskAction::Sync),
            FileJob::Backlog(text, manifest) => {
                let name = self.config.files.backlog(shard, manifest.segments.0);
                (name.into(), DiskAction::Replace(text.clone()))
            }
            FileJob::Checkpoint(text) => {
                (CHECKPOINT_FILE.into(), DiskAction::Replace(text.clone()))
            }
            FileJob::Announce | FileJob::List => self.replace_manifest(&self.config.manifest),
            FileJob::Manifest(manifest) => self.replace_manifest(manifest),
        };
        self.is_file_job_busy = true;
        Some(DiskOperation {
            task: DiskTask::Files,
            file,
            action,
        })
    }

    /// Returns only the next removal or rename of an obsolete file, for callers that must not start a segment yet.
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

    /// The latest time at which to call [`Journal::poll_operation`] again, if work is pending.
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
