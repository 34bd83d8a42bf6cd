//! Runs an engine command on the latched stores of its keys.

use crate::exec::Unit;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::executor::{Ran, Reach};
use kevy_engine::{Command, Context, Wait};
use kevy_proto::command::{Flags, Kind, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

/// A command to run, and the protocol of its reply.
#[derive(Clone, Copy, Debug)]
pub(in crate::exec) struct Call<'a> {
    pub(in crate::exec) command: &'static Command,
    pub(in crate::exec) args: Args<'a>,
    pub(in crate::exec) version: RespVersion,
    /// Whether large values may be shared with the reply instead of copied. The reply must then go straight to a session's output.
    pub(in crate::exec) may_attach: bool,
}

impl Call<'_> {
    /// The same call with values copied into the reply, which is to be merged with other stores' replies.
    pub(in crate::exec) fn for_part(self) -> Self {
        let may_attach = false;
        Self { may_attach, ..self }
    }
}

impl Shard {
    /// Runs a command of an `EXEC`, a script or a blocked client, and appends its reply. Returns the wait condition if it would block.
    pub(in crate::exec) fn run_command(
        &mut self,
        unit: &mut Unit,
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Option<Box<Wait>> {
        self.plan(unit, command, args);
        // If static analysis wrongly found that a script uses only its declared keys, fail the script instead of
        // panicking on an unlatched store.
        let is_confined = !self.stores.is_exclusive();
        mutant!(self.env, HalfRunScript if !self.stores.held().is_empty(), is_confined = true);
        if is_confined
            && self.scripts.is_running()
            && unit.plan.stores().any(|id| !self.stores.holds(id))
        {
            Encoder::new(out, version).error(&ErrorReply::text(
                "ERR the script used a key that is not in KEYS",
            ));
            return None;
        }
        self.run_planned(
            unit,
            Call {
                command,
                args,
                version,
                may_attach: false,
            },
            out,
        )
    }

    /// As [`Shard::run_command`], for a command whose keys were already mapped to their stores in the unit's plan.
    #[inline]
    pub(in crate::exec) fn run_planned(
        &mut self,
        unit: &mut Unit,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Option<Box<Wait>> {
        let Call {
            command,
            args,
            version,
            ..
        } = call;
        if command.flags.contains(Flags::RUNS_SCRIPT) {
            self.run_script(unit, command, args, version, out);
            return None;
        }
        let ran = match (unit.plan.reach(), command.placement) {
            (_, Placement::EveryShard(_))
                if let Some(id) = unit.scanned_store
                    && command.kind == Kind::Enumerate =>
            {
                self.run_on(unit, id, call, out)
            }
            (_, Placement::EveryShard(_)) => self.run_sharded(unit, call, out),
            (_, Placement::Cursor(_)) => self.run_scan(unit, call.for_part(), out),
            (Reach::One(id), placement) => {
                if matches!(placement, Placement::Split(_)) {
                    self.prefetch_keys_in(unit, id, command, args);
                }
                self.run_on(unit, id, call, out)
            }
            _ if command.kind == Kind::MultiGet => {
                self.run_mget(unit, call, out);
                Ok(None)
            }
            (Reach::Several | Reach::Any, _) => self.run_sharded(unit, call, out),
        };
        self.remember_reads(unit, call);
        ran.unwrap_or_else(|error| {
            self.metrics.count_failed(&error);
            None
        })
    }

    /// Notes the keys that a command has read, if its client has `CLIENT TRACKING` on.
    #[inline]
    pub(in crate::exec) fn remember_reads(&mut self, unit: &Unit, call: Call<'_>) {
        if unit.asker.tracks {
            let (stores, connection) = (&mut self.stores, unit.asker.connection);
            self.clients
                .remember_reads(&self.env, stores, call.command, call.args, connection);
        }
    }

    /// Runs a command whose keys are all in one store.
    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(in crate::exec) fn run_on(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        self.want_effects(id);
        let ran = self.run_and_record(unit, id, call, out);
        self.depend_on_read(unit, Some(id), call);
        ran
    }

    /// Makes the next command on store `id` collect its effects, if the log or a client needs them.
    #[inline]
    pub(in crate::exec) fn want_effects(&mut self, id: ShardId) {
        let (store, effects) = self.stores.with_effects(id);
        effects.want(store.is_observed() || self.durability.has_log());
    }

    /// Runs a command, and passes its writes (effects) on to the log and to interested clients. The caller must already have chosen
    /// whether effects are collected.
    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(in crate::exec) fn run_and_record(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let asker = unit.asker;
        let ran = self.call_engine(unit, id, call, out);
        self.record_any_effects(unit, id, call.command.is_write());
        unit.asker = asker;
        ran
    }

    /// Passes on the effects of the commands that have just run, if there are any. Unless one `may_write`, they come from expiry.
    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(in crate::exec) fn record_any_effects(
        &mut self,
        unit: &Unit,
        id: ShardId,
        may_write: bool,
    ) {
        let (store, effects) = self.stores.with_effects(id);
        if effects.changes() > 0 || !effects.is_empty() || store.keyspace.has_events() {
            if may_write {
                self.record_effects(unit, id);
            } else {
                self.record_expiry(unit, id);
            }
        }
    }

    /// Runs a command, but leaves it to the caller to log its writes and to notify clients. Afterwards `unit.asker` names the connection
    /// that caused them.
    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(in crate::exec) fn call_engine(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let limit = self.command_reply_limit(unit);
        unit.has_written |= call.command.is_write();
        let (store, effects) = self.stores.with_effects(id);
        let keyspace = store.database(unit.selection.database);
        keyspace.set_database_count(self.env.databases());
        let expired_before = keyspace.stats().expired;
        keyspace.set_touching(!unit.no_touch);
        let mut context = Context {
            keyspace,
            reply: Encoder::new(out, call.version)
                .with_limit(limit)
                .with_attachments(call.may_attach.then_some(&mut self.exec.attachments)),
            effects,
            now: self.env.now(),
            wait: None,
        };
        let ran = context.run(call.command, call.args);
        unit.reply_limit.is_exceeded |= context.reply.is_over_limit();
        if context.keyspace.stats().expired != expired_before || !call.command.is_write() {
            // Expiry is not caused by the connection, which therefore gets the invalidation even
            // under `NOLOOP`.
            unit.asker.connection = None;
        }
        ran.map(|()| context.wait)
    }

    /// Runs a multi-store `MGET`. It is frequent enough for a dedicated loop that writes straight to the reply.
    fn run_mget(&mut self, unit: &mut Unit, call: Call<'_>, out: &mut BytesMut) {
        let plan = std::mem::take(&mut unit.plan);
        let keys = plan.keys();
        self.prefetch_keys(unit, call.args, keys.iter().copied());
        Encoder::new(out, call.version).array(keys.len());
        self.stores.effects().want(true);
        for &(position, id) in keys {
            self.reply_strings(
                unit,
                id,
                [call.args.at(position)].into_iter(),
                call,
                out,
                |_| {},
            );
        }
        self.depend_on_read(unit, None, call);
        unit.plan = plan;
    }

    /// Appends the `MGET` elements for keys of one store, and calls `end` with the end offset of each.
    #[inline]
    pub(in crate::exec) fn reply_strings<'a>(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        keys: impl ExactSizeIterator<Item = &'a [u8]>,
        call: Call<'_>,
        out: &mut BytesMut,
        mut end: impl FnMut(usize),
    ) {
        let (limit, now) = (self.command_reply_limit(unit), self.env.now());
        let (store, effects) = self.stores.with_effects(id);
        let keyspace = store.database(unit.selection.database);
        keyspace.set_touching(!unit.no_touch);
        let mut hints = self.exec.prefetcher.take_hints(keys.len()).iter();
        for key in keys {
            let mut reply = Encoder::new(out, call.version)
                .with_limit(limit)
                .with_attachments(call.may_attach.then_some(&mut self.exec.attachments));
            let entry = keyspace.lookup_prefetched(key, hints.next(), now, effects);
            if entry.is_none_or(|entry| entry.reply_string(&mut reply).is_err()) {
                reply.null();
            }
            unit.reply_limit.is_exceeded |= reply.is_over_limit();
            end(out.len());
        }
        if keyspace.has_events() || !effects.is_empty() {
            // The only effects of `MGET` are expirations. The client did not cause them, so `asker` is cleared and
            // `NOLOOP` does not hide their invalidations.
            let asker = std::mem::take(&mut unit.asker);
            self.record_expiry(unit, id);
            unit.asker = asker;
        }
    }
}
