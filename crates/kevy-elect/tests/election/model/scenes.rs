//! Where the exploration begins, and how far it goes.

use super::explore::{Bounds, Found, Lost, State, TICK};
use crate::cluster::site::{Entry, Quiet};
use crate::cluster::{Cluster, Options, id, index_of};
use kevy_elect::{Mutation, Timing};
use kevy_proto::election::{Ballot, Envelope};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// Heartbeats each tick. Clocks differ by a tick at most, so that a span may be measured two ticks too long or too short.
const TIMING: Timing = Timing {
    heartbeat: TICK,
    down_after: TICK.saturating_mul(4),
    election_timeout: TICK.saturating_mul(2),
    lease: TICK.saturating_mul(2),
    catch_up: TICK.saturating_mul(4),
};

/// A beginning.
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// What has happened when it begins.
    prepare: fn(&mut State),
    bounds: Bounds,
    /// In ticks. Where it does not matter it is long, so that heartbeats need not be explored.
    down_after: u32,
    shards: u16,
    /// What must be reached somewhere: how many epochs are won, how many different members are primary.
    reached: (u64, usize),
}

const BOUNDS: Bounds = Bounds {
    ticks: 3,
    apart: 1,
    slow_disks: false,
    arrivals: 5,
    under_way: 2,
    doubles: 0,
    crashes: 0,
    cut_off: None,
    lost: Lost::Nothing,
    epochs: 3,
};

pub(crate) const SCENES: &[Scene] = &[
    // Nobody is primary, all are free, b is behind: who gets whose vote?
    Scene {
        name: "votes",
        prepare: free_members,
        bounds: Bounds {
            apart: 0,
            arrivals: 4,
            lost: Lost::Heartbeats,
            ..BOUNDS
        },
        down_after: 8,
        shards: 1,
        reached: (2, 0),
    },
    // The same, but b alone has heard that all are free: it stands, and should not get a vote.
    Scene {
        name: "behind",
        prepare: only_b_knows,
        bounds: Bounds {
            lost: Lost::Heartbeats,
            ..BOUNDS
        },
        down_after: 8,
        shards: 1,
        reached: (0, 0),
    },
    // The same for longer, while members crash: do votes survive?
    Scene {
        name: "crashes",
        prepare: free_members,
        bounds: Bounds {
            ticks: 6,
            arrivals: 2,
            epochs: 1,
            crashes: 1,
            slow_disks: true,
            apart: 0,
            lost: Lost::AllButOffers,
            ..BOUNDS
        },
        down_after: 4,
        shards: 1,
        reached: (0, 0),
    },
    // a is primary and cut off, but for an answer that is late: its lease, and those of its successors.
    Scene {
        name: "lease",
        prepare: primary_a_and_a_late_answer,
        bounds: Bounds {
            ticks: 4,
            arrivals: 6,
            lost: Lost::IdleHeartbeats,
            cut_off: Some(0),
            epochs: 2,
            ..BOUNDS
        },
        down_after: 4,
        shards: 1,
        reached: (2, 2),
    },
    // a is primary and cut off; c has not heard it for long and would stand, b has heard it just now.
    Scene {
        name: "loyalty",
        prepare: primary_a_unheard_by_c,
        bounds: Bounds {
            ticks: 3,
            arrivals: 6,
            lost: Lost::IdleHeartbeats,
            cut_off: Some(0),
            epochs: 2,
            ..BOUNDS
        },
        down_after: 4,
        shards: 1,
        reached: (1, 1),
    },
    // a is primary and cut off, b and c may restart: they are bound to it, and do not know that they are.
    Scene {
        name: "restarts",
        prepare: primary_a,
        bounds: Bounds {
            ticks: 2,
            arrivals: 6,
            crashes: 2,
            cut_off: Some(0),
            ..BOUNDS
        },
        down_after: 4,
        shards: 1,
        reached: (1, 1),
    },
    // a was primary and has died; what it acknowledged is on b for one shard, on c for the other.
    Scene {
        name: "data",
        prepare: scattered_data,
        bounds: Bounds {
            ticks: 2,
            arrivals: 6,
            lost: Lost::IdleHeartbeats,
            cut_off: Some(0),
            ..BOUNDS
        },
        down_after: 4,
        shards: 2,
        reached: (2, 1),
    },
];

impl Scene {
    pub(crate) fn begin(&self, mutation: Mutation) -> State {
        let options = Options {
            members: 3,
            shards: self.shards,
            timing: Timing {
                down_after: TICK * self.down_after,
                ..TIMING
            },
            mutation,
        };
        let mut cluster = Cluster::new(&options, Instant::from_nanos(0));
        for member in 0..3 {
            cluster.crash(member);
            cluster.sites[member].disk = Some(Ballot::default());
            cluster.sites[member].marks.1 = Quiet(true);
            cluster.start(member, &options);
        }
        let mut state = State::new(cluster, options, self.bounds.clone());
        (self.prepare)(&mut state);
        state.elapsed.fill(0);
        assert_eq!(state.cluster.violation, None);
        state
    }

    /// The scene is about something.
    pub(crate) fn reaches(&self, found: &Found) {
        let reached = (found.newest, found.primaries.len());
        assert!(
            reached.0 >= self.reached.0 && reached.1 >= self.reached.1,
            "{}: {reached:?}",
            self.name
        );
    }
}

/// Clocks go on, and everything that is said arrives at once.
fn settle(state: &mut State, ticks: u64, members: &[usize]) {
    for _ in 0..ticks {
        for member in 0..3 {
            state.tick(member);
        }
        exchange(state, members);
    }
}

/// Returns what was said.
fn exchange(state: &mut State, members: &[usize]) -> Vec<Envelope> {
    let mut all = Vec::new();
    loop {
        let mut said = Vec::new();
        for member in members {
            state.cluster.persist(*member);
            state.cluster.catch_up(*member, |_| true);
            said.extend(state.cluster.messages(*member));
        }
        if said.is_empty() {
            return all;
        }
        for envelope in said {
            state.cluster.deliver(&envelope);
            all.push(envelope);
        }
    }
}

/// The wait of the start is over, everybody knows of everybody else that it is free, and nobody stands yet.
fn free_members(state: &mut State) {
    nearly_free(state);
    exchange_once(state, &[0, 1, 2]);
}

fn only_b_knows(state: &mut State) {
    nearly_free(state);
    exchange_once(state, &[1]);
}

fn nearly_free(state: &mut State) {
    let entry = Entry {
        epoch: Epoch(0),
        value: 99,
    };
    for member in [0, 2] {
        state.cluster.sites[member].shards[0].entries.push(entry);
        state.cluster.inform(member);
    }
    let wait = state.options.timing.down_after.as_secs();
    settle(state, wait - 1, &[0, 1, 2]);
}

/// One more tick; what is said in it says who is free, and nobody stands yet.
fn exchange_once(state: &mut State, to: &[usize]) {
    for member in 0..3 {
        state.tick(member);
    }
    let said: Vec<_> = (0..3)
        .flat_map(|member| state.cluster.messages(member))
        .collect();
    let heard = |envelope: &&Envelope| to.contains(&index_of(envelope.to));
    let heard = said.iter().filter(heard);
    heard.for_each(|envelope| state.cluster.deliver(envelope));
}

/// a has opened writes, b and c follow, leases are fresh.
fn primary_a(state: &mut State) {
    settle(state, 7, &[0, 1, 2]);
    assert_eq!(state.cluster.winners.len(), 1);
    assert_eq!(state.cluster.winners.get(&Epoch(1)), Some(&0));
}

fn primary_a_and_a_late_answer(state: &mut State) {
    settle(state, 6, &[0, 1, 2]);
    for member in 0..3 {
        state.tick(member);
    }
    let said = exchange(state, &[0, 1, 2]);
    let answer = |envelope: &Envelope| (envelope.from, envelope.to) == (id(1), id(0));
    let answer = said.into_iter().rfind(answer);
    settle(state, 1, &[1, 2]);
    state.network.extend(answer);
    assert_eq!((state.network.len(), state.cluster.winners.len()), (1, 1));
}

fn primary_a_unheard_by_c(state: &mut State) {
    primary_a(state);
    for _ in 0..3 {
        for member in 0..3 {
            state.tick(member);
        }
        for _ in 0..4 {
            for member in 0..3 {
                state.cluster.persist(member);
                let said = state.cluster.messages(member);
                let cut = |envelope: &&Envelope| (envelope.from, envelope.to) != (id(0), id(2));
                said.iter()
                    .filter(cut)
                    .for_each(|envelope| state.cluster.deliver(envelope));
            }
        }
    }
}

fn scattered_data(state: &mut State) {
    primary_a(state);
    for follower in [1, 2] {
        for shard in [0, 1] {
            state.cluster.replicate(follower, shard, 9);
        }
    }
    for shard in [0, 1] {
        state.cluster.write(0, shard);
        state.cluster.replicate(1 + usize::from(shard), shard, 9);
    }
    state.cluster.acknowledge(0);
    assert_eq!(state.cluster.acknowledged.len(), 2);
    state.cluster.crash(0);
    settle(state, 3, &[1, 2]);
    exchange_once(state, &[1, 2]);
}
