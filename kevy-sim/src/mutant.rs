//! Further bugs to inject into the node. [`Sabotage`](crate::turmoil_host::Sabotage) and `Run` are exhaustive, and so cannot grow.

use kevy_node::shard::Mutation;
use std::cell::Cell;

thread_local! {
    static INJECTED: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// A bug that some check must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::VariantNames)]
#[strum(serialize_all = "kebab-case")]
#[non_exhaustive]
pub enum Mutant {
    /// A command does not wait for the parts of batches that are queued for its stores.
    HalfVisibleBatch,
    /// Two stores run batches in opposite orders.
    OppositeOrders,
    /// A replica applies the entries of its primary to one store later than to the others.
    ShardAhead,
    /// Another name for [`Mutant::SplitUnit`].
    SeparateRecovery,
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
    /// A unit joins a commit group that was chosen before it had its latches. The name was released when those were called epochs.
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
    /// The reply of a job does not wait until the writes that it shows are settled.
    UnsettledJob,
    /// A member commits a job to a scope that it does not write.
    UnadmittedJob,
    /// A replica that has freed its old keys for a full sync serves what is left if the sync fails.
    ShownUnloaded,
    /// A full sync goes on directly although earlier parts of its snapshot are still in the spool file.
    OvertakenSpool,
}

/// Gives `mutant` to the nodes that `simulate` starts on this thread.
pub fn with_mutant<T>(mutant: Option<Mutant>, simulate: impl FnOnce() -> T) -> T {
    let before = INJECTED.replace(mutant);
    let result = simulate();
    INJECTED.set(before);
    result
}

pub(crate) fn is_injected(mutant: Mutant) -> bool {
    INJECTED.get() == Some(mutant)
}

pub(crate) fn injected() -> Option<Mutation> {
    Some(match INJECTED.get()? {
        Mutant::HalfVisibleBatch => Mutation::HalfVisibleBatch,
        Mutant::OppositeOrders => Mutation::OppositeOrders,
        Mutant::ShardAhead => Mutation::ShardAhead,
        Mutant::SeparateRecovery | Mutant::SplitUnit => Mutation::SplitUnit,
        Mutant::EarlyEpoch => Mutation::EarlyEpoch,
        Mutant::UnsortedMail => Mutation::UnsortedMail,
        Mutant::OvertakingMail => Mutation::OvertakingMail,
        Mutant::UnfencedReply => Mutation::UnfencedReply,
        Mutant::ReplyBeforeSync => Mutation::ReplyBeforeSync,
        Mutant::UngroupedPipeline => Mutation::UngroupedPipeline,
        Mutant::WrongRefusal => Mutation::WrongRefusal,
        Mutant::AdmittedStranger => Mutation::AdmittedStranger,
        Mutant::DiscardedCopy => Mutation::DiscardedCopy,
        Mutant::IgnoredSickness => Mutation::IgnoredSickness,
        Mutant::NeverEvicts => Mutation::NeverEvicts,
        Mutant::EvictsAnyKey => Mutation::EvictsAnyKey,
        Mutant::UnloggedEviction => Mutation::UnloggedEviction,
        Mutant::SkippedInvalidation => Mutation::SkippedInvalidation,
        Mutant::EarlyFrameTime => Mutation::EarlyFrameTime,
        Mutant::StaleLibrary => Mutation::StaleLibrary,
        Mutant::UnevenCut => Mutation::UnevenCut,
        Mutant::MissedWakeUp => Mutation::MissedWakeUp,
        Mutant::LostInMove => Mutation::LostInMove,
        Mutant::ReorderedInMove => Mutation::ReorderedInMove,
        Mutant::UngatedInMove => Mutation::UngatedInMove,
        Mutant::StaleAddress => Mutation::StaleAddress,
        Mutant::MoveDuringQuestion => Mutation::MoveDuringQuestion,
        Mutant::ReadyWithoutCopy => Mutation::ReadyWithoutCopy,
        Mutant::ReadyBeforeCatchUp => Mutation::ReadyBeforeCatchUp,
        Mutant::StalenessByArrival => Mutation::StalenessByArrival,
        Mutant::ReadAwaitsStore => Mutation::ReadAwaitsStore,
        Mutant::ReadAwaitsNothing => Mutation::ReadAwaitsNothing,
        Mutant::SplitBallot => Mutation::SplitBallot,
        Mutant::LateJob => Mutation::LateJob,
        Mutant::UnvalidatedJob => Mutation::UnvalidatedJob,
        Mutant::UnsettledJob => Mutation::UnsettledJob,
        Mutant::UnadmittedJob => Mutation::UnadmittedJob,
        Mutant::ShownUnloaded => Mutation::ShownUnloaded,
        Mutant::OvertakenSpool => Mutation::OvertakenSpool,
        Mutant::NoKeepAlives | Mutant::ForgottenAddress => return None,
    })
}
