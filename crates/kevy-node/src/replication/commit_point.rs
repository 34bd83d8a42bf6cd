//! The commit point: the last entry that no power loss and no election can undo. The change feed shows nothing beyond it.
//!
//! A primary takes the last entry that it has synced, and in a group half of the members too. It tells its replicas.

use super::Replication;
use crate::base::{Env, Lease, NodeEvent};
use kevy_proto::changes::LogCursor;
use kevy_proto::mutant;
use kevy_proto::replication::Continuity;
use kevy_proto::time::Instant;
use kevy_replicate::Acknowledgement;
use std::time::Duration;

/// The replicas are told at most this often, since each push is a write to their sockets.
const PUSH_INTERVAL: Duration = Duration::from_millis(5);
/// A replica that has not been up to date for this long sends its readers elsewhere.
const MOST_STALENESS: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct CommitPoint {
    /// It is durable on this node too.
    known: Option<LogCursor>,
    /// When the replicas may next be told, and whether they have something to learn.
    push_at: Instant,
    is_push_due: bool,
}

impl CommitPoint {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.is_push_due.then_some(self.push_at)
    }
}

impl Replication {
    /// The offset of the commit point, if it is known and lies on the present history.
    pub(crate) fn committed(&self) -> Option<u64> {
        let at = self.commit_point.known?;
        let continuity =
            (self.history()).judge(Some(at.branch), None, at.offset, self.last_offset());
        (continuity == Continuity::Continues).then_some(at.offset)
    }

    /// Whether this node has all writes, or has had them a moment ago.
    pub(crate) fn is_current(&self, env: &Env, lease: Lease) -> bool {
        if self.is_replica() {
            (self.staleness(env.now().monotonic)).is_some_and(|age| age < MOST_STALENESS)
        } else {
            lease.holds(env)
        }
    }

    /// Moves the commit point, under `changes yes`. Called once per event-loop iteration.
    #[inline]
    pub(crate) fn advance_commit_point(&mut self, env: &Env, lease: Lease) {
        if env.settings().persistence.changes && !env.has_scopes() {
            self.find_commit_point(env, lease);
        } else {
            self.commit_point.is_push_due = false;
        }
    }

    /// The last entry that this node has synced.
    pub(crate) fn durable_offset(&self) -> u64 {
        self.marks.durable().min(self.last_offset())
    }

    fn find_commit_point(&mut self, env: &Env, lease: Lease) {
        let durable = self.durable_offset();
        let is_intact = self.is_consistent() && !self.integrity.has_diverged();
        env.emit_if(NodeEvent::Durable(self.epoch_of(durable), durable), || {
            is_intact
        });
        let offset = match self.sink() {
            _ if !is_intact => None,
            Some(sink) => sink.committed().map(|offset| offset.min(durable)),
            None if env.elects() => self
                .majority_offset(env, durable)
                .filter(|_| lease.holds(env)),
            None => Some(durable),
        };
        if offset > self.committed()
            && let Some(at) = offset.and_then(|offset| LogCursor::after(self.history(), offset))
        {
            env.emit_if(NodeEvent::Committed(at.offset), || !self.is_replica());
            (self.commit_point.known, self.commit_point.is_push_due) = (Some(at), true);
        }
        // The replicas of a new primary may not know what it has learned as a replica.
        let (now, committed) = (
            env.now().monotonic,
            self.committed().filter(|_| !self.is_replica()),
        );
        let point = &mut self.commit_point;
        match committed {
            Some(offset) if point.push_at <= now => {
                self.source.set_committed(offset);
                if std::mem::take(&mut point.is_push_due) {
                    point.push_at = now + PUSH_INTERVAL;
                }
            }
            Some(_) => {}
            None => point.is_push_due = false,
        }
    }

    fn epoch_of(&self, offset: u64) -> u64 {
        (self.history().branch_of_entry(offset)).map_or(0, |branch| branch.epoch.0)
    }

    /// The last entry that a majority has synced, if this primary has written it. An election can still replace an entry of an earlier
    /// epoch, however many members have it.
    fn majority_offset(&self, env: &Env, durable: u64) -> Option<u64> {
        let followers = env.majority_followers();
        let offset = durable.min(
            self.source
                .acknowledged_offset(followers, Acknowledgement::Synced),
        );
        mutant!(
            env,
            UnsyncedCommit,
            offset = self
                .source
                .acknowledged_offset(followers, Acknowledgement::Logged)
                .min(self.last_offset())
        );
        mutant!(env, InheritedCommit => return Some(offset));
        (self.epoch_of(offset) == self.history().tip()?.epoch.0).then_some(offset)
    }
}
