//! Tests that restarting members with any `peers` setting, at any time, never yields two disjoint quorums.

use crate::id;
use kevy_elect::{Membership, Mutation, Reconfiguration};
use kevy_proto::election::NodeId;
use kevy_proto::group::MemberList;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

const MACHINES: usize = 5;
const DOWN_AFTER: Duration = Duration::from_secs(5);

struct Group {
    running: Vec<Reconfiguration>,
    disks: Vec<MemberList>,
    versions: BTreeMap<u64, Vec<NodeId>>,
    mutation: Mutation,
    now: Instant,
}

fn peers(names: impl Iterator<Item = NodeId>) -> String {
    let entries: Vec<_> = names.map(|name| format!("{name}@{name}:1")).collect();
    entries.join(",")
}

impl Group {
    fn start(&self, index: usize, names: &[NodeId]) -> Reconfiguration {
        let others = names.iter().copied().filter(|name| *name != id(index));
        let table = Membership::parse(id(index), &peers(others.chain([id(index)])));
        let table = table
            .expect("a table")
            .including(&peers((0..MACHINES).map(id)));
        let list = &self.disks[index];
        let mut member = Reconfiguration::new(table, Some(list.clone()), DOWN_AFTER, self.now);
        member.set_mutation(self.mutation);
        member.handle_stored(list, self.now);
        member
    }

    /// Whether the members in `side` form a quorum in the view of any of them.
    fn elects(&self, side: u32) -> bool {
        let side = (0..MACHINES).filter(move |index| side >> index & 1 == 1);
        side.clone().any(|own| {
            let mut candidate = self.running[own].clone();
            let is_heard = |from: &usize| {
                *from != own && candidate.hear(*from, &self.running[*from].status(), self.now)
            };
            let voters: Vec<_> = side.clone().filter(is_heard).collect();
            candidate.quorum().is_met(voters.into_iter())
        })
    }

    /// Exchanges random messages among all members but `absent`. May stop early when a member's list changes.
    fn run(&mut self, absent: usize, rng: &mut Rng) -> Result<(), &'static str> {
        self.now = self.now + DOWN_AFTER;
        for _ in 0..200 {
            let [from, to] = [0; 2].map(|_| rng.below(MACHINES as u64) as usize);
            let (status, member) = (self.running[from].status(), &mut self.running[to]);
            let before = member.list().clone();
            member.set_ready(true, self.now);
            if from == to {
                self.disks[to] = member.list().clone();
                member.handle_stored(&self.disks[to], self.now);
            } else if from != absent && to != absent {
                member.hear(from, &status, self.now);
            }
            let list = member.list();
            if *self
                .versions
                .entry(list.version)
                .or_insert(list.members.clone())
                != list.members
            {
                return Err("two lists have one version");
            }
            if *list != before && rng.below(4) == 0 {
                break;
            }
        }
        let is_split = (1..1 << (MACHINES - 1)).any(|side| self.elects(side) && self.elects(!side));
        if is_split {
            Err("two quorums are disjoint")
        } else {
            Ok(())
        }
    }
}

/// Applies random changes of `peers`. Returns how many membership changes took effect.
fn operate(seed: u64, mutation: Mutation) -> Result<usize, &'static str> {
    let (mut rng, mut first) = (Rng::from_seed(seed), MemberList::default());
    first.members = (0..=seed as usize % 4).map(id).collect();
    let mut group = Group {
        running: Vec::new(),
        disks: vec![first.clone(); MACHINES],
        versions: BTreeMap::new(),
        mutation,
        now: Instant::default(),
    };
    group.running = (0..MACHINES)
        .map(|at| group.start(at, &first.members))
        .collect();
    for _ in 0..12 {
        let [model, one, other] = [0; 3].map(|_| rng.below(MACHINES as u64) as usize);
        let changed = [one, if rng.below(4) == 0 { other } else { one }];
        let old = &group.disks[model].members;
        let is_listed = |at: &usize| old.contains(&id(*at)) != changed.contains(at);
        let names: Vec<_> = (0..MACHINES).filter(is_listed).map(id).collect();
        for index in 0..MACHINES {
            if names.contains(&id(index)) && rng.below(10) > 0 {
                group.running[index] = group.start(index, &names);
            }
        }
        group.run(rng.below(2 * MACHINES as u64) as usize, &mut rng)?;
    }
    Ok(group.versions.len() - 1)
}

#[test]
fn quorums_always_intersect_during_random_membership_changes() {
    let run = |seed| operate(seed, Mutation::None).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    assert!((0..300).map(run).sum::<usize>() > 300);
}

#[test]
fn the_random_membership_change_test_detects_injected_quorum_bugs() {
    for mutation in [Mutation::QuorumOfSetting, Mutation::ChangeWithoutMajority] {
        assert!(
            (0..3000).any(|seed| operate(seed, mutation).is_err()),
            "{mutation:?}"
        );
    }
}
