//! Runs an engine command on the latched stores of its keys.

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
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Option<Box<Wait>> {
        self.plan(command, args);
        // If static analysis wrongly found that a script uses only its declared keys, fail the script instead of
        // panicking on an unlatched store.
        let is_confined = !self.stores.is_exclusive();
        mutant!(self.env, HalfRunScript if !self.stores.held().is_empty(), is_confined = true);
        if is_confined
            && self.scripts.is_running()
            && self.exec.plan.stores().any(|id| !self.stores.holds(id))
        {
            Encoder::new(out, version).error(&ErrorReply::text(
                "ERR the script used a key that is not in KEYS",
            ));
            return None;
        }
        self.run_planned(
            Call {
                command,
                args,
                version,
                may_attach: false,
            },
            out,
        )
    }

    /// As [`Shard::run_command`], for a command whose keys were already mapped to their stores in `exec.plan`.
    #[inline]
    pub(in crate::exec) fn run_planned(
        &mut self,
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
            self.run_script(command, args, version, out);
            return None;
        }
        let ran = match (self.exec.plan.reach(), command.placement) {
            (_, Placement::EveryShard(_))
                if let Some(id) = self.exec.unit.scanned_store
                    && command.kind() == Kind::Enumerate =>
            {
                self.run_on(id, call, out)
            }
            (_, Placement::EveryShard(_)) => self.run_sharded(call, out),
            (Reach::One(id), placement) => {
                if matches!(placement, Placement::Split(_)) {
                    self.prefetch_keys_in(id, command, args);
                }
                self.run_on(id, call, out)
            }
            (_, Placement::Cursor(_)) => self.run_scan(call.for_part(), out),
            _ if command.kind() == Kind::MultiGet => {
                self.run_mget(call, out);
                Ok(None)
            }
            (Reach::Several | Reach::Any, _) => self.run_sharded(call, out),
        };
        if self.exec.asker.tracks {
            self.clients.remember_reads(
                &self.env,
                &mut self.stores,
                command,
                args,
                self.exec.asker.connection,
            );
        }
        ran.unwrap_or_else(|error| {
            self.metrics.count_failed(&error);
            None
        })
    }

    /// Runs a command whose keys are all in one store.
    #[inline]
    pub(in crate::exec) fn run_on(
        &mut self,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let is_observed = self.stores.get(id).is_observed();
        self.stores
            .effects()
            .want(is_observed || self.durability.has_log());
        let ran = self.run_and_record(id, call, out);
        self.depend_on_read(Some(id), call);
        ran
    }

    /// Runs a command, and passes its writes (effects) on to the log and to interested clients. The caller must already have chosen
    /// whether effects are collected.
    #[inline]
    pub(in crate::exec) fn run_and_record(
        &mut self,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let asker = self.exec.asker;
        let ran = self.call_engine(id, call, out);
        self.record_any_effects(id);
        self.exec.asker = asker;
        ran
    }

    #[inline]
    pub(in crate::exec) fn record_any_effects(&mut self, id: ShardId) {
        let (store, effects) = self.stores.with_effects(id);
        if effects.changes() > 0 || !effects.is_empty() || store.keyspace.has_events() {
            self.record_effects(id);
        }
    }

    /// Runs a command, but leaves it to the caller to log its writes and to notify clients. Afterwards `exec.asker` names the connection
    /// that caused them.
    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(in crate::exec) fn call_engine(
        &mut self,
        id: ShardId,
        call: Call<'_>,
        out: &mut BytesMut,
    ) -> Ran {
        let limit = self.command_reply_limit();
        self.exec.unit.has_written |= call.command.is_write();
        let (store, effects) = self.stores.with_effects(id);
        let keyspace = store.database(self.exec.unit.selection.database);
        keyspace.set_database_count(self.env.databases());
        let expired_before = keyspace.stats().expired;
        keyspace.set_touching(!self.exec.unit.no_touch);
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
        self.exec.reply_limit.is_exceeded |= context.reply.is_over_limit();
        if context.keyspace.stats().expired != expired_before || !call.command.is_write() {
            // Expiry is not caused by the connection, which therefore gets the invalidation even
            // under `NOLOOP`.
            self.exec.asker.connection = None;
        }
        ran.map(|()| context.wait)
    }

    /// Runs a multi-store `MGET`. It is frequent enough for a dedicated loop that writes straight to the reply.
    fn run_mget(&mut self, call: Call<'_>, out: &mut BytesMut) {
        let plan = std::mem::take(&mut self.exec.plan);
        let keys = plan.keys();
        self.prefetch_keys(call.args, keys.iter().copied());
        Encoder::new(out, call.version).array(keys.len());
        self.stores.effects().want(true);
        for &(position, id) in keys {
            self.reply_strings(id, [call.args.at(position)].into_iter(), call, out, |_| {});
        }
        self.depend_on_read(None, call);
        self.exec.plan = plan;
    }

    /// Appends the `MGET` elements for keys of one store, and calls `end` with the end offset of each.
    #[inline]
    pub(in crate::exec) fn reply_strings<'a>(
        &mut self,
        id: ShardId,
        keys: impl ExactSizeIterator<Item = &'a [u8]>,
        call: Call<'_>,
        out: &mut BytesMut,
        mut end: impl FnMut(usize),
    ) {
        let (limit, now) = (self.command_reply_limit(), self.env.now());
        let (store, effects) = self.stores.with_effects(id);
        let keyspace = store.database(self.exec.unit.selection.database);
        keyspace.set_touching(!self.exec.unit.no_touch);
        let mut hints = self.exec.prefetcher.take_hints(keys.len()).iter();
        for key in keys {
            let mut reply = Encoder::new(out, call.version)
                .with_limit(limit)
                .with_attachments(call.may_attach.then_some(&mut self.exec.attachments));
            let entry = keyspace.lookup_prefetched(key, hints.next(), now, effects);
            if entry.is_none_or(|entry| entry.reply_string(&mut reply).is_err()) {
                reply.null();
            }
            self.exec.reply_limit.is_exceeded |= reply.is_over_limit();
            end(out.len());
        }
        if keyspace.has_events() || !effects.is_empty() {
            // The only effects of `MGET` are expirations. The client did not cause them, so `asker` is cleared and
            // `NOLOOP` does not hide their invalidations.
            let asker = std::mem::take(&mut self.exec.asker);
            self.record_effects(id);
            self.exec.asker = asker;
        }
    }
}
