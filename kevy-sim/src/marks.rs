//! "Sometimes" marks: situations that a run over many seeds must have met at least once. A run that never met one tested less
//! than it claims, and fails.

use crate::checks::Violation;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use strum::VariantArray;

/// A situation worth having met. They stand in groups, from [`Mark::IN_MEMORY`] to [`Mark::SCOPED`], which are ranges of them.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, VariantArray,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Mark {
    /// A command tried to latch several stores.
    TransactionTried,
    /// A latch was not free.
    LockContended,
    /// A command over several stores did not get them at once.
    TransactionOrdered,
    /// A connection ended on a shard whose pipelines were with other shards.
    ClosedMidTransaction,
    /// A message found its queue full.
    QueueFull,
    /// A client vanished with requests unanswered.
    VanishedMidPipeline,
    /// A shard stood still for a while.
    ShardPaused,
    /// The node read a request in more than one piece.
    PartialRead,
    /// The node could not send all it wanted at once.
    PartialWrite,
    /// The node crashed while clients were at work.
    Crashed,
    /// An operation on a file failed.
    DiskFailed,
    /// A crash tore the end of a log.
    TornTail,
    /// A snapshot took the place of a log.
    SnapshotTaken,
    /// A replica hid its state.
    StateHidden,
    /// A replica came and got a snapshot.
    FullSync,
    /// A replica came and continued.
    PartialSync,
    /// A connected replica was further behind than the backlog keeps.
    FellOut,
    /// A snapshot for a replica was outrun by the writes, and begun anew.
    SnapshotOutrun,
    /// A replica had entries that are not of the primary's history, and discarded them.
    Forked,
    /// A replica crashed while a snapshot of its primary came or was put in place.
    CrashedInstalling,
    /// A primary crashed.
    PrimaryCrashed,
    /// The link between a primary and a replica was cut.
    LinkCut,
    /// It was cut in one direction.
    LinkCutOneWay,
    /// Everything on it was late.
    LinkHeld,
    /// A replica came back with an empty disk.
    DiskWiped,
    /// WAIT was told of at least one replica.
    Waited,
    /// A replica's connection to its primary was closed.
    LinkClosed,
    /// A snapshot wrote a collection in several steps.
    SnapshotInPieces,
    /// The value of a `RENAME` went into the log in pieces.
    RenameStaged,
    /// Another member became primary.
    FailedOver,
    /// A primary had no lease any more.
    LeaseRanOut,
    /// A write was under way when the lease ran out: its outcome was open.
    FencedMidWrite,
    /// A vote was refused to a candidate that was behind.
    RefusedBehind,
    /// A member discarded what a deposed primary had written.
    SuffixDiscarded,
    /// A process was stopped and went on later.
    MemberStopped,
    /// A member came back without its ballot.
    BallotLost,
    /// A primary was cut off from all others, not from its clients.
    PrimaryIsolated,
    /// A primary was handed over.
    HandedOver,
    /// An elected member fetched what its voters had more.
    CaughtUp,
    /// A segment was lost, and sent again.
    SegmentLost,
    /// A client was handed a job by `BLMOVE`.
    JobTaken,
    /// A member was asked for a key whose time had come.
    ExpiredKeyRead,
    /// All members were down at once.
    AllCrashed,
    /// A member shut down gracefully.
    Terminated,
    /// A node was given another thread count.
    ThreadsChanged,
    /// A member crashed between the write and the sync of a transaction.
    CrashedInTransaction,
    /// A member crashed while it received or installed a snapshot.
    CrashedInFullSync,
    /// An elected member crashed while it fetched from its voters.
    CrashedInCatchUp,
    /// A node rolled back to the copy from before an interrupted resync.
    RolledBack,
    /// A member crashed again within the first disk operations after a start.
    CrashedInRecovery,
    /// The simulator destroyed a disk that a majority needed: an operator has to decide.
    OperatorNeeded,
    /// A scope was moved to another member.
    MoveCommitted,
    /// A move was off while writes that had begun were finished.
    MoveOffQuiescing,
    /// A move was off while keys were sent.
    MoveOffSending,
    /// A move was off while its target made everything durable.
    MoveOffSealing,
    /// The source of a move crashed while it was under way.
    SourceCrashed,
    /// The target of a move crashed while it was under way.
    TargetCrashed,
    /// A fallback took a scope over, and accepted writes.
    FallbackWrote,
    /// A writer was back before its fallback had accepted any.
    WriterReturned,
    /// A fallback moved a scope back to its writer.
    HandedBack,
    /// A follower of a scope continued where it was.
    FollowerResumed,
    /// A member took a scope over, and all keys of a client were audited there.
    TakeoverAudited,
    /// Another member was elected to write the keys under no scope.
    UnscopedTakenOver,
    /// An acknowledged write that a take-over had lost was found in a former writer's file.
    TailSaved,
}

impl Mark {
    /// All marks.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("there are so many");

    /// Those that need no disk.
    pub const IN_MEMORY: &'static [Self] = Self::ALL.split_at(9).0;
    /// Those that only a node with a disk meets.
    pub const ON_DISK: &'static [Self] = Self::ALL.split_at(9).1.split_at(4).0;
    /// Those that only a primary with replicas meets.
    pub const REPLICATED: &'static [Self] = Self::ALL.split_at(13).1.split_at(16).0;
    /// Those that members of a cluster meet, but [`Mark::OperatorNeeded`], which nobody wants.
    pub const ELECTED: &'static [Self] = Self::ALL.split_at(29).1.split_at(21).0;

    /// Those that members with scopes meet.
    pub const SCOPED: &'static [Self] = Self::ALL.split_at(51).1;

    /// Whether a sweep must meet it. A winner hardly ever has to catch up, so a test that elects stale members covers that.
    fn is_required(self) -> bool {
        !matches!(self, Self::CaughtUp | Self::CrashedInCatchUp)
    }

    /// The mark's name in reports.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// What the operator has done. Like a mark, each must occur in a run over many seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Operation {
    /// A bit of a stopped member's log, snapshot or manifest flipped.
    BitRot,
    /// The same in a snapshot of a running member.
    RotWhileRunning,
    /// A bit flipped in a stopped member's files, followed by `kevy check --repair`.
    Repair,
    /// `kevy reset`.
    Reset,
    /// A member came back with an empty disk.
    NewDisk,
    /// A server with data of its own took a member's place.
    OwnData,
    /// A member lost `elect.meta` or `scopes.meta`.
    LostState,
    /// A member lost `group.meta`.
    LostGroupId,
    /// A new group waited with unrelated data until a member was reset.
    UnrelatedData,
    /// A member's name led to a member of another group.
    ReusedAddress,
    /// `SCOPE TAKEOVER`.
    Takeover,
    /// `scopes` was edited.
    ScopesEdit,
    /// A member was added to `peers`, or removed.
    PeersChange,
    /// A backup was restored into new directories.
    Restore,
    /// A member came back with an older image of its disk.
    OldImage,
    /// Two members started on each other's directories.
    Swap,
    /// A member ran without `peers`.
    StartAlone,
    /// All members stopped, and started in any order.
    ColdStart,
    /// A writer shut down while a stale member started.
    OverlappingStops,
    /// A member crashed during a full sync.
    CrashInFullSync,
    /// An earlier state was rebuilt from the history.
    RestoreToTime,
    /// A majority started on empty directories, and later got its own back.
    MissingVolumes,
    /// A group got its first scope or lost its last one, perhaps with old images or without its election state.
    FirstOrLastScope,
}

impl Operation {
    /// All of them.
    pub const ALL: &'static [Self] = Self::VARIANTS;

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// How often each mark was met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    counts: RefCell<[u64; Mark::ALL.len()]>,
    operations: RefCell<[u64; Operation::ALL.len()]>,
    /// The names of the `mark!` statements that were reached, and the last of them.
    reached: RefCell<BTreeSet<&'static str>>,
    last_reached: Cell<&'static str>,
    /// The names of clients that were refused a request.
    refused: RefCell<BTreeSet<Vec<u8>>>,
    /// How often an operator has forced a member to serve a copy that was loading.
    mixed_copies: Cell<u32>,
    /// The nodes that have extended their shutdown since this was last asked.
    extended_shutdowns: RefCell<BTreeSet<String>>,
    /// The nodes that have loaded their data since this was last asked.
    loaded: RefCell<BTreeSet<String>>,
    /// How often a connection has moved to another shard.
    moves: Cell<u64>,
    backlog_reads: Cell<(u64, u64)>,
    /// The first error reply that nothing explains.
    unexpected: OnceCell<Violation>,
}

impl Default for Marks {
    fn default() -> Self {
        Self {
            counts: RefCell::new([0; Mark::ALL.len()]),
            operations: RefCell::default(),
            reached: RefCell::default(),
            last_reached: Cell::default(),
            refused: RefCell::default(),
            mixed_copies: Cell::new(0),
            extended_shutdowns: RefCell::default(),
            loaded: RefCell::default(),
            moves: Cell::new(0),
            backlog_reads: Cell::default(),
            unexpected: OnceCell::new(),
        }
    }
}

impl Marks {
    pub(crate) fn reach(&self, name: &'static str) {
        self.reached.borrow_mut().insert(name);
        self.last_reached.set(name);
    }

    pub(crate) fn last_reached(&self) -> &'static str {
        self.last_reached.get()
    }

    /// The names of the `mark!` statements that this run has reached. [`Marks::add`] does not carry them over.
    pub fn reached(&self) -> Vec<&'static str> {
        self.reached.borrow().iter().copied().collect()
    }

    pub(crate) fn note_refused(&self, name: &[u8]) {
        self.refused.borrow_mut().insert(name.to_vec());
    }

    pub(crate) fn was_refused(&self, name: &str) -> bool {
        self.refused.borrow().contains(name.as_bytes())
    }

    pub(crate) fn note_extended_shutdown(&self, node: &str) {
        self.extended_shutdowns.borrow_mut().insert(node.into());
    }

    pub(crate) fn take_extended_shutdown(&self, node: &str) -> bool {
        self.extended_shutdowns.borrow_mut().remove(node)
    }

    pub(crate) fn note_loaded(&self, node: &str) {
        self.loaded.borrow_mut().insert(node.into());
    }

    pub(crate) fn take_loaded(&self, node: &str) -> bool {
        self.loaded.borrow_mut().remove(node)
    }

    pub(crate) fn note_mixed_copy(&self) {
        self.mixed_copies.set(self.mixed_copies.get() + 1);
    }

    pub(crate) fn mixed_copies(&self) -> u32 {
        self.mixed_copies.get()
    }

    pub(crate) fn note_move(&self) {
        self.moves.set(self.moves.get() + 1);
    }

    /// How often a connection has moved to another shard.
    pub fn moves(&self) -> u64 {
        self.moves.get()
    }

    pub(crate) fn add_backlog_reads(&self, (reads, failed): (u64, u64)) {
        let before = self.backlog_reads();
        self.backlog_reads
            .set((before.0 + reads, before.1 + failed));
    }

    /// How often a segment was read for a replica, and how often that failed.
    pub fn backlog_reads(&self) -> (u64, u64) {
        self.backlog_reads.get()
    }

    pub(crate) fn note_unexpected(&self, violation: Violation) {
        self.unexpected.get_or_init(|| violation);
    }

    pub(crate) fn unexpected(&self) -> Option<Violation> {
        self.unexpected.get().cloned()
    }

    pub(crate) fn perform(&self, operation: Operation) {
        self.operations.borrow_mut()[operation as usize] += 1;
    }

    /// How often the operator has done this.
    pub fn performed(&self, operation: Operation) -> u64 {
        self.operations.borrow()[operation as usize]
    }

    /// Counts one meeting.
    pub(crate) fn meet(&self, mark: Mark) {
        self.counts.borrow_mut()[mark as usize] += 1;
    }

    /// How often `mark` was met.
    pub fn count(&self, mark: Mark) -> u64 {
        self.counts.borrow()[mark as usize]
    }

    /// Adds what another run met.
    pub fn add(&self, other: &Self) {
        self.moves.set(self.moves() + other.moves());
        self.add_backlog_reads(other.backlog_reads());
        for mark in Mark::ALL {
            self.counts.borrow_mut()[mark as usize] += other.count(mark);
        }
        for operation in Operation::ALL {
            self.operations.borrow_mut()[*operation as usize] += other.performed(*operation);
        }
    }

    /// Those of `marks` that a sweep must meet and that were never met.
    pub fn missing(&self, marks: &[Mark]) -> Vec<Mark> {
        let marks = marks.iter().copied().filter(|mark| mark.is_required());
        marks.filter(|mark| self.count(*mark) == 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_never_met_is_missing() {
        let marks = Marks::default();
        assert_eq!(marks.missing(Mark::SCOPED), Mark::SCOPED);
        let other = Marks::default();
        for mark in Mark::ALL {
            other.meet(mark);
        }
        other.meet(Mark::QueueFull);
        marks.add(&other);
        assert!(marks.missing(&Mark::ALL).is_empty());
        assert_eq!(marks.count(Mark::QueueFull), 2);
    }
}
