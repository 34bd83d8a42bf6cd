//! Agrees on the group's id, which keeps members of other groups out (decision 0022), and persists the member list
//! (decision 0023). Groups with and without scopes both use it.

mod guests;
mod report;
#[cfg(test)]
mod tests;

use kevy_elect::{Change, Membership, Mutation, Reconfiguration};
use kevy_log::{Disk, DiskAction, DiskOperation, DiskResult, DiskTask, SmallFile, SmallFileEvent};
use kevy_proto::election::{Announcement, NodeId};
use kevy_proto::group::{
    GROUP_FILE, GroupFile, GroupId, Hello, MAX_GROUP_FILE_BYTES, MemberList, join_names,
};
use kevy_proto::lease::Quorum;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The minimum interval between warnings about a foreign member, an ignored member, or a stalled membership change.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);
/// The interval at which the host checks whether a membership change can proceed.
const DRIVE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a member of another group is shown in `INFO` after its last message.
const SHOWN_FOR: Duration = Duration::from_secs(5);
/// How long a test write may fail or hang before the disk counts as unhealthy. It is well below the lease, so that a
/// primary with the same disk problem learns of it in time to keep its role.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Reads the peer addresses stored by the last run, for [`Membership::including`]. [`Identity`] reports any problem with the file.
pub async fn read_former_peers(disk: &mut impl Disk) -> String {
    let (offset, length) = (0, MAX_GROUP_FILE_BYTES + 1);
    let bytes = disk.perform(GROUP_FILE, DiskAction::Read { offset, length });
    let file = bytes.await.ok().and_then(|bytes| GroupFile::decode(&bytes));
    file.map(|file| file.peers).unwrap_or_default()
}

/// One member's knowledge of its group's id and members.
#[derive(Debug)]
pub struct Identity {
    membership: Membership,
    down_after: Duration,
    mutation: Mutation,
    state: State,
    /// The agreed member list. Until the group has an id, it comes from the `peers` setting.
    members: Reconfiguration,
    rng: Rng,
    nonce: u64,
    /// What is known of each member, by member index.
    peers: Vec<Peer>,
    file: SmallFile,
    /// The member list last queued for writing to the group file, and the list in the write that is in flight.
    saved: Option<MemberList>,
    writing: Option<MemberList>,
    /// `membership` plus a group member that is missing from `peers`, once another member has sent its address.
    extended: Option<Membership>,
    /// The member that the group file records as the owner of this data directory.
    owner: NodeId,
    redis: Option<String>,
    /// The last member of another group that was heard, and when.
    stranger: Option<(NodeId, Instant)>,
    /// When a rewrite of `group.meta` was requested to test whether the disk works. Cleared once the write has succeeded.
    probed_at: Option<Instant>,
    drive_at: Instant,
    report_at: Instant,
    report_ignored_at: Instant,
    report_change_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    Unknown,
    /// This member has generated an id. It is not announced before it is durable, because after a
    /// crash this member would generate another.
    Drawn(GroupId),
    Known(GroupId),
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    nonce: u64,
    group_claim: GroupClaim,
    heard_at: Option<Instant>,
    is_unhealthy: bool,
}

/// Which group id a member last reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum GroupClaim {
    #[default]
    Nothing,
    /// The member runs a release without group ids.
    NoHello,
    NoId,
    OurId,
}

impl Identity {
    /// Creates the identity, and begins to read the stored group id from `group.meta`. `entropy` must differ at each start.
    pub fn new(membership: Membership, down_after: Duration, entropy: u64) -> Self {
        let (mut rng, mut file) = (Rng::from_seed(entropy), SmallFile::default());
        file.read(GROUP_FILE, MAX_GROUP_FILE_BYTES);
        Self {
            owner: membership.own().id,
            redis: None,
            peers: vec![Peer::default(); membership.members().len()],
            members: Reconfiguration::new(membership.clone(), None, down_after, Instant::default()),
            membership,
            down_after,
            mutation: Mutation::None,
            saved: None,
            writing: None,
            report_ignored_at: Instant::default(),
            report_change_at: Instant::default(),
            state: State::Reading,
            nonce: rng.next_u64() | 1,
            rng,
            file,
            extended: None,
            stranger: None,
            probed_at: None,
            drive_at: Instant::default(),
            report_at: Instant::default(),
        }
    }

    /// Injects a deliberate bug, for tests.
    #[must_use]
    pub fn with_mutation(self, mutation: Mutation) -> Self {
        Self { mutation, ..self }
    }

    /// Sets the data directory's owner. A member started on another member's directory keeps the old owner until it has caught up.
    pub fn set_owner(&mut self, owner: NodeId) {
        (self.owner, self.saved) = (owner, None);
        self.save();
    }

    /// The address of the external Redis server that the group replicates from.
    pub fn redis(&self) -> Option<&str> {
        self.redis.as_deref()
    }

    /// Stores and announces the address of the external Redis server that the group replicates from.
    pub fn set_redis(&mut self, address: Option<String>) {
        if self.redis != address {
            (self.redis, self.saved) = (address, None);
            self.save();
        }
    }

    /// The agreed member list, and any change in progress.
    pub fn members(&self) -> &Reconfiguration {
        &self.members
    }

    /// The members whose votes count. There are none until `group.meta` is read. Any call that takes `&mut self` may change them.
    pub fn quorum(&self) -> Quorum {
        match self.state {
            State::Reading => Quorum::new(self.membership.own_index(), [None].into_iter()),
            State::Unknown | State::Drawn(_) | State::Known(_) => self.members.quorum(),
        }
    }

    /// The id of the group. Once known, it never changes.
    pub fn group(&self) -> Option<GroupId> {
        match self.state {
            State::Known(group) => Some(group),
            State::Reading | State::Unknown | State::Drawn(_) => None,
        }
    }

    /// Adds the group id and member list to the announcement `own`, for a message to member `to`. Returns the member list's checksum to
    /// send, or `None` if nothing may be sent.
    pub(crate) fn announce(&self, to: usize, own: &mut Announcement, now: Instant) -> Option<u32> {
        let peer = &self.peers[to];
        self.introduce(own, peer.nonce);
        own.missing_peer = self.members.missing_from(to).map(ToString::to_string);
        // Send to a removed member only while it is still running, since its address may later belong to another node.
        let is_gone = self.members.is_removed(&self.membership.members()[to].id)
            && peer.heard_at.is_none_or(|at| at + self.down_after <= now);
        (self.state != State::Reading && !is_gone).then(|| self.members.checksum())
    }

    /// Adds the group id and member list to the announcement `own`, for a receiver whose nonce is `echo`.
    pub(crate) fn introduce(&self, own: &mut Announcement, echo: u64) {
        let mut hello = Hello::default();
        (hello.group, hello.nonce, hello.echo) = (self.group(), self.nonce, echo);
        (own.hello, own.list) = (Some(hello), self.group().map(|_| self.members.status()));
        own.redis.clone_from(&self.redis);
    }

    /// Whether to accept a message, given its sender, receiver, member list checksum (`table`) and announcement. If so,
    /// the sender's member list counts as matching, and [`Identity::quorum`] applies to the message.
    pub fn admit(
        &mut self,
        (from, to, table): (NodeId, NodeId, u32),
        announcement: &Announcement,
        now: Instant,
    ) -> bool {
        let (ours, theirs) = (
            self.group(),
            announcement.hello.and_then(|hello| hello.group),
        );
        if self.state == State::Reading {
            return false;
        }
        if let Some((ours, theirs)) = ours.zip(theirs).filter(|(ours, theirs)| ours != theirs) {
            self.report_stranger(from, ours, theirs, now);
            return false;
        }
        if to != self.membership.own().id || from == to {
            let reason = format!(
                "it addresses this member as {to}. Check node_id and the addresses in [cluster] peers"
            );
            return self.ignore(from, &reason, now);
        }
        let Some(index) = self.membership.index_of(&from) else {
            let reason = "it is not in [cluster] peers. To add it, restart this member with the new list; if it was removed, stop it";
            return self.ignore(from, reason, now);
        };
        // Member lists are versioned only once the group has an id. Until then, the `peers` settings must match exactly.
        let has_list = announcement.hello.is_some() && ours.or(theirs).is_some();
        if !has_list && table != self.members.checksum() {
            let reason = "it has a different [cluster] peers setting. Give all members the same until the group has an id";
            return self.ignore(from, reason, now);
        }
        if !self.take_hello(index, announcement, now) {
            return false;
        }
        let status = announcement.list.as_ref();
        if status.is_some_and(|status| !self.members.hear(index, status, now)) {
            let reason = "its list of members contradicts this member's. Stop it, run `kevy reset` on its directory, and start it again";
            return self.ignore(from, reason, now);
        }
        self.peers[index].heard_at = Some(now);
        if let Some(entry) = &announcement.missing_peer {
            self.learn_address(entry);
        }
        let was_unhealthy =
            std::mem::replace(&mut self.peers[index].is_unhealthy, announcement.is_sick);
        if announcement.is_sick && !was_unhealthy && self.file.is_idle() {
            (self.saved, self.probed_at) = (None, Some(now));
        }
        self.save();
        self.probed_at.take_if(|_| self.file.is_idle());
        true
    }

    /// Whether the disk has failed a test write. The test runs when another member reports a disk fault: the cause may
    /// be shared, and a failing writer sends no writes that would reveal it here.
    pub fn is_unhealthy(&self, now: Instant) -> bool {
        !self.file.is_idle() && self.probed_at.is_some_and(|at| at + PROBE_TIMEOUT <= now)
    }

    fn learn_address(&mut self, entry: &str) {
        let (list, extended) = (
            self.members.list(),
            self.membership.clone().including(entry),
        );
        let is_new = |id: &&NodeId| {
            self.membership.index_of(id).is_none() && extended.index_of(id).is_some()
        };
        if let Some(id) = list.members.iter().chain(&list.next).find(is_new)
            && self.extended.is_none()
        {
            tracing::warn!(
                "{id} is still a member of the group, and is not in [cluster] peers. Its address is stored in {GROUP_FILE} for the next start"
            );
            (self.extended, self.saved) = (Some(extended), None);
        }
    }

    /// Whether this member has stored the address of a group member that is missing from `peers`. Using it requires a restart.
    pub fn needs_restart(&self) -> bool {
        self.extended.is_some() && self.file.is_idle()
    }

    /// Handles the group id and nonce in an announcement. Returns whether the sender belongs to this group.
    fn take_hello(&mut self, from: usize, announcement: &Announcement, now: Instant) -> bool {
        let (ours, peer) = (self.group(), &mut self.peers[from]);
        let Some(hello) = announcement.hello else {
            peer.group_claim = GroupClaim::NoHello;
            return true;
        };
        let theirs = hello.group;
        // A foreign node may reach us through a stale address. An echo of our nonce proves that the sender is the peer we send to.
        let is_verified = hello.echo == self.nonce || (ours.is_some() && ours == theirs);
        if is_verified || theirs.is_none() {
            peer.nonce = hello.nonce;
        }
        if !is_verified {
            return ours == theirs;
        }
        peer.group_claim = theirs.map_or(GroupClaim::NoId, |_| GroupClaim::OurId);
        match (ours, theirs) {
            (None, Some(group)) => {
                tracing::info!("Joined the group {group}");
                let list = announcement.list.as_ref().map(|status| status.list.clone());
                self.begin(State::Known(group), list, now);
            }
            (None, None) => self.draw_if_due(now),
            (Some(_), _) => {}
        }
        true
    }

    fn begin(&mut self, state: State, list: Option<MemberList>, now: Instant) {
        self.members = Reconfiguration::new(self.membership.clone(), list, self.down_after, now);
        self.members.set_mutation(self.mutation);
        (self.state, self.saved, self.writing) = (state, None, None);
        self.drive_at = Instant::default();
    }

    /// Writes the group file if the member list has changed.
    fn save(&mut self) {
        let list = self.members.list();
        if self.saved.as_ref() == Some(list) {
            return;
        }
        let Some(file) = self.contents() else { return };
        if self
            .saved
            .as_ref()
            .is_some_and(|old| old.members != list.members)
        {
            tracing::info!(
                "The members of the group are now {}",
                join_names(&list.members)
            );
            self.report_change_at = Instant::default();
        }
        (self.saved, self.drive_at) = (Some(list.clone()), Instant::default());
        self.file.replace(GROUP_FILE, file.encode());
    }

    fn contents(&self) -> Option<GroupFile> {
        let (State::Drawn(group) | State::Known(group)) = self.state else {
            return None;
        };
        let table = self.extended.as_ref().unwrap_or(&self.membership);
        let (list, table) = (self.members.list(), table.members().iter());
        let listed = table
            .filter(|member| list.members.contains(&member.id) || list.next.contains(&member.id));
        let peers: Vec<_> = listed.map(ToString::to_string).collect();
        let mut file = GroupFile::new(group, list.clone(), peers.join(","));
        (file.node, file.redis) = (Some(self.owner), self.redis.clone());
        Some(file)
    }

    /// Whether to call [`Identity::drive`], which is due periodically and after the member list changes.
    pub fn is_due(&self, now: Instant) -> bool {
        self.drive_at <= now
    }

    /// Advances a membership change. `is_ready` says whether this member has caught up enough for it: see [`Reconfiguration::set_ready`].
    pub fn drive(&mut self, is_ready: bool, now: Instant) {
        self.drive_at = now + DRIVE_INTERVAL;
        self.members.set_ready(is_ready, now);
        self.save();
        if now < self.report_change_at || self.group().is_none() {
            return;
        }
        self.report_change_at = now + REPORT_INTERVAL;
        let members = &self.members.list().members;
        if members == self.membership.configured() {
            return;
        }
        let (old, new) = (
            join_names(members),
            join_names(self.membership.configured()),
        );
        match self.members.change(now) {
            Change::Refused => tracing::error!(
                "[cluster] peers is refused, and the members remain {old}: {new} differs in more than one member. \
                 Restart with a list that adds or removes one, and make the next change when group_members shows it"
            ),
            Change::Conflict(others) => tracing::error!(
                "The members remain {old}: [cluster] peers names {new} here, and a third list on {}. Give all members the same",
                join_names(&others)
            ),
            Change::Pending(_) if !members.contains(&self.membership.own().id) => tracing::warn!(
                "This member does not vote, because the members are {old}. It is added when all run with {new} in [cluster] peers \
                 and it has caught up. If the others' peers no longer name it, stop it"
            ),
            Change::Pending(_) => tracing::warn!(
                "The members change from {old} to {new} when all of these run with the new [cluster] peers and have caught up"
            ),
            Change::None => {}
        }
    }

    fn ignore(&mut self, name: NodeId, reason: &str, now: Instant) -> bool {
        if self.report_ignored_at <= now {
            self.report_ignored_at = now + REPORT_INTERVAL;
            tracing::warn!("Ignoring {name}: {reason}");
        }
        false
    }

    /// Generates the group id. Only the first member does so, and only after all others have reported that they have none.
    fn draw_if_due(&mut self, now: Instant) {
        if self.state == State::Unknown
            && self.membership.own_index() == 0
            && self.peers[1..]
                .iter()
                .all(|peer| peer.group_claim == GroupClaim::NoId)
        {
            let bits = u128::from(self.rng.next_u64()) << 64 | u128::from(self.rng.next_u64());
            let group = GroupId::from_bytes(bits.to_be_bytes());
            self.begin(State::Drawn(group), None, now);
        }
    }

    fn report_stranger(&mut self, name: NodeId, ours: GroupId, theirs: GroupId, now: Instant) {
        self.stranger = Some((name, now));
        if self.report_at <= now {
            self.report_at = now + REPORT_INTERVAL;
            tracing::warn!(
                "Ignoring member {name} of the group {theirs}: this is the group {ours}. Check the addresses in [cluster] peers. \
                 To move a member to another group, stop it and run `kevy reset` on its directory"
            );
        }
    }

    /// Whether a read or write of `group.meta` is under way.
    pub fn is_busy(&self) -> bool {
        self.file.is_busy()
    }

    /// Returns the next operation on the group file. The caller must have no other operation in flight for `task`.
    pub fn poll_disk(&mut self, task: DiskTask, now: Instant) -> Option<DiskOperation> {
        let operation = self.file.poll(task, now)?;
        self.writing.clone_from(&self.saved);
        Some(operation)
    }

    /// Handles the result of a read or write of `group.meta`.
    pub fn handle_disk(&mut self, result: &DiskResult, now: Instant) {
        match self.file.handle(result, now) {
            Some(SmallFileEvent::Read(bytes)) => self.recall(&bytes, now),
            Some(SmallFileEvent::Replaced) => {
                // `writing` is the member list just stored. It was cleared if this member has since adopted a different group id.
                if let Some(list) = self.writing.take() {
                    self.members.handle_stored(&list, now);
                    if let State::Drawn(group) = self.state {
                        tracing::info!("Formed the group {group}");
                        self.state = State::Known(group);
                    }
                }
            }
            _ => {}
        }
        self.save();
    }

    fn recall(&mut self, bytes: &[u8], now: Instant) {
        let Some(file) = GroupFile::decode(bytes) else {
            if !bytes.is_empty() {
                tracing::warn!("{GROUP_FILE} is damaged: this member learns it from the others");
            }
            self.begin(State::Unknown, None, now);
            return self.draw_if_due(now);
        };
        self.redis.clone_from(&file.redis);
        self.begin(State::Known(file.id), Some(file.list.clone()), now);
        // Skip rewriting the group file only if it is up to date, including the current peer addresses.
        if self.contents().as_ref() == Some(&file) {
            self.members.handle_stored(&file.list, now);
            self.saved = Some(file.list);
        }
    }
}
