//! Tests of views, which filter a node's stream to one shard's keys. With four shards, the key `a` belongs to the last
//! and `b` to the first.

use super::{A, B, NOW, ack, said};
use bytes::BytesMut;
use kevy_proto::UNKNOWN_PEER;
use kevy_proto::ids::ShardId;
use kevy_proto::log::push_effects;
use kevy_proto::replication::{Epoch, History};
use kevy_proto::resp::RequestBuffer;
use kevy_replicate::{Acknowledgement, LinkId, Share, SnapshotTransfer, Source, SourceConfig};
use std::time::Duration;

fn node() -> Source {
    let mut source = Source::new(SourceConfig::default(), History::unknown(), 0);
    source.lead(A, Epoch(1));
    source
}

fn append(source: &mut Source, lines: &[&str]) {
    let request = |line: &&str| RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    let requests: Vec<_> = lines.iter().map(request).collect();
    let mut entry = BytesMut::new();
    push_effects(&mut entry, requests.iter().map(RequestBuffer::args));
    source.append(entry.freeze());
}

fn share(shard: u16, shards: u16) -> Share {
    let shard = ShardId(shard);
    Share { shard, shards }
}

fn connect(source: &mut Source, link: u64, listener: Share, pairs: &str) -> String {
    source.handle_open_view(LinkId(link), "127.0.0.1:9", listener, NOW);
    let handshake = format!("REPLICATE {pairs}\r\n");
    source.handle_bytes(LinkId(link), handshake.as_bytes(), NOW);
    said(source, link)
}

#[test]
fn a_per_shard_stream_has_only_that_shards_keys_and_keyless_writes_with_unchanged_offsets() {
    let mut source = node();
    append(&mut source, &["SET a first", "SET b second", "FLUSHALL"]);
    append(&mut source, &["SET b third"]);
    assert!(!source.has_links());
    let whole = connect(
        &mut source,
        1,
        share(3, 4),
        "FROM 0 ID r SHARDS 1 SHARD 0 CAPA derive",
    );
    assert!(whole.contains("SHARDS 1") && whole.contains("first") && whole.contains("third"));
    assert!(source.has_links() && !source.needs_values());
    let view = connect(&mut source, 2, share(3, 4), "FROM 0 ID v CAPA derive");
    assert!(view.starts_with("+ACK 1 0 SHARDS 4"), "{view}");
    assert!(view.contains("first") && view.contains("FLUSHALL") && !view.contains("second"));
    assert!(view.ends_with(":2\r\n:1\r\n$2\r\n\u{1}\0\r\n"), "{view:?}");
    assert!(source.needs_values());
    let wrong = connect(&mut source, 3, share(3, 4), "FROM 0 ID v SHARDS 4 SHARD 2");
    assert_eq!(wrong, "-ERR this port streams shard 3, not 2\r\n");
}

#[test]
fn replicas_of_earlier_releases_are_told_to_upgrade() {
    for (listener, pairs) in [
        (share(0, 4), "SHARDS 4 SHARD 0 PORT 6004"),
        (share(0, 4), "SHARDS 2 SHARD 0 PORT 6004"),
        (share(0, 1), "SHARDS 4 SHARD 0 PORT 6004"),
        (share(0, 4), "CAPA publish,members,databases"),
        (share(1, 4), "SHARDS 4 SHARD 1 CAPA members,databases,cuts"),
        (
            share(0, 4),
            "SHARDS 1 SHARD 0 PORT 7000 CAPA publish,databases,labels",
        ),
    ] {
        let answer = connect(&mut node(), 1, listener, &format!("FROM 0 ID r {pairs}"));
        assert!(answer.contains(UNKNOWN_PEER), "{answer}");
        assert!(!answer.contains("shard count mismatch"));
    }
    let client = "FROM 0 ID r SHARDS 4 SHARD 0 CAPA databases,group";
    assert!(connect(&mut node(), 1, share(0, 4), client).starts_with("+ACK"));
}

#[test]
fn a_client_of_one_shards_stream_can_resume_only_with_the_same_shard_count() {
    let mut source = node();
    append(&mut source, &["SET a 1"]);
    let answer = connect(&mut source, 1, share(0, 4), "FROM 0 ID v");
    let branch = &answer.split_once("HISTORY ").expect("terms").1[..32];
    let mut links = 2..;
    let mut continues = |source: &mut Source, listener, pairs: &str| {
        let pairs = format!("FROM 1 ID v HISTORY {branch}{pairs}");
        connect(source, links.next().expect("endless"), listener, &pairs).starts_with("+ACK")
    };
    assert!(continues(&mut source, share(0, 4), ""));
    source.lead(B, Epoch(1));
    assert!(continues(&mut source, share(0, 4), " SHARDS 4"));
    assert!(!continues(&mut source, share(0, 4), ""));
    assert!(!continues(&mut source, share(0, 2), " SHARDS 2"));
    assert!(!continues(&mut source, share(0, 1), ""));
}

#[test]
fn a_client_with_one_stream_per_shard_counts_as_a_replica_once_it_has_acknowledged_on_all() {
    let mut source = node();
    append(&mut source, &["SET a 1"]);
    let counts = |source: &Source| {
        let good = source.good_replicas(NOW, Duration::from_secs(1));
        (
            source.acknowledged_by(1),
            source.acknowledged_offset(1, Acknowledgement::Logged),
            good,
        )
    };
    for (link, shard, name) in [(1, 0, "v"), (2, 1, "other")] {
        connect(
            &mut source,
            link,
            share(shard, 2),
            &format!("FROM 0 ID {name}"),
        );
        ack(&mut source, link, 1, NOW);
    }
    assert_eq!(counts(&source), (0, 0, 0));
    connect(&mut source, 3, share(1, 2), "FROM 0 ID v");
    assert_eq!(counts(&source), (0, 0, 0));
    ack(&mut source, 3, 1, NOW);
    assert_eq!(counts(&source), (1, 1, 1));
    assert_eq!(source.replicas(NOW).count(), 2);
    source.handle_closed(LinkId(1), NOW);
    assert_eq!(counts(&source), (0, 0, 0));
}

#[test]
fn waiting_full_syncs_for_single_shards_and_for_all_keys_are_served_round_robin() {
    let mut source = node();
    connect(
        &mut source,
        0,
        share(0, 2),
        "FROM 0 ID r SHARDS 1 SYNC full",
    );
    connect(&mut source, 1, share(0, 2), "FROM 0 ID v SYNC full");
    connect(&mut source, 2, share(1, 2), "FROM 0 ID v SYNC full");
    for (link, view) in [(1, Some(share(0, 2))), (2, Some(share(1, 2))), (0, None)].repeat(2) {
        let transfer = SnapshotTransfer::begin(&mut source).expect("all three wait");
        assert_eq!(transfer.view(), view);
        assert!((0..3).all(|other| source.takes_snapshot(LinkId(other)) == (other == link)));
        transfer.restart(&mut source);
        said(&mut source, link);
    }
}
