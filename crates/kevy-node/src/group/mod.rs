//! The members of `[cluster] peers` as reported to clients: which one is primary, which are up, and their addresses.
//!
//! Shard 0 updates this view from the election or the scopes. `SENTINEL`, `CLUSTER` and redirections read it on any shard.

mod events;

pub(crate) use events::Change;

use kevy_config::Settings;
use kevy_elect::Membership;
use kevy_proto::election::{Announcement, NodeId};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::slot::SlotMap;
use kevy_proto::time::Instant;
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;

/// How long a requested handover may take.
pub(crate) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client that asks for the primary's address waits in each phase of a hand-over: while the successor
/// catches up, and until it is primary.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(5);

pub(crate) const NOT_PRIMARY: &str = "ERR FAILOVER is not valid when server is a replica.";
pub(crate) const IN_PROGRESS: ErrorReply = ErrorReply::text("INPROG Failover already in progress");
pub(crate) const NO_REPLICA: ErrorReply =
    ErrorReply::text("NOGOODSLAVE No suitable replica to promote");

/// The progress of a primary's hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailoverState {
    /// The target catches up.
    WaitingForSync,
    /// The target has been asked to take over.
    InProgress,
}

impl FailoverState {
    /// The name of the `INFO` field that reports this state.
    pub(crate) const FIELD: &str = "master_failover_state";

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::WaitingForSync => "waiting-for-sync",
            Self::InProgress => "failover-in-progress",
        }
    }
}

/// Shard 0's summary of the group's state. It is compared in every event-loop iteration, so it is kept small.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) epoch: u64,
    /// The index of the member that accepts writes.
    pub(crate) primary: Option<usize>,
    /// A bit for each member that is up.
    pub(crate) up: u32,
    /// A bit for each member to which a connection is open. It closes as soon as that member's process ends.
    pub(crate) connected: u32,
    /// A bit for each member that is known to be an embedded store, which has no clients.
    pub(crate) embedded: u32,
    /// A bit for each member that has been removed in this run.
    pub(crate) removed: u32,
    /// This member is ready for clients.
    pub(crate) is_ready: bool,
    /// This member is handing the primary role over, or is becoming primary.
    pub(crate) is_handing_over: bool,
    /// Incremented whenever a member's announcement changes.
    pub(crate) announcements: u64,
}

/// A member as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct MemberView {
    pub(crate) id: NodeId,
    /// The host name or address. An IPv6 address has no brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) sentinel_port: Option<u16>,
    pub(crate) is_up: bool,
    pub(crate) is_connected: bool,
    /// The member is up, and says that it is ready for clients.
    pub(crate) is_ready: bool,
    pub(crate) is_embedded: bool,
    pub(crate) is_removed: bool,
    /// Whether Redis Cluster clients can use this member: its per-shard ports and this node's both serve all keys, regardless of scopes.
    pub(crate) is_in_cluster: bool,
    /// The slot ranges of the member's shard ports. Until it announces its shard count, only the first port is used.
    pub(crate) map: SlotMap,
    shard_port_base: u16,
}

impl MemberView {
    /// The `host:port` of the member's client port, with an IPv6 address in brackets.
    pub(crate) fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// A run id of 40 hex digits. It depends only on the member's name, so all members report the same id for it.
    pub(crate) fn run_id(&self) -> String {
        String::from_utf8_lossy(&kevy_lua::sha1_digits(self.id.as_bytes())).into_owned()
    }

    pub(crate) fn shard_port(&self, shard: ShardId) -> u16 {
        self.shard_port_base.saturating_add(1 + shard.0)
    }
}

/// A snapshot of the group's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupView {
    /// The members, in the order of `[cluster] peers`.
    members: Vec<MemberView>,
    own: usize,
    epoch: u64,
    primary: Option<usize>,
    /// The last primary that this process has seen.
    last_primary: Option<usize>,
    /// Until when clients that ask for the primary wait for a new one.
    awaits_successor_until: Option<Instant>,
}

impl GroupView {
    pub(crate) fn members(&self) -> &[MemberView] {
        &self.members
    }

    pub(crate) fn own(&self) -> &MemberView {
        &self.members[self.own]
    }

    /// The election epoch of [`GroupView::master`].
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The member that accepts writes, if one is known.
    pub(crate) fn primary(&self) -> Option<&MemberView> {
        self.primary.map(|index| &self.members[index])
    }

    /// The primary, or during an election the last primary that this process has seen.
    pub(crate) fn last_primary(&self) -> Option<&MemberView> {
        self.last_primary.map(|index| &self.members[index])
    }

    /// Whether [`GroupView::master`] is about to be replaced, so that a client which was sent there would find a replica.
    pub(crate) fn awaits_successor(&self, now: Instant) -> bool {
        self.awaits_successor_until.is_some_and(|until| now < until)
    }

    /// Whether [`GroupView::master`] is being replaced, after a failure or on request.
    pub(crate) fn is_failing_over(&self) -> bool {
        self.awaits_successor_until.is_some()
            || (self.primary.is_none() && self.last_primary.is_some() && self.has_quorum())
    }

    /// How many members are up.
    pub(crate) fn up(&self) -> usize {
        self.members.iter().filter(|member| member.is_up).count()
    }

    /// Whether enough members are up to elect a primary.
    pub(crate) fn has_quorum(&self) -> bool {
        self.up() >= self.quorum()
    }

    /// The master to name in replies, which always need one. As in Redis, a failed one stays until
    /// it is replaced.
    pub(crate) fn master(&self) -> &MemberView {
        &self.members[self.last_primary.unwrap_or(self.own)]
    }

    /// All servers but the master.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &MemberView> {
        let master = self.master().id;
        self.members
            .iter()
            .filter(move |member| member.id != master && !member.is_embedded && !member.is_removed)
    }

    pub(crate) fn quorum(&self) -> usize {
        self.members
            .iter()
            .filter(|member| !member.is_removed)
            .count()
            / 2
            + 1
    }
}

/// The view that all shards of a member share.
#[derive(Debug)]
pub(crate) struct Group {
    membership: Membership,
    own: Announcement,
    elects: bool,
    /// The distance from the local client port to the shard ports. It is assumed for members that have not announced their ports.
    shard_port_offset: u16,
    view: RwLock<Arc<GroupView>>,
}

/// The addresses and shard count that this member announces to the others.
pub(crate) fn own_announcement(settings: &Settings, shards: u16) -> Announcement {
    let (cluster, mut own) = (&settings.cluster, Announcement::default());
    own.host.clone_from(&cluster.announce_host);
    own.shard_port_base = cluster.enabled.then(|| settings.announce_port_base());
    own.sentinel_port = Some(cluster.sentinel_port).filter(|port| *port != 0);
    let serves_all_keys = !settings.has_scopes() || cluster.forward;
    own.cluster_shards = (cluster.enabled && serves_all_keys).then_some(shards);
    own.is_unready = true;
    own
}

impl Group {
    pub(crate) fn new(settings: &Settings, membership: Membership, shards: u16) -> Self {
        let view = GroupView {
            members: Vec::new(),
            own: membership.own_index(),
            epoch: 0,
            primary: None,
            last_primary: None,
            awaits_successor_until: None,
        };
        let group = Self {
            own: own_announcement(settings, shards),
            elects: settings.elects(),
            shard_port_offset: settings.port_base().wrapping_sub(settings.server.port),
            view: RwLock::new(Arc::new(view)),
            membership,
        };
        let first = group.next_view(&Status::default(), &[], Instant::default());
        *group.view.write() = Arc::new(first);
        group
    }

    pub(crate) fn view(&self) -> Arc<GroupView> {
        Arc::clone(&self.view.read())
    }

    /// Replaces the view with one built from `status` and the members' announcements.
    pub(crate) fn update(
        &self,
        status: &Status,
        announced: &[Option<Announcement>],
        now: Instant,
    ) -> Change {
        let after = Arc::new(self.next_view(status, announced, now));
        let before = std::mem::replace(&mut *self.view.write(), Arc::clone(&after));
        Change::new(before, after)
    }

    fn next_view(
        &self,
        status: &Status,
        announced: &[Option<Announcement>],
        now: Instant,
    ) -> GroupView {
        let before = self.view();
        let members = self.membership.members().iter().enumerate();
        let members = members.map(|(index, member)| {
            let is_own = index == before.own;
            let told = announced.get(index).and_then(Option::as_ref);
            let told = if is_own { Some(&self.own) } else { told };
            let host = told.and_then(|told| told.host.as_ref());
            let base = told.and_then(|told| told.shard_port_base);
            let usual_base = member.client_port.wrapping_add(self.shard_port_offset);
            let shards = told.and_then(|told| told.cluster_shards);
            let is_up = is_own || status.up & (1 << index) != 0;
            let is_ready = if is_own {
                status.is_ready
            } else {
                is_up && !told.is_some_and(|told| told.is_unready)
            };
            MemberView {
                id: member.id,
                host: host.unwrap_or(&member.host).trim_matches(['[', ']']).into(),
                port: member.client_port,
                sentinel_port: told.and_then(|told| told.sentinel_port),
                is_up,
                is_connected: is_own || status.connected & (1 << index) != 0,
                is_ready,
                is_embedded: status.embedded & (1 << index) != 0,
                is_removed: status.removed & (1 << index) != 0,
                is_in_cluster: self.elects
                    || (shards.is_some() && self.own.cluster_shards.is_some()),
                map: SlotMap::new(shards.unwrap_or(1)),
                shard_port_base: base.unwrap_or(usual_base),
            }
        });
        // Make clients wait for the new primary only if the old one is still up. If it is down, they fail to connect and ask again.
        let has_stepped_down = |last: usize| last != before.own && status.up & (1 << last) != 0;
        let awaits_successor = status.is_handing_over
            || status.primary.is_none() && before.last_primary.is_some_and(has_stepped_down);
        let same_phase_until = before
            .awaits_successor_until
            .filter(|_| status.primary == before.primary);
        GroupView {
            awaits_successor_until: awaits_successor
                .then(|| same_phase_until.unwrap_or(now + SUCCESSOR_WAIT)),
            members: members.collect(),
            own: before.own,
            epoch: status.primary.map_or(before.epoch, |_| status.epoch),
            primary: status.primary,
            last_primary: status.primary.or(before.last_primary),
        }
    }
}
