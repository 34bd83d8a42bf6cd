//! What every shard has to do with elections: it tells how far it is, and writes only while the lease lasts.

use super::{Elector, MemberConfig};
use crate::replication::NodeMessage;
use crate::shard::Shard;
use kevy_proto::election::ShardPosition;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often a shard tells how far it is, at most, while nobody waits for it.
const TELL_EVERY: Duration = Duration::from_millis(100);

/// A shard's part in elections.
#[derive(Debug)]
pub(crate) struct Part {
    pub(super) config: MemberConfig,
    /// Until when writes may be acknowledged; none if this node is not primary, or has no lease.
    lease_end: Option<Instant>,
    /// What was told last of how far it is.
    told: ShardPosition,
    /// When it may be told again, if it is to be.
    pub(super) tell_at: Option<Instant>,
    told_at: Option<Instant>,
    /// It catches up: every step is told.
    is_pursuing: bool,
    /// On shard 0, until all have started: how far they are, and whether that is less than they were.
    pub(super) started: BTreeMap<ShardId, (ShardPosition, bool)>,
    /// On shard 0, once all have started.
    pub(super) elector: Option<Box<Elector>>,
}

impl Part {
    pub(crate) fn new(config: MemberConfig) -> Self {
        Self {
            config,
            lease_end: None,
            told: ShardPosition::default(),
            tell_at: None,
            told_at: None,
            is_pursuing: false,
            started: BTreeMap::new(),
            elector: None,
        }
    }
}

impl Shard {
    /// Whether writes may be carried out, as far as an election has a say in it.
    #[inline]
    pub(crate) fn has_lease(&self) -> bool {
        self.part
            .as_ref()
            .is_none_or(|part| part.lease_end.is_some_and(|end| self.now.monotonic < end))
    }

    /// Whether what was written may be acknowledged at this very moment.
    pub(crate) fn may_acknowledge(&self) -> bool {
        // Without leases the clock need not be read.
        !(self.elects() || self.has_scopes()) || self.had_lease_at(self.clock())
    }

    /// Whether the leases that are known here cover this moment.
    fn had_lease_at(&self, at: Instant) -> bool {
        match (&self.scoping, &self.part) {
            (Some(scoping), _) => scoping.may_acknowledge(at),
            (None, Some(part)) => part.lease_end.is_some_and(|end| at < end),
            (None, None) => true,
        }
    }

    /// For how long there has been no lease, on a node that had one.
    pub(crate) fn without_lease_for(&self) -> Option<Duration> {
        let end = self.part.as_ref()?.lease_end?;
        (end <= self.now.monotonic).then(|| self.now.monotonic.saturating_since(end))
    }

    /// The lease is longer, or over.
    pub(crate) fn take_lease(&mut self, end: Option<Instant>) {
        if let Some(part) = &mut self.part {
            part.lease_end = end;
        }
        self.gate.look_again();
    }

    /// Those who wait for keys are told that this node does not write; who waits for replicas, if that is for good, that nobody
    /// knows what will become of it.
    pub(crate) fn take_deposition(&mut self, for_good: bool) {
        self.unblock_writers();
        if for_good {
            self.take_lease(None);
            self.give_up_on_replicas();
            self.disconnect_unacknowledged();
        }
    }

    /// How far this shard is: the epoch of its last entry, and how many there are. The first entry of an epoch is a transaction
    /// over all shards, so in a whole state they all have the same.
    fn election_position(&self) -> ShardPosition {
        let Some(replication) = &self.replication else {
            return ShardPosition::default();
        };
        let source = &replication.source;
        let offset = source.last_offset();
        let branch = source.history().branch_of_entry(offset);
        let epoch = branch.map_or(Epoch(0), |branch| branch.epoch);
        ShardPosition { epoch, offset }
    }

    /// This shard is loaded. `is_lost`: what it had is not known any more.
    pub(crate) fn tell_started(&mut self, is_lost: bool) {
        let position = self.election_position();
        if let Some(part) = &mut self.part {
            part.told = position;
        }
        self.tell_node(NodeMessage::Started(position, is_lost));
    }

    /// Tells how far this shard is, if it takes part in elections.
    pub(crate) fn tell_election_position(&mut self) {
        let (position, now) = (self.election_position(), self.now.monotonic);
        let Some(part) = &mut self.part else {
            return;
        };
        part.told = position;
        (part.told_at, part.tell_at) = (Some(now), None);
        self.tell_node(NodeMessage::Reached(position));
    }

    /// Tells it when it has changed, and was not told a moment ago.
    pub(super) fn tell_position_now_and_then(&mut self) {
        let (position, now) = (self.election_position(), self.now.monotonic);
        let Some(part) = &mut self.part else {
            return;
        };
        if position == part.told {
            return;
        }
        let due = part.told_at.map_or(now, |at| at + TELL_EVERY);
        if due <= now || part.is_pursuing {
            self.tell_election_position();
        } else {
            part.tell_at = Some(due);
        }
    }

    /// Whether every step of this shard is waited for.
    pub(crate) fn set_pursuing(&mut self, is_pursuing: bool) {
        if let Some(part) = &mut self.part {
            part.is_pursuing = is_pursuing;
        }
    }
}
