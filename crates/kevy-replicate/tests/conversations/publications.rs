//! Tests of relaying pub/sub messages to replicas: their recipients, order and limits.

use crate::conversations::{A, B, NOW, at, effects_of, said, source, streaming};
use crate::world::effects;
use bytes::BytesMut;
use kevy_proto::replication::{
    Capabilities, Epoch, History, HistoryId, Published, push_publications,
};
use kevy_replicate::{LinkId, PUBLICATION_BYTES, Sink, Source};

fn capabilities(publications: bool) -> Capabilities {
    Capabilities {
        publications,
        ..Capabilities::default()
    }
}

fn published(message: &[u8]) -> Published<'_> {
    Published {
        channel: b"c",
        message,
        sharded: false,
    }
}

fn attach(source: &mut Source, publications: bool) {
    let mut request = BytesMut::new();
    at(A, 1, 0).encode_with(capabilities(publications), &mut request);
    source.handle_open(LinkId(1), "127.0.0.1:9", NOW);
    source.handle_bytes(LinkId(1), &request, NOW);
    assert!(said(source, 1).starts_with("+ACK"));
}

fn listening() -> Sink {
    let mut sink = streaming(5);
    sink.set_capabilities(capabilities(true));
    sink
}

fn receive(sink: &mut Sink, after: &[u64], message: &[u8]) {
    let mut push = BytesMut::new();
    assert!(push_publications(&mut push, after, &[published(message)]));
    sink.handle_bytes(LinkId(1), &push, NOW);
}

/// The messages that a replica delivers once it has applied the offsets `shown` of `branch`.
fn delivered(sink: &mut Sink, branch: HistoryId, shown: [u64; 2]) -> Vec<Vec<u8>> {
    let is_shown =
        |of, after: &[u64]| of == branch && after.iter().zip(shown).all(|(at, is)| *at <= is);
    let mut all = Vec::new();
    while let Some(some) = sink.poll_publications(is_shown) {
        all.extend(some.iter().map(|one| one.message.to_vec()));
    }
    all
}

#[test]
fn pubsub_messages_are_sent_only_to_replicas_that_ask_for_them() {
    let mut source = source(1 << 20, 0);
    attach(&mut source, false);
    assert!(!source.relays_publications());
    assert_eq!(source.publish(&[0, 0], &[published(b"m")]), 0);
    assert_eq!(said(&mut source, 1), "");
}

#[test]
fn a_pubsub_message_follows_earlier_entries_and_takes_no_replication_offset() {
    let mut source = source(1 << 20, 0);
    attach(&mut source, true);
    source.set_sendable(0);
    source.append(effects(1, 0));
    source.publish(&[1, 9], &[published(b"hello")]);
    assert!(!source.has_output(LinkId(1)));
    source.set_sendable(1);
    let said = said(&mut source, 1);
    assert!(said.starts_with("*3\r\n:1\r\n") && said.ends_with("chello\r\n"));
    assert_eq!(source.last_offset(), 1);
}

#[test]
fn the_pubsub_queue_for_a_replica_accepts_one_oversized_message_and_drops_others_while_full() {
    let mut source = source(1 << 20, 0);
    attach(&mut source, true);
    let large = vec![b'x'; PUBLICATION_BYTES];
    let messages = [published(&large), published(b"a"), published(b"b")];
    assert_eq!(source.publish(&[0, 0], &messages), 2);
    assert!(said(&mut source, 1).ends_with("xxx\r\n"));
    assert_eq!(source.publish(&[0, 0], &messages[1..]), 0);
}

#[test]
fn a_replica_delivers_pubsub_messages_in_order_after_applying_earlier_writes() {
    let mut sink = listening();
    receive(&mut sink, &[5, 3], b"first");
    receive(&mut sink, &[5, 0], b"second");
    assert_eq!(delivered(&mut sink, A, [5, 2]).len(), 0);
    assert_eq!(delivered(&mut sink, B, [5, 3]).len(), 0);
    assert_eq!(delivered(&mut sink, A, [5, 3]), [&b"first"[..], b"second"]);
    assert_eq!(effects_of(&mut sink), []);
}

#[test]
fn a_replica_drops_pubsub_messages_when_its_delivery_queue_is_full() {
    let mut sink = listening();
    receive(&mut sink, &[5, 3], &vec![b'x'; PUBLICATION_BYTES]);
    receive(&mut sink, &[5, 3], b"dropped");
    assert_eq!(sink.take_dropped_publications(), 1);
    assert_eq!(delivered(&mut sink, A, [5, 3]).len(), 1);
}

#[test]
fn a_replica_drops_a_pubsub_message_published_after_writes_that_were_lost_in_a_failover() {
    let mut sink = listening();
    receive(&mut sink, &[5, 3], b"lost");
    sink.retarget(NOW);
    sink.handle_timeout(NOW);
    sink.handle_connected(LinkId(2), NOW);
    let mut history = History::begin(A, Epoch(1), 0);
    history.fork(B, Epoch(2), 5);
    let mut bytes = BytesMut::from(&*format!("+ACK 2 5 HISTORY {history}\r\n"));
    push_publications(&mut bytes, &[5, 3], &[published(b"new")]);
    sink.handle_bytes(LinkId(2), &bytes, NOW);
    assert_eq!(delivered(&mut sink, B, [5, 3]), [b"new"]);
}
