//! Which core each shard runs on.

use kevy_config::Settings;
use rustix::thread::{CpuSet, sched_getaffinity};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The assignment of shards to CPU cores.
#[derive(Debug)]
pub(crate) struct Plan {
    usable: Vec<usize>,
    /// How many cores the process can use at once. A container's CPU quota makes this less than the usable cores.
    parallelism: usize,
    shards: usize,
    /// The setting `assumed-cores`; 0 if it is not set.
    assumed_cores: usize,
    /// The cores claimed for the first shards, in shard order. Any remaining shards are not pinned.
    cores: Vec<(usize, Claim)>,
}

/// An abstract Unix socket that tells other kevy servers that a core is taken. The kernel releases its name
/// when the process exits. `None` if such sockets are not permitted.
type Claim = Option<UnixDatagram>;

impl Plan {
    /// Gives each shard a core that no other server has, among those this process may use.
    pub(crate) fn new(settings: &Settings) -> Self {
        let parallelism = std::thread::available_parallelism().map_or(1, usize::from);
        let mut plan = Self::unpinned(usable_cores(), parallelism, settings.server.threads.into());
        plan.assumed_cores = settings.server.assumed_cores.into();
        if !settings.server.pin_shards {
            return plan;
        }
        if !plan.pin(offset(settings), "kevy-core") {
            tracing::info!(
                "Shards are not pinned: there are more of them than usable cores, or a CPU quota"
            );
        } else if plan.cores.len() < plan.shards {
            tracing::info!(
                "{} of {} shards are not pinned: other kevy servers have taken the cores",
                plan.shards - plan.cores.len(),
                plan.shards
            );
        }
        plan
    }

    fn unpinned(usable: Vec<usize>, parallelism: usize, shards: usize) -> Self {
        Self {
            usable,
            parallelism,
            shards,
            cores: Vec::new(),
            assumed_cores: 0,
        }
    }

    /// Claims a free core for each shard, with socket names that begin with `prefix`. Returns false if shards would share cores anyway.
    fn pin(&mut self, offset: usize, prefix: &str) -> bool {
        let count = self.usable.len();
        // Do not pin shards under a CPU quota: many containers then share the cores, and cannot see which ones the others have pinned.
        if self.shards > count || self.parallelism < count {
            return false;
        }
        let cores = (offset..offset + count).map(|at| self.usable[at % count]);
        let claimed = cores.filter_map(|core| Some((core, claim(&format!("{prefix}-{core}"))?)));
        self.cores = claimed.take(self.shards).collect();
        true
    }

    /// The core of `shard`, if it has one.
    pub(crate) fn core(&self, shard: usize) -> Option<usize> {
        self.cores.get(shard).map(|(core, _)| *core)
    }

    /// The cores that the process may use, and how many of them at once.
    pub(crate) fn capacity(&self) -> (&[usize], usize) {
        (&self.usable, self.parallelism)
    }

    /// Whether there are enough cores for shards to busy-poll before they sleep.
    pub(crate) fn may_spin(&self) -> bool {
        self.shards <= self.parallelism
    }

    /// Whether shards outnumber the cores, in which case handing work to another shard adds no parallelism.
    pub(crate) fn shares_cores(&self) -> bool {
        match self.assumed_cores {
            0 => !self.may_spin(),
            cores => self.shards > cores,
        }
    }
}

/// Claims a core by binding its abstract socket name. Returns `None` if another process holds it.
fn claim(name: &str) -> Option<Claim> {
    match SocketAddr::from_abstract_name(name).and_then(|name| UnixDatagram::bind_addr(&name)) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
        bound => Some(bound.ok()),
    }
}

/// The index at which to start choosing cores, so that servers in separate containers, which cannot see each other's claims, pick
/// different ones. It is based on the port and, since group members in containers often share a port number, the index in `peers`.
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
pub(crate) fn usable_cores() -> Vec<usize> {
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

    /// Builds a server's core assignment. Servers with the same `name` compete for cores, as if on one machine.
    fn plan(
        name: &str,
        (usable, parallelism): (&[usize], usize),
        shards: usize,
        offset: usize,
    ) -> Plan {
        let mut plan = Plan::unpinned(usable.to_vec(), parallelism, shards);
        plan.pin(offset, &format!("kevy-test-{}-{name}", std::process::id()));
        plan
    }

    fn cores(plan: &Plan) -> Vec<usize> {
        (0..plan.shards)
            .filter_map(|shard| plan.core(shard))
            .collect()
    }

    #[test]
    fn each_shard_has_a_core_of_its_own_if_there_are_enough() {
        let roomy = plan("roomy", (&[2, 3, 6], 3), 3, 1);
        assert_eq!(cores(&roomy), [3, 6, 2]);
        assert!(roomy.may_spin());
        let crowded = plan("crowded", (&[2, 3, 6], 3), 4, 0);
        assert!(cores(&crowded).is_empty() && !crowded.may_spin());
        assert!(
            !plan("small", (&[0, 1], 1), 2, 0).may_spin(),
            "a quota of one core"
        );
    }

    #[test]
    fn servers_on_one_machine_never_share_a_core() {
        let start = |offset| plan("shared", (&[0, 1, 2, 3, 4], 5), 2, offset);
        let (first, second, third) = (start(0), start(1), start(0));
        assert_eq!(
            [&first, &second, &third].map(cores),
            [&[0, 1][..], &[2, 3], &[4]]
        );
        drop(second);
        assert_eq!(cores(&start(0)), [2, 3]);
    }

    #[test]
    fn members_with_the_same_port_number_get_different_cores() {
        let mut settings = Settings::default();
        settings.server.threads = 2;
        settings.cluster.peers = Some("a@a:6204:6004,b@b:6204:6004,c@c:6204:6004".into());
        let mut all = Vec::new();
        for name in ["a", "b", "c"] {
            settings.cluster.node_id = Some(name.into());
            all.extend(cores(&plan(
                name,
                (&[0, 1, 2, 3, 4, 5], 6),
                2,
                offset(&settings),
            )));
        }
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn under_a_cpu_quota_no_shard_is_pinned_to_a_core() {
        let plan = plan("quota", (&[0, 1, 2, 3], 2), 2, 0);
        assert!(cores(&plan).is_empty() && plan.may_spin());
    }

    #[test]
    fn the_cores_of_this_machine_are_found() {
        assert!(!usable_cores().is_empty());
    }
}
