//! A seed decides everything: how many shards and clients, how slow the network and the mesh, where bytes are cut, which faults
//! come. Every third seed has no fault at all, so that what fails there needs none.

use crate::cluster::ClusterOptions;
use crate::replication::ReplicationOptions;
use crate::scopes::ScopesOptions;
use crate::turmoil_host::DiskFaults;
use crate::workloads::Workload;
use kevy_config::{AppendFsync, Settings};
use kevy_proto::rng::Rng;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Everything about one simulation that its seed decides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The seed: with the workload, all that a replay needs.
    pub seed: u64,
    /// What the clients do.
    pub workload: Workload,
    /// Shards of the node.
    pub shards: u16,
    /// Shards that accept connections on the main port: the first ones.
    pub accept_shards: u16,
    /// Clients that run at once.
    pub clients: u32,
    /// How many batches each client sends.
    pub batches: u32,
    /// How many requests a batch holds at most.
    pub pipeline: u32,
    /// How many keys (or groups of keys) clients share.
    pub keys: u32,
    /// Shortest and longest way of a segment between a client and the node.
    pub latency: RangeInclusive<Duration>,
    /// Longest stay of a message in the mesh.
    pub mesh_delay_max: Duration,
    /// How many messages fit between an ordered pair of shards.
    pub mesh_capacity: usize,
    /// Most bytes the node gets in one read, and most it gets rid of in one write.
    pub chunk_bytes: usize,
    /// Bytes that have arrived and wait for the node, at most; and as many that the node has sent and wait for the network.
    pub socket_bytes: usize,
    /// How many times other tasks get a chance before a shard's turn, at most.
    pub yields: u64,
    /// How fast the node's clocks run, in millionths off the true rate.
    pub drift_ppm: i64,
    /// How far the node's wall clock is off.
    pub unix_offset_millis: i64,
    /// What goes wrong.
    pub faults: Faults,
    /// The node's disk and what happens to it; none: everything is in memory only.
    pub disk: Option<DiskOptions>,
    /// The node is a primary with replicas.
    pub replication: Option<ReplicationOptions>,
    /// The node is a member of a cluster that elects its primary.
    pub cluster: Option<ClusterOptions>,
    /// Its members elect nobody, but share out who writes what.
    pub scopes: Option<ScopesOptions>,
    /// With replicas or scopes, a few elements make a value large, so that it is written in pieces.
    pub has_small_pieces: bool,
}

/// A node with a disk, that crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// When the log is synced.
    pub appendfsync: AppendFsync,
    /// From which size on the log is replaced by a snapshot, in bytes.
    pub rewrite_bytes: u64,
    /// What goes wrong with the disk.
    pub faults: DiskFaults,
    /// How many times the node crashes.
    pub crashes: u32,
    /// The longest time between two crashes.
    pub crash_after_max: Duration,
    /// Of 1,000 crashes, how many are losses of power; else only the process dies.
    pub power_permille: u64,
}

const POLICIES: [AppendFsync; 3] = [AppendFsync::Always, AppendFsync::Everysec, AppendFsync::No];

impl DiskOptions {
    fn draw(rng: &mut Rng, workload: Workload) -> Self {
        let policies = if matches!(workload, Workload::Transfers | Workload::Moves) {
            &POLICIES[..]
        } else {
            // Their checks allow no loss, which after a power loss holds only under this policy.
            &[AppendFsync::Always][..]
        };
        let mut drawn = Self {
            appendfsync: policies[rng.below(policies.len() as u64) as usize],
            rewrite_bytes: pick(rng, &[300, 2_000, 64 << 20]),
            faults: DiskFaults {
                latency_max: Duration::from_millis(pick(rng, &[0, 2, 10])),
                error_permille: pick(rng, &[0, 0, 5, 30]),
                ..DiskFaults::default()
            },
            crashes: 1 + rng.below(4) as u32,
            crash_after_max: Duration::from_millis(pick(rng, &[20, 100, 400])),
            power_permille: pick(rng, &[0, 500, 1000]),
        };
        if drawn.power_permille == 0 {
            // A process kill loses nothing under any policy.
            drawn.appendfsync = pick(rng, &POLICIES);
        }
        drawn
    }
}

/// What goes wrong in a simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Of 1,000 batches, after how many the client vanishes without reading all replies.
    pub vanish_permille: u64,
    /// Of 1,000 turns, before how many the shard stands still.
    pub pause_permille: u64,
    /// How long it then stands still at most.
    pub pause_max: Duration,
    /// Of 1,000 segments that the node sends, how many are lost and have to be sent again.
    pub loss_permille: u64,
}

/// A seed modulo this decides whether order is checked. All nodes of a simulation agree in it.
const ORDER_VARIANTS: u64 = 13;

impl Options {
    /// Whether clients also use JSON documents and Bloom filters. The prime keeps this independent of the other choices that
    /// depend on the seed's remainder.
    pub(crate) fn has_module_types(&self) -> bool {
        self.seed % 17 < 4
    }

    /// What `seed` decides, with the workload that belongs to it unless another is given.
    pub fn from_seed(seed: u64, workload: Option<Workload>) -> Self {
        let mut rng = Rng::from_seed(seed);
        let drawn = pick(&mut rng, &Workload::ALL);
        let shards = 1 + rng.below(4) as u16;
        let latency_min = pick(&mut rng, &[0, 0, 1, 2]);
        let latency_max = latency_min + pick(&mut rng, &[0, 1, 4, 12]);
        let faulty = !seed.is_multiple_of(3);
        let workload = workload.unwrap_or(drawn);
        Self {
            seed,
            workload,
            shards,
            accept_shards: 1 + rng.below(u64::from(shards)) as u16,
            clients: 2 + rng.below(5) as u32,
            batches: 6 + rng.below(24) as u32,
            pipeline: pick(&mut rng, &[1, 2, 4, 16]),
            keys: pick(&mut rng, &[1, 2, 3, 6]),
            latency: Duration::from_millis(latency_min)..=Duration::from_millis(latency_max),
            mesh_delay_max: Duration::from_millis(pick(&mut rng, &[0, 1, 3, 9])),
            mesh_capacity: pick(&mut rng, &[1, 2, 8, 256]),
            chunk_bytes: pick(&mut rng, &[1, 7, 50, 1 << 16]),
            socket_bytes: pick(&mut rng, &[64, 1 << 10, 1 << 16]),
            yields: pick(&mut rng, &[0, 1, 4]),
            drift_ppm: drift_ppm(&mut rng, faulty),
            unix_offset_millis: rng.below(2_000_000) as i64 - 1_000_000,
            faults: Faults::draw(&mut rng, faulty, workload),
            disk: None,
            replication: None,
            cluster: None,
            scopes: None,

            has_small_pieces: seed % 5 == 1,
        }
    }

    /// Whether nodes outside of a cluster come back from a crash with another thread count.
    pub(crate) fn changes_threads(&self) -> bool {
        self.seed % 7 == 5
    }

    /// The seed of node `number` of several.
    pub(crate) fn seed_of_node(&self, number: usize) -> u64 {
        let drawn = Rng::from_seed(self.seed ^ (number as u64 + 1) << 24).next_u64();
        (drawn >> 8) * ORDER_VARIANTS + self.seed % ORDER_VARIANTS
    }

    /// Makes these the options of node `number` of several. It gets a seed of its own, and all but the first also a shard count.
    pub(crate) fn become_node(&mut self, number: usize) {
        self.seed = self.seed_of_node(number);
        if number > 0 {
            let mut rng = Rng::from_seed(self.seed ^ 0x73ad);
            let least = self.cluster.map_or(1, |cluster| cluster.aim.shards_min());
            self.shards = least.max(1 + rng.below(4) as u16);
            self.accept_shards = 1 + rng.below(self.shards.into()) as u16;
        }
    }

    /// The settings of a node with a log, whatever its role.
    pub(crate) fn settings(&self) -> Settings {
        let mut settings = Settings::default();
        settings.server.threads = self.shards;
        settings.server.accept_shards = Some(self.accept_shards);
        settings.persistence.aof = true;
        if let Some(disk) = &self.disk {
            settings.persistence.appendfsync = Some(disk.appendfsync);
            settings.persistence.auto_aof_rewrite_min_size = disk.rewrite_bytes;
        }
        if self.large_value_bytes().is_some() {
            let limits = &mut settings.encoding.limits;
            (
                limits.list_max_listpack_size,
                limits.stream_node_max_entries,
            ) = (1, 1);
            limits.zset_max_listpack_entries = 0;
            // Clients of scopes expect the order that compact hashes and sets have.
            if self.scopes.is_none() {
                limits.hash_max_listpack_entries = 0;
                (
                    limits.set_max_intset_entries,
                    limits.set_max_listpack_entries,
                ) = (0, 0);
            }
        }
        settings
    }

    /// Whether a further client checks the order of writes. The other seeds keep their quiet times, and may use database 0 alone.
    pub(crate) fn has_witness(&self) -> bool {
        self.seed % ORDER_VARIANTS < 6
    }

    /// Whether this node asks its primary for values in place of derived effects, as the reader of a view does.
    pub(crate) fn needs_values(&self) -> bool {
        self.replication.is_some() && Rng::from_seed(self.seed).below(3) == 0
    }

    /// Whether the snapshot of each full sync that this node sends goes through its spool file.
    pub(crate) fn forces_spooling(&self) -> bool {
        matches!(self.seed % 13, 1..=3)
    }

    /// From which size on a value is large, unless that is as in production.
    pub(crate) fn large_value_bytes(&self) -> Option<usize> {
        let has_collections = self.replication.is_some() || self.scopes.is_some();
        (has_collections && self.has_small_pieces).then_some(16)
    }

    /// Whether the primary of replicas is a standalone server, which they follow over the port of its clients. In the first thousand
    /// seeds it is not.
    pub(crate) fn has_standalone_primary(&self) -> bool {
        self.seed >= 1000 && self.seed % 7 == 3
    }

    /// The memory limit of each node's container. In one so small, a full sync never keeps the old keys in memory.
    pub(crate) fn container_bytes(&self) -> Option<u64> {
        (self.seed % 5 == 2).then_some(1)
    }

    /// The database of the clients of several nodes.
    pub(crate) fn database(&self) -> u32 {
        if matches!(self.seed % 11, 4..=6) {
            3
        } else {
            0
        }
    }

    /// A primary with replicas, as the seed decides.
    #[must_use]
    pub fn with_replication(mut self) -> Self {
        let mut rng = Rng::from_seed(self.seed ^ 0x4e71);
        let faulty = self.faults.any() || !self.seed.is_multiple_of(3);
        self.faults.vanish_permille = 0;
        // Each byte on its own says nothing more here, and takes long.
        self.chunk_bytes = pick(&mut rng, &[30, 400, 1 << 16]);
        self.socket_bytes = pick(&mut rng, &[1 << 9, 1 << 12, 1 << 16]);
        self.replication = Some(ReplicationOptions::draw(&mut rng, faulty));
        self
    }

    /// A cluster that elects its primary, as the seed decides.
    #[must_use]
    pub fn with_cluster(mut self) -> Self {
        let mut rng = Rng::from_seed(self.seed ^ 0xc105);
        let faulty = !self.seed.is_multiple_of(3);
        self.shards = 1 + rng.below(4) as u16;
        self.accept_shards = 1 + rng.below(self.shards.into()) as u16;
        self.chunk_bytes = pick(&mut rng, &[200, 1 << 16]);
        self.socket_bytes = pick(&mut rng, &[1 << 12, 1 << 16]);
        // Pauses of shards, vanishing clients and clocks are drawn for whole members.
        self.faults = Faults::default();
        self.drift_ppm = 0;
        let mut cluster = ClusterOptions::draw(&mut rng, faulty);
        cluster.vary_settings(&mut Rng::from_seed(self.seed ^ 0xdefa));
        self.shards = self.shards.max(cluster.aim.shards_min());
        self.socket_bytes = self.socket_bytes.min(cluster.aim.socket_bytes_max());
        self.cluster = Some(cluster);
        cluster.has_feed = crate::cluster::has_feed(&self);
        self.cluster = Some(cluster);
        if faulty {
            self.faults.loss_permille = pick(&mut rng, &[0, 0, 10, 100]);
        }
        self
    }

    /// A cluster whose members share out who writes what, as the seed decides.
    #[must_use]
    pub fn with_scopes(mut self) -> Self {
        self = self.with_cluster();
        let mut rng = Rng::from_seed(self.seed ^ 0x5c09);
        self.cluster = self.cluster.map(|cluster| cluster.for_scopes(&mut rng));
        self.scopes = Some(ScopesOptions::draw(&mut rng));
        if let Some(cluster) = &mut self.cluster {
            cluster.vary_scope_settings(&mut rng);
        }
        self
    }

    /// The same with a disk that the seed decides, for a workload that can tell what was lost.
    #[must_use]
    pub fn with_disk(mut self) -> Self {
        // Generators of their own: with the workload given, the same disk is drawn.
        let mut rng = Rng::from_seed(self.seed ^ 0xd15c);
        if !Workload::DURABLE.contains(&self.workload) {
            let mut choice = Rng::from_seed(self.seed ^ 0x3017);
            self.workload = pick(&mut choice, &Workload::DURABLE);
        }
        // Each crash leaves as many outcomes unknown as requests were under way: too many give too many orders to search.
        self.pipeline = self.pipeline.min(2);
        self.clients = self.clients.min(4);
        self.faults.vanish_permille = 0;
        self.disk = Some(DiskOptions::draw(&mut rng, self.workload));
        self
    }
}

impl Faults {
    fn draw(rng: &mut Rng, faulty: bool, workload: Workload) -> Self {
        let mut drawn = Self {
            vanish_permille: pick(rng, &[0, 20, 100, 250]),
            pause_permille: pick(rng, &[0, 1, 10]),
            pause_max: Duration::from_millis(pick(rng, &[5, 50, 300])),
            loss_permille: 0,
        };
        if workload == Workload::Vanish {
            drawn.vanish_permille = 400;
        }
        if faulty { drawn } else { Self::default() }
    }

    /// Whether anything goes wrong.
    pub(crate) fn any(&self) -> bool {
        *self != Self::default()
    }
}

fn drift_ppm(rng: &mut Rng, faulty: bool) -> i64 {
    let drawn = pick(rng, &[0, 200, -200, 50_000]);
    if faulty { drawn } else { 0 }
}

pub(crate) fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.below(from.len() as u64) as usize]
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {} workload {}", self.seed, self.workload.name())?;
        write!(f, " shards {} accept {}", self.shards, self.accept_shards)?;
        write!(f, " clients {} batches {}", self.clients, self.batches)?;
        write!(f, " pipeline {} keys {}", self.pipeline, self.keys)?;
        let (min, max) = (self.latency.start(), self.latency.end());
        write!(f, " latency {}-{} ms", min.as_millis(), max.as_millis())?;
        write!(f, " mesh 0-{} ms", self.mesh_delay_max.as_millis())?;
        write!(f, " x {}", self.mesh_capacity)?;
        write!(f, " chunk {} B", self.chunk_bytes)?;
        write!(f, " socket {} B", self.socket_bytes)?;
        write!(f, " yields {}", self.yields)?;
        write!(f, " drift {} ppm", self.drift_ppm)?;
        if let Some(replication) = &self.replication {
            write!(f, " {replication}")?;
        }
        if let Some(cluster) = &self.cluster {
            write!(f, " loss {}/1000 {cluster}", self.faults.loss_permille)?;
            if crate::mishaps::is_chosen(self) {
                write!(f, " mishaps")?;
            }
            if crate::members::has_operator(self) {
                write!(f, " operator")?;
            }
            if crate::members::has_orchestrator(self) {
                write!(f, " orchestrator")?;
            }
            return self.scopes.map_or(Ok(()), |scopes| write!(f, " {scopes}"));
        }
        if self.changes_threads() && (self.disk.is_some() || self.replication.is_some()) {
            write!(f, " threads change")?;
        }
        if let Some(disk) = &self.disk {
            write!(f, " appendfsync {}", disk.appendfsync.name())?;
            write!(f, " rewrite {} B", disk.rewrite_bytes)?;
            let latency = disk.faults.latency_max.as_millis();
            write!(
                f,
                " disk 0-{latency} ms {}/1000 errors",
                disk.faults.error_permille
            )?;
            let (crashes, after) = (disk.crashes, disk.crash_after_max.as_millis());
            write!(
                f,
                " crashes {crashes} within {after} ms, power {}/1000",
                disk.power_permille
            )?;
        }
        if !self.faults.any() {
            return write!(f, " no faults");
        }
        write!(f, " vanish {}/1000", self.faults.vanish_permille)?;
        let pause = self.faults.pause_max.as_millis();
        write!(f, " pause {}/1000 {pause} ms", self.faults.pause_permille)
    }
}

/// The command that runs a simulation again.
pub fn replay_command(options: &Options) -> String {
    let (seed, workload) = (options.seed, options.workload.name());
    if options.scopes.is_some() {
        return format!("cargo run -p kevy-sim --release -- --seed {seed} --scopes");
    }
    if options.cluster.is_some() {
        return format!("cargo run -p kevy-sim --release -- --seed {seed} --cluster");
    }
    if options.replication.is_some() {
        return format!("cargo run -p kevy-sim --release -- --seed {seed} --replication");
    }
    let disk = if options.disk.is_some() {
        " --disk"
    } else {
        ""
    };
    format!("cargo run -p kevy-sim --release -- --seed {seed} --workload {workload}{disk}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_decides_the_same() {
        for seed in 0..50 {
            assert_eq!(
                Options::from_seed(seed, None),
                Options::from_seed(seed, None)
            );
        }
    }

    #[test]
    fn a_given_workload_changes_nothing_else_but_how_often_clients_vanish() {
        for seed in 0..50 {
            let mut drawn = Options::from_seed(seed, None);
            if drawn.workload == Workload::Vanish {
                continue;
            }
            drawn.workload = Workload::Pairs;
            assert_eq!(Options::from_seed(seed, Some(Workload::Pairs)), drawn);
        }
    }

    #[test]
    fn every_third_seed_has_no_faults_and_others_have() {
        let all: Vec<_> = (0..300).map(|s| Options::from_seed(s, None)).collect();
        assert!(all.iter().step_by(3).all(|o| !o.faults.any()));
        assert!(all.iter().filter(|o| o.faults.vanish_permille > 0).count() > 100);
        assert!(all.iter().filter(|o| o.faults.pause_permille > 0).count() > 80);
    }

    #[test]
    fn accepting_shards_are_among_the_shards() {
        for seed in 0..300 {
            let options = Options::from_seed(seed, None);
            assert!((1..=4).contains(&options.shards));
            assert!((1..=options.shards).contains(&options.accept_shards));
        }
    }
}
