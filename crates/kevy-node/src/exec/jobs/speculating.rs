//! Runs long writes and scripts as [speculations](crate::jobs::speculation), and commits their results.

use super::assess::hash_in_history;
use super::{JobKind, Length};
use crate::base::NodeEvent;
use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::parse::command_table::Found;
use crate::exec::route::forward::push_keys;
use crate::exec::run::keys::Call;
use crate::jobs::clock::{SeenTime, Start};
use crate::jobs::speculation::{self, Outcome, ScriptTerms, Speculation, Terms};
use crate::jobs::{Owner, Stage, most_script_bytes};
use crate::metrics::Failure;
use crate::shard::Shard;
use crate::store::hash_key;
use bytes::BytesMut;
use kevy_engine::Command;
use kevy_proto::command::Kind;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Encoder, RequestBuffer};
use std::time::Duration;

/// After this many results that had to be dropped, a request runs on its shard, where it cannot be overtaken.
const MOST_CONFLICTS: u8 = 2;

/// What becomes of a computed result.
enum Verdict {
    Commit,
    Wait,
    /// The job starts again, and has had this many conflicts.
    Retry(u8),
    RunOnShard,
}

/// The keys of a request. The unit's plan does not list them if the server has only one shard.
fn keys_of<'a>(command: &Command, args: Args<'a>) -> Vec<&'a [u8]> {
    let mut keys = Vec::new();
    push_keys(command, args, &mut keys);
    keys
}

impl Shard {
    /// Returns whether the session must wait for a speculation of its request. If it has a result afterwards, that is valid.
    #[inline]
    pub(super) fn wait_for_speculation(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let is_script = self.commands.traits(found.index).job == JobKind::Script;
        (session.has_job || !is_script || self.is_slow_script(found.on_keys(), args))
            && self.speculate(unit, session, found, args)
    }

    #[inline(never)]
    fn speculate(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let (owner, mut conflicts) = (Owner::Client(session.id), 0);
        match self.jobs.stage(owner) {
            Some(Stage::Waiting | Stage::Speculating(_) | Stage::Reading(_)) => return true,
            Some(Stage::Computed(_)) => match self.judge_result(unit, session, args) {
                Verdict::Commit | Verdict::RunOnShard => return false,
                Verdict::Wait => return true,
                Verdict::Retry(count) => conflicts = count,
            },
            Some(Stage::Admitted) | None => {}
        }
        if !self.is_worth_speculating(unit, session, found, args) {
            return false;
        }
        session.has_job = true;
        if self.jobs.stage(owner).is_none() {
            let keys = keys_of(found.on_keys(), args).into_iter().map(hash_key);
            let mut written: Vec<_> = keys.filter(|_| self.may_write(found, args)).collect();
            written.sort_unstable();
            let script = (found.handler.kind().is_script()).then(|| hash_in_history(found, args));
            if !self.jobs.enter(&self.env, owner, written, script) {
                return true;
            }
        }
        let Some(speculation) = self.prepare_speculation(unit, session, (found, conflicts), args)
        else {
            return false;
        };
        // A result without changes is not validated, so its reply waits for the writes that it has read.
        let call = Call {
            command: found.on_keys(),
            args,
            version: session.client.version,
            may_attach: false,
        };
        self.depend_on_read(unit, None, call);
        if found.handler.kind() == Kind::Function {
            unit.dependencies
                .merge_commits(&self.library_dependencies(self.current_view()));
        }
        session
            .dependencies
            .merge_commits(&std::mem::take(&mut unit.dependencies));
        self.jobs.start_speculation(&self.env, owner, speculation);
        self.env.emit(NodeEvent::JobStarted);
        true
    }

    /// Decides on the session's result, and drops it unless it can be committed now or later.
    fn judge_result(&mut self, unit: &Unit, session: &Session, args: Args<'_>) -> Verdict {
        let owner = Owner::Client(session.id);
        let result = self.jobs.result(owner).expect("the job is done");
        let (failure, time) = (result.outcome().err(), result.commit_time());
        if let Some(wait) = time.and_then(|time| self.wait_until(time)) {
            self.jobs.delay(owner, self.env.clock() + wait);
            self.env.emit(NodeEvent::JobDelayed);
            return Verdict::Wait;
        }
        if failure.is_none() && self.is_valid(unit, owner, args) {
            return Verdict::Commit;
        }
        let result = self.jobs.take_result(owner).expect("it was just there");
        if let Some(script) = (result.terms().script.as_ref()).filter(|_| !result.has_changes()) {
            // A script that only reads cannot conflict, unless its time lies ahead.
            self.jobs.history().forget_lead(script.hash);
        }
        // A script's first job only shows that it needs a lead.
        let is_counted = time.is_none_or(|time| time.lead.is_some());
        let conflicts = result.terms().conflicts + u8::from(is_counted);
        self.discard_result(Some(result));
        match failure {
            Some(speculation::Failure::NeedsShard) => Verdict::RunOnShard,
            Some(speculation::Failure::LacksMemory) => {
                // The request queues again, with the reservation that the history now asks for.
                self.cancel_job(session.id);
                Verdict::Retry(0)
            }
            None => {
                self.jobs.count_conflict();
                self.env.emit(NodeEvent::JobConflicted);
                if conflicts < MOST_CONFLICTS {
                    Verdict::Retry(conflicts)
                } else {
                    Verdict::RunOnShard
                }
            }
        }
    }

    /// How long a result must wait for the time that its script has seen. It does not wait if the clock was set back.
    fn wait_until(&self, time: SeenTime) -> Option<Duration> {
        let lead = time.lead.filter(|_| self.env.now().unix < time.unix)?;
        let micros = time.unix.0 * 1000 - self.env.read_unix_micros();
        Some(Duration::from_micros(micros.max(0) as u64))
            .filter(|wait| *wait <= lead + Duration::from_millis(1))
    }

    /// Whether a result that is committed now takes effect at the time that its script has seen. The stores are latched, so the commit
    /// may wait for the microsecond that `TIME` has given.
    fn is_on_time(&self, time: SeenTime) -> bool {
        mutant!(self.env, OutdatedJob => return true);
        let last_micros = time.unix_micros.unwrap_or(time.unix.0 * 1000 + 999);
        self.env.now().unix == time.unix && self.env.read_unix_micros() <= last_micros
    }

    fn may_write(&self, found: Found, args: Args<'_>) -> bool {
        !found.handler.kind().is_script() || self.scripts.may_script_write(found.on_keys(), args)
    }

    /// Whether the request is long, and would be admitted now.
    fn is_worth_speculating(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let command = found.on_keys();
        // Only a shard can show a script's calls to `MONITOR`, and track the keys that they read.
        let is_watched = self.clients.has_monitors() || session.tracking.is_some();
        let is_script = command.kind.is_script();
        session.may_use_jobs()
            && !(is_script && (is_watched || !self.is_slow_script(command, args)))
            && matches!(self.assess_planned(unit, found, args), Length::Long(_))
            && self.admits_speculation(unit, (command, args), !is_script)
    }

    fn admits_speculation(
        &self,
        unit: &Unit,
        (command, args): (&Command, Args<'_>),
        writes: bool,
    ) -> bool {
        mutant!(self.env, UnadmittedJob => return self.allowed_apart_from_backpressure().includes(writes));
        self.allowed_apart_from_backpressure().includes(writes)
            && !(writes && unit.is_out_of_memory)
            && (keys_of(command, args).into_iter()).all(|key| self.scope_admits(key, writes))
    }

    fn prepare_speculation(
        &mut self,
        unit: &Unit,
        session: &Session,
        (found, conflicts): (Found, u8),
        args: Args<'_>,
    ) -> Option<Box<Speculation>> {
        let (command, mut script) = (found.on_keys(), None);
        if command.kind.is_script() {
            let source = self.scripts.source_of(command.kind, args)?;
            let hash = hash_in_history(found, args);
            script = Some(ScriptTerms {
                source: source.with_seed(self.env.rng().next_u64()),
                version: self.scripts.version(),
                hash,
                start: Start {
                    now: self.env.now(),
                    at: self.env.clock(),
                    unix_micros: self.env.read_unix_micros(),
                    lead: self.jobs.history().lead(hash),
                },
                room_bytes: (self.room_bytes().max(0) as u64).max(most_script_bytes(&self.env)),
                reservation: self.jobs.reservation(&self.env, Owner::Client(session.id)),
                busy_after: Duration::from_millis(self.env.settings().server.busy_reply_threshold),
                is_cluster: self.env.settings().cluster.enabled,
            });
        }
        let terms = Terms {
            command,
            request: RequestBuffer::from_args(args),
            version: session.client.version,
            now: self.env.now(),
            limit_bytes: self.longest_job_reply(session),
            script,
            conflicts,
        };
        let scratch = self.share_values(unit.selection.database, command, args)?;
        let lacks_room = |script: &ScriptTerms| scratch.shared_bytes() as u64 > script.room_bytes;
        if terms.script.as_ref().is_some_and(lacks_room) && self.may_write(found, args) {
            return None;
        }
        Some(Speculation::new(
            terms,
            scratch,
            self.stores.effects().detached(),
        ))
    }

    /// Whether the owner's result is one that the request could have if it ran now.
    fn is_valid(&mut self, unit: &Unit, owner: Owner, args: Args<'_>) -> bool {
        let result = self.jobs.result(owner).expect("the job is done");
        debug_assert!(result.is_for(args), "the request has stayed in the input");
        let writes = result.outcome().is_ok_and(|outcome| outcome.writes);
        let is_unchanged = result.terms().script.as_ref().is_none_or(|script| {
            !result.has_changes()
                || (script.version == self.scripts.version() && !self.clients.has_monitors())
        });
        if !is_unchanged
            || (writes && !self.admits_speculation(unit, (result.terms().command, args), true))
        {
            return false;
        }
        mutant!(self.env, UnvalidatedJob => return true);
        let (map, now, inputs) = (self.env.map(), self.env.now(), result.inputs());
        let time = result.commit_time();
        (!result.has_changes() && time.is_none())
            || (time.is_none_or(|time| self.is_on_time(time))
                && self.stores.effects().may_adopt(result.effects())
                && inputs.keys().all(|(database, key)| {
                    inputs.is_current(
                        self.stores.get(map.owner_of_key(key)).database(database),
                        key,
                        now,
                    )
                }))
    }

    /// Commits the session's result, if it has one, and returns the reply. [`Shard::wait_for_job`] must have run in the same unit.
    #[cold]
    pub(in crate::exec) fn commit_speculation(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        call: Call<'_>,
    ) -> Option<BytesMut> {
        let mut result = self.jobs.take_result(Owner::Client(session.id))?;
        let time = result.commit_time();
        let outcome = self.carry_over(unit, &mut result);
        if let Some(unix_micros) = time.and_then(|time| time.unix_micros) {
            self.env.spin_until(unix_micros);
        }
        self.discard_result(Some(result));
        self.depend_on_read(unit, None, call);
        unit.has_written |= outcome.writes;
        unit.reply_limit.is_exceeded |= outcome.is_over_limit;
        self.note_time(Some(hash_in_history(found, call.args)), outcome.took);
        self.count_job(session, found.index, call.args, outcome.took);
        if let Some(lap) = self.metrics.lap() {
            lap.job_time = outcome.took;
        }
        self.env.emit(NodeEvent::JobCommitted);
        Some(self.count_outcome(found.index, call, outcome))
    }

    /// Moves the values that a result has changed to their stores, and passes its effects on to the log and to clients.
    fn carry_over(&mut self, unit: &mut Unit, result: &mut Speculation) -> Outcome {
        let (map, now, has_changes) = (self.env.map(), self.env.now(), result.has_changes());
        let keys: Vec<_> = result
            .inputs()
            .keys()
            .map(|(database, key)| (database, key.to_vec()))
            .collect();
        let is_observed =
            |(_, key): &(u32, Vec<u8>)| self.stores.get(map.owner_of_key(key)).is_observed();
        let is_wanted = keys.iter().any(is_observed) || self.durability.has_log();
        // Keys that had expired are removed first, so that the log has that before the effects that assume it.
        let connection = unit.asker.connection.take();
        for (database, key) in &keys {
            let id = map.owner_of_key(key);
            let (store, effects) = self.stores.with_effects(id);
            effects.want(is_wanted);
            let keyspace = store.database(*database);
            keyspace.set_touching(!unit.no_touch);
            keyspace.is_alive(key, now, effects);
            self.record_any_effects(unit, id, false);
        }
        unit.asker.connection = connection;
        for (database, key) in &keys {
            let keyspace = self.stores.get(map.owner_of_key(key)).database(*database);
            if has_changes {
                result.scratch().carry_over(keyspace, key, now);
            } else {
                keyspace.touch_key(key, now);
            }
        }
        let host: ShardId = map.owner_of_key(&keys[0].1);
        result
            .scratch()
            .report_to(&mut self.stores.get(host).keyspace, has_changes);
        let outcome = result.conclude(self.stores.effects());
        if keys.iter().all(|(_, key)| map.owner_of_key(key) == host) {
            self.record_any_effects(unit, host, true);
        } else {
            self.record_effects_by_key(unit, host, true);
        }
        outcome
    }

    /// Counts the calls and errors of a result, and returns its reply.
    fn count_outcome(&mut self, index: usize, call: Call<'_>, outcome: Outcome) -> BytesMut {
        let Outcome {
            mut reply,
            error,
            script,
            ..
        } = outcome;
        if let Some(error) = error {
            self.metrics
                .stats()
                .count_command_error(index, Failure::Failed, &error);
        }
        let Some(script) = script else {
            return reply;
        };
        let index_of = |name: &str| {
            self.commands
                .position(name.as_bytes())
                .expect("the script has found it")
        };
        for (name, count) in script.calls {
            self.metrics.stats().count_calls(index_of(name), count);
        }
        for (name, error) in script.errors {
            self.metrics
                .stats()
                .count_command_error(index_of(name), Failure::Failed, &error);
        }
        let encoder = &mut Encoder::new(&mut reply, call.version);
        if let Err(error) = self.count_script_outcome(index, script.outcome, encoder) {
            self.metrics
                .stats()
                .count_command_error(index, Failure::Failed, &error);
            encoder.error(&error);
        }
        reply
    }
}
