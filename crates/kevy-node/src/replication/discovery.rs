//! Replicas outside of a cluster that elects follow its primary from one member to the next. Both sides are on shard 0: a member
//! tells whoever asks what it knows, and a replica's [`Finder`] moves all of its shards at once, as `REPLICAOF` does.

use super::change::Next;
use super::upstream::Upstream;
use super::{Replication, Role};
use crate::base::{Env, Followed, Mutation};
use bytes::Bytes;
use kevy_log::{DiskOperation, DiskResult, DiskTask, SmallFile, SmallFileEvent};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{
    Address, Epoch, KnownMembers, MAX_UPSTREAM_FILE_BYTES, Members, UPSTREAM_FILE,
};
use kevy_proto::time::Instant;
use kevy_replicate::{Finder, FinderEffect, LinkId};
use std::time::Duration;

/// The highest bit in the number of a connection that probes for the primary.
const PROBE: u64 = 1 << 59;
/// How often a member refreshes what it tells outside replicas. Whether it has the lease is always current.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Discovery {
    /// Set on a replica that is not in `[cluster] peers`.
    finder: Option<Finder>,
    /// Distinguishes successive finders, each of which numbers its connections from 1.
    generation: u64,
    /// `upstream.meta`.
    file: SmallFile,
    /// The file names members of the cluster that the given upstream belongs to.
    knows_cluster: bool,
    /// On a member: when it looks at the election again, and whether it had the lease when it last did.
    refresh_at: Instant,
    leads: bool,
}

/// Whether a connection that was asked for with this number is a finder's.
pub(super) fn is_probe(number: u64) -> bool {
    number >> 59 == 1
}

/// Whether the members' addresses are stored on disk, which needs a log.
fn stores_members(env: &Env) -> bool {
    env.config().journal.is_some() && !env.is_mutant(Mutation::ForgottenMembers)
}

impl Discovery {
    fn number_of(&self, link: LinkId) -> u64 {
        PROBE | self.generation << 32 | link.0
    }

    fn probe(&mut self, number: u64) -> Option<(&mut Finder, LinkId)> {
        let link = LinkId(number & u64::from(u32::MAX));
        let is_current = self.number_of(link) == number;
        Some((self.finder.as_mut().filter(|_| is_current)?, link))
    }

    /// What is to be sent over a connection that was made; nothing if it is not wanted any more.
    pub(super) fn probe_connected(&mut self, number: u64, now: Instant) -> Option<Bytes> {
        let (finder, link) = self.probe(number)?;
        finder.handle_connected(link, now)
    }

    pub(super) fn probe_bytes(&mut self, number: u64, bytes: &[u8], now: Instant) {
        if let Some((finder, link)) = self.probe(number) {
            finder.handle_bytes(link, bytes, now);
        }
    }

    pub(super) fn probe_closed(&mut self, number: u64) {
        if let Some((finder, link)) = self.probe(number) {
            finder.handle_closed(link);
        }
    }
}

impl Replication {
    /// On a member: keeps what outside replicas are told up to date. Called once per turn, before
    /// anything is sent.
    pub(crate) fn describe_members(
        &mut self,
        env: &Env,
        has_lease: bool,
        describe: impl FnOnce() -> Members,
    ) {
        let now = env.now().monotonic;
        let leads = has_lease && !self.is_replica();
        let discovery = &mut self.discovery;
        if now < discovery.refresh_at && leads == discovery.leads {
            return;
        }
        (discovery.refresh_at, discovery.leads) = (now + REFRESH_INTERVAL, leads);
        let mut members = describe();
        (members.leads, members.speaker) = (leads, env.identity());
        self.source.set_members(members);
    }

    /// Passes the current voters to the source. A lease message follows each change of them.
    pub(crate) fn apply_voters(&mut self, env: &Env) {
        super::config::apply_voters(env, &mut self.source);
    }

    /// Says whether replicas must know other databases than 0.
    pub(crate) fn set_has_databases(&mut self, has_databases: bool) {
        self.source.set_has_databases(has_databases);
    }

    /// Forgets the members that were learned of: this node was told to follow `upstream`, or to lead.
    pub(super) fn restart_discovery(&mut self, env: &mut Env, upstream: Option<&Upstream>) {
        self.close_probes(env, |_| true);
        let looks =
            env.id() == ShardId(0) && !env.elects() && !env.is_mutant(Mutation::FixedUpstream);
        self.discovery.generation += 1;
        self.discovery.knows_cluster = false;
        self.discovery.finder = upstream.filter(|_| looks).map(|upstream| {
            Finder::new(Address {
                host: upstream.host.clone(),
                port: upstream.port_base,
            })
            .within(env.followed().group)
        });
    }

    /// The operator has named an upstream: it may be of any group.
    pub(super) fn forget_group(&mut self, env: &Env) {
        let group = std::mem::take(&mut *env.followed()).group;
        if group.is_some() && stores_members(env) {
            self.discovery.file.replace(UPSTREAM_FILE, String::new());
        }
    }

    /// At the start of an outside replica: its upstream may be down, and its members are in the data directory.
    pub(super) fn recall_members(&mut self, env: &Env) {
        if self.discovery.finder.is_some() && stores_members(env) {
            self.discovery
                .file
                .read(UPSTREAM_FILE, MAX_UPSTREAM_FILE_BYTES);
        }
    }

    /// What is to be done with `upstream.meta` now.
    pub(crate) fn poll_upstream_file(&mut self, env: &Env) -> Option<DiskOperation> {
        // The ballot's disk task is free here, since a node never has both a ballot and a finder.
        self.discovery
            .file
            .poll(DiskTask::Ballot, env.now().monotonic)
    }

    /// An operation on `upstream.meta` has ended.
    pub(crate) fn handle_upstream_file(&mut self, env: &Env, result: &DiskResult) {
        let now = env.now().monotonic;
        let Some(SmallFileEvent::Read(bytes)) = self.discovery.file.handle(result, now) else {
            return;
        };
        let known = KnownMembers::decode(&bytes);
        if known.is_none() && !bytes.is_empty() {
            tracing::warn!(
                "{UPSTREAM_FILE} is damaged or of a newer format: if the upstream is down, use REPLICAOF with a running member"
            );
        }
        if let (Some(known), Some(finder)) = (known, &mut self.discovery.finder) {
            let members = known.members_for(finder.given());
            self.discovery.knows_cluster = !members.is_empty();
            finder.suggest(members, now);
        }
    }

    /// The server that was named by its clients' port is down. If it was a member of a cluster, the others know the primary.
    pub(super) fn look_for_known_cluster(&mut self) {
        if self.discovery.knows_cluster
            && !self.is_changing()
            && self.psync().is_some_and(|psync| !psync.is_identified())
            && let Some(finder) = &self.discovery.finder
        {
            let upstream = Upstream {
                host: finder.given().host.clone(),
                port_base: finder.given().port,
            };
            self.begin_decided_change(Next::Follow(upstream, Epoch(0)));
        }
    }

    /// On an outside replica: looks for the primary while the upstream is none. A change of role
    /// goes first. Called once per turn.
    pub(crate) fn drive_finder(&mut self, env: &mut Env) {
        if env.id() == ShardId(0) {
            self.source.set_identity(env.identity());
        }
        if self.is_changing() || self.follows_redis() {
            return;
        }
        let (Some(finder), Role::Replica(following)) = (&mut self.discovery.finder, &mut self.role)
        else {
            return;
        };
        finder.advance(&mut following.sink, env.now().monotonic);
        let (group, addressee) = (finder.group(), finder.addressee());
        *env.followed() = Followed { group, addressee };
        if let Some(known) = finder.take_changed_members()
            && stores_members(env)
        {
            self.discovery
                .file
                .replace(UPSTREAM_FILE, known.encode_with(group));
        }
        while let Some(effect) = self.discovery.finder.as_mut().and_then(Finder::poll_effect) {
            match effect {
                FinderEffect::Connect(link, address) => {
                    self.ask_to_connect(self.discovery.number_of(link), address.to_string());
                }
                FinderEffect::Disconnect(link) => {
                    let meant = self.discovery.number_of(link);
                    self.close_probes(env, |number| number == meant);
                }
                FinderEffect::Follow(Address { host, port }) => {
                    let port_base = port;
                    let upstream = Upstream { host, port_base };
                    tracing::info!("The cluster's primary is at {upstream}");
                    self.begin_decided_change(Next::Follow(upstream, Epoch(0)));
                }
            }
        }
    }

    /// When [`Replication::drive_finder`] is due.
    pub(super) fn finder_deadline(&self) -> Option<Instant> {
        let finder = self.discovery.finder.as_ref();
        finder
            .filter(|_| !self.is_changing() && !self.follows_redis())?
            .deadline()
    }
}
