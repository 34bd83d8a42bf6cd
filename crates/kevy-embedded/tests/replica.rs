//! A replica of a scripted primary whose streams arrive one at a time: no read sees part of a transaction.

use bytes::BytesMut;
use kevy_embedded::{Config, Store};
use kevy_log::SnapshotFrames;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{self, SurveyedRun, TransactionPart};
use kevy_proto::replication::{
    self, Answer, Epoch, Handshake, History, HistoryId, PeerRequest, SnapshotDigest, Terms,
};
use kevy_proto::resp::{Decoded, Decoder, RequestBuffer};
use kevy_replicate::MAX_HELD_PARTS;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_mins(1);
const BOTH: [ShardId; 2] = [ShardId(0), ShardId(1)];

/// Of its two shards the first owns `b` and `c`, the second `a` and `d`.
struct Primary {
    listeners: [TcpListener; 2],
    logs: [Vec<BytesMut>; 2],
    transactions: u64,
    shards: u16,
    history: HistoryId,
}

fn requests(lines: &[&str]) -> Vec<RequestBuffer> {
    let request = |line: &&str| RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    lines.iter().map(request).collect()
}

fn id(sequence: u64) -> TransactionId {
    TransactionId {
        coordinator: ShardId(0),
        sequence,
    }
}

impl Primary {
    fn start() -> (Self, Store) {
        let (port, listeners) = loop {
            let first = TcpListener::bind("127.0.0.1:0").expect("a free port");
            let port = first.local_addr().expect("bound").port();
            if let Ok(second) = TcpListener::bind(("127.0.0.1", port.saturating_add(1))) {
                break (port, [first, second]);
            }
        };
        let config = Config::default()
            .with_replica_upstream(&format!("127.0.0.1:{port}"))
            .with_replica_reconnect(Duration::from_millis(1), Duration::from_millis(5));
        let primary = Self {
            listeners,
            logs: Default::default(),
            transactions: 0,
            shards: 2,
            history: HistoryId(7),
        };
        (primary, Store::open(config).expect("an address"))
    }

    /// As `start`, once the replica has `a` and `b` at 1. It is not connected.
    fn synced() -> (Self, Store) {
        let (mut primary, store) = Self::start();
        primary.commit([&["SET b 1"], &["SET a 1"]]);
        primary.serve_until(&store, "1 1 - -");
        (primary, store)
    }

    fn commit(&mut self, parts: [&[&str]; 2]) {
        let part = TransactionPart {
            id: id(self.transactions),
            settled_below: self.transactions,
            participants: BOTH.to_vec(),
            epoch: 1,
            is_isolated: false,
        };
        self.transactions += 1;
        for (entries, lines) in self.logs.iter_mut().zip(parts) {
            let (mut entry, requests) = (BytesMut::new(), requests(lines));
            log::push_part(&mut entry, &part, requests.iter().map(RequestBuffer::args));
            entries.push(entry);
        }
    }

    fn accept(&self, shard: usize) -> (TcpStream, Handshake) {
        let (mut socket, _) = self.listeners[shard].accept().expect("the replica");
        socket.set_read_timeout(Some(LIMIT)).expect("a socket");
        let (mut input, mut decoder) = (Vec::new(), Decoder::default());
        while !matches!(decoder.decode(&input), Ok(Decoded::Request { .. })) {
            let mut byte = [0];
            socket.read_exact(&mut byte).expect("a handshake");
            input.extend(byte);
        }
        match PeerRequest::parse(decoder.args(&input)) {
            Ok(PeerRequest::Replicate(handshake)) => (socket, handshake),
            other => panic!("{other:?}"),
        }
    }

    fn terms(&self, offset: u64) -> Terms {
        Terms {
            epoch: Epoch(0),
            offset,
            shards: Some(self.shards),
            history: Some(History::begin(self.history, Epoch(0), 0)),
            port: None,
        }
    }

    /// Accepts a stream's connection and sends what the replica lacks.
    fn stream(&self, shard: usize) -> TcpStream {
        let (mut socket, Handshake { from, .. }) = self.accept(shard);
        let mut out = BytesMut::new();
        Answer::Continue(self.terms(from)).encode(&mut out);
        for (offset, entry) in (1..).zip(&self.logs[shard]).skip(from as usize) {
            replication::push_entry(&mut out, offset, Epoch(0), entry);
        }
        replication::push_ping(&mut out, Epoch(0), self.transactions + 1);
        socket.write_all(&out).expect("connected");
        socket
    }

    /// Accepts a stream's connection and sends a snapshot of the shard, whose keys `lines` set.
    fn snapshot(&self, shard: usize, lines: &[&str]) -> TcpStream {
        let (offset, last) = (self.transactions, self.transactions - 1);
        let run = SurveyedRun {
            settled_below: vec![(ShardId(0), last)],
            open: vec![(id(last), BOTH.to_vec())],
            ..SurveyedRun::default()
        };
        let mut frames = SnapshotFrames::default();
        log::push_snapshot_begin(frames.entries(), &[run]);
        let requests = requests(lines);
        log::push_effects(frames.entries(), requests.iter().map(RequestBuffer::args));
        log::push_reached(frames.entries(), &[(BOTH[1 - shard], offset)]);
        log::push_snapshot_end(frames.entries(), lines.len() as u64);
        let chunk = frames.seal(0).concat();
        let mut digest = SnapshotDigest::new();
        digest.add(&chunk);
        let mut out = BytesMut::new();
        Answer::Full(self.terms(offset)).encode(&mut out);
        replication::push_snapshot_begin(&mut out, offset);
        replication::push_snapshot_chunk(&mut out, &chunk);
        replication::push_snapshot_end(&mut out, offset, &digest.totals());
        let (mut socket, _) = self.accept(shard);
        socket.write_all(&out).expect("connected");
        socket
    }

    fn serve_until(&self, store: &Store, expected: &str) {
        let sockets = [self.stream(0), self.stream(1)];
        await_values(store, expected);
        assert!(store.wait_for_sync(LIMIT));
        sockets.into_iter().for_each(close);
    }
}

/// Returns once the replica has closed its side too: it has then processed all that was sent.
fn close(mut socket: TcpStream) {
    // The replica may have closed first.
    let _ = socket.shutdown(Shutdown::Write);
    let _ = socket.read_to_end(&mut Vec::new());
}

/// The values of `a`, `b`, `c` and `d`, read at once.
fn values(store: &Store) -> String {
    let values = store.mget(&[b"a", b"b", b"c", b"d"]).expect("a read");
    let text = |value: Option<Vec<u8>>| String::from_utf8(value.unwrap_or(b"-".to_vec()));
    let texts: Result<Vec<_>, _> = values.into_iter().map(text).collect();
    texts.expect("text").join(" ")
}

fn await_values(store: &Store, expected: &str) {
    let began = Instant::now();
    while values(store) != expected {
        assert!(began.elapsed() < LIMIT, "{}", values(store));
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_part_waits_for_the_others_across_a_reconnect() {
    let (mut primary, store) = Primary::synced();
    primary.commit([&["SET b 2"], &["SET a 2"]]);
    for shard in [0, 1] {
        close(primary.stream(shard));
        assert_eq!(values(&store), "1 1 - -");
    }
    primary.serve_until(&store, "2 2 - -");
}

#[test]
fn a_snapshot_of_one_shard_waits_for_the_other_shard() {
    let (mut primary, store) = Primary::synced();
    primary.commit([&["DEL b", "SET c 2"], &["SET a 2"]]);
    close(primary.snapshot(0, &["SET c 2"]));
    assert_eq!(values(&store), "1 1 - -");
    primary.commit([&["APPEND c 3"], &["APPEND a 3"]]);
    close(primary.stream(0));
    assert_eq!(values(&store), "1 1 - -");
    primary.serve_until(&store, "23 - 23 -");
}

#[test]
fn snapshots_of_another_history_replace_all_shards_at_once() {
    let (mut primary, store) = Primary::synced();
    primary.history = HistoryId(8);
    close(primary.snapshot(1, &["SET d 2"]));
    assert_eq!(values(&store), "1 1 - -");
    close(primary.snapshot(0, &["SET c 2"]));
    assert_eq!(values(&store), "- - 2 2");
}

#[test]
fn more_parts_than_a_stream_holds_stay_invisible() {
    let cases: [([&[&str]; 2], &str); 3] = [
        ([&["APPEND b 2"], &["APPEND a 2"]], "12 12 x x"),
        ([&["DEL b"], &["DEL a"]], "- - x x"),
        ([&["FLUSHALL"], &["FLUSHALL"]], "- - x x"),
    ];
    for (first, expected) in cases {
        let (mut primary, store) = Primary::synced();
        primary.commit(first);
        for _ in 0..2 * MAX_HELD_PARTS {
            primary.commit([&["SET c x"], &["SET d x"]]);
        }
        close(primary.stream(0));
        assert_eq!(values(&store), "1 1 - -");
        assert_eq!(store.info().replica.unwrap().applied_offset, 2);
        primary.serve_until(&store, expected);
    }
}

#[test]
fn a_transaction_with_an_unknown_command_is_not_applied() {
    let (mut primary, store) = Primary::synced();
    primary.commit([&["SET b 2"], &["NEWER a 2"]]);
    let (first, mut second) = (primary.stream(0), primary.stream(1));
    // The replica gives up this connection.
    let _ = second.read_to_end(&mut Vec::new());
    close(first);
    assert_eq!(values(&store), "1 1 - -");
    let info = store.info().replica.unwrap();
    assert!(!info.is_synced, "{info:?}");
    close(primary.snapshot(1, &["SET a 2"]));
    assert_eq!(values(&store), "2 2 - -");
}

#[test]
fn another_shard_count_replaces_all_keys() {
    let (mut primary, store) = Primary::synced();
    (primary.shards, primary.history) = (1, HistoryId(8));
    // The first attempt tells the replica the count.
    for _ in 0..2 {
        close(primary.snapshot(0, &["SET c 2"]));
        let values = values(&store);
        assert!(values == "1 1 - -" || values == "- - 2 -", "{values}");
    }
    assert_eq!(values(&store), "- - 2 -");
    assert_eq!(store.info().replica.unwrap().streams, 1);
}
