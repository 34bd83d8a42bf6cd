//! Runs a command on several locked shards, through the engine's executor.

use crate::held::Held;
use crate::shard::{Ran, Shard, guarded};
use crate::{KevyError, KevyResult};
use bytes::BytesMut;
use kevy_engine::executor::{self, Plan, Request, Shards, follows_patterns, keys_of_sort};
use kevy_engine::{Command, Effects, Keyspace};
use kevy_log::routing::lenders;
use kevy_proto::command::Placement;
use kevy_proto::ids::ShardId;
use kevy_proto::log::key_of_effect;
use kevy_proto::resp::{Args, RespVersion};
use kevy_proto::rng::Rng;
use kevy_proto::slot::SlotMap;

struct Locked<'a, 'b> {
    held: &'a mut Held<'b>,
    request: Request<'a>,
    /// The changes of a command that ran on one shard with keys moved in from others. `record_by_key` passes them to the keys' own shards.
    effects: Effects,
}

pub(crate) fn run(
    held: &mut Held<'_>,
    map: SlotMap,
    command: &Command,
    args: Args<'_>,
) -> KevyResult<Ran> {
    let (mut plan, mut reply) = (Plan::default(), BytesMut::new());
    plan.locate(command, args, map, ShardId(0));
    let request = Request {
        command,
        args,
        version: RespVersion::V3,
        database: 0,
        map,
        now: held.now,
    };
    if held.len() < usize::from(map.shards()) {
        check_locks(held, &plan, request)?;
    }
    let mut locked = Locked {
        held,
        request,
        effects: Effects::on(),
    };
    let ran = guarded(|| executor::execute(&mut locked, &mut plan, request, &mut reply));
    if matches!(ran, Err(KevyError::Broken)) {
        held.shards().for_each(|(_, shard)| shard.is_broken = true);
    }
    Ok(Ran { reply, wait: ran? })
}

/// Checks that a transaction has locked all shards that the command needs, before any key is moved between shards for it.
fn check_locks(held: &mut Held<'_>, plan: &Plan, request: Request<'_>) -> KevyResult<()> {
    let Request {
        command,
        args,
        map,
        now,
        ..
    } = request;
    if matches!(command.placement, Placement::EveryShard(_)) {
        return Err(KevyError::InvalidInput(format!(
            "{} needs all keys; use atomic instead of atomic_keys",
            command.name
        )));
    }
    if follows_patterns(command, args) {
        let source = held.shard(map.owner_of_key(args.at(1)).index())?;
        for key in keys_of_sort(&mut source.keyspace, args, now).args().iter() {
            held.shard(map.owner_of_key(key).index())?;
        }
    }
    plan.stores()
        .try_for_each(|id| held.shard(id.index()).map(drop))
}

fn shard<'a>(held: &'a mut Held<'_>, id: ShardId) -> &'a mut Shard {
    held.shard(id.index()).expect("the locks were checked")
}

impl Shards for Locked<'_, '_> {
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace {
        &mut shard(self.held, id).keyspace
    }

    fn rng(&mut self) -> &mut Rng {
        self.keyspace(ShardId(0)).rng()
    }

    fn query_options(&self) -> executor::QueryOptions {
        executor::QueryOptions {
            clock: Some(crate::clock::read_monotonic),
            ..executor::QueryOptions::default()
        }
    }

    fn run_on(&mut self, id: ShardId, args: Args<'_>, out: &mut BytesMut) -> executor::Ran {
        shard(self.held, id).call_engine(self.request.command, args, self.request.now, out)
    }

    fn run_with_loans(
        &mut self,
        _: Args<'_>,
        keys: &[(usize, ShardId)],
        out: &mut BytesMut,
    ) -> executor::Ran {
        let (host, args) = (keys[0].1, self.request.args);
        if !shard(self.held, host).effects.wanted() {
            return self.run_on(host, args, out);
        }
        std::mem::swap(&mut shard(self.held, host).effects, &mut self.effects);
        let ran = self.run_on(host, args, out);
        std::mem::swap(&mut shard(self.held, host).effects, &mut self.effects);
        ran
    }

    fn record_by_key(&mut self, host: ShardId) {
        for effect in self.effects.iter() {
            let owner =
                key_of_effect(effect).map_or(host, |key| self.request.map.owner_of_key(key));
            shard(self.held, owner).effects.emit_again(effect);
            // If replaying this command reads keys of other shards, it must be logged after the earlier changes to those keys, and before
            // the later ones.
            let lenders = lenders(self.request.map, effect);
            if !lenders.is_empty() {
                for id in lenders.into_iter().chain([owner]) {
                    self.held.order_effects(id.index());
                }
            }
        }
    }
}
