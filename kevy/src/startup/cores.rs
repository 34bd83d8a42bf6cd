//! Which core each shard runs on.

use kevy_node::settings::Settings;
use rustix::thread::{CpuSet, sched_getaffinity};
use std::path::Path;

/// Where glommio looks up what cores there are.
const ONLINE_CORES: &str = "/sys/devices/system/cpu/online";

/// Where shards run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// For each shard its core; `None`: none has one.
    cores: Option<Vec<usize>>,
    /// Whether there are enough cores for shards to poll.
    may_spin: bool,
}

impl Plan {
    /// Gives each shard a core of its own among those this process may use, if there are enough.
    pub(crate) fn new(settings: &Settings) -> Self {
        let usable = if Path::new(ONLINE_CORES).exists() {
            usable_cores()
        } else {
            Vec::new()
        };
        // Less than the cores where a container has a quota.
        let parallelism = std::thread::available_parallelism().map_or(1, usize::from);
        Self::among(
            &usable,
            parallelism,
            usize::from(settings.server.threads),
            offset(settings),
        )
    }

    fn among(usable: &[usize], parallelism: usize, shards: usize, offset: usize) -> Self {
        let chosen = || {
            (0..shards)
                .map(|shard| usable[(offset + shard) % usable.len()])
                .collect()
        };
        Self {
            // Under a quota many containers share the cores, and all would choose the same.
            cores: (shards <= usable.len() && parallelism >= usable.len()).then(chosen),
            may_spin: shards <= parallelism,
        }
    }

    /// The core of `shard`, if it has one.
    pub(crate) fn core(&self, shard: usize) -> Option<usize> {
        self.cores.as_ref().map(|cores| cores[shard])
    }

    /// Whether each shard has a core of its own.
    pub(crate) fn is_pinned(&self) -> bool {
        self.cores.is_some()
    }

    /// Whether there are enough cores for shards to poll.
    pub(crate) fn may_spin(&self) -> bool {
        self.may_spin
    }
}

/// Where the choice of cores begins, so that servers on one machine use different ones. Members in containers have the same
/// port, so they go by their places in `peers`.
fn offset(settings: &Settings) -> usize {
    match settings.membership() {
        Ok(Some(table)) => {
            let first = usize::from(table.members()[0].client_port);
            first + table.own_index() * usize::from(settings.server.threads)
        }
        Ok(None) | Err(_) => usize::from(settings.server.port),
    }
}

/// The cores that the affinity of this process allows.
fn usable_cores() -> Vec<usize> {
    let Ok(allowed) = sched_getaffinity(None) else {
        return Vec::new();
    };
    (0..CpuSet::MAX_CPU)
        .filter(|&core| allowed.is_set(core))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shard_has_a_core_of_its_own_if_there_are_enough() {
        let plan = Plan::among(&[2, 3, 6], 3, 3, 1);
        assert_eq!(plan.cores, Some(vec![3, 6, 2]));
        assert!(plan.may_spin());
        let crowded = Plan::among(&[2, 3, 6], 3, 4, 0);
        assert!(!crowded.is_pinned() && !crowded.may_spin());
        assert!(
            !Plan::among(&[0, 1], 1, 2, 0).may_spin(),
            "a quota of one core"
        );
    }

    #[test]
    fn members_with_one_port_get_different_cores() {
        let mut settings = Settings::default();
        settings.server.threads = 2;
        settings.cluster.peers = Some("a@a:6204:6004,b@b:6204:6004,c@c:6204:6004".into());
        let mut cores = Vec::new();
        for name in ["a", "b", "c"] {
            settings.cluster.node_id = Some(name.into());
            let plan = Plan::among(&[0, 1, 2, 3, 4, 5], 6, 2, offset(&settings));
            cores.extend([plan.core(0), plan.core(1)].into_iter().flatten());
        }
        cores.sort_unstable();
        assert_eq!(cores, [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn under_a_quota_no_shard_is_pinned() {
        let plan = Plan::among(&[0, 1, 2, 3], 2, 2, 0);
        assert!(!plan.is_pinned() && plan.may_spin());
    }

    #[test]
    fn the_cores_of_this_machine_are_found() {
        assert!(!usable_cores().is_empty());
    }
}
