//! Tests of a replica against a fake primary. No read may see part of a transaction.

use bytes::BytesMut;
use kevy_embedded::{Config, KevyError, Store};
use kevy_log::SnapshotFrames;
use kevy_proto::log;
use kevy_proto::replication::{
    self, Answer, Echo, Epoch, Handshake, History, HistoryId, PeerRequest, SnapshotDigest, Terms,
};
use kevy_proto::resp::{Decoded, Decoder, RequestBuffer};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_mins(1);

struct Primary {
    listener: TcpListener,
    log: Vec<BytesMut>,
    /// How many bytes to omit from the end of each response, to simulate a broken connection.
    lost_bytes: usize,
    shards: u16,
    history: HistoryId,
}

fn requests(lines: &[&str]) -> Vec<RequestBuffer> {
    let request = |line: &&str| RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    lines.iter().map(request).collect()
}

impl Primary {
    fn start() -> (Self, Store) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        // The first shard owns `b` and `c`, the second `a` and `d`.
        let config = Config::default()
            .with_shards(2)
            .with_replica_upstream(&format!("127.0.0.1:{port}"))
            .with_replica_reconnect(Duration::from_millis(1), Duration::from_millis(5));
        let primary = Self {
            listener,
            log: Vec::new(),
            lost_bytes: 0,
            shards: 1,
            history: HistoryId(7),
        };
        (primary, Store::open(config).expect("an address"))
    }

    /// Like `start`, but also replicates `a = 1` and `b = 1`, and then closes the connection.
    fn synced() -> (Self, Store) {
        let (mut primary, store) = Self::start();
        primary.commit(&["SET b 1", "SET a 1"]);
        primary.serve_until(&store, "1 1 - -");
        (primary, store)
    }

    fn commit(&mut self, lines: &[&str]) {
        let (mut entry, requests) = (BytesMut::new(), requests(lines));
        log::push_effects(&mut entry, requests.iter().map(RequestBuffer::args));
        self.log.push(entry);
    }

    fn accept(&self) -> (TcpStream, Handshake) {
        let (mut socket, _) = self.listener.accept().expect("the replica");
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

    /// Accepts a connection, and sends the entries after the replica's offset.
    fn stream(&self) -> TcpStream {
        let (mut socket, Handshake { from, .. }) = self.accept();
        let mut out = BytesMut::new();
        Answer::Continue(self.terms(from)).encode(&mut out);
        let last = Some(self.log.len() as u64);
        Echo { token: 0, last }.encode(&mut out);
        for (offset, entry) in (1..).zip(&self.log).skip(from as usize) {
            replication::push_entry(&mut out, offset, Epoch(0), entry);
        }
        if self.lost_bytes == 0 {
            replication::push_ping(&mut out, Epoch(0), self.log.len() as u64 + 1);
        }
        socket
            .write_all(&out[..out.len() - self.lost_bytes])
            .expect("connected");
        socket
    }

    /// Accepts a connection, and sends a snapshot that consists of the commands in `lines`.
    fn snapshot(&self, lines: &[&str]) -> TcpStream {
        let offset = self.log.len() as u64;
        let mut frames = SnapshotFrames::default();
        log::push_snapshot_begin(frames.entries(), &[]);
        let requests = requests(lines);
        log::push_effects(frames.entries(), requests.iter().map(RequestBuffer::args));
        log::push_snapshot_end(frames.entries(), lines.len() as u64);
        let chunk = frames.seal(0).concat();
        let mut digest = SnapshotDigest::new();
        digest.add(&chunk);
        let mut out = BytesMut::new();
        Answer::Full(self.terms(offset)).encode(&mut out);
        replication::push_snapshot_begin(&mut out, offset);
        replication::push_snapshot_chunk(&mut out, &chunk);
        replication::push_snapshot_end(&mut out, offset, &digest.totals());
        let (mut socket, _) = self.accept();
        socket
            .write_all(&out[..out.len() - self.lost_bytes])
            .expect("connected");
        socket
    }

    fn serve_until(&self, store: &Store, expected: &str) {
        let socket = self.stream();
        assert!(store.wait_for_sync(LIMIT));
        await_values(store, expected);
        close(socket);
    }
}

/// Closes the connection, and waits for the replica to close its side. By then it has processed everything that was sent.
fn close(mut socket: TcpStream) {
    // The replica may have closed first.
    let _ = socket.shutdown(Shutdown::Write);
    let _ = socket.read_to_end(&mut Vec::new());
}

/// Reads `a`, `b`, `c` and `d` atomically. A missing key is shown as `-`.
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
fn a_truncated_entry_is_applied_only_after_it_is_resent_in_full() {
    let (mut primary, store) = Primary::synced();
    primary.commit(&["APPEND b 2", "APPEND a 2"]);
    primary.lost_bytes = 5;
    close(primary.stream());
    assert_eq!(values(&store), "1 1 - -");
    assert_eq!(store.info().replica.unwrap().applied_offset, 1);
    primary.lost_bytes = 0;
    primary.serve_until(&store, "12 12 - -");
}

#[test]
fn reads_fail_until_the_first_sync_has_every_entry_of_the_primary() {
    let (mut primary, store) = Primary::start();
    primary.commit(&["SET a 1"]);
    primary.commit(&["SET b 1"]);
    primary.lost_bytes = 1;
    close(primary.stream());
    assert_eq!(store.info().replica.unwrap().applied_offset, 1);
    assert!(matches!(store.get(b"b"), Err(KevyError::Unavailable(_))));
    primary.lost_bytes = 0;
    primary.serve_until(&store, "1 1 - -");
}

#[test]
fn a_snapshot_replaces_all_shards_at_once_when_it_is_complete() {
    let (mut primary, store) = Primary::synced();
    (primary.history, primary.lost_bytes) = (HistoryId(8), 5);
    close(primary.snapshot(&["SET c 2", "SET d 2"]));
    assert_eq!(values(&store), "1 1 - -");
    primary.lost_bytes = 0;
    // The first snapshot has fewer keys than it declares, and the second has an unknown command.
    for unusable in [["SET c 2", "SET c 3"], ["SET c 2", "NEWER d 2"]] {
        close(primary.snapshot(&unusable));
        assert_eq!(values(&store), "1 1 - -");
    }
    close(primary.snapshot(&["SET c 2", "SET d 2"]));
    assert_eq!(values(&store), "- - 2 2");
    primary.commit(&["APPEND c 3"]);
    primary.serve_until(&store, "- - 23 2");
}

#[test]
fn the_commands_of_a_multi_shard_entry_are_applied_in_order() {
    let cases: [(&[&str], &str); 4] = [
        (&["APPEND a 2", "RENAME a c", "APPEND c 3"], "- 1 123 -"),
        (&["DERIVE d COPY b d"], "1 1 - 1"),
        (&["SET c 2", "FLUSHALL", "SET d 2"], "- - - 2"),
        (&["@1 SET c 2", "FUNCTION FLUSH", "SWAPDB 0 1"], "- - 2 -"),
    ];
    for (entry, expected) in cases {
        let (mut primary, store) = Primary::synced();
        primary.commit(entry);
        primary.serve_until(&store, expected);
    }
}

#[test]
fn replication_stops_at_a_transaction_with_an_unknown_command() {
    let (mut primary, store) = Primary::synced();
    primary.commit(&["SET b 2", "NEWER a 2"]);
    primary.commit(&["SET c 3"]);
    // Wait for the replica to close the connection because of the unknown command.
    let _ = primary.stream().read_to_end(&mut Vec::new());
    assert_eq!(values(&store), "1 1 - -");
    let info = store.info().replica.unwrap();
    assert!(!info.is_synced, "{info:?}");
    close(primary.snapshot(&["SET a 2", "SET b 2", "SET c 3"]));
    assert_eq!(values(&store), "2 2 3 -");
}

#[test]
fn a_primary_with_a_stream_for_each_shard_is_refused() {
    let (mut primary, store) = Primary::synced();
    (primary.shards, primary.history) = (2, HistoryId(8));
    let _ = primary.snapshot(&["SET c 2"]).read_to_end(&mut Vec::new());
    assert_eq!(values(&store), "1 1 - -");
    let error = store.info().replica.unwrap().last_error.unwrap();
    assert!(error.contains("upgrade through 0.2.1"), "{error}");
}
