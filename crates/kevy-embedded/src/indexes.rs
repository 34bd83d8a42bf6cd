//! Builds search indexes: in the background, and on the thread of a call that needs one. In a cluster, shares their definitions.

use crate::core::Core;
use crate::error::KevyResult;
use crate::held::Held;
use crate::reach::Reach;
use crate::shard::Ran;
use kevy_engine::index_requests::deletes_documents;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::{Command, Keyspace};
use kevy_proto::command::Kind;
use kevy_proto::domain::NamedChange;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};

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
    if let Some(member) = &core.member {
        let prefixes = member.definitions().prefixes(args.at(1));
        if command.kind == Kind::Query {
            member.admit_query(&prefixes)?;
        } else if deletes_documents(args) {
            member.admit_deletion(&prefixes, core.clock.monotonic())?;
        }
    }
    for (_, shard) in held.shards() {
        // Finish building the search index that the command needs. Other queries do that before they take the locks, but a query
        // in a transaction already holds them.
        while shard.keyspace.build_index_for(command, args) {}
    }
    let at = held.now.unix.0.unsigned_abs() * 1000;
    let ran = crate::sharded::run(held, core.map, command, args)?;
    if let Some(member) = core.member.as_ref().filter(|_| command.is_write()) {
        let definitions = member.definitions();
        if command.name != "ft.synupdate" || !definitions.collect_synonyms(args, at) {
            definitions.mirror(&held.shard(0)?.keyspace, Some(at));
        }
    }
    Ok(ran)
}

/// Applies another member's change of a definition, with all shards locked. A store without the feature `search` ignores it.
pub(crate) fn adopt(core: &Core, held: &mut Held<'_>, change: &NamedChange) {
    let Some(member) = core.member.as_ref().filter(|_| cfg!(feature = "search")) else {
        return;
    };
    // The other member has accepted the definition, so no limit applies, as in a replay.
    let modes: Vec<_> = held
        .shards()
        .map(|(_, shard)| shard.keyspace.expiry_mode())
        .collect();
    held.shards()
        .for_each(|(_, shard)| shard.keyspace.set_expiry_mode(ExpiryMode::Ignore));
    let adopted = member.definitions().adopt(change, &mut |requests| {
        let mut run = |request: &RequestBuffer| {
            let command = kevy_log::COMMANDS.find(request.args())?;
            crate::sharded::run(held, core.map, command, request.args()).map(drop)
        };
        let outcome = requests.iter().try_for_each(&mut run);
        let mirrored = held
            .shard(0)
            .map(|first| member.definitions().mirror(&first.keyspace, None));
        (outcome.and(mirrored)).map_err(|error| ErrorReply::Other(error.to_string().into()))
    });
    (held.shards().zip(modes)).for_each(|((_, shard), mode)| shard.keyspace.set_expiry_mode(mode));
    let reason = match adopted {
        Ok(true) => return,
        Ok(false) => "it is not known whose is newer".to_owned(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(
        "Cannot apply another member's {:?}: {reason}. If this repeats, drop and create the index",
        change.name
    );
}
