//! Decides whether the node's state allows a read or a write. Any new reason to refuse belongs here.

use crate::base::Lease;
use crate::election::ElectionState;
use crate::replication::NOREPLICAS;
use crate::shard::Shard;
use kevy_log::DiskFault;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::ErrorReply;

pub(in crate::exec) const STOPPING: ErrorReply =
    ErrorReply::text("ERR The server is shutting down");

/// What a request wants to do with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    Read,
    Write,
}

impl Shard {
    /// The error with which reads, or writes, are refused now. This shard's reasons come before those that other shards have published.
    #[expect(clippy::inline_always, reason = "callers pass a constant")]
    #[inline(always)]
    pub(crate) fn refusal(&self, intent: Intent) -> Option<ErrorReply> {
        self.own_refusal(intent).or_else(|| {
            let others = self.stores.admission_elsewhere();
            match intent {
                Intent::Read => others.reads.clone(),
                Intent::Write => others.writes.clone(),
            }
        })
    }

    /// Checks this shard's own reasons to refuse, in order of precedence. [`Shard::may_refuse`] must be true whenever one of them holds.
    #[expect(
        clippy::inline_always,
        reason = "callers pass a constant, and a read then skips most checks"
    )]
    #[inline(always)]
    pub(super) fn own_refusal(&self, intent: Intent) -> Option<ErrorReply> {
        let writes = intent == Intent::Write;
        if let Some(error) = self.role_refusal(writes) {
            return Some(error);
        }
        if writes && let Some(fault) = self.durability.log_fault() {
            mutant!(self.env, WrongRefusal => return Some(ErrorReply::Syntax));
            return Some(misconf(&fault));
        }
        if self.exec.is_stopped {
            return Some(STOPPING);
        }
        if !writes {
            return None;
        }
        // A node that does not replicate never has the replicas that `min_replicas_to_write` asks for.
        if self.env.settings().replication.min_replicas_to_write > Some(0)
            && !self.role().streams()
            && !self.durability.is_starting()
        {
            return Some(NOREPLICAS);
        }
        // Only shard 0 saves the RDB file. It publishes a failure for the other shards.
        if self.env.id() == ShardId(0) && !self.durability.has_log() {
            return self.durability.failed_save_error(&self.env);
        }
        None
    }

    /// The error, such as `READONLY` or `NOREPLICAS`, if the node's replication state or lease forbids the read or write.
    /// [`Shard::own_refusal`] checks this before its other reasons. It is also checked before `MULTI` queues a command.
    #[inline]
    pub(super) fn role_refusal(&self, writes: bool) -> Option<ErrorReply> {
        let election = self.election.as_deref();
        let lease = election.map_or(Lease::Unlimited, ElectionState::lease);
        self.shared.streams.refusal(&self.env, writes, lease)
    }

    /// False if neither reads nor writes are refused. This is cheaper than finding the reason.
    #[inline]
    pub(in crate::exec) fn may_refuse(&self) -> bool {
        let (own, others) = (
            self.stores.published_admission(),
            self.stores.admission_elsewhere(),
        );
        // Replication and log faults can forbid commands at any time, so they are checked directly. Every other reason is in the
        // restrictions that the shards share with each other, and forbids at least writes.
        self.role().streams()
            || self.durability.has_log_fault()
            || self.durability.is_starting()
            || self.env.settings().replication.min_replicas_to_write > Some(0)
            || own.writes.is_some()
            || others.writes.is_some()
    }

    /// Panics if [`Shard::may_refuse`] misses a reason to refuse.
    pub(crate) fn check_admission(&self) {
        // The cheap test runs on both sides, since another shard may add or remove a reason in between.
        assert!(
            self.may_refuse() || self.refusal(Intent::Write).is_none() || self.may_refuse(),
            "every reason to refuse closes the shortcuts"
        );
    }

    /// The error for clients, if the log has no room.
    pub(in crate::exec) fn full_disk(&self) -> Option<ErrorReply> {
        self.durability
            .log_fault()
            .filter(DiskFault::is_lack_of_room)
            .as_ref()
            .map(misconf)
    }
}

fn misconf(fault: &DiskFault) -> ErrorReply {
    ErrorReply::Other(format!("MISCONF Errors writing to the AOF file: {fault}").into())
}
