//! Explores all reachable states, breadth first.

use super::site::{Input, fingerprint};
use super::world::{Violation, World, pairs};
use crate::{id, index_of};
use kevy_elect::group::Domain;
use kevy_proto::domain::RoleName;
use std::collections::{BTreeSet, HashMap, VecDeque};

/// A safety limit on the number of states, which no scenario reaches.
const MAX_STATES: usize = 400_000;
/// In one of this many states, all faults are also removed to check that the group recovers in time.
const HEAL_ONE_IN: usize = 499;
const RECOVERY_TICKS: u32 = 16;

/// The remaining budget for each kind of event.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Bounds {
    /// How many ticks each clock may advance.
    pub(super) ticks: u8,
    /// Whether clocks may be a tick apart.
    pub(super) has_skew: bool,
    /// How many heartbeats may arrive. All others are lost.
    pub(super) arrivals: u8,
    /// How many heartbeats may be delayed, and so reordered and repeated.
    pub(super) delays: u8,
    pub(super) restarts: u8,
    pub(super) writes: u8,
    /// How many changes of the in-sync set may be proposed.
    pub(super) proposals: u8,
    pub(super) handovers: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Tick(usize),
    TickAll,
    Store(usize),
    Restart(usize),
    Write(usize),
    Arrive(usize),
    Hear(usize, usize),
    Delay(usize, usize),
    Sync(usize, usize),
    Toggle(usize, usize),
    HandOver(usize, usize),
}

#[derive(Default)]
pub(super) struct Found {
    pub(super) states: usize,
    pub(super) violation: Option<Violation>,
    /// The steps that led to the violation.
    pub(super) story: Vec<Step>,
    /// The members that could acknowledge writes in some state.
    pub(super) writers: BTreeSet<usize>,
}

/// Explores every state that can be reached with the network `links` up, until one breaks an invariant.
pub(super) fn explore(world: World, bounds: Bounds, links: &str, heals: bool) -> Found {
    let (mut found, links) = (Found::default(), pairs(links));
    // Revisit a state only if it has a larger remaining budget of heartbeats than on the last visit.
    let mut seen = HashMap::new();
    let mut trail: Vec<(Option<usize>, Step)> = Vec::new();
    let mut waiting = VecDeque::from([(world, bounds, None)]);
    while let Some((world, bounds, parent)) = waiting.pop_front() {
        found.writers.extend(world.writer());
        found.violation = world.violation;
        if heals && found.states % HEAL_ONE_IN == 0 {
            found.violation = world.clone().recover(RECOVERY_TICKS);
        }
        found.states += 1;
        assert!(found.states < MAX_STATES, "the scene is too large");
        if found.violation.is_some() {
            found.story = std::iter::successors(parent, |at: &usize| trail[*at].0)
                .map(|at| trail[at].1)
                .collect();
            found.story.reverse();
            break;
        }
        for step in steps(&world, bounds, &links) {
            let (mut next, mut left) = (world.clone(), bounds);
            take(&mut next, &mut left, step);
            let most = seen
                .entry(fingerprint(&(
                    &next,
                    Bounds {
                        arrivals: 0,
                        ..left
                    },
                )))
                .or_insert(None);
            if *most < Some(left.arrivals) || next.violation.is_some() {
                *most = Some(left.arrivals);
                waiting.push_back((next, left, Some(trail.len())));
                trail.push((parent, step));
            }
        }
    }
    found
}

fn steps(world: &World, bounds: Bounds, links: &[(usize, usize)]) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut offer = |step, is_possible: bool| steps.extend(is_possible.then_some(step));
    let slowest = world.sites.iter().map(|site| site.now).min();
    offer(Step::TickAll, bounds.ticks > 0 && !bounds.has_skew);
    for (member, site) in world.sites.iter().enumerate() {
        let is_linked = links.iter().any(|(from, _)| *from == member);
        offer(
            Step::Tick(member),
            bounds.ticks > 0 && bounds.has_skew && Some(site.now) == slowest,
        );
        offer(
            Step::Store(member),
            site.domain().and_then(Domain::unsaved).is_some(),
        );
        offer(Step::Restart(member), bounds.restarts > 0 && is_linked);
        offer(
            Step::Write(member),
            bounds.writes > 0 && site.may_acknowledge(),
        );
        let Some(domain) = site
            .domain()
            .filter(|domain| domain.role() == RoleName::Writer)
        else {
            continue;
        };
        for other in world.members().filter(|other| *other != member) {
            let has_all = site.acks[other] == site.disk.log.len();
            offer(
                Step::HandOver(member, other),
                bounds.handovers > 0 && has_all,
            );
            offer(
                Step::Toggle(member, other),
                bounds.proposals > 0
                    && domain.may_propose()
                    && (has_all || domain.awaits(&id(other))),
            );
        }
    }
    for &(from, to) in links {
        offer(Step::Hear(from, to), bounds.arrivals > 0);
        offer(
            Step::Delay(from, to),
            bounds.arrivals > 0 && bounds.delays > 0,
        );
        offer(Step::Sync(from, to), world.can_sync(from, to));
    }
    (0..world.delayed.len()).for_each(|at| offer(Step::Arrive(at), bounds.arrivals > 0));
    steps
}

fn take(world: &mut World, bounds: &mut Bounds, step: Step) {
    match step {
        Step::Tick(member) => world.give(member, Input::Tick),
        Step::TickAll => world.tick(),
        Step::Store(member) => world.give(member, Input::Store),
        Step::Restart(member) => world.restart(member),
        Step::Write(member) => world.give(member, Input::Write),
        Step::Arrive(at) => world.give(
            index_of(world.delayed[at].to),
            Input::Hear(world.delayed[at].clone()),
        ),
        Step::Hear(from, to) => world.hear(from, to),
        Step::Delay(from, to) => world.delay(from, to),
        Step::Sync(from, to) => world.sync(from, to),
        Step::Toggle(writer, other) => world.give(writer, Input::Toggle(other)),
        Step::HandOver(writer, other) => world.give(writer, Input::HandOver(other)),
    }
    match step {
        Step::Tick(_) | Step::TickAll => {
            bounds.ticks -= u8::from(
                world
                    .sites
                    .iter()
                    .all(|site| site.now == world.sites[0].now),
            );
        }
        Step::Restart(_) => bounds.restarts -= 1,
        Step::Write(_) => bounds.writes -= 1,
        Step::Arrive(_) | Step::Hear(..) => bounds.arrivals -= 1,
        Step::Delay(..) => bounds.delays -= 1,
        Step::Toggle(..) => bounds.proposals -= 1,
        Step::HandOver(..) => bounds.handovers -= 1,
        Step::Store(_) | Step::Sync(..) => {}
    }
}
