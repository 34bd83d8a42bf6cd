//! Reads the names of all keys of a server, and measures a sample of them with commands that do not count as a use.
//!
//! Neither `RANDOMKEY` nor the first pages of `SCAN` give a fair sample, and neither would meet a huge key with a name of its own.

use super::estimate::Class;
use super::prefixes::{Pattern, Tree};
use super::report::{Key, Part};
use super::savings::{Candidate, Candidates};
use super::segments::printable;
use super::{Analyze, overhead, sizing, values};
use crate::client::{Server, is_redirection, is_unknown_command, text};
use crate::endpoint::Endpoint;
use crate::info::Info;
use bytes::Bytes;
use kevy_proto::resp::Reply;
use kevy_proto::rng::Rng;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::time::{Duration, Instant};

/// The most keys, and about the most bytes of names, that one `SCAN` asks for.
const PAGE_KEYS: usize = 500;
const PAGE_BYTES: usize = 128 * 1024;
/// Redis estimates the size of a large collection from this many elements. All of them would block it.
const SAMPLED_ELEMENTS: &[u8] = b"64";
/// How much of a key's name is shown.
const NAME_BYTES: usize = 200;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

const ESTIMATES_COLLECTIONS: &str = "This server estimates the size of a large collection from 64 of its elements, which ± does not cover.";
const LACKS_USAGE: &str = "This server refuses MEMORY USAGE, so the sizes are rough estimates from the length of each value and some of its elements.";
const IS_ONE_NODE: &str =
    "This server is one node of a cluster, and the report covers only its own keys.";
const WOULD_TOUCH: &str = "Compression was not tried, because this server refuses CLIENT NO-TOUCH and would count the reads as uses. \
    --touch reads a sample of values anyway.";
const HAS_TOUCHED: &str =
    "This server refuses CLIENT NO-TOUCH, so it has counted the values that were tried as used.";

/// What a server has told.
pub(super) struct Findings {
    pub(super) server: String,
    pub(super) product: String,
    pub(super) used_memory_bytes: u64,
    /// The memory that is in no key.
    pub(super) overhead: Vec<Part>,
    pub(super) tree: Tree,
    pub(super) measured_keys: u64,
    /// The largest first.
    pub(super) largest_keys: Vec<Key>,
    /// `None` if values were not to be read.
    pub(super) tried_values: Option<usize>,
    pub(super) notes: Vec<String>,
}

struct Survey {
    server: Server,
    /// Whether the server has `MEMORY USAGE`.
    has_usage: bool,
    /// The least probability with which a key is measured.
    rate: f64,
    rng: Rng,
    tree: Tree,
    candidates: Candidates,
    largest: BinaryHeap<Reverse<Key>>,
    most_largest: usize,
    expected_keys: u64,
    scanned_keys: u64,
    measured_keys: u64,
    told_at: Instant,
}

/// A key that is to be measured.
struct Chosen {
    key: Bytes,
    pattern: Pattern,
    probability: f64,
}

pub(super) fn run(options: &Analyze) -> io::Result<Findings> {
    let (mut server, info) = connect(options)?;
    let has_usage = !is_unknown_command(&server.ask(&[b"MEMORY", b"USAGE", b""])?);
    let overhead = overhead::parts(&mut server, &info)?;
    let databases = info.rows("db");
    let expected_keys: f64 = databases.values().filter_map(|of| of.number("keys")).sum();
    let mut survey = Survey {
        server,
        has_usage,
        rate: if options.all {
            1.0
        } else {
            options.samples as f64 / expected_keys.max(1.0)
        },
        rng: Rng::from_seed(0),
        tree: Tree::default(),
        candidates: Candidates::default(),
        largest: BinaryHeap::new(),
        most_largest: options.top.into(),
        expected_keys: expected_keys as u64,
        scanned_keys: 0,
        measured_keys: 0,
        told_at: Instant::now(),
    };
    for database in databases.into_keys() {
        survey.scan(database)?;
    }
    let (mut server, mut tree) = (survey.server, survey.tree);
    let reads_values = server.has_no_touch || options.touch;
    let tried_values = reads_values
        .then(|| values::try_compression(&mut server, survey.candidates, &mut tree))
        .transpose()?;
    let is_kevy = info.text("kevy_version").is_some();
    let notes = [
        (ESTIMATES_COLLECTIONS, !is_kevy && has_usage),
        (LACKS_USAGE, !has_usage),
        (IS_ONE_NODE, !is_kevy && info.is_set("cluster_enabled")),
        (WOULD_TOUCH, !reads_values),
        (HAS_TOUCHED, reads_values && !server.has_no_touch),
    ];
    let notes = notes.iter().filter(|(_, applies)| *applies);
    let largest = survey.largest.into_sorted_vec().into_iter();
    Ok(Findings {
        server: printable(server.to_string().as_bytes()),
        product: product(&info),
        used_memory_bytes: info.number("used_memory").unwrap_or(0.0) as u64,
        overhead,
        tree,
        measured_keys: survey.measured_keys,
        largest_keys: largest.map(|Reverse(key)| key).collect(),
        tried_values,
        notes: notes.map(|(note, _)| (*note).into()).collect(),
    })
}

/// Connects to a port that answers for all keys of the server.
fn connect(options: &Analyze) -> io::Result<(Server, Info)> {
    let open = |endpoint: &Endpoint| Server::open(endpoint, options.user.as_deref());
    let mut server = open(&options.server)?;
    let info = server.info()?;
    if info.text("redis_mode").or(info.text("server_mode")) == Some("sentinel") {
        return Err(server.fault("it is a Sentinel, which has no keys. Name a data port"));
    }
    if !info.is_set("cluster_enabled") {
        return Ok((server, info));
    }
    if info.text("kevy_version").is_none() {
        server.read_all_of_node()?;
        return Ok((server, info));
    }
    let client = text(&server.call(&[b"CLIENT", b"INFO"])?);
    let client = Info::of_words(&String::from_utf8_lossy(&client));
    let own = client.text("laddr").and_then(|of| of.rsplit_once(':'));
    let own = own.and_then(|(_, port)| port.parse::<u16>().ok());
    let main = info.number("tcp_port").map(|port| port as u16);
    match (options.server.port(), own.zip(main)) {
        (Some(named), Some((own, main))) if own != main && named == own => {
            Ok((open(&options.server.with_port(main))?, info))
        }
        // Behind a port mapping, the outer number of the main port is unknown.
        (Some(_), Some((own, main))) if own != main => Err(server.fault(format!(
            "it is the port of one shard. Name the port that leads to the main port, {main}"
        ))),
        _ => Ok((server, info)),
    }
}

fn product(info: &Info) -> String {
    let known = [
        ("kevy", "kevy_version"),
        ("Valkey", "valkey_version"),
        ("Redis", "redis_version"),
    ];
    let mut versions = known
        .iter()
        .filter_map(|(name, field)| Some((name, info.text(field)?)));
    versions
        .next()
        .map_or("The server".into(), |(name, version)| {
            format!("{name} {}", printable(version.as_bytes()))
        })
}

impl Survey {
    fn scan(&mut self, database: u32) -> io::Result<()> {
        self.server.select(database)?;
        let (mut cursor, mut count) = (Some(0), 1);
        while let Some(at) = cursor {
            let (next, keys) = self.server.scan(at, count)?;
            let longest = keys.iter().map(Bytes::len).fold(1, usize::max);
            count = (PAGE_BYTES / longest).clamp(1, PAGE_KEYS.min(2 * count));
            cursor = Some(next).filter(|next| *next != 0);
            self.scanned_keys += keys.len() as u64;
            let chosen = keys
                .into_iter()
                .filter_map(|key| self.choose(database, key));
            let chosen = chosen.collect();
            self.measure(database, chosen)?;
            self.tell_progress();
        }
        Ok(())
    }

    /// Counts a key, and draws whether it is measured.
    fn choose(&mut self, database: u32, key: Bytes) -> Option<Chosen> {
        let pattern = self.tree.pattern_of(database, &key);
        let probability = self.tree.keys(pattern).count(self.rate);
        (self.rng.unit_f64() < probability).then_some(Chosen {
            key,
            pattern,
            probability,
        })
    }

    fn measure(&mut self, database: u32, keys: Vec<Chosen>) -> io::Result<()> {
        for Chosen { key, .. } in &keys {
            self.server.send(&[b"TYPE", key]);
            self.server.send(&[b"PTTL", key]);
            if self.has_usage {
                (self.server).send(&[b"MEMORY", b"USAGE", key, b"SAMPLES", SAMPLED_ELEMENTS]);
            }
        }
        self.server.flush()?;
        let mut found = Vec::new();
        for chosen in keys {
            let type_name = printable(&text(&self.read("TYPE")?));
            let left_ms = self.read("PTTL")?;
            let usage = self
                .has_usage
                .then(|| self.read("MEMORY USAGE"))
                .transpose()?;
            match (left_ms, usage.unwrap_or(Reply::Integer(0))) {
                (Reply::Integer(left_ms @ -1..), Reply::Integer(bytes))
                    if !matches!(&*type_name, "" | "none") =>
                {
                    let class = Class {
                        type_name,
                        has_deadline: left_ms >= 0,
                    };
                    found.push((chosen, class, bytes.unsigned_abs()));
                }
                _ => self.tree.keys(chosen.pattern).discount(),
            }
        }
        if !self.has_usage {
            let keys: Vec<_> = found
                .iter()
                .map(|(chosen, class, _)| (&chosen.key[..], &*class.type_name))
                .collect();
            let sizes = sizing::estimate(&mut self.server, &keys)?;
            found
                .iter_mut()
                .zip(sizes)
                .for_each(|(key, bytes)| key.2 = bytes);
        }
        for (chosen, class, bytes) in found {
            self.record(database, &chosen, class, bytes);
        }
        Ok(())
    }

    /// Reads a reply. It is null for a key that has moved to another node of a cluster.
    fn read(&mut self, command: &str) -> io::Result<Reply> {
        match self.server.read()? {
            reply if is_redirection(&reply) => Ok(Reply::Null),
            reply => self.server.success(command, reply),
        }
    }

    fn record(&mut self, database: u32, chosen: &Chosen, class: Class, bytes: u64) {
        self.measured_keys += 1;
        let smallest = self.largest.peek().map_or(0, |Reverse(key)| key.bytes);
        if self.largest.len() < self.most_largest || bytes > smallest {
            let more = if chosen.key.len() > NAME_BYTES {
                "..."
            } else {
                ""
            };
            self.largest.push(Reverse(Key {
                bytes,
                database,
                name: printable(&chosen.key[..chosen.key.len().min(NAME_BYTES)]) + more,
                type_name: class.type_name.clone(),
                has_deadline: class.has_deadline,
            }));
            if self.largest.len() > self.most_largest {
                self.largest.pop();
            }
        }
        if let Some(kind) = values::kind_of(&class.type_name, bytes) {
            let candidate = Candidate {
                database,
                // The copy does not keep the whole reply of `SCAN` alive.
                key: chosen.key.to_vec(),
                kind,
                has_deadline: class.has_deadline,
                bytes,
                represented_bytes: bytes as f64 / chosen.probability,
                pattern: chosen.pattern,
            };
            self.tree.saving(chosen.pattern).count(&candidate);
            self.candidates.offer(candidate, &mut self.rng);
        }
        self.tree
            .keys(chosen.pattern)
            .add(class, bytes, chosen.probability);
    }

    fn tell_progress(&mut self) {
        if self.told_at.elapsed() >= PROGRESS_INTERVAL {
            self.told_at = Instant::now();
            let percent = (100 * self.scanned_keys / self.expected_keys.max(1)).min(100);
            eprintln!("analyzing: {percent} %, {} keys", self.scanned_keys);
        }
    }
}
