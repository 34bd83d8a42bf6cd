//! A real one-shard node as a pure function: from a snapshot and a command to the next snapshot and what was sent.
//!
//! A [`Shard`] cannot be cloned, so the search backtracks by restoring snapshots with ordinary commands.

use crate::reply::{Reply, Request, elements, request};
use crate::turmoil_host::NodeClock;
use bytes::BytesMut;
use kevy_config::Settings;
use kevy_node::host::{ConnectionKind, Peer, Slot};
use kevy_node::replication::ReplicationConfig;
use kevy_node::{Process, Shard, ShardConfig, Tuning};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{ReplyDecoder, encode_request};
use kevy_proto::time::{Now, UnixMillis};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const KEYSPACE_CHANNEL: &str = "__keyspace@0__:";

/// Equal snapshots have equal ids. The default is the empty one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SnapshotId(usize);

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Snapshot {
    /// For each key, the request that creates it.
    keys: BTreeMap<Vec<u8>, Rc<Request>>,
    /// Connection, whether it is a pattern, and name.
    subscriptions: BTreeSet<(usize, bool, Vec<u8>)>,
}

/// What a command did.
pub(super) struct Effect {
    pub(super) snapshot: SnapshotId,
    /// Replies and messages, each with its connection.
    pub(super) frames: Vec<(usize, Reply)>,
    /// Keys in the order of their first write.
    pub(super) written: Vec<Vec<u8>>,
}

pub(super) struct Reference {
    shard: Shard,
    /// The connection that reads and restores keys.
    admin: usize,
    /// The connection that learns from keyspace notifications what was written.
    observer: usize,
    loaded: Rc<Snapshot>,
    snapshots: Vec<Rc<Snapshot>>,
    ids: BTreeMap<Rc<Snapshot>, SnapshotId>,
}

impl Reference {
    /// An empty node with one connection for each element of `is_resp3`.
    pub(super) fn new(is_resp3: &[bool]) -> Self {
        let (admin, observer) = (is_resp3.len(), is_resp3.len() + 1);
        let mut reference = Self {
            shard: one_shard(observer + 1),
            admin,
            observer,
            loaded: Rc::default(),
            snapshots: Vec::new(),
            ids: BTreeMap::new(),
        };
        reference.intern(Snapshot::default());
        reference.send(
            admin,
            &request(["CONFIG", "SET", "notify-keyspace-events", "KA"]),
        );
        reference.send(
            observer,
            &request(["PSUBSCRIBE", &format!("{KEYSPACE_CHANNEL}*")]),
        );
        for connection in (0..admin).filter(|index| is_resp3[*index]) {
            reference.send(connection, &request(["HELLO", "3"]));
        }
        reference
    }

    pub(super) fn exists(&self, snapshot: SnapshotId, key: &[u8]) -> bool {
        self.snapshots[snapshot.0].keys.contains_key(key)
    }

    /// Runs one command that does not block, or `MULTI` to `EXEC`, of which only the frames of `EXEC` count. At all other times
    /// than that of a timed command, the clock is before every deadline.
    pub(super) fn run(
        &mut self,
        (from, unix_millis): (SnapshotId, Option<i64>),
        connection: usize,
        requests: &[Request],
    ) -> Effect {
        self.restore(from);
        self.set_time(unix_millis);
        let mut next = Snapshot::clone(&self.loaded);
        let mut frames = Vec::new();
        for request in requests {
            frames = self.send(connection, request);
            next.note_subscription(connection, request);
        }
        let mut written = Vec::new();
        for (_, notification) in frames.extract_if(.., |(to, _)| *to == self.observer) {
            let key = strings(&notification)[2][KEYSPACE_CHANNEL.len()..].to_vec();
            if !written.contains(&key) {
                written.push(key);
            }
        }
        self.set_time(None);
        for key in &written {
            match self.dump(key) {
                Some(creation) => next.keys.insert(key.clone(), Rc::new(creation)),
                None => next.keys.remove(key),
            };
        }
        let snapshot = self.intern(next);
        self.loaded = Rc::clone(&self.snapshots[snapshot.0]);
        Effect {
            snapshot,
            frames,
            written,
        }
    }

    fn set_time(&mut self, unix_millis: Option<i64>) {
        self.shard.set_time(Now {
            unix: UnixMillis(unix_millis.unwrap_or(1)),
            ..start()
        });
    }

    fn intern(&mut self, snapshot: Snapshot) -> SnapshotId {
        *self.ids.entry(Rc::new(snapshot)).or_insert_with_key(|new| {
            self.snapshots.push(Rc::clone(new));
            SnapshotId(self.snapshots.len() - 1)
        })
    }

    fn restore(&mut self, id: SnapshotId) {
        let new = Rc::clone(&self.snapshots[id.0]);
        let old = std::mem::replace(&mut self.loaded, Rc::clone(&new));
        for (key, _) in old.keys_unlike(&new) {
            self.send(self.admin, &request([b"DEL", &key[..]]));
        }
        for (_, creation) in new.keys_unlike(&old) {
            self.send(self.admin, creation);
        }
        for (has, lacks, verb) in [(&old, &new, "UNSUBSCRIBE"), (&new, &old, "SUBSCRIBE")] {
            for (connection, is_pattern, name) in has.subscriptions.difference(&lacks.subscriptions)
            {
                let verb = format!("{}{verb}", if *is_pattern { "P" } else { "" });
                self.send(*connection, &request([verb.as_bytes(), name]));
            }
        }
    }

    /// The request that creates `key` as it is now.
    fn dump(&mut self, key: &[u8]) -> Option<Request> {
        let Reply::Integer(deadline) = self.send(self.admin, &request([b"PEXPIRETIME", key]))[0].1
        else {
            panic!("PEXPIRETIME gives an integer")
        };
        let deadline = deadline.max(0);
        let mut ask = |args: &[&[u8]]| strings(&self.send(self.admin, &request(args))[0].1);
        let (verb, values) = match ask(&[b"TYPE", key])[0].as_slice() {
            b"none" => return None,
            b"string" if deadline == 0 => ("SET", ask(&[b"GET", key])),
            b"list" => ("RPUSH", ask(&[b"LRANGE", key, b"0", b"-1"])),
            b"set" => ("SADD", ask(&[b"SORT", key, b"ALPHA"])),
            b"string" | b"hash" | b"stream" | b"ReJSON-RL" | b"MBbloom--" => {
                let (deadline, payload) = (request([deadline.to_string()]), ask(&[b"DUMP", key]));
                ("RESTORE", [deadline, payload, request(["ABSTTL"])].concat())
            }
            other => panic!("snapshots hold no {}", other.escape_ascii()),
        };
        Some([request([verb.as_bytes(), key]), values].concat())
    }

    /// Hands in a request and collects the output of all connections.
    fn send(&mut self, connection: usize, request: &Request) -> Vec<(usize, Reply)> {
        let mut bytes = BytesMut::with_capacity(128);
        encode_request(request.iter().map(Vec::as_slice), &mut bytes);
        self.shard.handle_bytes(Slot(connection as u32), &bytes);
        let mut frames = Vec::new();
        while let Some(slot) = self.shard.poll_output() {
            let mut output = self.shard.output(slot);
            let count = output.len();
            while let Ok(Some((frame, length))) = ReplyDecoder::new().decode(output) {
                frames.push((slot.index(), frame));
                output = &output[length..];
            }
            self.shard.handle_sent(slot, count);
        }
        self.shard.end_turn();
        let is_answered = frames.iter().any(|(to, _)| *to == connection);
        assert!(is_answered, "the reference did not answer {bytes:?}");
        frames
    }
}

impl Snapshot {
    fn keys_unlike(&self, other: &Self) -> impl Iterator<Item = (&Vec<u8>, &Rc<Request>)> {
        self.keys
            .iter()
            .filter(|(key, creation)| other.keys.get(*key) != Some(creation))
    }

    fn note_subscription(&mut self, connection: usize, request: &Request) {
        let entry = || (connection, request[0][0] == b'P', request[1].clone());
        match request[0].as_slice() {
            b"SUBSCRIBE" | b"PSUBSCRIBE" => self.subscriptions.insert(entry()),
            b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" => self.subscriptions.remove(&entry()),
            _ => false,
        };
    }
}

fn start() -> Now {
    Now {
        unix: UnixMillis(1),
        ..NodeClock::new(0, 0).at(Duration::ZERO)
    }
}

fn one_shard(connections: usize) -> Shard {
    let mut settings = Settings::default();
    settings.server.threads = 1;
    settings.persistence.aof = false;
    let config = ShardConfig {
        id: ShardId(0),
        settings: Arc::new(settings),
        seed: 0,
        process: Process::default(),
        now: start(),
        journal: None,
        replication: ReplicationConfig::default(),
        election: None,
        scopes: None,
        tuning: Tuning::default(),
    };
    let mut shard = Shard::create(config, &kevy_node::GroupMemory::default());
    for index in 0..connections {
        let peer = Peer {
            door: ConnectionKind::Main,
            address: String::new(),
            local_address: String::new(),
            local_ip: None,
            connected_total: index + 1,
        };
        shard.handle_connected(Slot(index as u32), peer);
    }
    shard
}

/// A string, or the strings of an array.
fn strings(reply: &Reply) -> Vec<Vec<u8>> {
    let replies = elements(reply).unwrap_or(std::slice::from_ref(reply));
    request(replies.iter().filter_map(Reply::as_bytes))
}
