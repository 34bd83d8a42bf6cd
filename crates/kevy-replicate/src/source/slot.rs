//! Tracks the acknowledgements and statistics of each replica, by its name.

use super::Source;
use super::link::{LinkId, LinkState};
use crate::{Freshness, Share};
use kevy_proto::election::NodeId;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use std::time::Duration;

/// Identifies a replica's record. A client that reads shards separately has one for each shard, and they sort next to each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotKey {
    pub(super) name: String,
    /// The shard and the shard count; none for the whole stream.
    pub(super) view: Option<(ShardId, u16)>,
}

impl SlotKey {
    pub(super) fn new(name: &str, view: Option<Share>) -> Self {
        Self {
            name: name.into(),
            view: view.map(|view| (view.shard, view.shards)),
        }
    }
}

/// What a replica must have done with an entry, so that its acknowledgement counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// It has applied the entry, and written it to its log.
    Logged,
    /// It has synced the entry, if it can be asked to. An embedded replica or a server of release 0.2.1 need only have logged it, since
    /// each reply would otherwise wait for that replica's next periodic sync.
    SyncedOnRequest,
    /// It has synced the entry.
    Synced,
}

/// What a connected replica has acknowledged for all keys.
#[derive(Clone, Copy)]
struct Progress<'a> {
    name: &'a str,
    acked: u64,
    durable: u64,
    fresh_at: Option<Instant>,
    is_member: bool,
    syncs_on_request: bool,
}

/// The record of a connected or recently disconnected replica.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) link: Option<LinkId>,
    /// The offset that the replica has acknowledged on its current connection.
    acked: u64,
    durable: u64,
    /// When the replica last acknowledged anything.
    pub(super) heard_at: Option<Instant>,
    freshness: Freshness,
    pub(super) gone_at: Option<Instant>,
    host: Option<String>,
    port: Option<u16>,
    /// The replica is not a member of the group.
    pub(super) is_outside: bool,
    /// The replica needs the results of commands such as `COPY`, because it cannot compute a key from other keys.
    pub(super) needs_values: bool,
    pub(super) syncs_on_request: bool,
    /// The replica's name in the group, if it takes part in elections.
    pub(super) member: Option<NodeId>,
    full_syncs: u64,
    partial_syncs: u64,
}

/// A replica as `INFO replication`, `ROLE` and the log show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The replica's name.
    pub id: String,
    /// The remote address of the connection; empty if the replica is disconnected.
    pub peer: String,
    /// The host that the replica has announced, if any.
    pub host: Option<String>,
    /// The replica's client port, if it has announced one.
    pub port: Option<u16>,
    /// `online`, `send_bulk` or `wait_bgsave`, as Redis says; `offline` if it is gone.
    pub state: &'static str,
    /// The last entry that it has applied.
    pub offset: u64,
    /// The last entry that is durable there.
    pub durable: u64,
    /// How many entries it lacks.
    pub lag_entries: u64,
    /// The time since the replica's last acknowledgement.
    pub lag: Option<Duration>,
    /// The number of full syncs.
    pub full_syncs: u64,
    /// The number of partial resyncs.
    pub partial_syncs: u64,
}

impl Slot {
    /// Records a replica's new connection. The offset in its handshake does not count as acknowledged, since a
    /// partially synced replica may still roll those entries back.
    pub(super) fn attach(
        &mut self,
        link: LinkId,
        continues: bool,
        handshake: &kevy_proto::replication::Handshake,
    ) {
        let full_syncs = self.full_syncs + u64::from(!continues);
        let partial_syncs = self.partial_syncs + u64::from(continues);
        *self = Self {
            link: Some(link),
            host: handshake.host.clone(),
            port: handshake.port,
            full_syncs,
            partial_syncs,
            ..Self::default()
        };
    }

    pub(super) fn detach(&mut self, now: Instant) {
        self.link = None;
        self.gone_at = Some(now);
    }

    /// Counts a full sync for a replica that fell out of the backlog.
    pub(super) fn begin_full_sync(&mut self) {
        self.full_syncs += 1;
        self.freshness.begin_full_sync();
    }

    /// Records an acknowledgement. Returns whether the replica has advanced.
    pub(super) fn acknowledge(
        &mut self,
        offset: u64,
        durable: Option<u64>,
        last: u64,
        now: Instant,
    ) -> bool {
        let before = (self.acked, self.durable);
        self.acked = self.acked.max(offset);
        let durable = durable.map_or(0, |durable| durable.min(offset));
        self.durable = self.durable.max(durable);
        self.freshness.acknowledge(self.acked, last, now);
        before != (self.acked, self.durable)
    }
}

impl Source {
    /// A number that changes whenever a connected replica takes more of a snapshot, or acknowledges more entries.
    pub fn transferred(&self) -> u64 {
        let synced = self.links.values().filter_map(|link| link.synced_bytes);
        let connected = self.slots.values().filter_map(|slot| {
            // A large entry takes long on a slow link, and no acknowledgement shows how much of it has arrived. So each one counts.
            let awaits_large = slot.acked < self.links.get(&slot.link?)?.last_large;
            let heard_at = slot.heard_at.filter(|_| awaits_large);
            Some((slot.acked).wrapping_add(heard_at.map_or(0, |at| at.nanos)))
        });
        (synced.map(|bytes| bytes as u64))
            .chain(connected)
            .fold(0, u64::wrapping_add)
    }

    /// The status of each replica. A client that reads shards separately is reported once, with its slowest open connection.
    pub fn replicas(&self, now: Instant) -> impl Iterator<Item = ReplicaStatus> {
        let slowest = self
            .slots_by_name()
            .filter_map(|slots| slots.min_by_key(|(_, slot)| (slot.link.is_none(), slot.acked)));
        slowest.map(move |(key, slot)| {
            let link = slot.link.and_then(|link| self.links.get(&link));
            ReplicaStatus {
                id: key.name.clone(),
                peer: link.map_or(String::new(), |link| link.peer.clone()),
                host: slot.host.clone(),
                port: slot.port,
                state: link.map_or("offline", |link| state_name(&link.state)),
                offset: slot.acked,
                durable: slot.durable,
                lag_entries: self.last_offset().saturating_sub(slot.acked),
                lag: slot.heard_at.map(|at| now.saturating_since(at)),
                full_syncs: slot.full_syncs,
                partial_syncs: slot.partial_syncs,
            }
        })
    }

    /// Whether a connected or recently disconnected replica needs the results of commands such as `COPY` instead of the commands.
    pub fn needs_values(&self) -> bool {
        self.slots.values().any(|slot| slot.needs_values)
    }

    /// Returns the replica records grouped by name.
    fn slots_by_name(&self) -> impl Iterator<Item = impl Iterator<Item = (&SlotKey, &Slot)>> {
        let mut rest = self.slots.iter();
        std::iter::from_fn(move || {
            let slots = rest.clone();
            let (first, _) = rest.next()?;
            let others = rest
                .clone()
                .take_while(|(key, _)| key.name == first.name)
                .count();
            rest.by_ref().take(others).for_each(drop);
            Some(slots.take(1 + others))
        })
    }

    /// The streaming replicas that receive all keys, over one connection or over one per shard.
    fn live(&self) -> impl Iterator<Item = Progress<'_>> {
        self.slots_by_name()
            .filter_map(|slots| self.progress(slots))
    }

    /// The progress of one replica. A client that reads shards separately counts with its lowest acknowledged offset.
    fn progress<'a>(
        &self,
        slots: impl Iterator<Item = (&'a SlotKey, &'a Slot)>,
    ) -> Option<Progress<'a>> {
        let live = slots.filter(|(_, slot)| {
            let link = slot.link.and_then(|link| self.links.get(&link));
            link.is_some_and(|link| matches!(link.state, LinkState::Live))
        });
        let mut least = None;
        for (count, (key, slot)) in (1..).zip(live) {
            let progress = least.get_or_insert(Progress {
                name: &key.name,
                acked: slot.acked,
                durable: slot.durable,
                fresh_at: slot.freshness.at(),
                is_member: self.is_member(slot),
                syncs_on_request: slot.syncs_on_request,
            });
            progress.acked = progress.acked.min(slot.acked);
            progress.durable = progress.durable.min(slot.durable);
            progress.fresh_at = progress.fresh_at.min(slot.freshness.at());
            if key
                .view
                .is_none_or(|(_, shards)| count == u32::from(shards))
            {
                return least;
            }
        }
        None
    }

    /// The names of the replicas that have applied everything up to `offset`.
    pub fn acknowledging(&self, offset: u64) -> impl Iterator<Item = &str> {
        let having = self.live().filter(move |replica| replica.acked >= offset);
        having.map(|replica| replica.name)
    }

    /// The number of replicas that were fully up to date within the last `max_lag` (`min_replicas_max_lag_ms`).
    /// Acknowledgements that repeat an outdated offset do not count.
    pub fn good_replicas(&self, now: Instant, max_lag: Duration) -> usize {
        let is_good = |replica: &Progress<'_>| {
            replica
                .fresh_at
                .is_some_and(|at| now.saturating_since(at) <= max_lag)
        };
        let good = || self.live().filter(is_good);
        let members = good().filter(|replica| replica.is_member).count();
        if members < self.members_needed {
            members
        } else {
            good().count()
        }
    }

    /// Requires the first replicas for `min_replicas_to_write` to form a majority of `members` with this node, because an election can
    /// lose a write that only non-members have.
    pub fn set_voters(&mut self, members: Vec<NodeId>) {
        self.members_needed = members.len() / 2;
        self.voters = Some(members);
    }

    /// Whether a connected member of the group has sent an acknowledgement at or after `since`.
    pub fn has_heard_member(&self, since: Instant) -> bool {
        let mut connected = self.slots.values().filter(|slot| slot.link.is_some());
        connected.any(|slot| self.is_member(slot) && slot.heard_at >= Some(since))
    }

    /// Whether a connected member of the group cannot be asked to sync, because it runs an earlier release.
    pub fn has_member_without_sync_requests(&self) -> bool {
        self.live()
            .any(|replica| replica.is_member && !replica.syncs_on_request)
    }

    fn is_member(&self, slot: &Slot) -> bool {
        mutant!(self.config, CountReaders if slot.member.is_none() => return !slot.is_outside);
        let is_among =
            |voters: &Vec<NodeId>| slot.member.is_some_and(|name| voters.contains(&name));
        !slot.is_outside && self.voters.as_ref().is_none_or(is_among)
    }

    /// How many replicas have applied everything up to `offset` (`WAIT`).
    pub fn acknowledged_by(&self, offset: u64) -> usize {
        self.live().filter(|slot| slot.acked >= offset).count()
    }

    /// The lowest offset among the replicas heard from within `silence`: the acknowledged one, or that of the snapshot
    /// being sent. `u64::MAX` if none of them needs the backlog.
    pub fn slowest_offset(&self, now: Instant, silence: Duration) -> u64 {
        let offset = |slot: &Slot| {
            let link = self.links.get(&slot.link?);
            match link.filter(|link| now < link.heard_at + silence)?.state {
                LinkState::Live => Some(slot.acked),
                LinkState::Loading { offset, .. } => Some(offset),
                LinkState::Handshaking | LinkState::Waiting { .. } | LinkState::Closing => None,
            }
        };
        let offsets = self.slots.values().filter_map(offset);
        offsets.min().unwrap_or(u64::MAX)
    }

    /// On how many replicas everything up to `offset` is durable (`WAITAOF`).
    pub fn durable_on(&self, offset: u64) -> usize {
        self.live().filter(|slot| slot.durable >= offset).count()
    }

    /// The highest offset that at least `replicas` replicas have acknowledged as `required`
    /// (`min_replicas_to_write`). `u64::MAX` if `replicas` is 0.
    pub fn acknowledged_offset(&self, replicas: usize, required: Acknowledgement) -> u64 {
        let members = self.live().filter(|replica| replica.is_member);
        let on_members = offset_on(members, replicas.min(self.members_needed), required);
        if replicas <= self.members_needed {
            return on_members;
        }
        on_members.min(offset_on(self.live(), replicas, required))
    }
}

/// The highest offset that `count` of these replicas have reached.
fn offset_on<'a>(
    slots: impl Iterator<Item = Progress<'a>>,
    count: usize,
    required: Acknowledgement,
) -> u64 {
    let Some(at) = count.checked_sub(1) else {
        return u64::MAX;
    };
    let acked = slots.map(|slot| match required {
        Acknowledgement::SyncedOnRequest if !slot.syncs_on_request => slot.acked,
        Acknowledgement::Logged => slot.acked,
        Acknowledgement::SyncedOnRequest | Acknowledgement::Synced => slot.durable,
    });
    let mut acked: Vec<_> = acked.collect();
    acked.sort_unstable_by(|a, b| b.cmp(a));
    acked.get(at).copied().unwrap_or(0)
}

fn state_name(state: &LinkState) -> &'static str {
    match state {
        LinkState::Handshaking | LinkState::Closing => "offline",
        LinkState::Waiting { .. } => "wait_bgsave",
        LinkState::Loading { .. } => "send_bulk",
        LinkState::Live => "online",
    }
}
