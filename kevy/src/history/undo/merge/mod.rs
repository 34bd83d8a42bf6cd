//! Undoes the chosen effects on a collection that was written again, element by element, so that the later writes stay.
//!
//! A merge follows its key through the log, beside a keyspace that has the key's present value. It then gives the steps that lead from
//! that value to the wanted one. The server may be further by the time that it runs them, so the undo reads on, and takes its own writes
//! for chosen ones: whatever they have overwritten in that moment is put back by the next steps.

mod counter;
mod elements;
mod list;

pub(super) use counter::Counter;
pub(super) use list::Ends;

use super::old_value::{Clock, query};
use crate::history::change::{Place, request_of};
use bytes::Bytes;
use elements::Elements;
use kevy_engine::Keyspace;
use kevy_proto::resp::Args;
use list::List;

/// Runs steps on `KEYS[1]`, unless the key has another type than `ARGV[1]`. A step is a condition and a command, each after its number
/// of words. A condition is the expected reply and a read.
pub(super) const SCRIPT: &str = "
local found, at = redis.call('TYPE', KEYS[1]).ok, 2
if ARGV[1] ~= '' and found ~= 'none' and found ~= ARGV[1] then return 0 end
local function take()
  local first = at + 1
  at = first + tonumber(ARGV[at])
  return first, at - 1
end
while at <= #ARGV do
  local first, last = take()
  local holds = true
  if first <= last then
    local now = redis.call(unpack(ARGV, first + 1, last))
    if type(now) == 'number' then now = string.format('%.0f', now) end
    holds = (now and '=' .. now or '') == ARGV[first]
  end
  first, last = take()
  if holds then redis.call(unpack(ARGV, first, last)) end
end
return 1";

/// The types that can be merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Hash,
    Set,
    SortedSet,
    Stream,
    List,
}

/// Who has made an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    /// It is one of the effects to undo.
    Chosen,
    ThisUndo,
    /// An earlier undo, or a client that the log does not name and that may be one.
    AnyUndo,
    Application,
}

/// The present value of a key.
pub(super) struct Present<'a> {
    pub(super) keyspace: &'a mut Keyspace,
    pub(super) place: Place<'a>,
}

/// A command of the [`SCRIPT`].
pub(super) struct Step {
    condition: Vec<Bytes>,
    command: Vec<Bytes>,
}

/// What a merge would do now.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// The steps need memory.
    pub(super) adds: bool,
    /// They remove or overwrite something.
    pub(super) replaces: bool,
    /// The elements that keep a later value, although the chosen effects had changed them too.
    pub(super) conflicts: Vec<Bytes>,
    /// The old elements of a list come back in an order that may not be the one that they would have had.
    pub(super) is_order_unsure: bool,
}

/// The state of one key's merge.
pub(super) struct Merge {
    /// It is unknown as long as the key has not existed.
    kind: Option<Type>,
    contents: Contents,
    deadline: Deadline,
}

enum Contents {
    /// The key has not existed.
    Nothing,
    Elements(Elements),
    List(List),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Deadline {
    /// The key keeps the deadline that it has.
    Present,
    Wanted(Option<i64>),
}

impl Type {
    const ALL: [Self; 5] = [
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::List,
    ];

    /// The type for which `TYPE` gives this name.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The reply of `TYPE`.
    fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::List => "list",
        }
    }

    /// The type whose elements an effect changes. `None` if it replaces or deletes the whole value, or is for another type.
    pub(super) fn of_effect(effect: Args<'_>) -> Option<Self> {
        match request_of(effect).at(0) {
            _ if super::survey::is_link(effect) => None,
            b"HSET" | b"HDEL" | b"HPEXPIREAT" | b"HPERSIST" => Some(Self::Hash),
            b"SADD" | b"SREM" => Some(Self::Set),
            b"ZADD" | b"ZREM" | b"ZREMRANGEBYRANK" => Some(Self::SortedSet),
            [b'X', ..] => Some(Self::Stream),
            [b'L', ..] | b"RPUSH" | b"RPOP" => Some(Self::List),
            _ => None,
        }
    }
}

impl Writer {
    /// Whether what the effect overwrites is wanted back.
    pub(super) fn is_reversed(self) -> bool {
        matches!(self, Self::Chosen | Self::ThisUndo)
    }
}

impl Present<'_> {
    /// Runs a read whose first argument is the key.
    fn ask(&mut self, command: &[u8], arguments: &[&[u8]]) -> kevy_proto::resp::Reply {
        query(
            self.keyspace,
            self.place.0,
            &[&[command, self.place.1], arguments].concat(),
        )
    }

    /// The name of the value's type, and its deadline.
    fn look(&mut self) -> Option<(&'static str, Option<i64>)> {
        self.keyspace.in_database(self.place.0, |keyspace| {
            let entry = keyspace.held(self.place.1)?;
            Some((entry.type_name(), entry.deadline().map(|at| at.0)))
        })
    }

    fn deadline(&mut self) -> Option<i64> {
        self.look()?.1
    }

    /// The words of a command on the key.
    fn command(&self, name: &str, arguments: &[&[u8]]) -> Vec<Bytes> {
        let words = [name.as_bytes(), self.place.1]
            .into_iter()
            .chain(arguments.iter().copied());
        words.map(Bytes::copy_from_slice).collect()
    }
}

impl Step {
    pub(super) fn always(command: Vec<Bytes>) -> Self {
        Self {
            condition: Vec::new(),
            command,
        }
    }

    /// A step that is left out unless `read` gives the `expected` reply.
    fn when(mut read: Vec<Bytes>, expected: Option<&[u8]>, command: Vec<Bytes>) -> Self {
        read.insert(
            0,
            expected.map_or_else(Bytes::new, |it| [b"=", it].concat().into()),
        );
        Self {
            condition: read,
            command,
        }
    }

    /// The arguments of the [`SCRIPT`].
    pub(super) fn words(&self) -> impl Iterator<Item = Bytes> {
        [&self.condition, &self.command]
            .into_iter()
            .flat_map(|words| {
                [words.len().to_string().into()]
                    .into_iter()
                    .chain(words.iter().cloned())
            })
    }
}

impl Merge {
    /// Begins a merge that brings back the elements of `old`. `None` unless that is a collection, or absent.
    pub(super) fn new(old: &mut Present<'_>) -> Option<Self> {
        let mut merge = Self {
            kind: None,
            contents: Contents::Nothing,
            deadline: Deadline::Wanted(old.deadline()),
        };
        if let Some((name, _)) = old.look() {
            let kind = Type::named(name)?;
            merge.kind = Some(kind);
            merge.contents = match kind {
                Type::List => Contents::List(List::of(old)),
                Type::Hash | Type::Set | Type::SortedSet | Type::Stream => {
                    Contents::Elements(Elements::of(kind, old))
                }
            };
        }
        Some(merge)
    }

    /// The reply of `TYPE` for the key, or nothing if it has not existed.
    pub(super) fn type_name(&self) -> &'static str {
        self.kind.map_or("", Type::name)
    }

    /// Whether the key can have the type `name`. The first type that it gets becomes that of the merge.
    fn accepts(&mut self, name: &str) -> bool {
        if self.kind.is_none() {
            self.kind = Type::named(name);
            self.contents = match self.kind {
                None => Contents::Nothing,
                Some(Type::List) => Contents::List(List::default()),
                Some(kind) => Contents::Elements(Elements::empty(kind)),
            };
        }
        self.type_name() == name
    }

    /// Takes an effect on the key, before it is applied to the `present` value. Returns false if no merge is possible after it.
    pub(super) fn take(
        &mut self,
        effect: Args<'_>,
        writer: Writer,
        present: &mut Present<'_>,
    ) -> bool {
        let (request, kind, found) = (request_of(effect), Type::of_effect(effect), present.look());
        let names = found
            .map(|(name, _)| name)
            .into_iter()
            .chain(kind.map(Type::name));
        if !names.into_iter().all(|name| self.accepts(name)) {
            return false;
        }
        let deadline = Deadline::Wanted(found.and_then(|(_, deadline)| deadline));
        let sets_deadline = matches!(request.at(0), b"PEXPIREAT" | b"PERSIST");
        if writer.is_reversed() && self.deadline == Deadline::Present {
            self.deadline = deadline;
        } else if !writer.is_reversed() && (sets_deadline || self.deadline == deadline) {
            self.deadline = Deadline::Present;
        }
        if kind.is_none() && !sets_deadline && !writer.is_reversed() {
            // An undo adds entries to a stream by restoring all of it. Anything else replaces the value on purpose.
            return writer == Writer::AnyUndo
                && self.kind == Some(Type::Stream)
                && request.at(0) == b"RESTORE";
        }
        let request = kind.map(|_| request);
        match &mut self.contents {
            _ if sets_deadline => {}
            Contents::Nothing => {}
            Contents::Elements(elements) => elements.take(request, writer, present),
            Contents::List(list) => list.take(request, writer, present),
        }
        true
    }

    /// Whether a merge is possible now.
    pub(super) fn is_possible(&mut self, clock: Clock, present: &mut Present<'_>) -> bool {
        // The old elements would have expired with their key.
        !matches!(self.deadline, Deadline::Wanted(Some(at)) if clock.revive(at).is_none())
            && present.look().is_none_or(|(name, _)| self.accepts(name))
    }

    /// What leads from the `present` value to the wanted one. The merge must be possible.
    pub(super) fn plan(&mut self, clock: Clock, ends: Ends, present: &mut Present<'_>) -> Plan {
        let mut plan = Plan::default();
        match &mut self.contents {
            Contents::Nothing => {}
            Contents::Elements(elements) => elements.plan(clock, present, &mut plan),
            Contents::List(list) => list.plan(ends, present, &mut plan),
        }
        if let Deadline::Wanted(wanted) = &mut self.deadline {
            *wanted = wanted.and_then(|at| clock.revive(at));
            let found = present.deadline();
            if *wanted != found && (plan.adds || present.look().is_some()) {
                let command = match wanted {
                    Some(at) => present.command("PEXPIREAT", &[at.to_string().as_bytes()]),
                    None => present.command("PERSIST", &[]),
                };
                let expected = found.unwrap_or(-1).to_string();
                plan.steps.push(Step::when(
                    present.command("PEXPIRETIME", &[]),
                    Some(expected.as_bytes()),
                    command,
                ));
            }
        }
        plan
    }
}
