//! Tests elections when a firewall lets a member's heartbeats out, but none in.

use crate::id;
use kevy_elect::group::{Config, Duty, Group};
use kevy_elect::{Mutation, Timing};
use kevy_proto::domain::{Placement, Position};
use kevy_proto::time::Instant;
use std::time::Duration;

/// Runs for 30 s, during which the members in `deaf` receive nothing. Returns the members that may then write, with their terms.
fn run(groups: &mut [Group], now: &mut Instant, deaf: &[usize]) -> Vec<(usize, u64)> {
    for _ in 0..600 {
        *now = *now + Duration::from_millis(50);
        for index in 0..groups.len() {
            groups[index].advance(0, *now);
            let (domain, peers) = groups[index].domain_mut(0);
            domain.local_mut().preferences.priority = Some(0);
            if let Some(ballot) = domain.unsaved().cloned() {
                domain.handle_stored(ballot);
            }
            if domain.duty() == Duty::Ready {
                domain.begin_opening();
                domain.open(
                    peers,
                    Position {
                        term: domain.term(),
                        ..Position::default()
                    },
                    Vec::new(),
                    Placement::default(),
                );
            }
            while let Some((to, heartbeat)) = groups[index].poll_heartbeat() {
                if !deaf.contains(&to) {
                    groups[to].handle_heartbeat(&heartbeat, *now);
                }
            }
        }
    }
    let domains = groups.iter().map(|group| &group.domains()[0]).enumerate();
    domains
        .filter(|(_, domain)| domain.may_acknowledge(*now))
        .map(|(index, domain)| (index, domain.term()))
        .collect()
}

#[test]
fn a_primary_that_can_send_but_not_receive_is_replaced_only_if_the_others_form_a_majority() {
    let now = &mut Instant::default();
    let groups = &mut [0, 1, 2].map(|own| {
        let config = Config {
            members: [0, 1, 2].map(id).into(),
            own,
            stems: vec!["".into()],
            stream_port: Some(1),
            timing: Timing::default(),
            mutation: Mutation::None,
        };
        Group::new(config, &[], own as u64, *now)
    });
    assert_eq!(run(groups, now, &[]), [(0, 1)]);
    assert_eq!(run(groups, now, &[0, 1, 2]), []);
    assert_eq!(run(groups, now, &[2]), [(0, 1)]);
    assert_eq!(run(groups, now, &[0]), [(1, 2)]);
    assert_eq!(run(groups, now, &[]), [(1, 2)]);
}
