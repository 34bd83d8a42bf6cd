//! Merges a hash, a set, a sorted set or a stream, whose elements have names. An element that the application has written keeps what it
//! has written, and any other gets its old value.

use super::{Plan, Present, Step, Type, Writer};
use crate::client::{field, items, text};
use crate::history::undo::old_value::{Clock, KEY, load, query, run, scratch_keyspace};
use bytes::Bytes;
use kevy_proto::resp::{Args, Reply};
use std::collections::{BTreeMap, BTreeSet};

/// A field, a member or the id of an entry, or else a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Element(Bytes),
    Group(Bytes),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Value {
    /// The value of a field, the score of a member, the fields of an entry, or the last id and the pending count of a group.
    words: Vec<Bytes>,
    deadline: Option<i64>,
}

pub(super) struct Elements {
    kind: Type,
    wanted: BTreeMap<Name, Value>,
    /// The elements that the application has written. Their present value is wanted, whatever `wanted` says.
    written: BTreeSet<Name>,
    /// Those of them that a chosen effect had changed, each with the value that they had before.
    conflicts: BTreeMap<Name, Option<Value>>,
    /// For each wanted group, the payload of a stream that has it.
    payloads: BTreeMap<Bytes, Bytes>,
}

fn element(name: &[u8]) -> Name {
    Name::Element(Bytes::copy_from_slice(name))
}

fn value(words: impl IntoIterator<Item = Bytes>) -> Value {
    Value {
        words: words.into_iter().collect(),
        deadline: None,
    }
}

fn integer(reply: &Reply) -> Option<i64> {
    let Reply::Integer(number) = reply else {
        return None;
    };
    Some(*number)
}

fn stream_entries(reply: &Reply) -> impl Iterator<Item = (Name, Value)> {
    items(reply).iter().filter_map(|entry| {
        let [id, fields] = items(entry) else {
            return None;
        };
        Some((
            Name::Element(text(id)),
            value(items(fields).iter().map(text)),
        ))
    })
}

fn groups(present: &mut Present<'_>) -> BTreeMap<Name, Value> {
    let reply = query(
        present.keyspace,
        present.place.0,
        &[b"XINFO", b"GROUPS", present.place.1],
    );
    let groups = items(&reply).iter().filter_map(|group| {
        let pending = integer(field(group, "pending"))?.to_string().into();
        let state = [text(field(group, "last-delivered-id")), pending];
        Some((Name::Group(text(field(group, "name"))), value(state)))
    });
    groups.collect()
}

/// The parts of a stream's id, by which entries are ordered.
fn order_of(id: &[u8]) -> Vec<u64> {
    let parts = str::from_utf8(id).unwrap_or_default().split('-');
    parts.filter_map(|part| part.parse().ok()).collect()
}

impl Elements {
    pub(super) fn empty(kind: Type) -> Self {
        Self {
            kind,
            wanted: BTreeMap::new(),
            written: BTreeSet::new(),
            conflicts: BTreeMap::new(),
            payloads: BTreeMap::new(),
        }
    }

    pub(super) fn of(kind: Type, old: &mut Present<'_>) -> Self {
        let mut elements = Self::empty(kind);
        elements.wanted = elements.read_all(old);
        if kind == Type::Stream {
            elements.keep_groups(groups(old).into_keys(), old);
        }
        elements
    }

    fn keep_groups(&mut self, names: impl IntoIterator<Item = Name>, present: &mut Present<'_>) {
        let mut payload = None;
        for name in names {
            if let Name::Group(name) = name {
                let payload = payload.get_or_insert_with(|| text(&present.ask(b"DUMP", &[])));
                self.payloads.insert(name, payload.clone());
            }
        }
    }

    fn read_all(&self, present: &mut Present<'_>) -> BTreeMap<Name, Value> {
        match self.kind {
            Type::Hash => present.keyspace.in_database(present.place.0, |keyspace| {
                let hash = keyspace.held(present.place.1).and_then(|it| it.as_hash());
                let fields = hash.into_iter().flat_map(|hash| hash.fields(i64::MIN));
                let words = |value| vec![Bytes::copy_from_slice(value)];
                fields
                    .map(|it| {
                        (
                            element(it.name),
                            Value {
                                words: words(it.value),
                                deadline: it.deadline,
                            },
                        )
                    })
                    .collect()
            }),
            Type::Set => (items(&present.ask(b"SMEMBERS", &[])).iter())
                .map(|member| (Name::Element(text(member)), Value::default()))
                .collect(),
            Type::SortedSet => (items(&present.ask(b"ZRANGE", &[b"0", b"-1", b"WITHSCORES"]))
                .as_chunks()
                .0
                .iter())
            .map(|[member, score]| (Name::Element(text(member)), value([text(score)])))
            .collect(),
            Type::Stream => stream_entries(&present.ask(b"XRANGE", &[b"-", b"+"]))
                .chain(groups(present))
                .collect(),
            Type::List => unreachable!("the elements of a list have no names"),
        }
    }

    fn read(&self, name: &Name, present: &mut Present<'_>) -> Option<Value> {
        let Name::Element(element) = name else {
            return groups(present).remove(name);
        };
        let word = |reply: Reply| Some(value([reply.as_bytes()?.clone()]));
        match self.kind {
            Type::Hash => {
                let deadlines = present.ask(b"HPEXPIRETIME", &[b"FIELDS", b"1", element]);
                let deadline = items(&deadlines)
                    .first()
                    .and_then(integer)
                    .filter(|at| *at >= 0);
                Some(Value {
                    deadline,
                    ..word(present.ask(b"HGET", &[element]))?
                })
            }
            Type::Set => {
                (present.ask(b"SISMEMBER", &[element]) == Reply::Integer(1)).then(Value::default)
            }
            Type::SortedSet => word(present.ask(b"ZSCORE", &[element])),
            Type::Stream => Some(
                stream_entries(&present.ask(b"XRANGE", &[element, element]))
                    .next()?
                    .1,
            ),
            Type::List => unreachable!("the elements of a list have no names"),
        }
    }

    /// The elements that an effect is about to write.
    fn written_by(request: Args<'_>, present: &mut Present<'_>) -> Vec<Name> {
        let words = |first, step| {
            request
                .iter()
                .skip(first)
                .step_by(step)
                .map(element)
                .collect()
        };
        let group = |at| vec![Name::Group(Bytes::copy_from_slice(request.at(at)))];
        // A trim is logged with the number of entries that it leaves.
        let mut trimmed = |added: i64| {
            let left: i64 = str::from_utf8(request.at(4)).ok()?.parse().ok()?;
            let count = (integer(&present.ask(b"XLEN", &[]))? + added - left)
                .max(0)
                .to_string();
            let entries = present.ask(b"XRANGE", &[b"-", b"+", b"COUNT", count.as_bytes()]);
            Some(
                stream_entries(&entries)
                    .map(|(name, _)| name)
                    .collect::<Vec<_>>(),
            )
        };
        match request.at(0) {
            b"HDEL" | b"SADD" | b"SREM" | b"ZREM" | b"XDEL" => words(2, 1),
            b"HSET" => words(2, 2),
            b"ZADD" => words(3, 2),
            b"HPERSIST" => words(4, 1),
            b"HPEXPIREAT" => words(5, 1),
            b"XADD" if request.at(2) == b"MAXLEN" => trimmed(1)
                .into_iter()
                .flatten()
                .chain([element(request.at(5))])
                .collect(),
            b"XADD" => vec![element(request.at(2))],
            b"XTRIM" => trimmed(0).unwrap_or_default(),
            b"XGROUP" => group(3),
            b"XACK" | b"XCLAIM" | b"XNACK" => group(2),
            b"ZREMRANGEBYRANK" => (items(&present.ask(b"ZRANGE", &[request.at(2), request.at(3)]))
                .iter())
            .map(|member| Name::Element(text(member)))
            .collect(),
            _ => Vec::new(),
        }
    }

    /// Takes an effect before it is applied. `request` is `None` if it replaces or deletes the whole value.
    pub(super) fn take(
        &mut self,
        request: Option<Args<'_>>,
        writer: Writer,
        present: &mut Present<'_>,
    ) {
        if writer.is_reversed() {
            // The effect may overwrite what the application has written, so that is noted first. A group is only ever brought back whole,
            // which takes a copy of the stream, so it is noted only if it may be destroyed.
            let destroys = request.is_none_or(|it| it.at(0) == b"XGROUP" && it.at(1) == b"DESTROY");
            let is_due = |name: &Name| destroys || matches!(name, Name::Element(_));
            let names: Vec<_> = self.written.extract_if(.., is_due).collect();
            for name in &names {
                match self.read(name, present) {
                    Some(value) => _ = self.wanted.insert(name.clone(), value),
                    None => _ = self.wanted.remove(name),
                }
            }
            return self.keep_groups(names, present);
        }
        for name in request
            .into_iter()
            .flat_map(|request| Self::written_by(request, present))
            .collect::<Vec<_>>()
        {
            if !self.written.contains(&name) {
                let old = self.wanted.remove(&name);
                if self.read(&name, present) != old {
                    self.conflicts.entry(name.clone()).or_insert(old);
                }
                self.written.insert(name);
            }
        }
    }

    pub(super) fn plan(&mut self, clock: Clock, present: &mut Present<'_>, plan: &mut Plan) {
        self.wanted.retain(|_, value| {
            let had_deadline = value.deadline.is_some();
            value.deadline = value.deadline.and_then(|at| clock.revive(at));
            had_deadline == value.deadline.is_some()
        });
        let found = self.read_all(present);
        let has_kept_later = |(name, old): &(&Name, &Option<Value>)| {
            self.wanted.get(name).or(found.get(name)) != old.as_ref()
        };
        let mut conflicts: BTreeSet<_> = self
            .conflicts
            .iter()
            .filter(has_kept_later)
            .map(|(name, _)| name)
            .collect();
        let names: BTreeSet<_> = self.wanted.keys().chain(found.keys()).collect();
        let (mut removals, mut entries, mut groups) = (Vec::new(), Vec::new(), Vec::new());
        for name in names
            .into_iter()
            .filter(|name| !self.written.contains(name))
        {
            match (name, found.get(name), self.wanted.get(name)) {
                (_, found, wanted) if found == wanted => {}
                (Name::Group(group), None, _) => groups.push(group),
                // Consumers may be at work in the group, and no condition could tell.
                (Name::Group(_), Some(_), _) => _ = conflicts.insert(name),
                (Name::Element(id), found, wanted) if self.kind == Type::Stream => {
                    plan.steps
                        .extend(found.map(|_| Step::always(present.command("XDEL", &[id]))));
                    entries.extend(wanted.map(|wanted| (id, wanted)));
                    plan.replaces |= found.is_some();
                }
                (Name::Element(element), found, wanted) => {
                    let steps = if wanted.is_some() {
                        &mut plan.steps
                    } else {
                        &mut removals
                    };
                    steps.push(self.step(element, (found, wanted), present));
                    (plan.adds, plan.replaces) = (
                        plan.adds || wanted.is_some(),
                        plan.replaces || found.is_some(),
                    );
                }
            }
        }
        // A key that became empty in between would lose its deadline.
        plan.steps.append(&mut removals);
        let payloads = groups.into_iter().map(|group| self.payload_of_group(group));
        for payload in payload_of_entries(entries).into_iter().chain(payloads) {
            plan.steps.push(Step::always(
                present.command("RESTORE", &[b"0", &payload, b"MERGE"]),
            ));
            plan.adds = true;
        }
        plan.conflicts
            .extend(conflicts.into_iter().map(|name| match name {
                Name::Element(name) => name.clone(),
                Name::Group(name) => [b"group:", &name[..]].concat().into(),
            }));
    }

    /// The step that gives a field or a member the wanted value, if it still has the one that was found.
    fn step(
        &self,
        name: &[u8],
        (found, wanted): (Option<&Value>, Option<&Value>),
        present: &Present<'_>,
    ) -> Step {
        let word = wanted.and_then(|it| it.words.first()).map(|it| &it[..]);
        let (read, command) = match (self.kind, word, wanted.and_then(|it| it.deadline)) {
            (Type::Hash, Some(word), Some(at)) => (
                "HGET",
                present.command(
                    "HSETEX",
                    &[
                        b"PXAT",
                        at.to_string().as_bytes(),
                        b"FIELDS",
                        b"1",
                        name,
                        word,
                    ],
                ),
            ),
            (Type::Hash, Some(word), None) => ("HGET", present.command("HSET", &[name, word])),
            (Type::Hash, None, _) => ("HGET", present.command("HDEL", &[name])),
            (Type::SortedSet, Some(score), _) => {
                ("ZSCORE", present.command("ZADD", &[score, name]))
            }
            (Type::SortedSet, None, _) => ("ZSCORE", present.command("ZREM", &[name])),
            _ => {
                return Step::always(
                    present.command(if wanted.is_some() { "SADD" } else { "SREM" }, &[name]),
                );
            }
        };
        Step::when(
            present.command(read, &[name]),
            found.map(|it| &it.words[0][..]),
            command,
        )
    }

    /// The payload of a stream that has only this group, with its pending entries.
    fn payload_of_group(&self, group: &Bytes) -> Bytes {
        let keyspace = &mut load(&self.payloads[group]);
        run(keyspace, &[b"XTRIM", KEY, b"MAXLEN", b"0"]);
        for name in groups(&mut Present {
            keyspace,
            place: (0, KEY),
        })
        .into_keys()
        {
            if let Name::Group(other) = name
                && other != group
            {
                run(keyspace, &[b"XGROUP", b"DESTROY", KEY, &other]);
            }
        }
        text(&query(keyspace, 0, &[b"DUMP", KEY]))
    }
}

/// The payload of a stream with these entries, unless there are none.
fn payload_of_entries(mut entries: Vec<(&Bytes, &Value)>) -> Option<Bytes> {
    entries.sort_by_cached_key(|(id, _)| order_of(id));
    let keyspace = &mut scratch_keyspace(0);
    for (id, value) in entries {
        let words = [b"XADD", KEY, id]
            .into_iter()
            .chain(value.words.iter().map(|word| &word[..]));
        run(keyspace, &words.collect::<Vec<_>>());
    }
    query(keyspace, 0, &[b"DUMP", KEY]).as_bytes().cloned()
}
