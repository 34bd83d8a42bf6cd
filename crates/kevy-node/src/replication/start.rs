//! Chooses and sets up the node's replication role at startup.

use super::change::warn_of_promotion;
use super::config::new_sink;
use super::cut_over;
use super::dataset::{Integrity, Reads};
use super::events::Event;
use super::provenance::Provenance;
use super::redis::by_client_port;
use super::upstream::Upstream;
use super::{Context, Following, Replication, Role, SharedStreams};
use kevy_config::ReplicationRole;
use kevy_proto::domain;
use kevy_proto::election::Ballot;
use kevy_proto::replication::{Epoch, History, HistoryId, Position};
use std::sync::Arc;

impl Replication {
    /// Starts replication in the configured role, with the loaded data at position `recovered`. Returns `None` on a standalone node. The
    /// caller must hold the latches of all stores.
    pub(crate) fn start(
        cx: &mut Context<'_>,
        shared: Arc<SharedStreams>,
        mut recovered: Option<Position>,
    ) -> Option<Self> {
        let provenance = Provenance::recover(recovered.as_mut(), cx.env.settings());
        let is_doubtful = recovered.as_ref().is_some_and(Position::is_doubtful);
        let last_branch =
            (recovered.as_ref()).and_then(|position| Some(position.history.tip()?.id));
        let mut recovered = recovered.filter(|position| !position.history.is_unknown());
        recovered.iter_mut().for_each(Position::forget_idle_runs);
        if cx.env.elects() {
            return Some(Self::start_as_member(cx, shared, recovered, is_doubtful));
        }
        if cx.env.has_scopes() {
            return Some(Self::start_as_primary(cx, shared, recovered));
        }
        warn_of_member_data(cx.env, recovered.as_ref());
        let settings = &mut cx.env.settings_mut().replication;
        if provenance.is_promoted() {
            let upstream = settings.upstream.clone().unwrap_or_default();
            let mut primary = Self::lead_from(cx, shared, recovered, provenance);
            match by_client_port(&upstream).zip(last_branch) {
                Some((configured, branch)) => primary.ask_for_successor(cx.env, configured, branch),
                None => warn_of_promotion(&upstream, "cannot be asked whether it has taken over"),
            }
            return Some(primary);
        }
        let successor = provenance.successor();
        if let Some(successor) = &successor {
            tracing::warn!(
                "Starting as a replica of {successor}: this server has given its role away with FAILOVER. Send REPLICAOF NO ONE to make it a primary again"
            );
        }
        let upstream = successor.as_deref().or(settings.upstream.as_deref());
        if let Some(upstream) = upstream.and_then(by_client_port) {
            let mut replica =
                Self::start_as_replica(cx, shared, recovered, is_doubtful, None, provenance);
            replica.start_by_client_port(cx.env, upstream);
            return Some(replica);
        }
        let upstream = match settings.role {
            ReplicationRole::Replica => {
                let upstream = settings.upstream.as_deref().and_then(Upstream::parse);
                if upstream.is_none() {
                    cx.env
                        .fail("[replication] upstream must be host:port".into());
                    return None;
                }
                upstream
            }
            // `upstream` overrides the configured role. It is set when the shards restart to carry out `REPLICAOF`, or for a replica whose
            // replication ports were already in use.
            _ if let Some(upstream) = settings.upstream.take() => Upstream::parse(&upstream),
            ReplicationRole::Primary => return Some(Self::start_as_primary(cx, shared, recovered)),
            ReplicationRole::Standalone => {
                if let Some(position) = recovered {
                    Self::start_alone(cx, position);
                }
                return None;
            }
        };
        Some(Self::start_as_replica(
            cx,
            shared,
            recovered,
            is_doubtful,
            upstream,
            provenance,
        ))
    }

    fn start_as_member(
        cx: &mut Context<'_>,
        shared: Arc<SharedStreams>,
        mut recovered: Option<Position>,
        is_doubtful: bool,
    ) -> Self {
        // The data may come from another group, with election epochs that this member never saw. Forget its replication position
        // then, so that it counts as standalone data with which a new group can form.
        let known = stored_ballot(cx).map_or(Epoch(0), |ballot| ballot.epoch);
        recovered.take_if(|position| {
            (position.history.tip())
                .is_some_and(|tip| tip.id.is_outside_group() && tip.epoch > known)
        });
        let provenance = Provenance::default();
        Self::start_as_replica(cx, shared, recovered, is_doubtful, None, provenance)
    }

    /// Starts as a standalone server, which has no stream until a replica connects. The log keeps counting offsets, so
    /// that a replica of the previous run can resume.
    fn start_alone(cx: &mut Context<'_>, mut position: Position) {
        // A crash may have lost entries that a replica has, so new entries get a new replication id (history branch). The id changes once
        // more when a replica connects.
        let (branch, epoch) = position
            .history
            .next_unelected(!cx.env.config().replication.branch);
        position.history.fork(branch, epoch, position.offset);
        cx.log.append_position(cx.env, &position);
    }

    /// Starts as a primary at the `recovered` position. The caller must hold the latches of all stores.
    pub(crate) fn start_as_primary(
        cx: &mut Context<'_>,
        shared: Arc<SharedStreams>,
        recovered: Option<Position>,
    ) -> Self {
        Self::lead_from(cx, shared, recovered, Provenance::default())
    }

    fn lead_from(
        cx: &mut Context<'_>,
        shared: Arc<SharedStreams>,
        recovered: Option<Position>,
        provenance: Provenance,
    ) -> Self {
        let is_empty = cx.stores.are_empty();
        let (mut history, offset) = match recovered {
            Some(position) => (position.history, position.offset),
            // Offset 0 means an empty keyspace, so keys without a history start at 1.
            None if is_empty => (History::unknown(), 0),
            None => (History::unknown(), 1),
        };
        history.cut(offset);
        let random = cx.env.config().replication.branch;
        let (unelected, epoch) = history.next_unelected(random);
        // The new replication id normally marks these writes as made outside a group. With per-prefix writers (scopes) it does not,
        // because the group may return to elections with this data.
        let branch = if cx.env.has_scopes() {
            HistoryId(random)
        } else {
            unelected
        };
        let mut primary = Self::new(cx, shared, history, offset, provenance);
        primary.source.lead(branch, epoch);
        primary.log_position(cx.env, cx.log);
        primary
    }

    /// Whether the last entry was written while this node ran standalone on data from a group.
    pub(crate) fn has_outside_writes(&self) -> bool {
        self.history()
            .branch_of_entry(self.last_offset())
            .is_some_and(|branch| branch.id.is_outside_group())
    }

    /// Converts the replication history for a group that switches from elections to per-prefix writers (scopes). `None` unless an elected
    /// primary wrote the last entry, that is, its replication id is the first of an epoch, or marks the start or end of following a
    /// Redis.
    pub(crate) fn elected_history(&self) -> Option<domain::History> {
        let (history, last) = (self.source.history(), self.shard_position());
        let branches = history.branches();
        let branch = history.branch_of_entry(last.offset)?;
        let is_first = branches.iter().find(|branch| branch.epoch == last.epoch) == Some(branch);
        if last.epoch == Epoch(0) || !(is_first || cut_over::is_of_group(branch.id)) {
            return None;
        }
        let offsets = branches
            .iter()
            .skip(1)
            .map(|next| next.start)
            .chain([last.offset]);
        let written = branches
            .iter()
            .zip(offsets)
            .filter(|(branch, end)| branch.start < *end);
        let mut ends: Vec<_> = written
            .map(|(branch, offset)| domain::Position {
                term: branch.epoch.0,
                offset,
                branch: ((branch.id.0 ^ branch.id.0 >> 64) as u64).max(1),
            })
            .collect();
        Some(domain::History::new(ends.pop()?, ends))
    }

    /// Starts as a replica at the `recovered` position. `is_doubtful` says that the log has marked
    /// its position as unknown.
    fn start_as_replica(
        cx: &mut Context<'_>,
        shared: Arc<SharedStreams>,
        recovered: Option<Position>,
        is_doubtful: bool,
        upstream: Option<Upstream>,
        provenance: Provenance,
    ) -> Self {
        let position = match recovered {
            Some(position) => Some(position),
            None => (cx.stores.are_empty() && !is_doubtful).then(Position::empty),
        };
        // Keys that a standalone node wrote have no replication position, but are consistent.
        let was_alone = position.is_none() && !is_doubtful;
        let is_known = position.is_some() || was_alone;
        let (history, offset) = match &position {
            Some(position) => (position.history.clone(), position.offset),
            None => (History::unknown(), was_alone.into()),
        };
        let mut replica = Self::new(cx, shared, history, offset, provenance);
        let address = upstream.as_ref().map(Upstream::to_string);
        replica.source.follow(address);
        // A node that needs a resync, for example after a repair, offers the primary no position. That forces a full sync.
        let ballot = stored_ballot(cx);
        let is_incomplete = ballot.is_some_and(|ballot| ballot.needs_resync());
        // An empty member cannot tell a new group from one whose keys it has lost.
        replica.is_incomplete = (cx.env.elects() && offset == 0)
            || (is_incomplete && ballot.is_some_and(|ballot| ballot.epoch > Epoch(0)));
        let position = position.filter(|position| !is_incomplete || position.offset == 0);
        let mut sink = new_sink(cx.env, position);
        if upstream.is_none() {
            sink.stop();
        }
        replica.restart_discovery(cx.env, upstream.as_ref());
        replica.recall_members(cx.env);
        replica.role = Role::Replica(Following::of_kevy(sink, upstream));
        if !is_known {
            replica.reads = Reads::Refused;
        }
        if is_doubtful {
            replica.integrity = Integrity::Diverged;
        }
        replica.events.push(Event::AdmissionChanged);
        replica.log_position(cx.env, cx.log);
        if !is_known {
            // The keys may be a partial sync that a crash has left, so reads are refused.
            replica.hide_partial_sync();
        }
        replica
    }
}

fn stored_ballot(cx: &Context<'_>) -> Option<Ballot> {
    match cx.env.config().election?.memory {
        kevy_elect::Memory::Ballot(ballot) => Some(ballot),
        kevy_elect::Memory::Lost => None,
    }
}

fn warn_of_member_data(env: &crate::base::Env, recovered: Option<&Position>) {
    let last = recovered.and_then(|position| position.history.branch_of_entry(position.offset));
    if last.is_none_or(|branch| branch.id.is_outside_group()) {
        env.note_outside_write();
    } else if env.has_unchanged_member_data() {
        tracing::warn!(
            "This is a member's data directory, but [cluster] peers is not set. Any change costs it its position in the group, so expired keys are removed only after the first"
        );
    }
}
