//! Which shards to lock for a command or a transaction.

use kevy_engine::Command;
use kevy_engine::executor::{self, Plan, by_cursor, follows_patterns};
use kevy_proto::command::{ONE_KEY, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;
use kevy_proto::slot::SlotMap;

/// The shards that a command needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// One shard.
    One(usize),
    /// Several shards, in order.
    Owners(Vec<usize>),
    /// All shards.
    Each,
}

impl Reach {
    pub(crate) fn of(command: &Command, args: Args<'_>, map: SlotMap) -> Self {
        // Handle the common cases without building a `Plan`, which allocates.
        if map.shards() == 1 {
            return Self::One(0);
        }
        if command.keys == ONE_KEY && !follows_patterns(command, args) {
            return Self::One(map.owner_of_key(args.at(1)).index());
        }
        let mut plan = Plan::default();
        match (
            plan.locate(command, args, map, ShardId(0)),
            command.placement,
        ) {
            (executor::Reach::One(id), _) => Self::One(id.index()),
            (_, Placement::Cursor(at)) => {
                Self::One(by_cursor(args.at(at), map, ShardId(0)).index())
            }
            (executor::Reach::Any, _) => Self::Each,
            (executor::Reach::Several, _) => Self::owners(plan.stores()),
        }
    }

    pub(crate) fn owners(shards: impl Iterator<Item = ShardId>) -> Self {
        let mut owners: Vec<usize> = shards.map(ShardId::index).collect();
        owners.sort_unstable();
        owners.dedup();
        Self::Owners(owners)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_log::COMMANDS;
    use kevy_proto::resp::RequestBuffer;

    fn reach(words: &[&str]) -> Reach {
        let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
        let command = COMMANDS.find(request.args()).unwrap();
        Reach::of(command, request.args(), SlotMap::new(4))
    }

    #[test]
    fn a_command_locks_the_shards_that_own_its_keys() {
        assert_eq!(reach(&["get", "foo"]), Reach::One(2));
        assert_eq!(reach(&["mset", "foo", "1", "{foo}b", "2"]), Reach::One(2));
        assert_eq!(reach(&["rename", "a", "b"]), Reach::Owners(vec![0, 3]));
        assert_eq!(reach(&["dbsize"]), Reach::Each);
        assert_eq!(reach(&["sort", "k", "by", "w_*"]), Reach::Each);
        assert_eq!(reach(&["scan", "0"]), Reach::One(0));
        assert_eq!(reach(&["scan", "x"]), Reach::One(0));
        assert_eq!(reach(&["object", "help"]), Reach::One(0));
    }
}
