//! How one key is compared: by requests that both servers must answer alike. Each reply of the first says what to ask next, and covers
//! a bounded part of the value.

use super::server::{Server, field, items, page, text};
use crate::endpoint::unexpected;
use bytes::{Bytes, BytesMut};
use kevy_engine::{double, hyperloglog};
use kevy_proto::resp::Reply;
use std::hash::{DefaultHasher, Hasher};
use std::io;

/// How much of a value is asked for at a time. A `HyperLogLog` is shorter than that.
const ELEMENTS: usize = 256;
const STRING_BYTES: usize = 64 * 1024;
/// Errors that only say that a key has changed since the last request.
const CHANGED: [&str; 3] = ["WRONGTYPE", "NOGROUP", "ERR no such key"];

/// A request about a key.
#[derive(Clone, Debug)]
pub(super) enum Probe {
    Type,
    /// Whether a key of the second server is on both. Nothing follows.
    Origin,
    Deadline,
    /// By this command.
    Length(&'static str),
    /// From this offset or rank on.
    String(usize),
    List(usize),
    SortedSet(usize),
    /// The next names of a hash or a set, which only the first server is asked for.
    Scan {
        is_hash: bool,
        cursor: u64,
    },
    Members(Vec<Bytes>),
    Fields(Vec<Bytes>),
    FieldDeadlines(Vec<Bytes>),
    StreamCounters,
    /// From this bound on.
    Entries(String),
    Groups,
    /// Of this group, from this bound on.
    Pending(Bytes, String),
}

/// How a key differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    what: &'static str,
    /// Which server has it, if only one does.
    only_on: Option<usize>,
    /// Of both replies.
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

/// Compares keys in one pipeline for each step, beginning with `first`. Only one pair of replies is in memory at a time.
pub(super) fn run(
    servers: &mut [Server; 2],
    keys: &[Bytes],
    first: &Probe,
) -> io::Result<Vec<Option<Mismatch>>> {
    let mut mismatches = vec![None; keys.len()];
    let mut probes: Vec<_> = (0..keys.len()).map(|at| (at, first.clone())).collect();
    while !probes.is_empty() {
        for (at, probe) in &probes {
            let request = probe.request(&keys[*at]);
            let words: Vec<&[u8]> = request.iter().map(|word| &word[..]).collect();
            servers[..probe.servers()]
                .iter_mut()
                .for_each(|server| server.send(&words));
        }
        servers.iter_mut().try_for_each(Server::flush)?;
        for (at, probe) in std::mem::take(&mut probes) {
            let replies = servers[..probe.servers()]
                .iter_mut()
                .map(|server| probe.read(server));
            let replies = replies.collect::<io::Result<Vec<_>>>()?;
            if let [first, second] = &replies[..]
                && mismatches[at].is_none()
            {
                mismatches[at] = probe.compare(first, second);
            }
            probes.extend(probe.next(&replies[0]).into_iter().map(|next| (at, next)));
        }
        probes.retain(|(at, _)| mismatches[*at].is_none());
    }
    Ok(mismatches)
}

impl Probe {
    fn servers(&self) -> usize {
        if matches!(self, Self::Scan { .. }) {
            1
        } else {
            2
        }
    }

    fn request(&self, key: &Bytes) -> Vec<Bytes> {
        let range = |from: usize, count: usize| format!("{from} {}", from + count - 1);
        let (command, words, names): (&str, String, &[Bytes]) = match self {
            Self::Type => ("TYPE", String::new(), &[]),
            Self::Origin => ("EXISTS", String::new(), &[]),
            Self::Deadline => ("PEXPIRETIME", String::new(), &[]),
            Self::Length(command) => (command, String::new(), &[]),
            Self::String(from) => ("GETRANGE", range(*from, STRING_BYTES), &[]),
            Self::List(from) => ("LRANGE", range(*from, ELEMENTS), &[]),
            Self::SortedSet(from) => ("ZRANGE", range(*from, ELEMENTS) + " WITHSCORES", &[]),
            Self::Scan { is_hash, cursor } => (
                if *is_hash { "HSCAN" } else { "SSCAN" },
                format!("{cursor} COUNT {ELEMENTS}"),
                &[],
            ),
            Self::Members(names) => ("SMISMEMBER", String::new(), names),
            Self::Fields(names) => ("HMGET", String::new(), names),
            Self::FieldDeadlines(names) => {
                ("HPEXPIRETIME", format!("FIELDS {}", names.len()), names)
            }
            Self::StreamCounters => ("XINFO STREAM", String::new(), &[]),
            Self::Entries(from) => ("XRANGE", format!("{from} + COUNT {ELEMENTS}"), &[]),
            Self::Groups => ("XINFO GROUPS", String::new(), &[]),
            Self::Pending(_, from) => ("XPENDING", format!("{from} + {ELEMENTS}"), &[]),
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

    /// The reply, without what may differ between a primary and its replica.
    fn read(&self, server: &mut Server) -> io::Result<Reply> {
        let reply = server.read()?;
        let pick = |of: &Reply, names: &[&str]| {
            Reply::Array(names.iter().map(|name| field(of, name).clone()).collect())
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
            // Fields of such a server have no deadlines.
            (Self::FieldDeadlines(names), Reply::Error(error))
                if error.starts_with(b"ERR unknown command") =>
            {
                Reply::Array(vec![Reply::Integer(-1); names.len()])
            }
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
            (Self::SortedSet(_), _) => each(&|at, item| match double::parse(&text(item)) {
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
            // Redis does not replicate that an entry was read again, so its time and its count of deliveries are left out.
            (Self::Pending(..), _) => {
                each(&|_, entry| Reply::Array(items(entry).iter().take(2).cloned().collect()))
            }
            _ => reply,
        })
    }

    fn compare(&self, first: &Reply, second: &Reply) -> Option<Mismatch> {
        let (what, absent) = match self {
            _ if first == second && !matches!(first, Reply::Error(_)) => return None,
            // The scan of the first server has dealt with that.
            Self::Origin if *first != Reply::Integer(0) => return None,
            Self::Origin => ("the type is", Some(Reply::Integer(0))),
            Self::Type => ("the type is", Some(Reply::Simple("none".into()))),
            Self::Deadline => ("the deadline is", None),
            Self::Length(_) => ("the number of elements is", None),
            Self::String(_) | Self::List(_) | Self::SortedSet(_) | Self::Entries(_) => {
                ("the value is", None)
            }
            Self::Scan { .. } | Self::Members(_) | Self::Fields(_) => ("the value is", None),
            Self::FieldDeadlines(_) => ("the deadlines of its fields are", None),
            Self::StreamCounters => ("the length or the ids of the stream are", None),
            Self::Groups => ("the consumer groups are", None),
            Self::Pending(..) => ("the pending entries are", None),
        };
        let (mut hasher, mut bytes) = (DefaultHasher::new(), BytesMut::new());
        [first, second]
            .iter()
            .for_each(|reply| reply.encode(&mut bytes));
        hasher.write(&bytes);
        let only_on =
            absent.and_then(|absent| [second, first].iter().position(|reply| **reply == absent));
        Some(Mismatch {
            what,
            only_on,
            digest: hasher.finish(),
        })
    }

    /// What to ask after the first server's reply.
    fn next(&self, reply: &Reply) -> Vec<Self> {
        let all = items(reply);
        let behind_last = || {
            let id = all
                .get(ELEMENTS - 1)
                .and_then(|entry| items(entry).first())
                .map(text)?;
            // No id is greater.
            let is_greatest = id == format!("{0}-{0}", u64::MAX);
            (!is_greatest).then(|| format!("({}", id.escape_ascii()))
        };
        match self {
            Self::Type => Self::of_type(&text(reply)),
            Self::String(from) if text(reply).len() == STRING_BYTES => {
                vec![Self::String(from + STRING_BYTES)]
            }
            Self::List(from) if all.len() == ELEMENTS => vec![Self::List(from + ELEMENTS)],
            Self::SortedSet(from) if all.len() == 2 * ELEMENTS => {
                vec![Self::SortedSet(from + ELEMENTS)]
            }
            Self::Scan { is_hash, .. } => Self::after_scan(*is_hash, reply),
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
            | Self::Length(_)
            | Self::String(_)
            | Self::List(_)
            | Self::SortedSet(_)
            | Self::Members(_)
            | Self::Fields(_)
            | Self::FieldDeadlines(_)
            | Self::StreamCounters => Vec::new(),
        }
    }

    fn of_type(name: &[u8]) -> Vec<Self> {
        let scan = |is_hash| Self::Scan { is_hash, cursor: 0 };
        let mut probes = match name {
            b"none" => return Vec::new(),
            b"string" => vec![Self::String(0)],
            b"list" => vec![Self::List(0)],
            b"zset" => vec![Self::SortedSet(0)],
            b"set" => vec![Self::Length("SCARD"), scan(false)],
            b"hash" => vec![Self::Length("HLEN"), scan(true)],
            b"stream" => vec![
                Self::StreamCounters,
                Self::Entries("-".into()),
                Self::Groups,
            ],
            // A type that kevy does not have, on two other servers.
            _ => vec![Self::Length("DUMP")],
        };
        probes.push(Self::Deadline);
        probes
    }

    fn after_scan(is_hash: bool, reply: &Reply) -> Vec<Self> {
        let (cursor, elements) = page(reply).unwrap_or_default();
        let names = elements.iter().step_by(1 + usize::from(is_hash));
        let names: Vec<Bytes> = names
            .map(|name| Bytes::copy_from_slice(&text(name)))
            .collect();
        let mut probes = match (names.is_empty(), is_hash) {
            (true, _) => Vec::new(),
            (false, true) => vec![Self::Fields(names.clone()), Self::FieldDeadlines(names)],
            (false, false) => vec![Self::Members(names)],
        };
        probes.extend((cursor != 0).then_some(Self::Scan { is_hash, cursor }));
        probes
    }
}

/// The registers of a `HyperLogLog`. Its bytes also depend on the settings, and on whether it was counted.
fn registers(bytes: &[u8]) -> Option<Reply> {
    hyperloglog::encoding(bytes).filter(|_| bytes.len() < STRING_BYTES)?;
    let mut registers = vec![0; hyperloglog::REGISTERS];
    hyperloglog::merge_into(&mut registers, bytes).ok()?;
    Some(Reply::Array(vec![Reply::Bulk(registers.into())]))
}
