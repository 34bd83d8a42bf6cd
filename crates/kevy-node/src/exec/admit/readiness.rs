//! Gathers the facts from which [`judge`] decides whether the server is ready.

use crate::election::{ElectionState, Elector};
use crate::exec::Intent;
use crate::shard::Shard;
use kevy_member::health::{CopyState, Readiness, Replica, Server, Writer, judge};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;

/// What shard 0 has concluded in its last cron.
#[derive(Debug)]
pub(in crate::exec) struct Verdict {
    readiness: Readiness,
    /// The round of [index builds](crate::exec::IndexBuilds) that began when the keys were complete. `None` while they are not.
    index_round: Option<u64>,
}

impl Default for Verdict {
    fn default() -> Self {
        Self {
            readiness: Readiness::Loading,
            index_round: None,
        }
    }
}

impl Shard {
    /// Whether the server was ready at the last cron. Only shard 0 knows of its copies and indexes; another shard judges by its own state.
    pub(crate) fn readiness(&self) -> &Readiness {
        &self.exec.verdict.readiness
    }

    /// Whether the server is ready now. It becomes so only in a cron, which looks at the indexes, but can cease to be at any time.
    pub(in crate::exec) fn current_readiness(&self) -> Readiness {
        let is_stopping = *self.readiness() == Readiness::Stopping;
        let now = self.judge(self.replicas(), is_stopping, false);
        if now == Readiness::Ready {
            self.readiness().clone()
        } else {
            now
        }
    }

    fn judge(
        &self,
        replicas: Option<Vec<Replica>>,
        is_stopping: bool,
        is_indexing: bool,
    ) -> Readiness {
        let server = Server {
            is_stopping,
            is_loading: self.is_loading() || replicas.is_none(),
            is_indexing,
            is_cut_off: !self.hears_majority(),
            fault: self.follower_fault(),
            refusal: (self.refusal(Intent::Read))
                .or_else(|| self.refusal_without_lease())
                .map(|error| error.to_string()),
        };
        mutant!(self.env, ReadyWithoutCopy => return judge(Server { refusal: None, ..server }, []));
        let replicas = replicas.into_iter().flatten();
        mutant!(self.env, ReadyBeforeCatchUp => return judge(server, replicas.map(|replica| Replica { has_caught_up: true, ..replica })));
        judge(server, replicas)
    }

    /// False only on shard 0 of a member, since no other shard knows.
    fn hears_majority(&self) -> bool {
        let control = self.scopes.as_ref().and_then(|scoping| scoping.control());
        let elector = self.election.as_deref().and_then(ElectionState::elector);
        control.is_none_or(|control| control.state().hears_majority())
            && elector.is_none_or(Elector::hears_majority)
    }

    /// Judges the server anew. The cron calls this with the shard's own store latched.
    pub(crate) fn review_readiness(&mut self, is_stopping: bool) {
        let replicas = self.replicas();
        let is_whole = |all: &Vec<Replica>| all.iter().all(|one| one.shortfall().is_none());
        let has_keys = !self.durability.is_starting() && replicas.as_ref().is_some_and(is_whole);
        mutant!(
            self.env,
            ReadyWithoutCopy | ReadyBeforeCatchUp,
            has_keys = true
        );
        let is_indexing = self.env.id() == ShardId(0) && !self.has_built_indexes(has_keys);
        self.exec.verdict.readiness = self.judge(replicas, is_stopping, is_indexing);
    }

    /// Whether all shards have built the indexes that existed when the keys became complete. Later indexes do not count, or an
    /// `FT.CREATE` would take all members out of service at once.
    fn has_built_indexes(&mut self, has_keys: bool) -> bool {
        let (builds, round) = (
            &self.shared.index_builds,
            &mut self.exec.verdict.index_round,
        );
        if !has_keys {
            *round = None;
        } else if round.is_none() {
            let has_indexes = self.stores.own().keyspace.has_indexes();
            *round = Some(if has_indexes { builds.begin_round() } else { 0 });
        }
        round.is_some_and(|round| builds.is_complete(round))
    }

    /// The sets of keys that this server writes or follows. `None` until it knows them.
    fn replicas(&self) -> Option<Vec<Replica>> {
        if self.env.id() != ShardId(0) {
            Some(Vec::new())
        } else if self.env.has_scopes() {
            let control = self.scopes.as_ref()?.control()?;
            Some(control.state().replicas()?.collect())
        } else {
            Some(vec![self.replica()])
        }
    }

    /// The state of the keys of a server without scopes.
    fn replica(&self) -> Replica {
        let replica = (self.replication.as_ref()).map(|replication| replication.replica(&self.env));
        let elector = self.election.as_deref().and_then(ElectionState::elector);
        match (replica, elector) {
            (Some(replica), Some(elector)) => {
                elector.complete_replica(replica, self.env.now().monotonic)
            }
            (Some(replica), None) if !self.env.elects() => replica,
            _ => Replica {
                state: CopyState::Intact,
                writer: if self.env.starts_as_replica() {
                    Writer::Expected
                } else {
                    Writer::Own
                },
                has_caught_up: false,
            },
        }
    }

    /// Whether a replica has a whole copy that has caught up since its start, as `master_link_status:up` promises.
    pub(in crate::exec) fn has_ready_copy(&self) -> bool {
        self.replica().shortfall().is_none()
    }
}
