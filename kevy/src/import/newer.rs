//! Requests in append-only files of Redis 8 that kevy has no command for.

use kevy_engine::commands::copy_database;
use kevy_engine::number::database_below;
use kevy_engine::rdb::UnsupportedType;
use kevy_engine::value::EncodingLimits;
use kevy_engine::value::stream::{Entries, Group, Stream, StreamId};
use kevy_engine::{Command, Effects, Keyspace};
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use kevy_proto::time::Now;
use std::collections::BTreeMap;

/// The commands that write the types which Redis has without further modules.
const WRITERS: [(&str, &[&str]); 2] = [
    (
        "array",
        &[
            "ARSET",
            "ARMSET",
            "ARINSERT",
            "ARRING",
            "ARDEL",
            "ARDELRANGE",
            "ARSEEK",
        ],
    ),
    ("vectorset", &["VADD", "VREM", "VSETATTR"]),
];

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// The type of the key at argument 1, if the request writes one that kevy does not have.
pub(super) fn unsupported_type(args: Args<'_>) -> Option<String> {
    let (name, _key) = (args.at(0), args.get(1)?);
    if is(name, "RESTORE") {
        return UnsupportedType::of_payload(args.get(3)?).map(|kind| kind.to_string());
    }
    // The commands of a module have its name before a dot: `JSON.SET`.
    if let Some(dot) = name.iter().position(|byte| *byte == b'.') {
        return Some(name[..dot].to_ascii_uppercase().escape_ascii().to_string());
    }
    let writes = |(_, writers): &(&str, &[&str])| writers.iter().any(|writer| is(name, writer));
    WRITERS
        .into_iter()
        .find(writes)
        .map(|(kind, _)| kind.to_owned())
}

/// The keys that are left out, with their types. Later requests may still rename, copy or replace them.
#[derive(Debug, Default)]
pub(super) struct Skipped(BTreeMap<(u32, Vec<u8>), String>);

impl Skipped {
    pub(super) fn add(&mut self, database: u32, key: &[u8], kind: String) {
        self.0.insert((database, key.to_vec()), kind);
    }

    /// The type of each key.
    pub(super) fn types(&self) -> impl Iterator<Item = &String> {
        self.0.values()
    }

    /// Notes what a request does to the keys that are left out; says whether that is all it does.
    pub(super) fn follow(
        &mut self,
        command: &Command,
        args: Args<'_>,
        keyspace: &mut Keyspace,
    ) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let database = keyspace.database();
        let name = |at| (database, args.at(at).to_vec());
        let number = |at| database_below(args.at(at), MAX_DATABASES).unwrap_or(database);
        match command.name {
            "rename" | "renamenx" | "copy" | "move"
                if let Some(kind) = self.0.get(&name(1)).cloned() =>
            {
                let (database, key) = match command.name {
                    "copy" => (copy_database(args).unwrap_or(database), args.at(2)),
                    "move" => (number(2), args.at(1)),
                    _ => (database, args.at(2)),
                };
                if command.name != "copy" {
                    self.0.remove(&name(1));
                }
                keyspace.in_database(database, |keyspace| keyspace.take(key));
                self.add(database, key, kind);
                return true;
            }
            "flushall" => self.0.clear(),
            "flushdb" => self.0.retain(|(of, _), _| *of != database),
            "swapdb" => {
                let pair = [number(1), number(2)];
                for ((of, key), kind) in std::mem::take(&mut self.0) {
                    let at = pair.iter().position(|swapped| *swapped == of);
                    self.0.insert((at.map_or(of, |at| pair[1 - at]), key), kind);
                }
            }
            "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" => {}
            // Any other request that succeeded has removed or replaced them.
            _ => {
                let mut positions = Vec::new();
                command.keys.positions(args, &mut positions);
                for at in positions {
                    self.0.remove(&name(at));
                }
            }
        }
        false
    }
}

/// An `XADD` without `IDMP producer id` or `IDMPAUTO producer`, if it has one. Redis logs only those that added an entry.
pub(super) fn without_producer(args: Args<'_>) -> Option<RequestBuffer> {
    if !is(args.at(0), "XADD") {
        return None;
    }
    let mut at = 2;
    let length = loop {
        at += match &args.get(at)?.to_ascii_uppercase()[..] {
            b"IDMP" => break 3,
            b"IDMPAUTO" => break 2,
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"MAXLEN" | b"MINID" if matches!(args.get(at + 1)?, b"=" | b"~") => 3,
            b"MAXLEN" | b"MINID" | b"LIMIT" => 2,
            _ => return None,
        };
    };
    let words = args.iter().take(at).chain(args.iter().skip(at + length));
    Some(RequestBuffer::from_slices(words))
}

/// Carries out `XNACK key group SILENT|FAIL|FATAL IDS count id.. [RETRYCOUNT count] [FORCE]`.
pub(super) fn xnack(keyspace: &mut Keyspace, now: Now, args: Args<'_>) -> Result<(), ErrorReply> {
    let nack = Nack::parse(args).ok_or(ErrorReply::Syntax)?;
    let release = |stream: &mut Stream, _: &EncodingLimits| {
        stream.edit_group(args.at(2), |entries, group| nack.run(entries, group))
    };
    let done = keyspace.edit(args.at(1), now, &mut Effects::off(), release)?;
    done.flatten()
        .ok_or(ErrorReply::text("NOGROUP No such key or consumer group"))
}

#[derive(Debug, Default)]
struct Nack {
    ids: Vec<StreamId>,
    /// The count of deliveries, if it is set.
    deliveries: Option<i64>,
    /// The last delivery does not count.
    is_silent: bool,
    force: bool,
}

impl Nack {
    fn parse(args: Args<'_>) -> Option<Self> {
        let mode = args.get(3)?;
        let mut nack = Self {
            deliveries: is(mode, "FATAL").then_some(i64::MAX),
            is_silent: is(mode, "SILENT"),
            ..Self::default()
        };
        let mut words = args.iter().skip(4).map(String::from_utf8_lossy);
        while let Some(word) = words.next() {
            match &*word.to_ascii_uppercase() {
                "FORCE" => nack.force = true,
                "RETRYCOUNT" => {
                    nack.deliveries = Some(words.next()?.parse().ok().filter(|count| *count >= 0)?);
                }
                "IDS" => {
                    for _ in 0..words.next()?.parse::<usize>().ok()? {
                        let id = words.next()?;
                        let (ms, seq) = id.split_once('-').unwrap_or((&id, "0"));
                        let (ms, seq) = (ms.parse().ok()?, seq.parse().ok()?);
                        nack.ids.push(StreamId { ms, seq });
                    }
                }
                _ => return None,
            }
        }
        Some(nack)
    }

    fn run(&self, entries: &Entries, group: &mut Group) {
        for &id in &self.ids {
            let before = match group.pending(id) {
                Some(pending) => pending.deliveries,
                None if self.force && entries.get(id).is_some() => 0,
                None => continue,
            };
            let counted = (before - i64::from(self.is_silent)).max(0);
            group.assign_to_nobody(id, self.deliveries.unwrap_or(counted));
        }
    }
}
