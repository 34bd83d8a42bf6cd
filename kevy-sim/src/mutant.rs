//! The bugs that a simulation can inject into a node. A check that stays silent under the bug that it is meant for checks nothing.

use kevy_node::Mutation;

/// A bug that some check must find.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantNames,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Mutant {
    /// Of the messages that wait between two shards the last comes first, and sessions do not wait for their pipelines.
    Unordered,
    /// Messages that end a claim or wake a shard are lost.
    LostReleases,
    /// Replies of other shards are lost.
    LostReplies,
    /// A write over several stores acts as if it had them all, and changes only the first.
    ForgedGrants,
    /// Entries that go back to their owners are lost.
    LostEntries,
    /// A session goes on while one of its commands is on its way to another shard.
    ReorderedPipeline,
    /// A script stops at an undeclared key of another store, and keeps its writes.
    HalfRunScript,
    /// Under `everysec` and `no` a reply does not wait until the kernel has its entry.
    ReplyBeforeWrite,
    /// A replica does not keep its old copy during a resync.
    NoCheckpoint,
    /// A primary shows writes that it gave up on, although no majority has them.
    ShownAbandoned,
    /// A primary or a scope's writer answers reads without its lease.
    UnleasedRead,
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
    /// A program that reads the replication stream counts as a member for `min_replicas_to_write`.
    CountedReader,
    /// The commit point counts entries that are logged but not synced.
    UnsyncedCommit,
    /// The commit point may lie in an earlier epoch than its primary's.
    InheritedCommit,
    /// The change feed ignores the commit point.
    UncommittedChanges,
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
    /// A sorted set is renamed without what was added to it while it was staged.
    UnstagedChanges,
    /// What a Redis has sent is logged shard by shard.
    UngroupedUpstream,
    /// A replica skips `SWAPDB`.
    SkippedSwap,
    /// The short path runs writes as if nobody watched or waited for keys.
    UnobservedWrite,
    /// A replica counts but skips the entry that exceeds its budget for a turn.
    OverdrawnBudget,
    /// A primary and its replicas treat `everysec` as `no`.
    LateSync,
    /// A backup begins in each store only when its walk comes there.
    StaggeredDump,
    /// A command does not wait for the parts of batches that are queued for its stores.
    HalfVisibleBatch,
    /// Two stores run batches in opposite orders.
    OppositeOrders,
    /// A replica applies the entries of its primary to one store later than to the others.
    ShardAhead,
    /// A pipeline's writes to several shards join different commit groups.
    UngroupedPipeline,
    /// A failing disk is reported as a syntax error.
    WrongRefusal,
    /// A member takes election messages from another group.
    AdmittedStranger,
    /// A full sync deletes writes that its source never had.
    DiscardedCopy,
    /// A member keeps its role with a sick disk or a stuck shard.
    IgnoredSickness,
    /// A host closes keep-alive connections.
    NoKeepAlives,
    /// A host does not keep the last good address of a name.
    ForgottenAddress,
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
    /// `XADD` wakes no blocked reader.
    MissedWakeUp,
    /// A cut for replicas of Redis sometimes leaves out the last commits of one store.
    UnevenCut,
    /// A connection that moves to another shard loses its unsent replies.
    LostInMove,
    /// A connection that moves gets its first unsent line last.
    ReorderedInMove,
    /// The replies of a connection that moves no longer wait for the log.
    UngatedInMove,
    /// Invalidations for a connection that has moved go to the shard that accepted it.
    StaleAddress,
    /// A connection moves while the shards are asked about their clients.
    MoveDuringQuestion,
    /// A unit joins a commit group that was chosen before it had its latches.
    EarlyEpoch,
    /// A frame ends between the stores of a unit.
    SplitUnit,
    /// Under `always` a reply does not wait until its frame is durable.
    ReplyBeforeSync,
    /// The time of a frame is rounded down to a second.
    EarlyFrameTime,
    /// The mail of a batch is posted part by part, not in the order of the requests.
    UnsortedMail,
    /// The mail of a unit does not wait for that of earlier batches.
    OvertakingMail,
    /// The reply to a listener does not wait for the mail of earlier batches.
    UnfencedReply,
    /// A member is ready as soon as it runs, even if it is empty.
    ReadyWithoutCopy,
    /// A member with a whole copy is ready, however old that is.
    ReadyBeforeCatchUp,
    /// A replica dates its primary's position by the moment at which it arrives.
    StalenessByArrival,
    /// A read waits for the last write to any key of its store.
    ReadAwaitsStore,
    /// A read does not wait for the write that it shows.
    ReadAwaitsNothing,
    /// A voter needs one sync for the epoch, and another for its vote.
    SplitBallot,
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
}

impl Mutant {
    /// What the shards themselves do wrong. `None` if the bug is in the simulated host or in the node's settings.
    #[expect(clippy::too_many_lines, reason = "a line for each mutant")]
    pub(crate) fn mutation(self) -> Option<Mutation> {
        Some(match self {
            Self::Unordered | Self::ReorderedPipeline => Mutation::ReorderedPipeline,
            Self::HalfRunScript => Mutation::HalfRunScript,
            Self::ForgedGrants => Mutation::PartialWrite,
            Self::LostEntries => Mutation::LostEntries,
            Self::ReplyBeforeWrite => Mutation::ReplyBeforeWrite,
            Self::StaleDiscovery => Mutation::StaleDiscovery,
            Self::RefusedUnknown => Mutation::RefusedUnknown,
            Self::OvertakingRead => Mutation::OvertakingRead,
            Self::SkippedSwap => Mutation::SkippedSwap,
            Self::NoCheckpoint => Mutation::NoCheckpoint,
            Self::ShownAbandoned => Mutation::ShownAbandoned,
            Self::UnleasedRead => Mutation::UnleasedRead,
            Self::CountedOutsider => Mutation::CountedOutsider,
            Self::CountedReader => Mutation::CountedReader,
            Self::UnsyncedCommit => Mutation::UnsyncedCommit,
            Self::InheritedCommit => Mutation::InheritedCommit,
            Self::UncommittedChanges => Mutation::UncommittedChanges,
            Self::UnconfirmedFrame => Mutation::UnconfirmedFrame,
            Self::UntruncatedSegment => Mutation::UntruncatedSegment,
            Self::ForgottenMembers => Mutation::ForgottenMembers,
            Self::EarlyPublication => Mutation::EarlyPublication,
            Self::RepeatedPublication => Mutation::RepeatedPublication,
            Self::LostPublication => Mutation::LostPublication,
            Self::UnstagedChanges => Mutation::UnstagedChanges,
            Self::StaggeredDump => Mutation::StaggeredDump,
            Self::UnobservedWrite => Mutation::UnobservedWrite,
            Self::OverdrawnBudget => Mutation::OverdrawnBudget,
            Self::FixedUpstream => Mutation::FixedUpstream,
            Self::HalfVisibleBatch => Mutation::HalfVisibleBatch,
            Self::OppositeOrders => Mutation::OppositeOrders,
            Self::ShardAhead => Mutation::ShardAhead,
            Self::SplitUnit | Self::UngroupedUpstream => Mutation::SplitUnit,
            Self::EarlyEpoch => Mutation::EarlyEpoch,
            Self::UnsortedMail => Mutation::UnsortedMail,
            Self::OvertakingMail => Mutation::OvertakingMail,
            Self::UnfencedReply => Mutation::UnfencedReply,
            Self::ReplyBeforeSync => Mutation::ReplyBeforeSync,
            Self::UngroupedPipeline => Mutation::UngroupedPipeline,
            Self::WrongRefusal => Mutation::WrongRefusal,
            Self::AdmittedStranger => Mutation::AdmittedStranger,
            Self::DiscardedCopy => Mutation::DiscardedCopy,
            Self::IgnoredSickness => Mutation::IgnoredSickness,
            Self::NeverEvicts => Mutation::NeverEvicts,
            Self::EvictsAnyKey => Mutation::EvictsAnyKey,
            Self::UnloggedEviction => Mutation::UnloggedEviction,
            Self::SkippedInvalidation => Mutation::SkippedInvalidation,
            Self::EarlyFrameTime => Mutation::EarlyFrameTime,
            Self::StaleLibrary => Mutation::StaleLibrary,
            Self::UnevenCut => Mutation::UnevenCut,
            Self::MissedWakeUp => Mutation::MissedWakeUp,
            Self::LostInMove => Mutation::LostInMove,
            Self::ReorderedInMove => Mutation::ReorderedInMove,
            Self::UngatedInMove => Mutation::UngatedInMove,
            Self::StaleAddress => Mutation::StaleAddress,
            Self::MoveDuringQuestion => Mutation::MoveDuringQuestion,
            Self::ReadyWithoutCopy => Mutation::ReadyWithoutCopy,
            Self::ReadyBeforeCatchUp => Mutation::ReadyBeforeCatchUp,
            Self::StalenessByArrival => Mutation::StalenessByArrival,
            Self::ReadAwaitsStore => Mutation::ReadAwaitsStore,
            Self::ReadAwaitsNothing => Mutation::ReadAwaitsNothing,
            Self::SplitBallot => Mutation::SplitBallot,
            Self::LateJob => Mutation::LateJob,
            Self::UnvalidatedJob => Mutation::UnvalidatedJob,
            Self::OutdatedJob => Mutation::OutdatedJob,
            Self::UnsettledJob => Mutation::UnsettledJob,
            Self::UnadmittedJob => Mutation::UnadmittedJob,
            Self::ShownUnloaded => Mutation::ShownUnloaded,
            Self::OvertakenSpool => Mutation::OvertakenSpool,
            Self::AbandonedCopy => Mutation::AbandonedCopy,
            Self::LostReleases
            | Self::LostReplies
            | Self::LateSync
            | Self::NoKeepAlives
            | Self::ForgottenAddress => return None,
        })
    }
}
