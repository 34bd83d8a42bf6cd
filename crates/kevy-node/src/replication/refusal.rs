//! What a node refuses because of what it is to others. Nothing of what is refused was done.

use super::{Replication, Role};
use crate::command_table::{Found, Handler};
use crate::shard::Shard;
use kevy_proto::command::Flags;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) const READONLY: ErrorReply =
    ErrorReply::text("READONLY You can't write against a read only replica.");
const NOREPLICAS: ErrorReply = ErrorReply::text("NOREPLICAS Not enough good replicas to write.");
const FENCED: ErrorReply = ErrorReply::text("NOREPLICAS primary lost quorum; writes fenced");
const LOADING: ErrorReply = ErrorReply::text("LOADING Redis is loading the dataset in memory");

impl Shard {
    /// Why a command is refused to a client of this node, if it is.
    pub(crate) fn refusal_by_role(&self, found: Found) -> Option<ErrorReply> {
        match found.handler {
            Handler::Engine(command) => self.refusal_of_replication(command.is_write()),
            Handler::Node(command) if command.flags.contains(Flags::LOADING) => None,
            Handler::Node(command) if command.flags.contains(Flags::WRITE) => {
                self.refusal_of_replication(true)
            }
            Handler::Node(_) => self.refusal_while_hidden(),
        }
    }

    /// Why reads, or writes, are refused now, if they are.
    #[inline]
    pub(crate) fn refusal_of_replication(&self, writes: bool) -> Option<ErrorReply> {
        let replication = self.replication.as_ref()?;
        match &replication.role {
            Role::Replica(_) if writes => Some(READONLY),
            Role::Primary if writes && replication.fence.is_some() => replication.fence_refusal(),
            Role::Replica(_) if !replication.is_shown => Some(LOADING),
            Role::Replica(_) => self.refusal_of_the_stale(replication),
            Role::Primary if writes && !self.has_lease() => Some(FENCED),
            Role::Primary if writes => self.refusal_without_replicas(replication),
            Role::Primary => self.refusal_of_the_fenced(),
        }
    }

    /// `replica_max_staleness_ms` of a primary that hears no majority: another one may have been elected.
    fn refusal_of_the_fenced(&self) -> Option<ErrorReply> {
        let most = self.settings.replication.replica_max_staleness_ms;
        let without = self.without_lease_for()?;
        if most == 0 || without <= Duration::from_millis(most) {
            return None;
        }
        let text = format!(
            "STALE primary is stale; it lost its quorum {} ms ago, replica_max_staleness_ms is {most}",
            without.as_millis()
        );
        Some(ErrorReply::Other(text.into()))
    }

    /// `replica_max_staleness_ms`.
    fn refusal_of_the_stale(&self, replication: &Replication) -> Option<ErrorReply> {
        let most = self.settings.replication.replica_max_staleness_ms;
        if most == 0 {
            return None;
        }
        let now = self.now.monotonic;
        let elsewhere = self
            .other_shards()
            .map(|id| self.shared.status(id).current_at.load(Ordering::Relaxed));
        // The process is as stale as its stalest stream.
        let staleness = match elsewhere.min().unwrap_or(u64::MAX) {
            0 => None,
            nanos => {
                let own = replication.sink()?.staleness(now);
                own.map(|own| own.max(now.saturating_since(Instant::from_nanos(nanos))))
            }
        };
        if staleness.is_some_and(|staleness| staleness <= Duration::from_millis(most)) {
            return None;
        }
        let text = match staleness {
            Some(staleness) => format!(
                "STALE replica is stale; it was last known to have everything {} ms ago, replica_max_staleness_ms is {most}",
                staleness.as_millis()
            ),
            None => "STALE replica is stale; it has not caught up with its primary yet".into(),
        };
        Some(ErrorReply::Other(text.into()))
    }

    /// Tells the other shards when this one last had everything.
    pub(super) fn publish_staleness(&self) {
        let now = self.now.monotonic;
        let nanos = self
            .replication
            .as_ref()
            .and_then(|r| r.sink())
            .map_or(u64::MAX, |sink| {
                sink.staleness(now).map_or(0, |staleness| {
                    now.nanos.saturating_sub(staleness.as_nanos() as u64)
                })
            });
        self.shared
            .status(self.id)
            .current_at
            .store(nanos, Ordering::Relaxed);
    }

    /// Why nobody may read this shard's store, if it is no state that the primary had.
    pub(crate) fn refusal_while_hidden(&self) -> Option<ErrorReply> {
        (!self.replication.as_ref()?.is_shown).then_some(LOADING)
    }

    /// A node that does not replicate never has the replicas that `min_replicas_to_write` asks for.
    #[inline]
    pub(crate) fn refusal_when_standalone(&self) -> Option<ErrorReply> {
        (self.settings.replication.min_replicas_to_write > 0
            && self.replication.is_none()
            && self.loading.is_none())
        .then_some(NOREPLICAS)
    }

    /// `min_replicas_to_write`.
    fn refusal_without_replicas(&self, replication: &Replication) -> Option<ErrorReply> {
        let wanted = self.settings.replication.min_replicas_to_write as usize;
        if wanted == 0 {
            return None;
        }
        let max_lag = Duration::from_millis(self.settings.replication.min_replicas_max_lag_ms);
        let now = self.now.monotonic;
        (replication.source.good_replicas(now, max_lag) < wanted).then_some(NOREPLICAS)
    }
}
