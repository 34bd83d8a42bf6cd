//! Tests that changing `scopes` preserves each key's election term and newest data.

use crate::id;
use kevy_elect::Event;
use kevy_elect::group::{Config, Domain, Duty, Fetch, Group, Obstacle};
use kevy_elect::{Mutation, Timing};
use kevy_proto::domain::{Copy, Placement, Position, Regions, Stem};
use kevy_proto::lease::Quorum;
use kevy_proto::time::Instant;

const ONE: &[&str] = &[""];
const TWO: &[&str] = &["", "p:"];
const ALL: &[usize] = &[0, 1, 2];

/// Three members that do not replicate. Only member `i` stands for election in scope `i`.
struct Members {
    groups: Vec<Group>,
    now: Instant,
    mutation: Mutation,
    /// Each fetch as `(fetching member, key prefix, source member)`.
    fetches: Vec<(usize, Stem, usize)>,
    /// Whether an election winner starts accepting writes once it has caught up.
    opens: bool,
}

fn config(own: usize, stems: &[&str], mutation: Mutation) -> Config {
    Config {
        members: (0..3).map(id).collect(),
        own,
        stems: stems.iter().map(|stem| Stem::from(*stem)).collect(),
        stream_port: None,
        timing: Timing::default(),
        mutation,
    }
}

impl Members {
    fn formed(stems: &[&str], mutation: Mutation) -> Self {
        let now = Instant::default();
        let groups = (0..3)
            .map(|own| Group::new(config(own, stems, mutation), &[], 0, now))
            .collect();
        let mut members = Self {
            groups,
            now,
            mutation,
            fetches: Vec::new(),
            opens: true,
        };
        members.run(ALL);
        assert!((0..stems.len()).all(|index| members.writes(index)));
        members
    }

    fn restart(&mut self, members: &[usize], stems: &[&str]) {
        for &member in members {
            let (old, config) = (
                self.groups[member].domains(),
                config(member, stems, self.mutation),
            );
            let ballots: Vec<_> = old.iter().filter_map(Domain::durable).cloned().collect();
            let mut group = Group::new(config.clone(), &ballots, self.now.nanos, self.now);
            for index in 0..stems.len() {
                let copies = Regions::inherit(
                    old.iter().map(|domain| &domain.local().copies),
                    &config.stems,
                    index,
                );
                group.domain_mut(index).0.local_mut().copies =
                    copies.expect("every key had a domain");
            }
            self.groups[member] = group;
        }
    }

    /// Twenty seconds pass for the members that are `up`.
    fn run(&mut self, up: &[usize]) {
        for _ in 0..100 {
            self.now = self.now + Timing::default().heartbeat;
            for &member in up {
                self.groups[member].advance(0, self.now);
                (0..self.groups[member].domains().len())
                    .for_each(|index| self.serve(member, index));
                while let Some((to, heartbeat)) = self.groups[member].poll_heartbeat() {
                    if up.contains(&to) {
                        self.groups[to].handle_heartbeat(&heartbeat, self.now);
                    }
                }
            }
        }
    }

    fn serve(&mut self, member: usize, index: usize) {
        let (domain, peers) = self.groups[member].domain_mut(index);
        domain.local_mut().preferences.priority = (member == index).then_some(0);
        if let Duty::Fetch(fetch) = domain.duty() {
            let Fetch {
                from,
                region,
                target,
                ..
            } = fetch.clone();
            self.fetches.push((member, region.selected().clone(), from));
            domain.local_mut().copies.set(
                &region,
                &Copy {
                    position: target,
                    ..Copy::default()
                },
            );
        } else if domain.duty() == Duty::Ready && self.opens {
            let start = Position {
                term: domain.term(),
                offset: 1,
                branch: member as u64 + 1,
            };
            domain.local_mut().copies = domain.local().copies.map(|_| Copy {
                position: Some(start),
                ..Copy::default()
            });
            domain.begin_opening();
            domain.open(peers, start, Vec::new(), Placement::default());
        }
        if let Some(ballot) = domain.unsaved().cloned() {
            domain.handle_stored(ballot);
        }
    }

    fn domain(&self, index: usize) -> &Domain {
        &self.groups[index].domains()[index]
    }

    fn writes(&self, index: usize) -> bool {
        self.domain(index).may_acknowledge(self.now)
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn a_new_scope_fetches_its_keys_from_their_former_writer_and_starts_a_later_term() {
    let mut members = Members::formed(ONE, Mutation::None);
    let term = members.domain(0).term();
    members.restart(ALL, TWO);
    members.run(ALL);
    assert_eq!(members.fetches, [(1, "p:".into(), 0)]);
    assert!(members.writes(0) && members.writes(1) && members.domain(1).term() > term);
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn the_keys_of_a_removed_scope_must_be_fetched_from_its_writer_before_writes_resume() {
    for (mutation, fetches) in [
        (Mutation::None, vec![(0, "p:".into(), 1)]),
        (Mutation::SkipMerge, Vec::new()),
    ] {
        let mut members = Members::formed(TWO, mutation);
        members.restart(ALL, ONE);
        members.run(&[0, 2]);
        assert_eq!(
            members.domain(0).obstacle(members.groups[0].peers()),
            Some(Obstacle::NoCurrentCopy("p:".into()))
        );
        assert!(!members.writes(0));
        members.run(ALL);
        assert!(members.writes(0));
        assert_eq!(members.fetches, fetches);
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn a_writer_with_the_old_scopes_setting_stops_writing_and_keeps_a_new_scope_from_starting() {
    for (mutation, is_fenced) in [(Mutation::None, true), (Mutation::IgnoreShapes, false)] {
        let mut members = Members::formed(ONE, mutation);
        members.restart(&[1, 2], TWO);
        members.run(ALL);
        assert_eq!((members.writes(0), members.writes(1)), (!is_fenced, false));
        assert_eq!(
            members.domain(1).obstacle(members.groups[1].peers()),
            Some(Obstacle::OtherTable(id(0)))
        );
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn adding_a_scope_causes_no_new_election_for_an_unchanged_scope() {
    let mut members = Members::formed(TWO, Mutation::None);
    let term = members.domain(1).term();
    members.restart(&[0, 2], &["", "p:", "q:"]);
    members.run(ALL);
    assert!(members.writes(1) && members.writes(2));
    assert_eq!(members.domain(1).term(), term);
}

#[test]
fn an_election_winner_stops_waiting_for_newer_data_from_a_member_stuck_in_a_full_sync() {
    let mut members = Members::formed(ONE, Mutation::None);
    let better = members.domain(0).local().copies.map(|own| Copy {
        position: own.position.map(|position| Position {
            offset: 9,
            ..position
        }),
        is_installing: true,
        ..*own
    });
    members.groups[2].domain_mut(0).0.local_mut().copies = better;
    members.opens = false;
    members.restart(&[0], ONE);
    members.run(ALL);
    let domain = members.groups[0].domain_mut(0).0;
    assert_eq!(domain.duty(), Duty::Ready);
    assert_eq!(
        std::iter::from_fn(|| domain.poll_event()).last(),
        Some(Event::Skipped(domain.term(), id(2)))
    );
}

#[test]
fn a_term_that_only_the_voter_knows_from_the_other_mode_is_not_used_again() {
    let mut members = Members::formed(ONE, Mutation::None);
    let used = members.domain(0).term() + 7;
    members.restart(&[0, 1], ONE);
    members.groups[1].domain_mut(0).0.local_mut().written_in = used;
    members.run(&[0, 1]);
    members.run(&[0, 1]);
    assert!(members.writes(0));
    assert_eq!(members.domain(0).term(), used + 1);
}

#[test]
fn the_member_that_has_gathered_all_scopes_fetches_only_data_of_later_epochs() {
    for (epoch, fetches) in [(5, Vec::new()), (9, vec![(0, "".into(), 2)])] {
        let mut members = Members::formed(ONE, Mutation::None);
        for own in 0..3 {
            let config = Config {
                stream_port: Some(1),
                ..config(own, ONE, Mutation::None)
            };
            let ballot = members.groups[own].domains()[0].durable().cloned();
            let mut group = Group::new(config, ballot.as_slice(), 0, members.now);
            group.set_quorum(Quorum::new(own, [Some(0)].into_iter()));
            let position = Some(Position {
                term: if own == 2 { epoch } else { 0 },
                offset: 7,
                branch: 1,
            });
            let local = group.domain_mut(0).0.local_mut();
            local.copies = local.copies.map(|copy| Copy { position, ..*copy });
            local.written_in = if own == 0 { 8 } else { 0 };
            members.groups[own] = group;
        }
        members.opens = false;
        members.run(ALL);
        assert_eq!(members.domain(0).duty(), Duty::Ready);
        assert_eq!(members.fetches, fetches);
    }
}

#[test]
fn a_winner_that_fetches_data_of_a_later_term_stands_again_above_it() {
    let mut members = Members::formed(ONE, Mutation::None);
    members.opens = false;
    members.restart(&[0], ONE);
    members.run(ALL);
    let later = Position {
        term: members.domain(0).term() + 5,
        offset: 1,
        branch: 9,
    };
    let copy = Copy {
        position: Some(later),
        ..Copy::default()
    };
    members.groups[2].domain_mut(0).0.local_mut().copies = Regions::uniform(&"".into(), copy);
    members.run(ALL);
    assert_eq!(members.fetches, [(0, "".into(), 2)]);
    assert_eq!(
        (members.domain(0).duty(), members.domain(0).term()),
        (Duty::Ready, later.term + 1)
    );
}
