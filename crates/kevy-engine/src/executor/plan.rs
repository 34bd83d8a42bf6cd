//! Finds the shards of a command's keys.

use crate::Command;
use crate::commands::sort_follows_patterns;
use crate::keyspace::Cursor;
use alloc::vec::Vec;
use bytes::BytesMut;
use kevy_proto::command::{Keys, Kind, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Span};
use kevy_proto::slot::SlotMap;

/// Which shards a command needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// Only this shard.
    One(ShardId),
    /// The shards of the command's keys.
    Several,
    /// Any shard, because the arguments do not name all keys.
    #[default]
    Any,
}

/// The shards that own the keys of the command that is about to run.
#[derive(Debug, Default)]
pub struct Plan {
    reach: Reach,
    pub(super) keys: Vec<(usize, ShardId)>,
    /// Scratch buffers, kept to reuse their allocations.
    positions: Vec<usize>,
    pub(super) spans: Vec<Span>,
    pub(super) reply: BytesMut,
}

impl Plan {
    /// Finds the shards that a command needs. A command without keys runs on the shard `here`.
    #[inline]
    pub fn locate(
        &mut self,
        command: &Command,
        args: Args<'_>,
        map: SlotMap,
        here: ShardId,
    ) -> Reach {
        self.reach = if map.shards() == 1 {
            Reach::One(here)
        } else {
            self.find_owners(command, args, map, here)
        };
        self.reach
    }

    /// Which shards the command needs.
    #[inline]
    pub fn reach(&self) -> Reach {
        self.reach
    }

    /// The position of each key, and its shard. Empty if there is only one shard.
    #[inline]
    pub fn keys(&self) -> &[(usize, ShardId)] {
        &self.keys
    }

    /// The shard of each key. A shard may occur several times.
    #[inline]
    pub fn stores(&self) -> impl Iterator<Item = ShardId> {
        self.keys.iter().map(|(_, id)| *id)
    }

    fn find_owners(
        &mut self,
        command: &Command,
        args: Args<'_>,
        map: SlotMap,
        here: ShardId,
    ) -> Reach {
        let Self {
            keys, positions, ..
        } = self;
        keys.clear();
        if let Keys::Range {
            first: 1, last: 1, ..
        } = command.keys
        {
            keys.push((1, map.owner_of_key(args.at(1))));
        } else if is_whole(command.keys, args) {
            positions.clear();
            command.keys.positions(args, positions);
            keys.extend(
                positions
                    .iter()
                    .map(|at| (*at, map.owner_of_key(args.at(*at)))),
            );
        }
        let is_keyless = matches!(
            command.placement,
            Placement::EveryShard(_) | Placement::Cursor(_)
        );
        match keys.split_first() {
            _ if is_keyless || follows_patterns(command, args) => Reach::Any,
            None => Reach::One(here),
            Some(((_, first), rest)) if rest.iter().all(|(_, id)| id == first) => {
                Reach::One(*first)
            }
            Some(_) => Reach::Several,
        }
    }
}

/// Whether the command is a `SORT` whose `BY` or `GET` patterns read keys that are not among its
/// arguments.
#[inline]
pub fn follows_patterns(command: &Command, args: Args<'_>) -> bool {
    command.kind == Kind::Sort && sort_follows_patterns(args)
}

/// Whether every key has its value. A malformed request such as `MSET key value key` must not be
/// split by shard, because one shard's part could be valid on its own.
#[inline]
pub fn is_whole(keys: Keys, args: Args<'_>) -> bool {
    match keys {
        Keys::Range {
            first,
            last: -1,
            step,
        } if step > 1 => args
            .len()
            .saturating_sub(first.max(0) as usize)
            .is_multiple_of(step as usize),
        Keys::None
        | Keys::Range { .. }
        | Keys::Counted { .. }
        | Keys::CountedPairs { .. }
        | Keys::WithOption { .. }
        | Keys::AfterOption { .. } => true,
    }
}

/// The shard that a `SCAN` cursor refers to. Any other cursor maps to `here`, where the command
/// ends the scan or rejects the cursor.
#[inline]
pub fn by_cursor(cursor: &[u8], map: SlotMap, here: ShardId) -> ShardId {
    let cursor = core::str::from_utf8(cursor)
        .ok()
        .and_then(|text| text.parse().ok());
    match cursor.map(Cursor::partition) {
        Some(index) if index < usize::from(map.shards()) => ShardId(index as u16),
        Some(_) | None => here,
    }
}
