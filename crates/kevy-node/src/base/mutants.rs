//! The bugs that the simulator injects to prove that its checks find them.
//!
//! A server is built without the feature `mutations`. So when you read its code, take `is_mutant` as false, and skip the
//! functions whose names end in `_as_mutant`.

use super::Env;

/// A bug that the simulator injects. Without the feature `mutations` none has any effect.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutation {
    /// A session goes on while one of its commands is on its way to another shard.
    ReorderedPipeline,
    /// A script fails at the first key in a store that it has not latched, and keeps its writes.
    HalfRunScript,
    /// A write in parts skips the keys of all stores but the first.
    PartialWrite,
    /// Entries that a command borrowed from other stores do not go back.
    LostEntries,
    /// Under `always` a reply does not wait until its frame is durable.
    ReplyBeforeSync,
    /// Under `everysec` and `no` a reply does not wait until the kernel has its entry.
    ReplyBeforeWrite,
    /// A unit commits in an epoch that its shard has read before it had its latches.
    EarlyEpoch,
    /// A replica skips `SWAPDB`.
    SkippedSwap,
    /// A replica does not keep its old copy during a resync.
    NoCheckpoint,
    /// A primary shows writes that it gave up on, although no majority has them.
    ShownAbandoned,
    /// A member tells clients of the first primary that it has known, whoever follows.
    StaleDiscovery,
    /// A forwarded request whose connection is lost is answered as if it had not been sent.
    RefusedUnknown,
    /// A member answers a read from its own copy while it has forwarded writes under way.
    OvertakingRead,
    /// A replica outside of a cluster never looks for another primary.
    FixedUpstream,
    /// A replica outside of a cluster counts as a member for `min_replicas_to_write`.
    CountedOutsider,
    /// A replica outside of a cluster does not store the members' addresses.
    ForgottenMembers,
    /// A replica delivers a message without waiting for the writes before it.
    EarlyPublication,
    /// A primary sends each message to its replicas twice.
    RepeatedPublication,
    /// A primary does not send the last message of a batch to its replicas.
    LostPublication,
    /// A sorted set is renamed without what was added to it while it was staged.
    UnstagedChanges,
    /// A backup begins in each store only when its walk comes there.
    StaggeredDump,
    /// A cut for replicas of Redis sometimes leaves out the last commits of one store.
    UnevenCut,
    /// The fast path runs writes as if no client watched or waited for keys.
    UnobservedWrite,
    /// A replica counts but skips the entry that exceeds its budget for a turn.
    OverdrawnBudget,
    /// A unit does not run the parts that are queued for its stores first.
    HalfVisibleBatch,
    /// Every other store runs its newest part first.
    OppositeOrders,
    /// A replica applies one store's share of each batch with the next batch.
    ShardAhead,
    /// A frame ends between the stores of a unit.
    SplitUnit,
    /// A batch pins no epoch, so each of its parts commits in the one that is open then.
    UngroupedPipeline,
    /// A failing disk is reported as a syntax error.
    WrongRefusal,
    /// A member takes election messages from another group.
    AdmittedStranger,
    /// A full sync deletes writes that its source never had.
    DiscardedCopy,
    /// A member keeps its role with a sick disk or a stuck shard.
    IgnoredSickness,
    /// No key is evicted.
    NeverEvicts,
    /// A `volatile-` policy evicts keys without a deadline.
    EvictsAnyKey,
    /// An eviction has no effect for the log and the replicas.
    UnloggedEviction,
    /// A client that has read a key is not told of its change.
    SkippedInvalidation,
    /// A restart loads only the first version of a function library.
    StaleLibrary,
    /// The timestamp of a log frame is rounded down to a second.
    EarlyFrameTime,
    /// `XADD` wakes no blocked reader.
    MissedWakeUp,
    /// A session that moves to another shard loses its unsent replies.
    LostInMove,
    /// A session that moves gets its first unsent line last.
    ReorderedInMove,
    /// The replies of a session that moves no longer wait for the log.
    UngatedInMove,
    /// Mail for a session that has moved goes to the shard that accepted it.
    StaleAddress,
    /// A session moves while the shards are asked about their clients.
    MoveDuringQuestion,
    /// The mail of a batch is posted part by part, not in the order of the requests.
    UnsortedMail,
    /// The mail of a unit does not wait for that of earlier batches.
    OvertakingMail,
    /// The reply to a listener does not wait for the mail of earlier batches.
    UnfencedReply,
}

impl Env {
    #[inline]
    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        cfg!(feature = "mutations") && self.injection.mutation == Some(mutation)
    }

    /// Returns `right`, or `wrong` if this bug is injected.
    #[inline]
    pub(crate) fn unless_mutant<T>(&self, mutation: Mutation, right: T, wrong: T) -> T {
        if self.is_mutant(mutation) {
            wrong
        } else {
            right
        }
    }
}
