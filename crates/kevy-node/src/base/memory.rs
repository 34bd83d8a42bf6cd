//! State that all shards share about the group that this node is a member of, or follows as a replica.

use kevy_log::{ALL_ENTRIES, ASIDE_PREFIX, Disk, DiskAction};
use kevy_member::KeepAlives;
use kevy_proto::domain::SavedKeys;
use kevy_proto::election::{BALLOT_FILE, Ballot, MAX_BALLOT_BYTES, NodeId};
use kevy_proto::group::{Addressee, GROUP_FILE, GroupFile, GroupId, MAX_GROUP_FILE_BYTES};
use kevy_proto::replication::{KnownMembers, MAX_UPSTREAM_FILE_BYTES, UPSTREAM_FILE};
use kevy_proto::scope::WRITERS_FILE;
use kevy_proto::time::Instant;
use kevy_replicate::RateLimit;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long `refused_redis_replica` reports a Redis server whose attempt to replicate was refused. Redis retries every
/// second, so one that is silent for this long has stopped trying.
const REFUSAL_SHOWN_FOR: Duration = Duration::from_secs(5);

/// The stored group identity, which every shard needs before it connects to a peer. The default describes an empty directory.
#[derive(Clone, Debug, Default)]
pub struct GroupMemory {
    /// On a member: the `peers` setting of its last run.
    pub(super) former_peers: String,
    /// On a replica that is not a member: the group that it follows.
    followed: Option<Addressee>,
    /// On a member: scopes (key prefixes with their own writer) were configured when it last ran.
    pub(super) had_scopes: bool,
    /// The directory has `group.meta` and `elect.meta`, so the epochs in its log are those of this member's group.
    has_own_epochs: bool,
    /// `elect.meta` exists, and does not demand a resync.
    is_trusted: bool,
    /// The epoch in `elect.meta`, or 0.
    epoch: u64,
    /// On a member: how many members voted when it last ran.
    voters: usize,
    /// On a member: the id of the member that owns the data directory.
    owner: Option<NodeId>,
    /// The files and directories with data that earlier runs have set aside, separated by commas.
    set_aside: String,
}

/// Selects the names of data that was set aside from a directory listing.
fn names_set_aside(listing: &str) -> String {
    let is_set_aside = |name: &&str| {
        let number = name.strip_prefix(ASIDE_PREFIX);
        number.is_some_and(|number| number.parse::<u64>().is_ok()) || SavedKeys::is_file(name)
    };
    let mut names: Vec<_> = listing.split('/').filter(is_set_aside).collect();
    names.sort_unstable();
    names.join(",")
}

impl GroupMemory {
    /// Reads the group state from the data directory. Errors are ignored here, because later readers of these files report them.
    pub async fn read(disk: &mut impl Disk) -> Self {
        let (offset, length) = (0, MAX_UPSTREAM_FILE_BYTES + 1);
        let read = disk.perform(UPSTREAM_FILE, DiskAction::Read { offset, length });
        let file = read.await.unwrap_or_default();
        let length = MAX_GROUP_FILE_BYTES + 1;
        let read = disk.perform(GROUP_FILE, DiskAction::Read { offset, length });
        let group = GroupFile::decode(&read.await.unwrap_or_default());
        let length = kevy_proto::slotted::most_bytes(MAX_BALLOT_BYTES) + 1;
        let read = disk.perform(BALLOT_FILE, DiskAction::Read { offset, length });
        let ballot = Ballot::decode(&read.await.unwrap_or_default());
        let read = disk.perform(
            ALL_ENTRIES,
            DiskAction::Read {
                offset,
                length: usize::MAX,
            },
        );
        let listing = String::from_utf8_lossy(&read.await.unwrap_or_default()).into_owned();
        Self {
            set_aside: names_set_aside(&listing),
            had_scopes: listing.split('/').any(|name| name == WRITERS_FILE),
            has_own_epochs: group.is_some() && listing.split('/').any(|name| name == BALLOT_FILE),
            epoch: ballot.as_ref().map_or(0, |ballot| ballot.epoch.0),
            is_trusted: ballot.is_ok_and(|ballot| !ballot.needs_resync()),
            followed: KnownMembers::decode_with_group(&file).and_then(|(_, group)| group),
            voters: group.as_ref().map_or(0, |file| file.list.members.len()),
            owner: group.as_ref().and_then(|file| file.node),
            former_peers: group.map(|file| file.peers).unwrap_or_default(),
        }
    }
}

/// The group state that all shards read. Shard 0 keeps it up to date.
#[derive(Debug)]
pub(crate) struct SharedGroup {
    pub(super) id: OnceLock<GroupId>,
    pub(super) voters: Mutex<Vec<NodeId>>,
    /// The length of `voters`, which every write needs.
    pub(super) voter_count: AtomicUsize,
    pub(super) followed: Mutex<Followed>,
    pub(super) refusals: Mutex<RateLimit>,
    owner: Option<NodeId>,
    has_own_epochs: bool,
    was_trusted: bool,
    epoch_at_start: u64,
    was_only_voter: bool,
    set_aside: String,
    /// The address of the last Redis server whose attempt to replicate from this node was refused, and the time of the refusal.
    refused_redis: Mutex<Option<(String, Instant)>>,
    /// The number of shards that have reported an unhealthy disk.
    pub(super) unhealthy_disks: AtomicU16,
    /// This member does not vote yet, because it may have lost its data.
    pub(super) needs_resync: AtomicBool,
    /// The data directory is a member's, and nothing is known to have changed it outside its group.
    is_unchanged: AtomicBool,
    pub(super) keep_alives: Arc<KeepAlives>,
}

/// The group and primary that a non-member replica follows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Followed {
    /// The group, as stored in the data directory.
    pub(crate) group: Option<Addressee>,
    /// The group together with the name of its current primary, if that is known.
    pub(crate) addressee: Option<Addressee>,
}

impl SharedGroup {
    pub(super) fn new(memory: &GroupMemory, shards: u16) -> Self {
        Self {
            id: OnceLock::new(),
            voters: Mutex::default(),
            voter_count: AtomicUsize::new(0),
            followed: Mutex::new(Followed {
                group: memory.followed,
                addressee: memory.followed,
            }),
            refusals: Mutex::default(),
            owner: memory.owner,
            has_own_epochs: memory.has_own_epochs,
            was_trusted: memory.is_trusted,
            epoch_at_start: memory.epoch,
            was_only_voter: memory.voters == 1,
            set_aside: memory.set_aside.clone(),
            refused_redis: Mutex::default(),
            unhealthy_disks: AtomicU16::new(0),
            needs_resync: AtomicBool::new(true),
            is_unchanged: AtomicBool::new(!memory.former_peers.is_empty()),
            keep_alives: Arc::new(KeepAlives::new(shards)),
        }
    }
}

impl super::Env {
    /// The member that owned the data directory at startup.
    pub(crate) fn directory_owner(&self) -> Option<NodeId> {
        self.group.owner
    }

    /// Whether the epochs in the log were known at startup to be those of this member's group.
    pub(crate) fn has_own_epochs(&self) -> bool {
        self.group.has_own_epochs
    }

    /// The last epoch that this member knew of when it last ran without scopes, or 0.
    pub(crate) fn epoch_at_start(&self) -> u64 {
        self.group.epoch_at_start
    }

    /// Whether this member started on its own directory, and had lost no data when it last ran without scopes.
    pub(crate) fn was_intact(&self) -> bool {
        let own = self.membership().map(|membership| membership.own().id);
        self.group.has_own_epochs && self.group.was_trusted && self.group.owner == own
    }

    /// Whether the group had one voter at startup.
    pub(crate) fn was_only_voter(&self) -> bool {
        self.group.was_only_voter
    }

    /// The names of the data that was already set aside at startup, separated by commas.
    pub(crate) fn set_aside_before_start(&self) -> &str {
        &self.group.set_aside
    }

    /// Whether this server runs without `peers` on a member's data, which keeps its position in the group until it is changed.
    pub(crate) fn has_unchanged_member_data(&self) -> bool {
        self.group.is_unchanged.load(Ordering::Relaxed) && !self.elects() && !self.has_scopes()
    }

    pub(crate) fn note_outside_write(&self) {
        self.group.is_unchanged.store(false, Ordering::Relaxed);
    }

    pub(crate) fn note_refused_redis(&self, address: String) {
        *self.group.refused_redis.lock() = Some((address, self.now.monotonic));
    }

    /// The address of a Redis server whose attempt to replicate from this server was recently refused.
    pub(crate) fn refused_redis(&self) -> Option<String> {
        let (address, at) = self.group.refused_redis.lock().clone()?;
        (self.now.monotonic < at + REFUSAL_SHOWN_FOR).then_some(address)
    }
}
