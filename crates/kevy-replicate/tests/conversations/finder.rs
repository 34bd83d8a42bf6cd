//! Tests of how a non-member replica discovers and follows a group's primary.

use crate::conversations::{A, NOW, ack, at, greet, said, seconds, source, streaming};
use bytes::BytesMut;
use kevy_proto::election::NodeId;
use kevy_proto::group::Addressee;
use kevy_proto::replication::{Address, Capabilities, Epoch, MEMBERS_REQUEST, Members};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::SinkConfig;
use kevy_replicate::{Acknowledgement, Finder, FinderEffect, LinkId, Sink};
use std::collections::BTreeMap;
use std::time::Duration;

fn address(host: &str) -> Address {
    let host = host.into();
    Address { host, port: 1 }
}

/// The member list that a member of the group `a`, `b`, `c` would send.
fn view(epoch: u64, leads: bool, primary: &str) -> Members {
    let mut members = Members::default();
    (members.epoch, members.leads) = (Epoch(epoch), leads);
    members.primary = Some(address(primary));
    members.addresses = ["a", "b", "c"].map(address).into();
    members
}

fn encoded(members: &Members) -> BytesMut {
    let mut out = BytesMut::new();
    members.encode(&mut out);
    out
}

struct Replica {
    sink: Sink,
    finder: Finder,
    /// The probes that are open, by host.
    probes: BTreeMap<String, LinkId>,
}

impl Replica {
    /// A replica that streams from `upstream`, and has received `members` from it.
    fn following(upstream: &str, members: &Members) -> Self {
        let mut replica = Self {
            sink: streaming(0),
            finder: Finder::new(address(upstream)),
            probes: BTreeMap::new(),
        };
        replica.sink.handle_bytes(LinkId(1), &encoded(members), NOW);
        assert_eq!(replica.advance(NOW), None);
        replica
    }

    /// A replica that has followed `upstream` in epoch 5, and lost the connection.
    fn orphaned(upstream: &str) -> Self {
        let mut replica = Self::following(upstream, &view(5, true, "a"));
        replica.sink.handle_closed(LinkId(1), NOW);
        assert_eq!(replica.advance(NOW), None);
        replica
    }

    /// Returns the host that is to be followed from now on.
    fn advance(&mut self, now: Instant) -> Option<String> {
        self.finder.advance(&mut self.sink, now);
        let mut found = None;
        while let Some(effect) = self.finder.poll_effect() {
            match effect {
                FinderEffect::Connect(link, to) => {
                    assert!(self.probes.insert(to.host, link).is_none());
                }
                FinderEffect::Disconnect(link) => self.probes.retain(|_, open| *open != link),
                FinderEffect::Follow(to) => found = Some(to.host),
            }
        }
        found
    }

    fn hear(&mut self, host: &str, members: &Members) -> Option<String> {
        let link = self.probes[host];
        assert_eq!(
            self.finder.handle_connected(link, NOW).expect("a probe"),
            MEMBERS_REQUEST
        );
        for byte in encoded(members) {
            self.finder.handle_bytes(link, &[byte], NOW);
        }
        self.advance(NOW)
    }

    fn asked(&self) -> Vec<&str> {
        self.probes.keys().map(String::as_str).collect()
    }
}

#[test]
fn a_replica_asks_each_member_who_is_primary_only_after_its_primary_goes_silent() {
    let mut replica = Replica::following("a", &view(5, true, "a"));
    replica.advance(seconds(2));
    assert_eq!(
        (replica.asked().len(), replica.finder.deadline()),
        (0, None)
    );
    for second in 3..20 {
        replica.advance(seconds(second));
        assert_eq!(replica.asked(), ["a", "b", "c"]);
    }
}

#[test]
fn a_member_that_reports_itself_primary_in_a_newer_epoch_is_followed_at_once() {
    let mut replica = Replica::orphaned("a");
    assert_eq!(replica.hear("b", &view(5, false, "a")), None);
    assert_eq!(replica.hear("c", &view(6, true, "c")).unwrap(), "c");
}

#[test]
fn a_replica_leaves_a_primary_that_has_lost_its_majority_although_the_link_is_up() {
    let mut replica = Replica::following("a", &view(5, false, "a"));
    assert_eq!(replica.hear("b", &view(6, true, "b")).unwrap(), "b");
}

#[test]
fn the_reported_primary_with_the_highest_epoch_is_followed() {
    let mut replica = Replica::orphaned("a");
    assert_eq!(replica.hear("b", &view(7, false, "d")), None);
    assert_eq!(replica.hear("c", &view(6, false, "b")), None);
    assert_eq!(replica.advance(seconds(1)).unwrap(), "d");
}

#[test]
fn another_address_of_the_same_primary_is_used_only_if_the_configured_one_does_not_answer() {
    let mut replica = Replica::orphaned("proxy");
    assert_eq!(replica.hear("a", &view(5, true, "a")), None);
    assert_eq!(replica.hear("proxy", &view(5, true, "a")), None);
    assert_eq!(replica.advance(seconds(1)), None);

    let mut replica = Replica::orphaned("proxy");
    assert_eq!(replica.hear("a", &view(5, true, "a")), None);
    assert_eq!(replica.advance(seconds(1)).unwrap(), "a");
}

#[test]
fn a_recreated_group_is_followed_although_its_election_epoch_is_lower() {
    let mut replica = Replica::orphaned("a");
    assert_eq!(replica.hear("b", &view(1, true, "b")), None);
    assert_eq!(replica.advance(seconds(1)).unwrap(), "b");
}

#[test]
fn loopback_addresses_from_a_remote_member_are_replaced_by_its_host() {
    let mut members = view(5, false, "a");
    members.addresses = vec![address("127.0.0.1"), address("::1"), address("localhost")];
    assert_eq!(Replica::following("far", &members).asked(), ["far"]);
}

#[test]
fn the_member_list_is_sent_only_to_replicas_that_ask_for_it() {
    let (mut source, members) = (source(1 << 20, 0), view(1, true, "a"));
    let push = |members: &Members| String::from_utf8(encoded(members).to_vec()).unwrap();
    source.set_members(members.clone());
    assert!(greet(&mut source, 1, &at(A, 1, 0)).starts_with("+ACK"));

    source.handle_open(LinkId(2), "127.0.0.1:9", NOW);
    source.handle_bytes(LinkId(2), &MEMBERS_REQUEST.repeat(3), NOW);
    assert_eq!(said(&mut source, 2), push(&members));

    let (mut request, mut capabilities) = (BytesMut::new(), Capabilities::default());
    capabilities.members = true;
    let mut handshake = at(A, 1, 0);
    handshake.id = "outsider".into();
    handshake.encode_with(capabilities, &mut request);
    source.handle_open(LinkId(3), "127.0.0.1:9", NOW);
    source.handle_bytes(LinkId(3), &request, NOW);
    assert!(said(&mut source, 3).starts_with(&(push(&members) + "+ACK")));

    let fenced = view(1, false, "a");
    source.set_members(fenced.clone());
    assert_eq!(
        [1, 2, 3].map(|link| said(&mut source, link)),
        [String::new(), String::new(), push(&fenced)]
    );

    source.follow(None);
    source.handle_open(LinkId(4), "127.0.0.1:9", NOW);
    source.handle_bytes(LinkId(4), &request, NOW);
    assert!(said(&mut source, 4).starts_with(&(push(&fenced) + "-ERR")));
}

#[test]
fn a_replica_outside_the_group_counts_for_min_replicas_only_once_enough_members_have_acknowledged()
{
    let mut source = source(1 << 20, 3);
    let voters = ["a", "b", "c"].map(|name| NodeId::new(name).expect("a name"));
    source.set_voters(voters.to_vec());
    let (mut request, mut capabilities) = (BytesMut::new(), Capabilities::default());
    capabilities.members = true;
    let mut handshake = at(A, 1, 3);
    handshake.id = "outsider".into();
    handshake.encode_with(capabilities, &mut request);
    source.handle_open(LinkId(1), "127.0.0.1:9", NOW);
    source.handle_bytes(LinkId(1), &request, NOW);
    ack(&mut source, 1, 3, NOW);
    assert_eq!(source.acknowledged_by(3), 1);
    assert_eq!(source.acknowledged_offset(1, Acknowledgement::Logged), 0);
    assert_eq!(source.good_replicas(NOW, Duration::ZERO), 0);

    // A program that names no member does not count as one either.
    let mut reader = at(A, 1, 3);
    reader.id = "reader".into();
    greet(&mut source, 3, &reader);
    ack(&mut source, 3, 3, NOW);
    assert_eq!(source.acknowledged_offset(1, Acknowledgement::Logged), 0);
    source.handle_closed(LinkId(3), NOW);

    let (mut request, mut capabilities) = (BytesMut::new(), Capabilities::default());
    capabilities.member = Some(voters[1]);
    at(A, 1, 3).encode_with(capabilities, &mut request);
    source.handle_open(LinkId(2), "127.0.0.1:9", NOW);
    source.handle_bytes(LinkId(2), &request, NOW);
    said(&mut source, 2);
    ack(&mut source, 2, 2, NOW);
    assert_eq!(
        [1, 2, 3].map(|count| source.acknowledged_offset(count, Acknowledgement::Logged)),
        [2, 2, 0]
    );
    ack(&mut source, 2, 3, NOW);
    assert_eq!(source.good_replicas(NOW, Duration::ZERO), 2);
}

/// A replica that has just started, with the members of its last run.
fn restarted() -> Replica {
    let mut replica = Replica {
        sink: streaming(0),
        finder: Finder::new(address("a")),
        probes: BTreeMap::new(),
    };
    replica.finder.suggest(view(5, true, "a").addresses, NOW);
    replica
}

#[test]
fn members_from_the_last_run_are_asked_for_the_primary_once_the_upstream_times_out() {
    let mut replica = restarted();
    replica.sink.handle_closed(LinkId(1), NOW);
    assert_eq!((replica.advance(NOW), replica.asked().len()), (None, 0));
    assert_eq!(replica.advance(NOW + Duration::from_secs(1)), None);
    assert_eq!(replica.asked(), ["a", "b", "c"]);
    assert_eq!(replica.hear("b", &view(6, true, "b")), Some("b".into()));
    assert_eq!(replica.finder.take_changed_members(), None);
}

#[test]
fn a_replica_clears_its_saved_member_list_when_its_primary_belongs_to_no_group() {
    let mut replica = restarted();
    assert_eq!(replica.advance(NOW), None);
    let stored = replica.finder.take_changed_members().expect("a change");
    assert_eq!(stored.members, []);
    replica.sink.handle_closed(LinkId(1), NOW);
    replica.advance(NOW + Duration::from_secs(10));
    assert_eq!(replica.asked().len(), 0);
}

#[test]
fn the_member_list_is_persisted_once_for_each_change() {
    let mut members = view(5, true, "a");
    let mut replica = Replica::following("a", &members);
    for _ in 0..2 {
        let stored = replica.finder.take_changed_members().expect("a change");
        assert_eq!(stored.members, members.addresses);
        assert_eq!(replica.finder.take_changed_members(), None);
        members.addresses.pop();
        replica
            .sink
            .handle_bytes(LinkId(1), &encoded(&members), NOW);
        replica.advance(NOW);
    }
}

#[test]
fn members_get_unsynced_entries_and_are_asked_to_sync_them_if_they_can_be() {
    let names = ["a", "b", "c"].map(|name| NodeId::new(name).expect("a name"));
    let mut source = source(1 << 20, 3);
    source.set_voters(names.to_vec());
    source.set_sendable(2);
    source.set_sendable_to_members(3);
    source.set_synced_replicas(1);
    let replicas = [
        (1, Some(names[1]), true),
        (2, Some(names[2]), false),
        (3, None, true),
    ];
    let sent = replicas.map(|(link, member, syncs)| {
        let (mut request, mut handshake) = (BytesMut::new(), at(A, 1, 2));
        handshake.id = format!("replica-{link}");
        handshake.encode_with(
            Capabilities {
                syncs,
                member,
                ..Capabilities::default()
            },
            &mut request,
        );
        source.handle_open(LinkId(link), "127.0.0.1:9", NOW);
        source.handle_bytes(LinkId(link), &request, NOW);
        let text = said(&mut source, link);
        (
            text.contains("sync\r\n$1\r\n1\r\n"),
            text.contains(":3\r\n"),
        )
    });
    assert_eq!(sent, [(true, true), (false, true), (false, false)]);

    let levels = [Acknowledgement::SyncedOnRequest, Acknowledgement::Synced];
    source.handle_ack(LinkId(1), 3, Some(2), NOW);
    assert_eq!(
        levels.map(|level| source.acknowledged_offset(1, level)),
        [2, 2]
    );
    source.handle_ack(LinkId(2), 3, Some(2), NOW);
    assert_eq!(
        levels.map(|level| source.acknowledged_offset(1, level)),
        [3, 2]
    );
    source.set_synced_replicas(0);
    assert!(said(&mut source, 1).contains("sync\r\n$1\r\n0\r\n"));
}

#[test]
fn acknowledgements_of_a_joining_member_count_only_once_it_is_a_voter() {
    let names = ["a", "b", "c", "d"].map(|name| NodeId::new(name).expect("a name"));
    let mut source = source(1 << 20, 3);
    source.set_voters(names[..3].to_vec());
    for (link, member, offset) in [(1, names[3], 3), (2, names[1], 2)] {
        let (mut request, mut capabilities) = (BytesMut::new(), Capabilities::default());
        capabilities.member = Some(member);
        let mut handshake = at(A, 1, 3);
        handshake.id = member.to_string();
        handshake.encode_with(capabilities, &mut request);
        source.handle_open(LinkId(link), "127.0.0.1:9", NOW);
        source.handle_bytes(LinkId(link), &request, NOW);
        ack(&mut source, link, offset, NOW);
    }
    assert_eq!(source.acknowledged_offset(1, Acknowledgement::Logged), 2);
    source.set_voters(names.to_vec());
    assert_eq!(source.acknowledged_offset(1, Acknowledgement::Logged), 3);
}

#[test]
fn a_replica_that_followed_a_group_refuses_a_primary_whose_handshake_reply_has_no_group_id() {
    let mut sink = Sink::new(SinkConfig::new("r"), None, Rng::from_seed(1), NOW);
    let capabilities = Capabilities {
        group: true,
        addressee: Addressee::parse(&[b'7'; 32]),
        ..Capabilities::default()
    };
    sink.set_capabilities(capabilities);
    sink.handle_timeout(NOW);
    sink.handle_connected(LinkId(1), NOW);
    sink.handle_bytes(LinkId(1), b"+FULLSYNC 0 0\r\n", NOW);
    let reports = super::reports(&super::effects_of(&mut sink));
    assert!(
        reports[0]
            .to_string()
            .contains("is in no group, but this replica follows the group 777")
    );
    assert!(!sink.status(NOW).syncing);
}
