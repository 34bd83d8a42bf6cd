//! Lets a non-member replica follow a group's primary across failovers. Both sides run on shard 0: a member reports the
//! member list and the primary on request, and the replica's [`Finder`] switches its upstream as `REPLICAOF` does.

use super::change::Next;
use super::upstream::Upstream;
use super::{Replication, Role};
use crate::base::{Env, Followed};
use bytes::Bytes;
use kevy_log::{DiskOperation, DiskResult, DiskTask, SmallFile, SmallFileEvent};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::replication::{
    Address, Epoch, KnownMembers, MAX_UPSTREAM_FILE_BYTES, Members, UPSTREAM_FILE,
};
use kevy_proto::time::Instant;
use kevy_replicate::{Finder, FinderEffect, LinkId};
use std::time::Duration;

/// A tag bit in the number of an outgoing connection. It marks a probe, which asks a group member who the primary is. The bits above it
/// are 0, and those below identify the probe.
const PROBE: u64 = 1 << 59;
/// How often a member refreshes the member list for non-member replicas. A change of its lease is reported at once.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Discovery {
    /// Set on a replica that is not in `[cluster] peers`.
    finder: Option<Finder>,
    /// Counts how often the search for the primary (`finder`) was restarted. Each search numbers its connections from 1, so this tells
    /// them apart.
    generation: u64,
    /// The file `upstream.meta`, which stores the members' addresses.
    file: SmallFile,
    /// `upstream.meta` lists members of the configured upstream's group.
    knows_cluster: bool,
    /// On a member: when the member list is next refreshed.
    refresh_at: Instant,
    /// On a member: whether it was primary with a lease at the last refresh.
    leads: bool,
}

/// Whether `number` identifies an outgoing connection that probes for the primary.
pub(super) fn is_probe(number: u64) -> bool {
    number >> 59 == 1
}

/// Whether the members' addresses are stored on disk, which needs a log.
fn stores_members(env: &Env) -> bool {
    mutant!(env, ForgottenMembers => return false);
    env.config().has_log()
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

    /// The request to send over a new probe connection. `None` if the probe is no longer needed.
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
    /// On a member: updates the member list for non-member replicas. Called once per event-loop iteration, before anything is sent.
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

    /// Updates which replicas count as voters. Called for each lease message, since one follows every change of the voters.
    pub(crate) fn apply_voters(&mut self, env: &Env) {
        super::config::apply_voters(env, &mut self.source);
    }

    /// Forgets the discovered members, because this node now follows `upstream`, or with `None` becomes a primary.
    pub(super) fn restart_discovery(&mut self, env: &mut Env, upstream: Option<&Upstream>) {
        self.close_probes(env, |_| true);
        let looks = env.id() == ShardId(0) && !env.elects();
        mutant!(env, FixedUpstream, looks = false);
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

    /// Forgets the followed group, because the operator has named a new upstream, which may belong to any group.
    pub(super) fn forget_group(&mut self, env: &Env) {
        let group = std::mem::take(&mut *env.followed()).group;
        if group.is_some() && stores_members(env) {
            self.discovery.file.replace(UPSTREAM_FILE, String::new());
        }
    }

    /// Reads the stored member addresses when a non-member replica starts, since its configured upstream may be down.
    pub(super) fn recall_members(&mut self, env: &Env) {
        if self.discovery.finder.is_some() && stores_members(env) {
            self.discovery
                .file
                .read(UPSTREAM_FILE, MAX_UPSTREAM_FILE_BYTES);
        }
    }

    /// The next disk operation on `upstream.meta`.
    pub(crate) fn poll_upstream_file(&mut self, env: &Env) -> Option<DiskOperation> {
        // `DiskTask::Ballot` is free to use: only members store votes, and only non-members have this file.
        self.discovery
            .file
            .poll(DiskTask::Ballot, env.now().monotonic)
    }

    /// Handles a completed disk operation on `upstream.meta`.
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

    /// Starts primary discovery if an upstream that was given by its client port is down, and the other members of its group are known.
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

    /// On a non-member replica: searches for the primary while the upstream is not the primary. Pauses during a role change. Called once
    /// per event-loop iteration.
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

    /// When the search for the group's primary must next advance. `None` while it is paused or idle.
    pub(super) fn finder_deadline(&self) -> Option<Instant> {
        let finder = self.discovery.finder.as_ref();
        finder
            .filter(|_| !self.is_changing() && !self.follows_redis())?
            .deadline()
    }
}
