//! Whether each shard currently allows reads and writes. If one shard refuses, the whole process does, so no command stops half way.

use super::Stores;
use crate::base::{Env, ShardConfig};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The restrictions on commands that one shard imposes, or several shards combined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    /// Why writes are refused.
    pub(crate) writes: Option<ErrorReply>,
    /// Why reads are refused.
    pub(crate) reads: Option<ErrorReply>,
    /// Whether commands must wait, because the store is in a load or reload that takes several event-loop iterations.
    pub(crate) is_closed: bool,
    /// Whether a running snapshot has fallen so far behind that writes wait.
    pub(crate) is_congested: bool,
}

impl Admission {
    /// Returns the state at startup. With a log, the store stays closed until its files are loaded.
    pub(super) fn initial(config: &ShardConfig) -> Self {
        Self {
            is_closed: config.has_data_to_load(),
            ..Self::default()
        }
    }
}

/// A shard's cached copy of the restrictions that all shards have published.
#[derive(Debug, Default)]
pub(super) struct AdmissionView {
    /// The restrictions that this shard has published.
    own: Admission,
    /// The combined restrictions of the other shards, as of `version`.
    others: Admission,
    version: u64,
}

impl AdmissionView {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            own: Admission::initial(config),
            ..Self::default()
        }
    }
}

impl Stores {
    #[inline]
    pub(crate) fn refresh_admission(&mut self) {
        let version = self.shared.admissions.version();
        if version != self.admission.version {
            self.admission.version = version;
            self.admission.others = self.shared.admissions.of_others(self.own);
        }
    }

    /// The combined restrictions of the other shards.
    pub(crate) fn admission_elsewhere(&self) -> &Admission {
        &self.admission.others
    }

    #[inline]
    pub(crate) fn published_admission(&self) -> &Admission {
        &self.admission.own
    }

    /// Publishes this shard's restrictions on commands. The caller must hold the global lock.
    pub(crate) fn set_admission(&mut self, env: &mut Env, admission: Admission) {
        let own = &self.admission.own;
        let opens = own.writes.is_some() && admission.writes.is_none();
        if opens || own.is_congested != admission.is_congested {
            env.other_shards().for_each(|shard| env.wake(shard));
        }
        self.shared.admissions.set(self.own, admission.clone());
        self.admission.own = admission;
    }
}

/// The restrictions that each shard has published. They seldom change, so shards cache them and compare versions.
#[derive(Debug)]
pub(crate) struct Admissions {
    version: AtomicU64,
    by_shard: Mutex<Vec<Admission>>,
}

impl Admissions {
    pub(crate) fn new(shards: u16, initial: &Admission) -> Self {
        Self {
            version: AtomicU64::new(1),
            by_shard: Mutex::new(vec![initial.clone(); usize::from(shards)]),
        }
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self, shard: ShardId, admission: Admission) {
        self.by_shard.lock()[shard.index()] = admission;
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Combines the restrictions of all shards except `own`.
    pub(crate) fn of_others(&self, own: ShardId) -> Admission {
        let by_shard = self.by_shard.lock();
        let others = || {
            by_shard
                .iter()
                .take(own.index())
                .chain(by_shard.iter().skip(own.index() + 1))
        };
        Admission {
            writes: others().find_map(|other| other.writes.clone()),
            reads: others().find_map(|other| other.reads.clone()),
            is_closed: others().any(|other| other.is_closed),
            is_congested: others().any(|other| other.is_congested),
        }
    }
}
