//! The bugs that the simulator injects to prove that its checks find them.
//!
//! A server is built without the feature `mutations`. So when you read its code, skip the `mutant!` statements and the
//! files named `mutants.rs`.

use super::Env;

/// A bug that the simulator injects. Without the feature `mutations` none has any effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A session runs its next command while an earlier one is still on its way to another shard.
    ReorderedPipeline,
    /// A script fails at the first key in a store that it has not latched, and keeps its writes.
    HalfRunScript,
    /// A multi-key write that spans several stores changes only the keys of the first store.
    PartialWrite,
    /// Keys that a command borrowed from other stores are not returned.
    LostEntries,
    /// Under `always` a reply does not wait until its frame is durable.
    ReplyBeforeSync,
    /// Under `everysec` and `no` a reply does not wait until the kernel has its entry.
    ReplyBeforeWrite,
    /// A command chooses its commit group before it latches the stores, so it may be logged before earlier writes.
    EarlyEpoch,
    /// A replica skips `SWAPDB`.
    SkippedSwap,
    /// A replica does not keep its old copy during a resync.
    NoCheckpoint,
    /// A primary lets clients read writes that timed out waiting for replicas, although no majority has them.
    ShownAbandoned,
    /// A primary or a scope's writer answers reads without its lease.
    UnleasedRead,
    /// A member keeps reporting its first primary to clients after a failover.
    StaleDiscovery,
    /// A forwarded request whose connection is lost is answered as if it had not been sent.
    RefusedUnknown,
    /// A member answers a read from its own copy while it has forwarded writes under way.
    OvertakingRead,
    /// A replica outside of a cluster never looks for another primary.
    FixedUpstream,
    /// A replica outside of a cluster counts as a member for `min_replicas_to_write`.
    CountedOutsider,
    /// A program that reads the replication stream counts as a member for `min_replicas_to_write`.
    CountedReader,
    /// An idle log does not record that its last frame is durable.
    UnconfirmedFrame,
    /// A segment keeps its preallocated zeros when it is closed.
    UntruncatedSegment,
    /// A replica outside of a cluster does not store the members' addresses.
    ForgottenMembers,
    /// A replica delivers a message without waiting for the writes before it.
    EarlyPublication,
    /// A primary sends each message to its replicas twice.
    RepeatedPublication,
    /// A primary does not send the last message of a batch to its replicas.
    LostPublication,
    /// `RENAME` of a large sorted set loses the members that were added while the set was being logged in chunks.
    UnstagedChanges,
    /// A backup snapshots each store only when it reaches that store, instead of all stores at one instant.
    StaggeredDump,
    /// A chunk of the stream for Redis replicas sometimes omits the latest commits of one store.
    UnevenCut,
    /// The fast path runs writes as if no client watched or waited for keys.
    UnobservedWrite,
    /// A replica counts but skips the entry that exceeds its budget for a turn.
    OverdrawnBudget,
    /// A command overtakes the batched requests that are already queued for its stores.
    /// Batches then hold no commit group open, so that what clients see reveals the bug before the log's assertion does.
    HalfVisibleBatch,
    /// Every second store runs its queued batches in reverse order.
    /// Batches then hold no commit group open, so that what clients see reveals the bug before the log's assertion does.
    OppositeOrders,
    /// A replica applies one store's share of each batch with the next batch.
    ShardAhead,
    /// The writes of one atomic operation on several stores are split across two log frames.
    SplitUnit,
    /// A batch's writes to different stores may be logged in different commit groups, so a crash can keep only some of them.
    UngroupedPipeline,
    /// A failing disk is reported as a syntax error.
    WrongRefusal,
    /// A member accepts election messages from another group.
    AdmittedStranger,
    /// A full sync deletes writes that its source never had.
    DiscardedCopy,
    /// A member keeps its role despite a failing disk or a stuck shard.
    IgnoredSickness,
    /// No key is evicted.
    NeverEvicts,
    /// A `volatile-` policy evicts keys without a deadline.
    EvictsAnyKey,
    /// An eviction is neither logged nor replicated.
    UnloggedEviction,
    /// A tracking client gets no invalidation when a key that it has read changes.
    SkippedInvalidation,
    /// A restart loads only the first version of a function library.
    StaleLibrary,
    /// The timestamp of a log frame is rounded down to a second.
    EarlyFrameTime,
    /// `XADD` wakes no blocked reader.
    MissedWakeUp,
    /// A session that moves to another shard loses its unsent replies.
    LostInMove,
    /// When a session moves to another shard, its first unsent line is sent last.
    ReorderedInMove,
    /// When a session moves to another shard, its replies no longer wait for the log.
    UngatedInMove,
    /// Messages for a session that has moved go to the shard that first accepted it.
    StaleAddress,
    /// A session moves to another shard while a command such as `CLIENT LIST` is querying all shards.
    MoveDuringQuestion,
    /// The messages that a batch produces for other sessions are delivered store by store, not in request order.
    UnsortedMail,
    /// The messages that a command produces for other sessions overtake those of earlier batches.
    OvertakingMail,
    /// A reply to a client overtakes the messages that earlier batches produced for that client.
    UnfencedReply,
    /// A read waits for the last write to any key of its store.
    ReadAwaitsStore,
    /// A read waits for no write.
    ReadAwaitsNothing,
    /// A member stores a new epoch first, and its vote with a second sync.
    SplitBallot,
    /// A member is ready as soon as it runs, even if it is empty.
    ReadyWithoutCopy,
    /// A member with a whole copy is ready, however old that is.
    ReadyBeforeCatchUp,
    /// A replica dates its primary's position by the moment at which it arrives.
    StalenessByArrival,
    /// A transaction's long read sees the later writes of that transaction.
    LateJob,
    /// The result of a job is committed although its keys have changed.
    UnvalidatedJob,
    /// The result of a job is committed at another time than its script has seen.
    OutdatedJob,
    /// The reply of a job does not wait until the writes that it shows are settled.
    UnsettledJob,
    /// A member commits a job to a scope that it does not write.
    UnadmittedJob,
    /// A replica that has freed its old keys for a full sync serves what is left if the sync fails.
    ShownUnloaded,
    /// A full sync goes on directly although earlier parts of its snapshot are still in the spool file.
    OvertakenSpool,
    /// A replica follows a primary that has lost writes, without waiting for an operator.
    AbandonedCopy,
    /// The commit point counts entries that are logged but not synced.
    UnsyncedCommit,
    /// The commit point may lie in an earlier epoch than its primary's.
    InheritedCommit,
    /// A call of `CHANGES` ignores the commit point.
    UncommittedChanges,
}

impl Env {
    #[inline]
    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        self.injection.mutation == Some(mutation)
    }

    /// Whether the source of replication counts stream readers as members.
    pub(crate) fn counts_readers(&self) -> bool {
        self.is_mutant(Mutation::CountedReader)
    }

    /// Whether replication handshakes ignore epochs. This bug is chosen in the election's configuration.
    pub(crate) fn ignores_epochs(&self) -> bool {
        let bug = kevy_elect::Mutation::IgnoreEpochInHandshake;
        self.config()
            .election
            .is_some_and(|member| member.mutation.is(bug))
    }
}
