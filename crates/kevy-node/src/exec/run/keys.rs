//! Runs a command of the engine on the stores of its keys, within a unit.

use crate::base::Mutation;
use crate::exec::reply::join::{Part, body, join, number};
use crate::exec::route::plan::{Plan, Reach};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::commands::{copy_database, sort_reach};
use kevy_engine::keyspace::{ExpiryMode, RenameByName};
use kevy_engine::{Command, Context, Wait};
use kevy_proto::command::{Flags, Join, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};

/// The largest reply buffer that is kept for reuse.
const KEPT_REPLY_BYTES: usize = 64 * 1024;

const FLUSH_OF_OTHER_DATABASE: ErrorReply = ErrorReply::text(
    "ERR FLUSHDB is refused because this connection's last SELECT failed: SELECT the database to flush",
);

/// A command to run, and the protocol of its reply.
#[derive(Clone, Copy, Debug)]
pub(in crate::exec) struct Call<'a> {
    pub(in crate::exec) command: &'static Command,
    pub(in crate::exec) args: Args<'a>,
    pub(in crate::exec) version: RespVersion,
    /// The reply goes straight to a session's output, which takes its attachments afterwards.
    pub(in crate::exec) may_attach: bool,
}

impl Call<'_> {
    /// The same call, for a reply that is joined with others.
    pub(in crate::exec) fn for_part(self) -> Self {
        let may_attach = false;
        Self { may_attach, ..self }
    }
}

/// What a blocking command waits for if it found nothing, or the error that it has replied.
pub(in crate::exec) type Ran = Result<Option<Box<Wait>>, ErrorReply>;

impl Shard {
    /// Runs a command of an `EXEC`, a script or a waiter, and appends its reply. Returns what it would wait for.
    pub(in crate::exec) fn run_command(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Option<Box<Wait>> {
        self.plan(command, args);
        // Should the analysis of a script ever be wrong, that fails the script and not the process.
        let is_confined = !self.stores.is_exclusive()
            || (self.env.is_mutant(Mutation::HalfRunScript) && !self.stores.held().is_empty());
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

    /// As [`Shard::run_command`], for the command that was planned last.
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
        let ran = match (self.exec.plan.reach, command.placement) {
            (_, Placement::EveryShard(_))
                if let Some(id) = self.exec.unit.scanned_store
                    && matches!(command.name, "keys" | "dbsize") =>
            {
                self.run_on(id, call, out)
            }
            (_, Placement::EveryShard(how)) => self.run_everywhere(call.for_part(), how, out),
            (Reach::One(id), placement) => {
                if matches!(placement, Placement::Split(_)) {
                    self.prefetch_keys_in(id, command, args);
                }
                self.run_on(id, call, out)
            }
            (_, Placement::Cursor(_)) => self.run_scan(call.for_part(), out),
            (_, Placement::Split(_)) if command.name == "mget" => {
                self.run_mget(call, out);
                Ok(None)
            }
            (_, Placement::Split(how)) => self.run_key_by_key(call.for_part(), how, out),
            (Reach::Several, _) => {
                let keys = std::mem::take(&mut self.exec.plan.keys);
                let ran = self.run_together(call, args, &keys, out);
                self.exec.plan.keys = keys;
                ran
            }
            (Reach::Any, _) => self.run_sort(call, out),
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
        self.depend_on_read(id, call.command, call.args);
        ran
    }

    /// Runs a command on a store for which it is settled whether effects are wanted.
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

    /// Leaves the effects to be recorded, and in `asker` their cause.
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
            // Expiry is not the connection's doing, so it hears of it even under `NOLOOP`.
            self.exec.asker.connection = None;
        }
        ran.map(|()| context.wait)
    }

    /// `MGET` is frequent enough for a loop of its own, which writes straight to the reply.
    fn run_mget(&mut self, call: Call<'_>, out: &mut BytesMut) {
        let keys = std::mem::take(&mut self.exec.plan.keys);
        self.prefetch_keys(call.args, keys.iter().copied());
        Encoder::new(out, call.version).array(keys.len());
        self.stores.effects().want(true);
        for &(position, id) in &keys {
            self.reply_strings(id, [call.args.at(position)].into_iter(), call, out, |_| {});
        }
        self.depend_on_all_read(call);
        self.exec.plan.keys = keys;
    }

    /// Appends what `MGET` replies for keys of one store. `end` is told where each reply ends.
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
            // Its only effects are those of expiry.
            let asker = std::mem::take(&mut self.exec.asker);
            self.record_effects(id);
            self.exec.asker = asker;
        }
    }

    fn depend_on_all_read(&mut self, call: Call<'_>) {
        if !self.durability.has_log() {
            return;
        }
        for at in 0..self.stores.held().len() {
            self.depend_on_read(self.stores.held()[at], call.command, call.args);
        }
    }

    /// Runs a command whose keys are independent (`MSET`, `DEL`, `EXISTS`) once for each of them.
    fn run_key_by_key(&mut self, call: Call<'_>, how: Join, out: &mut BytesMut) -> Ran {
        let mut plan = std::mem::take(&mut self.exec.plan);
        let Plan {
            keys, spans, reply, ..
        } = &mut plan;
        self.prefetch_keys(call.args, keys.iter().copied());
        let (first, step) = (keys[0].0, keys[1].0 - keys[0].0);
        let (mark, mut sum, mut ran) = (out.len(), 0, Ok(None));
        if how == Join::ByPosition {
            Encoder::new(out, call.version).array(keys.len());
        }
        for &(position, id) in &*keys {
            if self.env.is_mutant(Mutation::PartialWrite)
                && call.command.is_write()
                && id != keys[0].1
            {
                continue;
            }
            let args = call
                .args
                .select((0..first).chain(position..position + step), spans);
            reply.clear();
            ran = self.run_on(id, Call { args, ..call }, reply);
            if ran.is_err() {
                break;
            } else if how == Join::ByPosition {
                out.extend_from_slice(body(reply));
            } else if how == Join::Sum {
                sum += number(reply);
            }
        }
        if ran.is_err() || how == Join::Same {
            out.truncate(mark);
            out.extend_from_slice(reply);
        } else if how == Join::Sum {
            Encoder::new(out, call.version).integer(sum);
        }
        if reply.capacity() > KEPT_REPLY_BYTES {
            *reply = BytesMut::new();
        }
        self.exec.plan = plan;
        ran
    }

    /// Runs a command that needs its keys in one keyspace. The store of the first key borrows the other entries, a pointer
    /// each. `keys` are positions in `names`.
    fn run_together(
        &mut self,
        call: Call<'_>,
        names: Args<'_>,
        keys: &[(usize, ShardId)],
        out: &mut BytesMut,
    ) -> Ran {
        let host = keys[0].1;
        let foreign = || keys.iter().filter(|(_, id)| *id != host);
        // Of the two keys of a `COPY`, the second is the borrowed one.
        let other = (call.command.name == "copy").then(|| copy_database(call.args));
        let database = other.flatten().unwrap_or(self.exec.unit.selection.database);
        self.stores.get(host).keyspace.select(database);
        let mut is_observed = self.stores.get(host).is_observed();
        for &(position, id) in foreign() {
            is_observed |= self.stores.get(id).is_observed();
            if let Some(loan) = self
                .stores
                .get(id)
                .database(database)
                .lend(names.at(position))
            {
                self.stores.get(host).keyspace.accept_loan(loan);
            }
        }
        self.stores
            .effects()
            .want(is_observed || self.durability.has_log());
        let mode = self.stores.get(host).keyspace.expiry_mode();
        if self.refuses_writes() {
            // The owner of a borrowed entry may be unable to log its expiry.
            self.stores
                .get(host)
                .keyspace
                .set_expiry_mode(ExpiryMode::Hide);
        }
        let asker = self.exec.asker;
        let by_name = self.stores.get(host).keyspace.rename_by_name();
        if !self.durability.has_log() {
            let keyspace = &mut self.stores.get(host).keyspace;
            keyspace.set_rename_by_name(RenameByName::Always);
        }
        let ran = self.call_engine(host, call, out);
        let keyspace = self.stores.get(host).database(database);
        keyspace.set_expiry_mode(mode);
        keyspace.set_rename_by_name(by_name);
        for &(position, id) in foreign() {
            if self.env.is_mutant(Mutation::LostEntries) {
                self.stores.get(host).keyspace.take(names.at(position));
            }
            let returned = self.stores.get(host).keyspace.give_back(names.at(position));
            self.stores.get(id).keyspace.take_back(returned);
        }
        self.depend_on_all_read(call);
        self.record_effects_by_key(host);
        self.exec.asker = asker;
        ran
    }

    /// Runs a `SORT` with patterns on the keys that its collection leads to.
    fn run_sort(&mut self, call: Call<'_>, out: &mut BytesMut) -> Ran {
        let names = self.keys_of_sort(call.args);
        let stores = names
            .args()
            .iter()
            .map(|key| self.env.map().owner_of_key(key));
        let keys: Vec<_> = stores.enumerate().collect();
        self.run_together(call, names.args(), &keys, out)
    }

    /// Only looks: expiry and misses count when the command runs.
    fn keys_of_sort(&mut self, args: Args<'_>) -> RequestBuffer {
        let (store, effects) = self
            .stores
            .with_effects(self.env.map().owner_of_key(args.at(1)));
        let keyspace = store.database(self.exec.unit.selection.database);
        let mode = keyspace.expiry_mode();
        keyspace.set_expiry_mode(ExpiryMode::Hide);
        let mut nothing = BytesMut::new();
        let mut context = Context {
            keyspace,
            reply: Encoder::new(&mut nothing, RespVersion::default()),
            effects,
            now: self.env.now(),
            wait: None,
        };
        let keys = sort_reach(&mut context, args);
        keyspace.set_expiry_mode(mode);
        keyspace.take_events();
        keys
    }

    /// Runs a command on every store (`DBSIZE`, `KEYS`, `FLUSHALL`).
    fn run_everywhere(&mut self, call: Call<'_>, how: Join, out: &mut BytesMut) -> Ran {
        if self.exec.unit.selection.is_refused && call.command.name == "flushdb" {
            Encoder::new(out, call.version).error(&FLUSH_OF_OTHER_DATABASE);
            return Err(FLUSH_OF_OTHER_DATABASE);
        }
        let mut parts = Vec::new();
        for id in (0..self.shards()).map(ShardId) {
            if call.command.is_write() {
                self.stores.get(id).prepare_for_flush(self.env.now());
            }
            let mut reply = BytesMut::new();
            // What is wrong with the arguments shows on the first store.
            self.run_on(id, call, &mut reply)
                .inspect_err(|_| out.extend_from_slice(&reply))?;
            parts.push(Part {
                reply,
                keys: self
                    .stores
                    .get(id)
                    .database(self.exec.unit.selection.database)
                    .database_len(),
            });
        }
        if call.command.is_write() {
            self.clients.invalidate_all_caches(&self.env);
        }
        join(how, &parts, self.env.rng(), call.version, out);
        Ok(None)
    }
}
