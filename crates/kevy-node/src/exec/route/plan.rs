//! Finds the stores of a command's keys.

use super::is_whole;
use crate::base::Door;
use crate::clients::Session;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::Command;
use kevy_engine::commands::sort_follows_patterns;
use kevy_proto::command::{Flags, Keys, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply, Span};

/// Which stores a command needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::exec) enum Reach {
    One(ShardId),
    /// Those of its keys.
    Several,
    /// Its arguments do not tell.
    #[default]
    Any,
}

/// Where the keys of the next command are.
#[derive(Debug, Default)]
pub(in crate::exec) struct Plan {
    pub(in crate::exec) reach: Reach,
    /// The position of each key, and its store. Empty in a process of one shard.
    pub(in crate::exec) keys: Vec<(usize, ShardId)>,
    /// Buffers, kept for their memory.
    positions: Vec<usize>,
    pub(in crate::exec) spans: Vec<Span>,
    pub(in crate::exec) reply: BytesMut,
}

impl Plan {
    pub(in crate::exec) fn keys(&self) -> &[(usize, ShardId)] {
        &self.keys
    }

    pub(in crate::exec) fn stores(&self) -> impl Iterator<Item = ShardId> {
        self.keys.iter().map(|(_, id)| *id)
    }
}

/// Whether it is a `SORT` that looks at keys which it does not name.
pub(in crate::exec) fn follows_patterns(command: &Command, args: Args<'_>) -> bool {
    command.flags.contains(Flags::MOVABLEKEYS)
        && !command.flags.contains(Flags::RUNS_SCRIPT)
        && sort_follows_patterns(args)
}

impl Shard {
    /// Finds the stores of a command's keys.
    #[inline]
    pub(in crate::exec) fn plan(&mut self, command: &Command, args: Args<'_>) -> Reach {
        self.exec.plan.reach = if self.shards() == 1 {
            Reach::One(self.env.id())
        } else {
            self.locate(command, args)
        };
        self.exec.plan.reach
    }

    fn locate(&mut self, command: &Command, args: Args<'_>) -> Reach {
        let Plan {
            keys, positions, ..
        } = &mut self.exec.plan;
        keys.clear();
        if let Keys::Range {
            first: 1, last: 1, ..
        } = command.keys
        {
            keys.push((1, self.env.map().owner_of_key(args.at(1))));
        } else if is_whole(command.keys, args) {
            positions.clear();
            command.keys.positions(args, positions);
            keys.extend(
                positions
                    .iter()
                    .map(|at| (*at, self.env.map().owner_of_key(args.at(*at)))),
            );
        }
        let is_keyless = matches!(
            command.placement,
            Placement::EveryShard(_) | Placement::Cursor(_)
        );
        match keys.split_first() {
            _ if is_keyless || follows_patterns(command, args) => Reach::Any,
            None => Reach::One(self.env.id()),
            Some(((_, first), rest)) if rest.iter().all(|(_, id)| id == first) => {
                Reach::One(*first)
            }
            Some(_) => Reach::Several,
        }
    }

    /// Whether the planned command has one key, and came to the port of a shard that does not own it.
    #[inline]
    pub(in crate::exec) fn is_redirected(&self, session: &Session) -> bool {
        matches!((session.peer.door, self.exec.plan.keys()), (Door::Shard(door), [(_, owner)]) if door != *owner)
    }

    /// The reply to a command that [`Shard::is_redirected`].
    pub(in crate::exec) fn redirection(&self, session: &Session, args: Args<'_>) -> ErrorReply {
        self.moved(session, args.at(self.exec.plan.keys[0].0))
    }
}
