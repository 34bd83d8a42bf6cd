//! Tests the policy against a model of a multi-core computer with closed-loop clients.

use super::*;

const STEP: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
struct Workload {
    /// The cores that the shards need to keep up with the clients.
    demand: f64,
    /// The cores that other programs take, with one active shard and with more.
    others: (f64, f64),
    /// The relative throughput per unit of busy time when more than one shard is active.
    efficiency: f64,
    /// The cores that stay idle with one active shard, although other programs take a part of its core.
    idle: f64,
    /// Between these times every command costs four times as much.
    dearer: (Duration, Duration),
}

const IDLE: Workload = steady(0.0, 0.0);

const fn steady(demand: f64, others: f64) -> Workload {
    Workload {
        demand,
        others: (others, others),
        efficiency: 1.0,
        idle: 0.0,
        dearer: (Duration::MAX, Duration::MAX),
    }
}

struct Machine {
    cores: usize,
    policy: Policy,
    sample: Sample,
    available: Duration,
    /// Each shard's share of the traffic.
    shares: Vec<f64>,
}

impl Machine {
    fn new(cores: usize) -> Self {
        let mut shares = vec![0.0; cores];
        shares[0] = 1.0;
        Self {
            cores,
            policy: Policy::new(cores, cores),
            sample: Sample {
                shards: vec![ShardSample::default(); cores],
                ..Sample::default()
            },
            available: Duration::ZERO,
            shares,
        }
    }

    /// Simulates `load` for `seconds`. Returns each change as (elapsed milliseconds, new number of active shards).
    fn run(&mut self, load: Workload, seconds: u32) -> Vec<(u32, usize)> {
        let mut changes = Vec::new();
        for step in 1..=seconds * 50 {
            let before = self.policy.active();
            self.work(load);
            let transfers = self.policy.observe(self.sample.clone());
            for Transfer { from, to, share } in transfers {
                let moved = self.shares[from] * share;
                self.shares[from] -= moved;
                self.shares[to] += moved;
            }
            let active = self.policy.active();
            if active < before {
                let left: f64 = self.shares[active..].iter().sum();
                self.shares[active..].fill(0.0);
                for share in &mut self.shares[..active] {
                    *share += left / active as f64;
                }
            }
            if active != before {
                changes.push((step * 20, active));
            }
        }
        changes
    }

    fn work(&mut self, load: Workload) {
        let (others, efficiency) = match self.policy.active() {
            1 => (load.others.0, 1.0),
            _ => (load.others.1, load.efficiency),
        };
        let is_dearer = (load.dearer.0..load.dearer.1).contains(&self.sample.at);
        let efficiency = efficiency / if is_dearer { 4.0 } else { 1.0 };
        for (shard, share) in self.sample.shards.iter_mut().zip(&self.shares) {
            let busy = (load.demand * share).min(1.0);
            shard.busy += STEP.mul_f64(busy);
            shard.has_clients = *share > 0.0;
            self.sample.commands += (busy * efficiency * 2000.0) as u64;
        }
        self.sample.at += STEP;
        if self.policy.active() == 1 {
            self.sample.idle += STEP.mul_f64(load.idle);
        }
        self.available += STEP.mul_f64(self.cores as f64 - others);
        let ticks = self.available.div_duration_f64(IDLE_RESOLUTION) as u32;
        self.sample.available = Some(IDLE_RESOLUTION * ticks);
    }
}

#[test]
fn a_load_that_fits_on_one_shard_stays_there() {
    let mut machine = Machine::new(8);
    assert_eq!(machine.run(steady(0.75, 1.0), 10), []);
    assert_eq!(machine.policy.reason(), Reason::LightLoad);
}

#[test]
fn no_shard_is_added_while_another_program_uses_the_remaining_core() {
    let mut machine = Machine::new(2);
    machine.run(IDLE, 1);
    assert_eq!(machine.run(steady(1.2, 0.9), 10), []);
    assert_eq!(machine.policy.reason(), Reason::CoresBusy);
}

#[test]
fn a_shard_shares_its_core_with_pinned_clients_only_if_that_pays() {
    let pinned = |efficiency| Workload {
        others: (0.75, 0.9),
        idle: 0.5,
        efficiency,
        ..steady(3.0, 0.0)
    };
    let changes = Machine::new(2).run(pinned(0.75), 30);
    assert!(matches!(changes[..], [(..=200, 2)]), "{changes:?}");
    let mut machine = Machine::new(2);
    let changes = machine.run(pinned(0.5), 30);
    assert!(changes.len() <= 8, "{changes:?}");
    assert_eq!(machine.policy.active(), 1);
}

#[test]
fn a_second_shard_is_activated_under_load_and_deactivated_when_idle() {
    let mut machine = Machine::new(2);
    assert_eq!(machine.run(steady(3.0, 0.25), 10), [(60, 2)]);
    assert_eq!(machine.policy.reason(), Reason::HeavyLoad);
    assert_eq!(machine.run(IDLE, 1), [(160, 1)]);
    assert!((0..3).any(|_| {
        machine.work(IDLE);
        machine.policy.observe(machine.sample.clone());
        machine.policy.is_settled()
    }));
}

#[test]
fn every_steady_load_settles_within_a_second_on_enough_shards() {
    for cores in [2, 8, 32] {
        for tenths in 1..=15 * cores {
            let (mut machine, demand) = (Machine::new(cores), tenths as f64 / 10.0);
            let changes = machine.run(steady(demand, 0.1), 20);
            let case = format!("{demand} of {cores} cores: {changes:?}");
            assert!(changes.iter().all(|(millis, _)| *millis <= 1000), "{case}");
            let active = machine.policy.active() as f64;
            assert!(active >= demand.min(cores as f64), "{case}");
            assert!(active <= 2.0 + demand / FURTHER_SHARD_LOAD, "{case}");
        }
    }
}

#[test]
fn a_shard_gives_up_its_core_when_another_program_starts() {
    let mut machine = Machine::new(4);
    machine.run(steady(6.0, 0.1), 3);
    let changes = machine.run(steady(6.0, 1.1), 10);
    assert!(matches!(changes[..], [(..=300, 3)]), "{changes:?}");
    assert_eq!(machine.policy.reason(), Reason::CoresBusy);
    let changes = machine.run(steady(6.0, 0.1), 10);
    assert!(matches!(changes[..], [(..=300, 4)]), "{changes:?}");
}

#[test]
fn an_added_shard_that_lowers_throughput_is_removed_and_retried_with_backoff() {
    let mut machine = Machine::new(4);
    let slower = Workload {
        efficiency: 0.6,
        ..steady(1.0, 1.0)
    };
    let changes = machine.run(slower, 60);
    let tries = changes.iter().filter(|(_, active)| *active == 2);
    let seconds: Vec<_> = tries.map(|(millis, _)| millis / 1000).collect();
    assert_eq!(seconds, [0, 1, 5, 21]);
    assert_eq!(
        (machine.policy.active(), machine.policy.reason()),
        (1, Reason::NoGain)
    );
}

#[test]
fn an_added_shard_that_only_seemed_to_lower_throughput_is_added_again_at_once() {
    for demand in [1.2, 3.0] {
        let dearer = Workload {
            dearer: (3 * STEP, Duration::MAX),
            ..steady(demand, 0.2)
        };
        let changes = Machine::new(2).run(dearer, 10);
        assert!(
            matches!(changes[..], [(60, 2), (_, 1), (..=400, 2)]),
            "{changes:?}"
        );
    }
}

#[test]
fn an_added_shard_that_lowers_throughput_under_saturation_is_tried_twice_before_backoff() {
    let contended = Workload {
        efficiency: 0.35,
        ..steady(3.0, 0.2)
    };
    let changes = Machine::new(2).run(contended, 10);
    let tries = changes.iter().filter(|(_, active)| *active == 2);
    let tenths: Vec<_> = tries.map(|(millis, _)| millis / 100).collect();
    assert_eq!(tenths, [0, 3, 15, 57]);
}

#[test]
fn an_added_shard_that_lowered_throughput_during_warm_up_is_retried_afterwards() {
    let warming_up = Workload {
        efficiency: 0.6,
        dearer: (Duration::ZERO, 18 * STEP),
        ..steady(1.0, 1.0)
    };
    let changes = Machine::new(4).run(warming_up, 1);
    assert!(
        matches!(changes[..], [(60, 2), (_, 1), (360..=600, 2), ..]),
        "{changes:?}"
    );
}

#[test]
fn a_change_of_load_ends_the_backoff_for_adding_shards() {
    let mut machine = Machine::new(4);
    let slower = Workload {
        efficiency: 0.6,
        ..steady(1.0, 1.0)
    };
    machine.run(slower, 30);
    machine.run(IDLE, 1);
    let changes = machine.run(steady(1.2, 0.1), 1);
    assert!(matches!(changes[..], [(..=60, 2)]), "{changes:?}");
}

#[test]
fn the_shard_count_is_stable_when_client_cpu_usage_rises_with_throughput() {
    let mut machine = Machine::new(2);
    let growing = Workload {
        others: (0.45, 0.85),
        ..steady(3.0, 0.0)
    };
    machine.run(growing, 30);
    assert_eq!(machine.run(growing, 30), []);
}

#[test]
fn connections_never_move_to_a_shard_that_accepts_no_clients() {
    let mut machine = Machine::new(4);
    machine.policy = Policy::new(4, 2);
    machine.run(steady(6.0, 0.1), 2);
    assert_eq!(machine.policy.active(), 4);
    assert_eq!(machine.shares, [0.5, 0.5, 0.0, 0.0]);
}
