//! What a seed decides about a primary and its replicas.

use crate::swarm::{DiskOptions, pick};
use crate::turmoil_host::DiskFaults;
use kevy_config::AppendFsync;
use kevy_proto::rng::Rng;
use std::fmt;
use std::time::Duration;

/// The most replicas a primary has.
pub(crate) const REPLICAS_MAX: usize = 3;

/// A primary with replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationOptions {
    /// How many replicas: 1 to [`REPLICAS_MAX`].
    pub replicas: usize,
    /// `replication_buffer_size`, in bytes.
    pub buffer_bytes: u64,
    /// Bytes of entries that may wait for other shards of a replica; none: as in production.
    pub held_bytes: Option<usize>,
    /// The disks of the primary and of its replicas.
    pub disks: [DiskOptions; REPLICAS_MAX + 1],
    /// How long clients are at work.
    pub lasts: Duration,
    /// Clients that write.
    pub writers: u32,
    /// The longest pause between two things that a client does.
    pub pause_max: Duration,
    /// Keys that are there at first and never change.
    pub ballast_keys: u32,
    /// How many things go wrong with nodes and links meanwhile.
    pub troubles: u32,
    /// How long on average a replica's connections to its primary live before they are closed; none: as long as they like.
    pub links_live: Option<Duration>,
    /// Of 1,000 administrators' commands, how many remove all keys.
    pub flush_permille: u64,
    /// How often messages between hosts are looked at. Hosts take turns, each for so long.
    pub tick: Duration,
}

impl ReplicationOptions {
    /// What these dice decide.
    pub(crate) fn draw(rng: &mut Rng, faulty: bool) -> Self {
        let lasts = Duration::from_millis(pick(rng, &[4000, 16_000, 16_000, 40_000]));
        let pauses = pick(rng, &[400, 150, 60]);
        let drawn = Self {
            replicas: 1 + rng.below(REPLICAS_MAX as u64) as usize,
            buffer_bytes: pick(rng, &[300, 3_000, 30_000, 1 << 20]),
            held_bytes: pick(rng, &[None, None, Some(300), Some(2_000)]),
            disks: std::array::from_fn(|_| disk(rng, faulty)),
            lasts,
            writers: 1 + rng.below(3) as u32,
            pause_max: lasts * 2 / pauses,
            ballast_keys: pick(rng, &[0, 20, 200]),
            troubles: pick(rng, &[0, 2, 5, 10]),
            flush_permille: pick(rng, &[0, 0, 200]),
            links_live: pick(rng, &[None, None, Some(300), Some(900)]).map(Duration::from_millis),
            tick: Duration::from_millis(pick(rng, &[2, 5, 10, 20, 20, 20])),
        };
        if faulty {
            drawn
        } else {
            Self {
                troubles: 0,
                links_live: None,
                ..drawn
            }
        }
    }
}

fn disk(rng: &mut Rng, faulty: bool) -> DiskOptions {
    let policies = [AppendFsync::Always, AppendFsync::Everysec, AppendFsync::No];
    let error_permille = pick(rng, &[0, 0, 0, 5, 20]);
    DiskOptions {
        appendfsync: pick(rng, &policies),
        rewrite_bytes: pick(rng, &[500, 5_000, 64 << 20, 64 << 20]),
        faults: DiskFaults {
            latency_max: Duration::from_millis(pick(rng, &[0, 2, 10, 60])),
            error_permille: if faulty { error_permille } else { 0 },
            ..DiskFaults::default()
        },
        crashes: 0,
        crash_after_max: Duration::ZERO,
        power_permille: pick(rng, &[0, 500, 1000]),
    }
}

impl fmt::Display for ReplicationOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "replicas {} buffer {} B",
            self.replicas, self.buffer_bytes
        )?;
        if let Some(held) = self.held_bytes {
            write!(f, " held {held} B")?;
        }
        for (number, disk) in self.disks.iter().enumerate().take(self.replicas + 1) {
            let faults = disk.faults;
            write!(
                f,
                " disk{number} {} rewrite {} B 0-{} ms {}/1000 errors power {}/1000",
                disk.appendfsync.name(),
                disk.rewrite_bytes,
                faults.latency_max.as_millis(),
                faults.error_permille,
                disk.power_permille
            )?;
        }
        write!(
            f,
            " lasts {} ms writers {} pause 0-{} ms ballast {} troubles {} flush {}/1000 tick {} ms",
            self.lasts.as_millis(),
            self.writers,
            self.pause_max.as_millis(),
            self.ballast_keys,
            self.troubles,
            self.flush_permille,
            self.tick.as_millis()
        )?;
        match self.links_live {
            Some(live) => write!(f, " links live 0-{} ms", 2 * live.as_millis()),
            None => Ok(()),
        }
    }
}
