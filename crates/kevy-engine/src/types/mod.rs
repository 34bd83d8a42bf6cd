//! The value types that Redis has as modules, such as Bloom filters.
//!
//! Each type is a folder here, behind a cargo feature of the same name, and is listed in [`TYPES`].
//! The rest of kevy knows it only through its [`ModuleType`] and the trait `ModuleValue`.
#![cfg_attr(
    not(feature = "all-types"),
    allow(dead_code, reason = "each type uses only a part of the interface")
)]

#[cfg(feature = "bloom")]
mod bloom;
mod census;
mod defaults;
pub(crate) mod flat;
#[cfg(feature = "json")]
mod json;
mod stale;
mod stored;

pub(crate) use census::Census;
pub use defaults::BloomDefaults;
pub use stale::StaleKeys;
pub(crate) use stale::may_be_stale;
pub(crate) use stored::Stored;

use crate::mover::Mover;
use crate::rdb::file::ModuleId;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::value::capture::Piece;
use crate::{Command, Effects};
use alloc::boxed::Box;
use core::any::Any;
use core::fmt::Debug;
use core::panic::{RefUnwindSafe, UnwindSafe};
use kevy_proto::resp::Args;

/// The types in this build. This is the only place where a type is registered.
pub static TYPES: &[&ModuleType] = &[
    #[cfg(feature = "bloom")]
    &bloom::TYPE,
    #[cfg(feature = "json")]
    &json::TYPE,
];

/// A module of Redis whose commands are built in.
#[derive(Clone, Copy, Debug)]
pub struct Module {
    /// The name that `MODULE LIST` shows.
    pub name: &'static str,
    /// The version whose behaviour kevy follows.
    pub version: i64,
    /// The group of the commands, which is also their ACL category.
    pub group: &'static str,
}

/// The Redis modules that this build implements: one for each module type, plus the search module.
pub fn modules() -> impl Iterator<Item = Module> {
    let of_types = TYPES.iter().map(|known| Module {
        name: known.module.0,
        version: known.module.1,
        group: known.group,
    });
    of_types.chain([
        #[cfg(feature = "search")]
        crate::search::MODULE,
    ])
}

/// The static description of a module type such as JSON: its names, commands and RDB decoder.
#[derive(Debug)]
pub struct ModuleType {
    /// The nine characters that `TYPE` replies, which also identify the type in RDB files.
    name: &'static str,
    /// The version of the RDB encoding that kevy writes.
    encoding_version: u16,
    /// The name and the version that `MODULE LIST` shows.
    module: (&'static str, i64),
    /// The group of the commands, which is also their ACL category.
    group: &'static str,
    /// What the names of the commands have before their dot, in upper case.
    prefix: &'static str,
    /// The type's commands, one slice per source file. A Redis server is assumed to support the type if it knows the first command.
    commands: &'static [&'static [Command]],
    /// The names of the keyspace events that the commands tell replicas to publish, through `Effects::labelled`.
    labels: &'static [&'static str],
    /// Whether this single-key request can grow its value only in proportion to the request's size. This refines `Flags::AMPLIFIES`,
    /// which marks the commands that might grow a value by much more.
    has_bounded_growth: fn(Args<'_>) -> bool,
    /// Whether Redis's module gets the same result as kevy from this logged command. If not, a Redis replica is sent the whole value
    /// instead ([`StaleKeys`]).
    is_portable: fn(Args<'_>) -> bool,
    /// Decodes a value from RDB data, or returns `None` if it is damaged or of an unknown version.
    decode: fn(&mut ModuleReader<'_, '_>) -> Option<Box<Stored>>,
}

/// A value of a [`ModuleType`].
///
/// A large value shares its allocations with its copies, and copies a part only to change it.
/// So a snapshot can take a copy at once, and write it in pieces while commands change the value.
pub(crate) trait ModuleValue: Any + Portable {
    fn module_type(&self) -> &'static ModuleType;

    /// The bytes that the value has allocated, without `Self`. Every write calls this twice. The
    /// result must not depend on whether allocations are shared.
    fn heap_bytes(&self) -> usize;

    /// A copy that later changes do not affect.
    fn copy(&self) -> Box<Stored>;

    /// A normalized copy for `kevy compare`, without the details that may differ between equal values in kevy and in Redis.
    fn canonical(&self) -> Box<Stored> {
        self.copy()
    }

    /// Starts to write the value, as it is now, as commands.
    fn rebuilder(&self) -> Box<dyn Rebuilder>;

    /// Starts to write the value, as it is now, as RDB data. Equal values must give equal bytes,
    /// because their digests are computed from them.
    fn rdb_encoder(&self) -> Box<dyn RdbEncoder>;

    /// Moves allocations off sparsely used pages. This must not change `heap_bytes`.
    fn relocate(&mut self, mover: &mut Mover<'_>);
}

/// Writes one value as the commands that rebuild it, for snapshots and replicas. Redis must
/// understand them too.
pub(crate) trait Rebuilder: Portable {
    /// Emits the commands for about `bytes` more of the value, which may be as few as 1. The
    /// first call creates `key`, which does not exist. Later commands must keep its deadline.
    fn emit_piece(&mut self, key: &[u8], bytes: usize, effects: &mut Effects) -> Piece;
}

/// Writes one value as Redis's module does in RDB files and `DUMP` payloads.
pub(crate) trait RdbEncoder: Portable {
    /// Does the work for about `bytes` more of the value, which may be `usize::MAX`. A call may
    /// write nothing, for example while it measures a string.
    fn write_piece(&mut self, bytes: usize, out: &mut ModuleWriter<'_>) -> Piece;
}

/// The traits that everything stored in a `Keyspace` must implement, so that this public type stays `Send`, `Sync` and
/// unwind safe.
pub(crate) trait Portable: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {}

impl<T: Debug + Send + Sync + UnwindSafe + RefUnwindSafe> Portable for T {}

impl ModuleType {
    /// The module type that the command `name` belongs to, by its case-insensitive prefix such as `JSON.`.
    pub fn of_command(name: &[u8]) -> Option<&'static Self> {
        let prefix = &name[..name.iter().position(|byte| *byte == b'.')?];
        let mut types = TYPES.iter().copied();
        types.find(|known| prefix.eq_ignore_ascii_case(known.prefix.as_bytes()))
    }

    /// Whether a request on one key is a module command that grows its value only in proportion to the request's length.
    pub fn has_bounded_growth(args: Args<'_>) -> bool {
        Self::of_command(args.at(0)).is_some_and(|known| (known.has_bounded_growth)(args))
    }

    /// The type with this id, whatever its encoding version.
    pub(crate) fn of_id(id: ModuleId) -> Option<&'static Self> {
        let mut types = TYPES.iter().copied();
        types.find(|known| ModuleId::new(known.name, id.version()) == id)
    }

    /// The name that `TYPE` replies.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The name of the Redis module that has this type.
    pub fn module_name(&self) -> &'static str {
        self.module.0
    }

    /// A command that a Redis knows only if it has this type.
    pub fn probe_command(&self) -> &'static str {
        self.commands[0][0].name
    }

    /// The type's bit in a set of types. It depends on the build, so it is never stored or sent.
    pub fn bit(&self) -> u32 {
        1 << self.index()
    }

    fn index(&self) -> usize {
        let index = TYPES.iter().position(|known| core::ptr::eq(*known, self));
        index.expect("every type is registered")
    }

    pub(crate) fn id(&self) -> ModuleId {
        ModuleId::new(self.name, self.encoding_version)
    }

    pub(crate) fn commands(&self) -> &'static [&'static [Command]] {
        self.commands
    }

    pub(crate) fn labels(&self) -> &'static [&'static str] {
        self.labels
    }

    pub(crate) fn decode(&self, reader: &mut ModuleReader<'_, '_>) -> Option<Box<Stored>> {
        (self.decode)(reader)
    }
}

#[cfg(all(test, feature = "all-types"))]
mod tests {
    use super::*;
    use kevy_proto::resp::RequestBuffer;

    #[test]
    fn memory_growth_counts_as_unbounded_for_multi_match_json_paths_and_commands_with_a_size_argument()
     {
        let is_bounded = |line: &str| {
            ModuleType::has_bounded_growth(
                RequestBuffer::from_slices(line.split(' ').map(str::as_bytes)).args(),
            )
        };
        for line in [
            "JSON.SET k $ [1,2]",
            "json.arrappend k $.a[0].b 1",
            "BF.MADD k a b",
        ] {
            assert!(is_bounded(line), "{line}");
        }
        for line in [
            "JSON.SET k $..a 1",
            "JSON.SET k $[*] 1",
            "JSON.SET k $[1:] 1",
            "BF.RESERVE k 0.1 9",
            "SETRANGE k 9 x",
        ] {
            assert!(!is_bounded(line), "{line}");
        }
    }
}
