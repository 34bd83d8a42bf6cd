//! Builds search indexes: in the background, and on the thread of a call that needs one.

use crate::core::Core;
use crate::error::KevyResult;
use crate::held::Held;
use crate::reach::Reach;
use crate::shard::Ran;
use kevy_engine::{Command, Keyspace};
use kevy_proto::command::Kind;
use kevy_proto::resp::Args;

impl Core {
    /// Advances the build of a search index by one step in each shard. Returns whether any index was being built.
    pub(crate) fn continue_indexing(&self) -> bool {
        self.step_in_each_shard(Keyspace::continue_indexing)
    }

    /// Finishes building the search index that a request needs. The shards are unlocked between the steps, so that other threads can run.
    pub(crate) fn build_index_for(&self, command: &Command, args: Args<'_>) {
        while self.step_in_each_shard(|keyspace| keyspace.build_index_for(command, args)) {
            std::thread::yield_now();
        }
    }

    fn step_in_each_shard(&self, step: impl Fn(&mut Keyspace) -> bool) -> bool {
        let mut has_more = false;
        for mut held in (0..self.shards.len()).flat_map(|index| self.hold(&Reach::One(index))) {
            has_more |= held.shards().any(|(_, shard)| step(&mut shard.keyspace));
        }
        has_more
    }
}

/// Runs a command that queries or defines an index.
#[cold]
pub(crate) fn run(
    core: &Core,
    held: &mut Held<'_>,
    command: &Command,
    args: Args<'_>,
) -> KevyResult<Ran> {
    for (_, shard) in held.shards() {
        if let Some(member) = core
            .member
            .as_ref()
            .filter(|_| command.kind() == Kind::Query)
        {
            member.admit_query(
                shard
                    .keyspace
                    .index_prefixes(args.at(1))
                    .unwrap_or_default(),
            )?;
        }
        // A transaction cannot unlock its shards between steps, so it finishes building the search index while it holds them.
        while shard.keyspace.build_index_for(command, args) {}
    }
    crate::sharded::run(held, core.map, command, args)
}
