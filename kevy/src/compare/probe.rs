//! Compares one key by *probes*: requests that both servers must answer identically. Each covers a bounded part of the value, and the
//! first server's reply determines the next.

use crate::client::{self, Server, field, is_redirection, is_unknown_command, items, text};
use crate::endpoint::unexpected;
use bytes::{Bytes, BytesMut};
use kevy_engine::rdb::payload::canonical_module_value;
use kevy_engine::{double, hyperloglog};
use kevy_proto::resp::Reply;
use std::hash::{DefaultHasher, Hasher};
use std::io;
use std::ops::Range;
use std::time::Duration;

/// The maximum number of elements that one request reads.
pub(super) const ELEMENTS: usize = 256;
/// The maximum number of bytes that one `GETRANGE` reads. A `HyperLogLog` fits in one request.
pub(super) const STRING_BYTES: usize = 64 * 1024;
/// The `SAMPLES` argument of `MEMORY USAGE`. It is large enough to cover all elements or nodes of a small value.
const SAMPLES: usize = 4096;
/// Error replies which mean that a key was changed or deleted between two requests. They cause a recheck of the key, whereas
/// other errors end the comparison.
const CHANGED: [&str; 4] = ["WRONGTYPE", "NOGROUP", "ERR no such key", "ERR not found"];
/// The fields of `BF.INFO` that do not depend on the server.
const FILTER_COUNTS: &[&str] = &["Capacity", "Number of items inserted", "Expansion rate"];

/// A read request about one key, used to compare it between the two servers.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    Type,
    /// Checks whether a key of the second server exists on the first, whose scan has then already compared it.
    Origin,
    /// The value's size in bytes (for `Count`, in elements). Neither is compared; they only determine the page size.
    Size(Shape),
    Count(Shape),
    Deadline,
    /// Reads the relative TTL, for servers before Redis 7.0, which lack `PEXPIRETIME`.
    TimeToLive,
    Cardinality,
    Dump,
    FilterCounts,
    /// Reads the next chunk of a Bloom filter with `BF.SCANDUMP`, from this iterator value.
    FilterChunk(i64),
    /// A part of the value, from this offset or rank on.
    String(usize),
    List(usize),
    SortedSet(usize),
    /// The next page of `HSCAN` or `SSCAN`, which is sent only to the server `side`.
    Scan {
        side: usize,
        is_hash: bool,
        cursor: u64,
    },
    Members(Vec<Bytes>),
    /// Tests one member, where `SMISMEMBER` is missing (before Redis 6.2).
    Member(Bytes),
    Fields(Vec<Bytes>),
    FieldDeadlines(Vec<Bytes>),
    StreamCounters,
    /// The entries of a stream, from this id on.
    Entries(String),
    Groups,
    /// The pending entries of this group, from this id on.
    Pending(Bytes, String),
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    String,
    List,
    SortedSet,
    Set,
    Hash,
    Stream,
    Filter,
    /// A type that is compared by its `DUMP` payload, such as a JSON document.
    Other,
}

/// How a key differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    what: &'static str,
    /// The index of the server that has the key, if only one does.
    pub(super) only_on: Option<usize>,
    /// A hash of both servers' replies. If it differs at the next check, the key is still being written.
    digest: u64,
}

impl Mismatch {
    pub(super) fn describe(&self, servers: &[Server; 2]) -> String {
        match self.only_on {
            Some(side) => format!("only on {}", servers[side]),
            None => format!("{} not the same", self.what),
        }
    }
}

impl Probe {
    /// The indexes of the servers to which this request is sent.
    pub(super) fn servers(&self) -> Range<usize> {
        if let Self::Scan { side, .. } = self {
            *side..side + 1
        } else if matches!(self, Self::Origin) {
            0..1
        } else {
            0..2
        }
    }

    /// Whether this request reads one page of a collection's elements.
    pub(super) fn is_paged(&self) -> bool {
        matches!(
            self,
            Self::List(_)
                | Self::SortedSet(_)
                | Self::Scan { .. }
                | Self::Entries(_)
                | Self::Pending(..)
        )
    }

    pub(super) fn returns_elements(&self) -> bool {
        self.is_paged()
            || matches!(
                self,
                Self::Fields(_)
                    | Self::StreamCounters
                    | Self::Groups
                    | Self::Dump
                    | Self::FilterChunk(_)
            )
    }

    /// Replaces this probe with equivalent ones if either server is too old for its command.
    pub(super) fn suited_to(self, servers: &[Server; 2]) -> Vec<Self> {
        if matches!(self, Self::Deadline) && !servers.iter().all(|server| server.has_pexpiretime) {
            vec![Self::TimeToLive]
        } else if let Self::Members(names) = &self
            && !servers.iter().all(|server| server.has_smismember)
        {
            names.iter().cloned().map(Self::Member).collect()
        } else {
            vec![self]
        }
    }

    /// Builds the probe's command. `page` is the number of elements to request if the probe [is paged](Self::is_paged).
    pub(super) fn request(&self, key: &Bytes, page: usize) -> Vec<Bytes> {
        let range = |from: usize, count: usize| format!("{from} {}", from + count - 1);
        let (command, words, names): (&str, String, &[Bytes]) = match self {
            Self::Type => ("TYPE", String::new(), &[]),
            Self::Origin => ("EXISTS", String::new(), &[]),
            Self::Deadline => ("PEXPIRETIME", String::new(), &[]),
            Self::TimeToLive => ("PTTL", String::new(), &[]),
            Self::Size(Shape::String) => ("STRLEN", String::new(), &[]),
            Self::Size(_) => ("MEMORY USAGE", format!("SAMPLES {SAMPLES}"), &[]),
            Self::Count(shape) => (shape.length_command(), String::new(), &[]),
            Self::Cardinality => ("SCARD", String::new(), &[]),
            Self::FilterCounts => ("BF.INFO", String::new(), &[]),
            Self::FilterChunk(from) => ("BF.SCANDUMP", from.to_string(), &[]),
            Self::Dump => ("DUMP", String::new(), &[]),
            Self::Member(name) => ("SISMEMBER", String::new(), std::slice::from_ref(name)),
            Self::String(from) => ("GETRANGE", range(*from, STRING_BYTES), &[]),
            Self::List(from) => ("LRANGE", range(*from, page), &[]),
            Self::SortedSet(from) => ("ZRANGE", range(*from, page) + " WITHSCORES", &[]),
            Self::Scan {
                is_hash, cursor, ..
            } => (
                if *is_hash { "HSCAN" } else { "SSCAN" },
                format!("{cursor} COUNT {page}"),
                &[],
            ),
            Self::Members(names) => ("SMISMEMBER", String::new(), names),
            Self::Fields(names) => ("HMGET", String::new(), names),
            Self::FieldDeadlines(names) => {
                ("HPEXPIRETIME", format!("FIELDS {}", names.len()), names)
            }
            Self::StreamCounters => ("XINFO STREAM", String::new(), &[]),
            Self::Entries(from) => ("XRANGE", format!("{from} + COUNT {page}"), &[]),
            Self::Groups => ("XINFO GROUPS", String::new(), &[]),
            Self::Pending(_, from) => ("XPENDING", format!("{from} + {page}"), &[]),
        };
        let split = |text: &str| -> Vec<Bytes> {
            text.split_terminator(' ')
                .map(|word| word.to_owned().into())
                .collect()
        };
        let mut request = split(command);
        request.push(key.clone());
        if let Self::Pending(group, _) = self {
            request.push(group.clone());
        }
        request.extend(split(&words).into_iter().chain(names.iter().cloned()));
        request
    }

    /// Reads the reply, and strips details that may legitimately differ between a primary and its replica.
    pub(super) fn read(&self, server: &mut Server) -> io::Result<Reply> {
        let reply = server.read()?;
        let pick = |reply: &Reply, names: &[&str]| {
            Reply::Array(
                names
                    .iter()
                    .map(|name| field(reply, name).clone())
                    .collect(),
            )
        };
        let each = |change: &dyn Fn(usize, &Reply) -> Reply| {
            Reply::Array(
                items(&reply)
                    .iter()
                    .enumerate()
                    .map(|(at, item)| change(at, item))
                    .collect(),
            )
        };
        Ok(match (self, &reply) {
            // A server without `HPEXPIRETIME` has no field TTLs, so substitute the reply for "no TTL" (-1) for each field.
            (Self::FieldDeadlines(names), _) if is_unknown_command(&reply) => {
                Reply::Array(vec![Reply::Integer(-1); names.len()])
            }
            // Tolerate an error reply here, since a server may forbid `MEMORY USAGE`. A value of unknown size is read in pages
            // that start at one element.
            (Self::Size(_), _) => reply,
            // A node of a cluster does not have a key that it redirects. One that has just moved is checked again.
            (Self::Type, _) if is_redirection(&reply) => Reply::Simple("none".into()),
            (Self::Origin, _) if is_redirection(&reply) => Reply::Integer(0),
            _ if is_redirection(&reply) => reply,
            (_, Reply::Error(error))
                if CHANGED
                    .iter()
                    .any(|start| error.starts_with(start.as_bytes())) =>
            {
                reply
            }
            (_, Reply::Error(error)) => return Err(server.fault(unexpected(error))),
            (Self::FieldDeadlines(_), _) => each(&|_, at| {
                if *at == Reply::Integer(-2) {
                    Reply::Integer(-1)
                } else {
                    at.clone()
                }
            }),
            (Self::String(0), Reply::Bulk(bytes)) => registers(bytes).unwrap_or(reply),
            (Self::Dump, Reply::Bulk(bytes)) => canonical(bytes).unwrap_or(reply),
            (Self::FilterCounts, _) => pick(&reply, FILTER_COUNTS),
            (Self::SortedSet(_), _) => each(&|at, item| match double::parse(&text(item)) {
                // Compare scores as numbers, since servers format them differently. Adding 0.0 turns -0.0 into 0.0.
                Some(score) if at % 2 == 1 => Reply::Double(score + 0.0),
                Some(_) | None => item.clone(),
            }),
            (Self::StreamCounters, _) => pick(
                &reply,
                &[
                    "length",
                    "last-generated-id",
                    "entries-added",
                    "max-deleted-entry-id",
                ],
            ),
            (Self::Groups, _) => {
                each(&|_, group| pick(group, &["name", "last-delivered-id", "pending"]))
            }
            // Redis does not replicate redeliveries, so the idle time and the delivery count are ignored.
            (Self::Pending(..), _) => {
                each(&|_, entry| Reply::Array(items(entry).iter().take(2).cloned().collect()))
            }
            _ => reply,
        })
    }

    /// Compares the two servers' replies to this probe. TTLs may differ by up to `slack`.
    pub(super) fn compare(
        &self,
        first: &Reply,
        second: &Reply,
        slack: Duration,
    ) -> Option<Mismatch> {
        let (what, absent) = match self {
            _ if self.agree(first, second, slack) => return None,
            Self::Origin | Self::Size(_) | Self::Count(_) => return None,
            Self::Type => ("the type is", Some(Reply::Simple("none".into()))),
            Self::Deadline | Self::TimeToLive => ("the deadline is", None),
            Self::Cardinality => ("the number of elements is", None),
            Self::String(_) | Self::List(_) | Self::SortedSet(_) | Self::Entries(_) => {
                ("the value is", None)
            }
            Self::Scan { .. }
            | Self::Members(_)
            | Self::Member(_)
            | Self::Fields(_)
            | Self::FilterCounts
            | Self::FilterChunk(_)
            | Self::Dump => ("the value is", None),
            Self::FieldDeadlines(_) => ("the deadlines of its fields are", None),
            Self::StreamCounters => ("the length or the ids of the stream are", None),
            Self::Groups => ("the consumer groups are", None),
            Self::Pending(..) => ("the pending entries are", None),
        };
        let (mut hasher, mut bytes) = (DefaultHasher::new(), BytesMut::new());
        // Leave TTLs out of the digest: they differ at each reading, which would make the key appear to keep changing.
        if !matches!(self, Self::TimeToLive) {
            first.encode(&mut bytes);
            second.encode(&mut bytes);
        }
        hasher.write(&bytes);
        let only_on =
            absent.and_then(|absent| [second, first].iter().position(|reply| **reply == absent));
        Some(Mismatch {
            what,
            only_on,
            digest: hasher.finish(),
        })
    }

    fn agree(&self, first: &Reply, second: &Reply, slack: Duration) -> bool {
        match (self, first, second) {
            (_, Reply::Error(_), _) => false,
            (Self::TimeToLive, Reply::Integer(one @ 0..), Reply::Integer(other @ 0..)) => {
                Duration::from_millis(one.abs_diff(*other)) <= slack
            }
            // Redis 6 lacks some fields of `XINFO STREAM`, so compare only those that both servers report.
            (Self::StreamCounters, Reply::Array(one), Reply::Array(other)) => {
                let mut pairs = one.iter().zip(other);
                pairs.all(|(one, other)| one == other || [one, other].contains(&&Reply::Null))
            }
            _ => first == second,
        }
    }

    /// Returns the follow-up probes, given the first server's `reply` to a request for `page` elements.
    pub(super) fn next(&self, reply: &Reply, page: usize) -> Vec<Self> {
        let all = items(reply);
        let behind_last = || id_behind(all.get(page.checked_sub(1)?)?);
        match self {
            Self::Origin if *reply == Reply::Integer(0) => vec![Self::Type],
            Self::Type => Shape::of_type(&text(reply))
                .map(Self::Size)
                .into_iter()
                .collect(),
            Self::Size(shape) | Self::Count(shape) => shape.probes(),
            Self::Fields(names) => {
                // `HSCAN` may return expired fields, for which `HMGET` then returns nil. Compare the TTLs of the remaining fields
                // only.
                let live = names
                    .iter()
                    .zip(all)
                    .filter(|(_, value)| **value != Reply::Null);
                let live: Vec<Bytes> = live.map(|(name, _)| name.clone()).collect();
                Vec::from_iter((!live.is_empty()).then_some(Self::FieldDeadlines(live)))
            }
            Self::String(from) if text(reply).len() == STRING_BYTES => {
                vec![Self::String(from + STRING_BYTES)]
            }
            Self::FilterChunk(from)
                if let [Reply::Integer(next), _] = all
                    && next > from =>
            {
                vec![Self::FilterChunk(*next)]
            }
            Self::List(from) if all.len() == page => vec![Self::List(from + page)],
            Self::SortedSet(from) if all.len() == 2 * page => {
                vec![Self::SortedSet(from + page)]
            }
            Self::Scan { side, is_hash, .. } => Self::after_scan(*side, *is_hash, reply),
            Self::Entries(_) => behind_last().map(Self::Entries).into_iter().collect(),
            Self::Groups => {
                let names = all.iter().filter_map(|group| items(group).first());
                names
                    .map(|name| Self::Pending(text(name), "-".into()))
                    .collect()
            }
            Self::Pending(group, _) => behind_last()
                .map(|from| Self::Pending(group.clone(), from))
                .into_iter()
                .collect(),
            Self::Origin
            | Self::Deadline
            | Self::TimeToLive
            | Self::Cardinality
            | Self::FilterCounts
            | Self::FilterChunk(_)
            | Self::Dump
            | Self::String(_)
            | Self::List(_)
            | Self::SortedSet(_)
            | Self::Members(_)
            | Self::Member(_)
            | Self::FieldDeadlines(_)
            | Self::StreamCounters => Vec::new(),
        }
    }

    fn after_scan(side: usize, is_hash: bool, reply: &Reply) -> Vec<Self> {
        let (cursor, elements) = client::page(reply).unwrap_or_default();
        let names = elements.iter().step_by(1 + usize::from(is_hash));
        let names: Vec<Bytes> = names
            .map(|name| Bytes::copy_from_slice(&text(name)))
            .collect();
        let mut probes = match (names.is_empty(), is_hash) {
            (true, _) => Vec::new(),
            (false, true) => vec![Self::Fields(names)],
            (false, false) => vec![Self::Members(names)],
        };
        probes.extend((cursor != 0).then_some(Self::Scan {
            side,
            is_hash,
            cursor,
        }));
        probes
    }
}

impl Shape {
    fn of_type(name: &[u8]) -> Option<Self> {
        Some(match name {
            b"none" => return None,
            b"string" => Self::String,
            b"list" => Self::List,
            b"zset" => Self::SortedSet,
            b"set" => Self::Set,
            b"hash" => Self::Hash,
            b"stream" => Self::Stream,
            b"MBbloom--" => Self::Filter,
            _ => Self::Other,
        })
    }

    pub(super) fn has_elements(self) -> bool {
        !matches!(self, Self::String | Self::Filter | Self::Other)
    }

    fn length_command(self) -> &'static str {
        match self {
            Self::String => "STRLEN",
            Self::List => "LLEN",
            Self::SortedSet => "ZCARD",
            Self::Set => "SCARD",
            Self::Hash => "HLEN",
            Self::Stream => "XLEN",
            Self::Filter | Self::Other => "EXISTS",
        }
    }

    /// The requests that start comparing a value of this type and its expiry time.
    fn probes(self) -> Vec<Probe> {
        let scan = |side| Probe::Scan {
            side,
            is_hash: self == Self::Hash,
            cursor: 0,
        };
        let mut probes = match self {
            Self::String => vec![Probe::String(0)],
            Self::List => vec![Probe::List(0)],
            Self::SortedSet => vec![Probe::SortedSet(0)],
            Self::Set => vec![Probe::Cardinality, scan(0)],
            // Scan both servers to find extra fields on either. `HLEN` cannot be used, because Redis and
            // Valkey count expired fields in it.
            Self::Hash => vec![scan(0), scan(1)],
            Self::Stream => vec![
                Probe::StreamCounters,
                Probe::Entries("-".into()),
                Probe::Groups,
            ],
            Self::Filter => vec![Probe::FilterCounts, Probe::FilterChunk(1)],
            Self::Other => vec![Probe::Dump],
        };
        probes.push(Probe::Deadline);
        probes
    }
}

/// The least stream id above that of `entry`, if there is one. Redis 6.0 has no exclusive ranges.
fn id_behind(entry: &Reply) -> Option<String> {
    let id = text(items(entry).first()?);
    let (time, sequence) = str::from_utf8(&id).ok()?.split_once('-')?;
    let (time, sequence): (u64, u64) = (time.parse().ok()?, sequence.parse().ok()?);
    Some(match sequence.checked_add(1) {
        Some(next) => format!("{time}-{next}"),
        None => format!("{}-0", time.checked_add(1)?),
    })
}

/// Re-encodes the payload of a module value, since servers differ in compression and RDB version.
fn canonical(payload: &[u8]) -> Option<Reply> {
    canonical_module_value(payload).map(|bytes| Reply::Bulk(bytes.into()))
}

/// Decodes a `HyperLogLog` into its registers. The raw bytes are not comparable: they depend on the encoding and the cached cardinality.
fn registers(bytes: &[u8]) -> Option<Reply> {
    hyperloglog::encoding(bytes).filter(|_| bytes.len() < STRING_BYTES)?;
    let mut registers = vec![0; hyperloglog::REGISTERS];
    hyperloglog::merge_into(&mut registers, bytes).ok()?;
    Some(Reply::Array(vec![Reply::Bulk(registers.into())]))
}
