//! What a seed decides about a cluster.

use super::aims::Aim;
use crate::swarm::{DiskOptions, pick};
use crate::turmoil_host::DiskFaults;
use kevy_config::{AppendFsync, Settings};
use kevy_elect::Timing;
use kevy_proto::rng::Rng;
use std::fmt;
use std::time::Duration;

/// The most members a cluster has.
pub(crate) const MEMBERS_MAX: usize = 7;

/// What `appendfsync` is drawn from.
const POLICIES: [AppendFsync; 5] = [
    AppendFsync::Always,
    AppendFsync::Always,
    AppendFsync::Everysec,
    AppendFsync::Everysec,
    AppendFsync::No,
];
/// How rarely all timers are set to their defaults: such seeds spend most of their time on heartbeats.
const PRODUCTION_TIMINGS_ONE_IN: u64 = 20;

/// A cluster that elects its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterOptions {
    /// How many members: 3 to [`MEMBERS_MAX`].
    pub members: usize,
    /// `min_replicas_to_write`: half of the members, or 0; then acknowledged writes may be lost.
    pub min_replicas: u32,
    /// `min_replicas_to_write` is not set, and neither is `appendfsync` where it is `always`. `min_replicas` is the minimum in force.
    pub has_defaults: bool,
    /// The members that follow all scopes, as a bit mask. With a minimum all do, since each scope then needs a follower at all times.
    pub follows_all: u8,
    /// The disks of the members.
    pub disks: [DiskOptions; MEMBERS_MAX],
    /// How fast the clocks of members run, in millionths off the true rate.
    pub drifts_ppm: [i64; MEMBERS_MAX],
    /// How long things go wrong.
    pub lasts: Duration,
    /// Clients that write and read.
    pub clients: u32,
    /// The longest pause between two things that a client does.
    pub pause_max: Duration,
    /// How many things go wrong with members and links meanwhile.
    pub troubles: u32,
    /// What most of them aim at.
    pub aim: Aim,
    /// By what all spans of the service's election are divided, and with them how long troubles last: as much happens in less time.
    pub haste: u32,
    /// How often messages between hosts are looked at. Hosts take turns, each for so long: no order within it means anything.
    pub tick: Duration,
    /// How often shards look after what nobody asked for (`hz`).
    pub hz: u32,
    /// How many disks are lost altogether, at most: always less than half of them.
    pub wipes_max: u32,
    /// How often members tell each other that they live. The service does it more often than most seeds: what is argued of leases
    /// must not depend on it.
    pub heartbeat: Duration,
    /// `replication_buffer_size`, in bytes: with a small one, who falls behind is sent a snapshot.
    pub buffer_bytes: u64,
    /// Bytes of entries that may wait for other shards of a replica; none: as in production.
    pub held_bytes: Option<usize>,
    /// The members have `changes yes`, and programs read the feed.
    pub has_feed: bool,
}

impl ClusterOptions {
    /// What these dice decide.
    pub(crate) fn draw(rng: &mut Rng, faulty: bool) -> Self {
        let members = pick(rng, &[3, 3, 3, 4, 5, 5, 7]);
        let half = members as u32 / 2;
        let drift_max = pick(rng, &[0, 200, 50_000, 95_000]);
        let mut drawn = Self {
            members,
            min_replicas: pick(rng, &[half, half, 0]),
            has_defaults: false,
            follows_all: 0,
            disks: std::array::from_fn(|_| disk(rng, faulty)),
            drifts_ppm: std::array::from_fn(|_| pick(rng, &[0, drift_max, -drift_max])),
            lasts: Duration::from_secs(pick(rng, &[20, 40, 40, 60])),
            clients: 2 + rng.below(4) as u32,
            pause_max: Duration::from_millis(pick(rng, &[200, 600, 1500])),
            troubles: pick(rng, &[1, 3, 5, 9]),
            aim: pick(rng, &Aim::ALL),
            haste: pick(rng, &[1, 2, 4]),
            tick: Duration::from_millis(pick(rng, &[5, 10, 20, 40, 40, 40, 40, 40])),
            hz: pick(rng, &[1, 1, 1, 10]),
            wipes_max: pick(rng, &[0, 1, (members as u32 - 1) / 2]),
            heartbeat: Timing::default().heartbeat * pick(rng, &[1, 3, 3, 3]),
            buffer_bytes: pick(rng, &[1_000, 256 << 20, 256 << 20]),
            held_bytes: pick(rng, &[None, None, None, Some(300)]),
            has_feed: false,
        };
        let appendfsync = pick(rng, &POLICIES);
        for disk in &mut drawn.disks {
            disk.appendfsync = appendfsync;
        }
        if rng.below(PRODUCTION_TIMINGS_ONE_IN) == 0 {
            drawn.haste = 1;
            drawn.heartbeat = Timing::default().heartbeat;
            drawn.hz = Settings::default().server.hz;
        }
        if faulty {
            drawn.aim.prepare(&mut drawn);
        }
        let heartbeat = drawn.heartbeat / drawn.haste;
        let drawn = Self {
            lasts: drawn.lasts / drawn.haste,
            // Timers know whole milliseconds.
            tick: Duration::from_millis(drawn.tick.min(heartbeat / 3).as_millis() as u64),
            heartbeat,
            wipes_max: drawn.wipes_max.max(drawn.aim.wipes_min()),
            troubles: drawn.troubles.max(drawn.aim.troubles_min()),
            ..drawn
        };
        if faulty {
            return drawn;
        }
        Self {
            drifts_ppm: [0; MEMBERS_MAX],
            lasts: Duration::from_secs(8),
            troubles: 0,
            aim: Aim::Anything,
            wipes_max: 0,
            ..drawn
        }
    }

    /// Leaves settings unset in some seeds, and lets the members' policies differ in others.
    pub(crate) fn vary_settings(&mut self, rng: &mut Rng) {
        self.has_defaults = self.min_replicas > 0 && rng.below(2) == 0;
        if self.disks[0].appendfsync != AppendFsync::Always && rng.below(3) == 0 {
            for disk in &mut self.disks {
                disk.appendfsync = pick(rng, &[disk.appendfsync, AppendFsync::Always]);
            }
        }
    }

    /// Sets `min_replicas_to_write`, and unsets the defaults.
    pub(crate) fn set_durability(&self, settings: &mut Settings) {
        settings.replication.min_replicas_to_write =
            (!self.has_defaults).then_some(self.min_replicas);
        (settings.persistence.appendfsync)
            .take_if(|fsync| self.has_defaults && *fsync == AppendFsync::Always);
    }

    /// Whether replies wait for other members.
    pub(crate) fn awaits_followers(&self) -> bool {
        self.has_defaults || self.min_replicas > 0
    }

    /// Whether no power loss may cost a write that `member` has acknowledged, whatever the policies of the others are.
    pub(crate) fn awaits_syncs(&self, member: usize) -> bool {
        let is_always = |disk: &DiskOptions| disk.appendfsync == AppendFsync::Always;
        self.awaits_followers() && self.disks.get(member).is_some_and(is_always)
    }

    pub(crate) fn has_mixed_policies(&self) -> bool {
        (self.disks.iter()).any(|disk| disk.appendfsync != self.disks[0].appendfsync)
    }

    /// Draws the settings of members with scopes.
    pub(crate) fn vary_scope_settings(&mut self, rng: &mut Rng) {
        self.has_defaults = rng.below(3) == 0;
        self.min_replicas *= u32::from(!self.has_defaults);
        self.follows_all = pick(rng, &[0, u8::MAX]) & rng.next_u64() as u8;
    }

    /// Whether `member` has `follow = "*"`.
    pub(crate) fn follows_all(&self, member: usize) -> bool {
        self.min_replicas > 0 || self.follows_all & 1 << member != 0
    }

    /// The same for members with scopes: fewer of them, and no disk is lost.
    #[must_use]
    pub(crate) fn for_scopes(self, rng: &mut Rng) -> Self {
        Self {
            members: pick(rng, &[3, 3, 3, 4, 5]),
            min_replicas: pick(rng, &[0, 1]),
            aim: Aim::Anything,
            wipes_max: 0,
            ..self
        }
    }

    /// The constants of the elections: their proportions, and so all that is said of leases, are those of the service.
    pub(crate) fn timing(&self) -> Timing {
        let service = Timing::default();
        Timing {
            heartbeat: self.heartbeat,
            down_after: service.down_after / self.haste,
            election_timeout: service.election_timeout / self.haste,
            lease: service.lease / self.haste,
            catch_up: service.catch_up / self.haste,
        }
    }

    /// As much of the service's time as happens in `simulated`: with haste, more.
    pub fn in_service(&self, simulated: Duration) -> Duration {
        simulated * self.haste
    }

    /// Whether what was acknowledged must survive a failover.
    pub(crate) fn keeps_what_it_acknowledged(&self) -> bool {
        self.min_replicas as usize >= self.members / 2
    }
}

fn disk(rng: &mut Rng, faulty: bool) -> DiskOptions {
    let error_permille = pick(rng, &[0, 0, 0, 5, 20]);
    DiskOptions {
        appendfsync: AppendFsync::Always,
        rewrite_bytes: pick(rng, &[2_000, 64 << 20, 64 << 20]),
        faults: DiskFaults {
            latency_max: Duration::from_millis(pick(rng, &[0, 2, 10])),
            error_permille: if faulty { error_permille } else { 0 },
            ..DiskFaults::default()
        },
        crashes: 0,
        crash_after_max: Duration::ZERO,
        power_permille: pick(rng, &[0, 500, 1000]),
    }
}

impl fmt::Display for ClusterOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "members {}", self.members)?;
        write!(f, " min_replicas {}", self.min_replicas)?;
        write!(
            f,
            " defaults {} follows_all {:#b}",
            self.has_defaults, self.follows_all
        )?;
        let policies = self.disks[..self.members]
            .iter()
            .map(|disk| disk.appendfsync.name());
        write!(f, " appendfsync {}", policies.collect::<Vec<_>>().join(","))?;
        let drifts = &self.drifts_ppm[..self.members];
        write!(f, " drifts {drifts:?} ppm")?;
        write!(f, " lasts {} s", self.lasts.as_secs())?;
        write!(f, " haste {}", self.haste)?;
        write!(f, " heartbeat {} ms", self.heartbeat.as_millis())?;
        write!(f, " tick {} ms", self.tick.as_millis())?;
        write!(f, " hz {}", self.hz)?;
        write!(f, " buffer {} B", self.buffer_bytes)?;
        if let Some(held) = self.held_bytes {
            write!(f, " held {held} B")?;
        }
        write!(f, " clients {}", self.clients)?;
        write!(f, " pause {} ms", self.pause_max.as_millis())?;
        write!(f, " troubles {}", self.troubles)?;
        write!(f, " aim {}", self.aim.name())?;
        write!(f, " wipes {}", self.wipes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_policy_meets_production_timings() {
        let all = (0..600).map(|seed| ClusterOptions::draw(&mut Rng::from_seed(seed), true));
        let hz = Settings::default().server.hz;
        let production = all.filter(|o| o.timing() == Timing::default() && o.hz == hz);
        let policies: Vec<_> = production.map(|o| o.disks[0].appendfsync).collect();
        assert!(policies.len() >= 30, "{policies:?}");
        assert!(POLICIES.iter().all(|policy| policies.contains(policy)));
    }

    #[test]
    fn fewer_than_half_of_the_disks_are_lost() {
        for seed in 0..300 {
            let options = ClusterOptions::draw(&mut Rng::from_seed(seed), true);
            assert!((3..=MEMBERS_MAX).contains(&options.members));
            assert!((options.wipes_max as usize) < options.members.div_ceil(2));
            assert_eq!(options.timing().check(), Ok(()));
        }
    }
}
