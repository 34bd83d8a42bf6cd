//! Runs a command on several latched stores, through the engine's executor.

use super::keys::Call;
use crate::clients::Asker;
use crate::exec::Unit;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::Keyspace;
use kevy_engine::executor::{self, Ran, Request, Shards};
use kevy_engine::keyspace::{ExpiryMode, RenameByName};
use kevy_proto::command::{Kind, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::rng::Rng;

const FLUSH_OF_OTHER_DATABASE: ErrorReply = ErrorReply::text(
    "ERR FLUSHDB is refused because this connection's last SELECT failed: SELECT the database to flush",
);

struct Latched<'a> {
    shard: &'a mut Shard,
    unit: &'a mut Unit,
    call: Call<'a>,
    asker: Asker,
    /// The command changes whole databases.
    is_flush: bool,
}

impl Shard {
    /// Runs a command on the stores that the unit's plan lists, and appends its reply. The caller must have latched them.
    pub(super) fn run_sharded(
        &mut self,
        unit: &mut Unit,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let Call {
            command,
            args,
            version,
            ..
        } = call;
        if unit.selection.is_refused && command.kind == Kind::FlushDatabase {
            Encoder::new(out, version).error(&FLUSH_OF_OTHER_DATABASE);
            return Err(FLUSH_OF_OTHER_DATABASE);
        }
        if command.kind == Kind::Query {
            self.admit_query(args)
                .inspect_err(|error| Encoder::new(out, version).error(error))?;
        } else if command.kind == Kind::DefineIndex {
            self.admit_definition(args)
                .inspect_err(|error| Encoder::new(out, version).error(error))?;
        }
        let mut plan = std::mem::take(&mut unit.plan);
        if matches!(command.placement, Placement::Split(_)) {
            self.prefetch_keys(unit, args, plan.keys().iter().copied());
        }
        let request = Request {
            command,
            args,
            version,
            database: unit.selection.database,
            map: self.env.map(),
            now: self.env.now(),
        };
        let is_everywhere = matches!(command.placement, Placement::EveryShard(_));
        let is_flush = is_everywhere && command.is_write() && command.kind != Kind::DefineIndex;
        self.stores
            .set_flushing(&self.env, is_everywhere && command.is_write());
        let mut latched = Latched {
            asker: unit.asker,
            shard: self,
            unit,
            call,
            is_flush,
        };
        let ran = executor::execute(&mut latched, &mut plan, request, out);
        self.stores.set_flushing(&self.env, false);
        unit.plan = plan;
        if is_flush && ran.is_ok() {
            self.clients.invalidate_all_caches(&self.env);
            // A script may flush in a loop, so repetitions are left out.
            if !unit
                .flushes
                .contains(&(command.name, unit.selection.database))
            {
                unit.flushes.push((command.name, unit.selection.database));
            }
        } else if is_everywhere && command.group == kevy_engine::search::MODULE.group {
            self.depend_on_read(unit, None, call);
            self.env.keep_alives().note_progress(self.env.clock());
            if command.is_write() {
                self.share_definitions(
                    unit,
                    (command.name == "ft.synupdate" && ran.is_ok()).then_some(args),
                );
            }
        }
        ran
    }
}

impl Shards for Latched<'_> {
    #[inline]
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace {
        &mut self.shard.stores.get(id).keyspace
    }

    fn rng(&mut self) -> &mut Rng {
        self.shard.env.rng()
    }

    fn query_options(&self) -> executor::QueryOptions {
        self.shard.query_options()
    }

    #[inline]
    fn run_on(&mut self, id: ShardId, args: Args<'_>, out: &mut BytesMut) -> Ran {
        let (shard, call) = (&mut *self.shard, self.call.for_part());
        if self.is_flush {
            shard.stores.get(id).prepare_for_flush(shard.env.now());
        }
        mutant!(shard.env, PartialWrite if !self.is_flush && shard.skip_write(id, call, out)
            => return Ok(None));
        shard.run_on(self.unit, id, Call { args, ..call }, out)
    }

    fn run_with_loans(
        &mut self,
        names: Args<'_>,
        keys: &[(usize, ShardId)],
        out: &mut BytesMut,
    ) -> Ran {
        let (shard, host) = (&mut *self.shard, keys[0].1);
        let (has_log, refuses_writes) = (shard.durability.has_log(), shard.refuses_writes());
        let is_wanted = has_log
            || keys
                .iter()
                .any(|(_, id)| shard.stores.get(*id).is_observed());
        shard.stores.effects().want(is_wanted);
        let keyspace = &mut shard.stores.get(host).keyspace;
        let (mode, by_name) = (keyspace.expiry_mode(), keyspace.rename_by_name());
        if refuses_writes {
            // Do not delete expired keys now. Some keys were moved here from other stores for this command, and their deletion could not
            // be logged while writes are refused.
            keyspace.set_expiry_mode(ExpiryMode::Hide);
        }
        if !has_log {
            keyspace.set_rename_by_name(RenameByName::Always);
        }
        let ran = shard.call_engine(self.unit, host, self.call, out);
        let keyspace = &mut shard.stores.get(host).keyspace;
        keyspace.set_expiry_mode(mode);
        keyspace.set_rename_by_name(by_name);
        mutant!(shard.env, LostEntries => shard.lose_loans(names, keys));
        ran
    }

    fn record_by_key(&mut self, host: ShardId) {
        let may_write = self.call.command.is_write();
        self.shard.record_effects_by_key(self.unit, host, may_write);
        self.shard.depend_on_read(self.unit, None, self.call);
        self.unit.asker = self.asker;
    }
}
