//! Turns long reads into jobs. Such a read has all its effects at once, such as the expiry of its keys, and leaves a gap in its reply.

use super::Length;
use crate::base::NodeEvent;
use crate::clients::{Session, State};
use crate::exec::Unit;
use crate::exec::parse::command_table::Found;
use crate::exec::run::keys::Call;
use crate::jobs::Owner;
use crate::jobs::reading::{self, Completed, Read, Reading, Source};
use crate::metrics::Failure;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::Command;
use kevy_engine::commands::copy_database;
use kevy_engine::keyspace::Scratch;
use kevy_proto::command::{Cost, Kind};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Attachment, RequestBuffer};
use std::sync::Arc;
use std::time::Duration;

/// How soon a step is tried again when a slow command holds its store.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// The most bytes of values that the reads of a transaction or a batch with writes may hold, and the part of the memory limit, if less.
const VERSIONS_BYTES: (u64, u64) = (64 << 20, 16);

impl Read {
    pub(super) fn new(
        (index, hash): (usize, Option<u64>),
        call: Call<'_>,
        source: Source,
        offset: usize,
    ) -> Self {
        Self {
            offset,
            version: call.version,
            source,
            call: reading::Call {
                index,
                request: RequestBuffer::from_args(call.args),
                hash,
                took: Duration::ZERO,
                reply_bytes: 0,
                error: None,
            },
        }
    }
}

impl Shard {
    /// Whether a further read may hold its values beside the `earlier` ones of its transaction or batch. If writes come between them,
    /// each may hold another version of the same value.
    pub(in crate::exec) fn may_hold_more<'a>(
        &self,
        unit: &Unit,
        earlier: impl Iterator<Item = &'a Read>,
    ) -> bool {
        let limit = self.env.memory_limit_bytes().unwrap_or(u64::MAX);
        let most_bytes = VERSIONS_BYTES.0.min(limit / VERSIONS_BYTES.1);
        !unit.has_written || earlier.map(Read::shared_bytes).sum::<usize>() as u64 <= most_bytes
    }

    /// Shares the values of a read of this `length`, if it is long and they can be shared. Its reply belongs at `offset`. In a batch,
    /// `only` is its store, and the caller finds the writes that the reply must wait for.
    #[inline]
    pub(in crate::exec) fn defer_read(
        &mut self,
        unit: &mut Unit,
        (found, length): (Found, Length),
        call: Call<'_>,
        (only, offset): (Option<ShardId>, usize),
    ) -> Option<Read> {
        let Length::Long(hash) = length else {
            return None;
        };
        let source = if matches!(self.commands.cost(found.index), Cost::Keyspace) {
            Source::Names(self.begin_listing(unit, call)?)
        } else {
            let scratch = self.share_values(unit.selection.database, call.command, call.args)?;
            self.look_up_shared(unit, &scratch);
            Source::Values(call.command, Box::new(scratch), self.env.now())
        };
        if only.is_none() {
            self.depend_on_read(unit, None, call);
            self.remember_reads(unit, call);
        }
        Some(Read::new((found.index, hash), call, source, offset))
    }

    /// Makes a scratch keyspace with the keys of a request, whose stores must be latched. Returns `None` if a snapshot is in the middle of
    /// one of them.
    #[cold]
    pub(super) fn share_values(
        &mut self,
        database: u32,
        command: &Command,
        args: Args<'_>,
    ) -> Option<Scratch> {
        let (mut positions, map, now) = (Vec::new(), self.env.map(), self.env.now());
        command.keys.positions(args, &mut positions);
        let model = self
            .stores
            .get(map.owner_of_key(args.at(*positions.first()?)))
            .database(database);
        model.set_database_count(self.env.databases());
        let mut scratch = Scratch::like(model);
        for at in positions {
            let other = (command.kind == Kind::Copy && at == 2).then(|| copy_database(args));
            let owner = self.stores.get(map.owner_of_key(args.at(at)));
            if !scratch.add(
                owner.database(other.flatten().unwrap_or(database)),
                args.at(at),
                now,
            ) {
                self.env.emit(NodeEvent::JobMetSnapshot);
                return None;
            }
        }
        Some(scratch)
    }

    /// Reads the keys in their stores too, which counts them as used and removes those that have expired.
    fn look_up_shared(&mut self, unit: &mut Unit, scratch: &Scratch) {
        // The client has not caused the expiry, so it gets the invalidation even under `NOLOOP`.
        let connection = unit.asker.connection.take();
        for (database, key) in scratch.keys() {
            let id = self.env.map().owner_of_key(key);
            let (store, effects) = self.stores.with_effects(id);
            effects.want(store.is_observed() || self.durability.has_log());
            effects.set_database(database);
            let keyspace = store.database(database);
            keyspace.set_touching(!unit.no_touch);
            keyspace.lookup(key, self.env.now(), effects);
            self.record_any_effects(unit, id, false);
        }
        unit.asker.connection = connection;
    }

    /// Starts the job that fills the gaps of `reads` in `bytes`, which become the session's reply `number`. The session waits for it.
    #[cold]
    pub(in crate::exec) fn start_reading(
        &mut self,
        session: &mut Session,
        number: u64,
        (bytes, attachments): (BytesMut, Vec<Attachment>),
        reads: Vec<Read>,
    ) {
        let limit_bytes = self.longest_job_reply(session);
        let reading = Reading {
            number,
            bytes,
            attachments,
            reads,
            limit_bytes,
            signals: Arc::default(),
        };
        self.jobs
            .start_reading(&self.env, Owner::Client(session.id), reading);
        self.env.emit(NodeEvent::JobStarted);
        session.has_job = true;
        // An invalidation of the keys must not overtake the reply.
        session.begin_reading();
        if session.state != State::Draining {
            session.state = State::Blocked;
        }
    }

    /// Takes one step of one reply that needs a store. Strangers wait for no more than that in each event-loop iteration, however many
    /// are under way.
    pub(super) fn advance_reading(&mut self) {
        self.exec.job_step_at = None;
        let Some((owner, mut reading)) = self.jobs.poll_step() else {
            return;
        };
        if let Some((read, id)) = reading.next_step() {
            let began = self.env.clock();
            self.stores.release();
            match (self.stores.try_latch(id), &mut read.source) {
                (false, _) => {
                    self.exec.job_step_at = Some(self.env.now().monotonic + RETRY_INTERVAL);
                }
                (true, Source::Names(list)) => self.advance_listing(list, id),
                (true, Source::Search(search, _)) => search.read(&mut self.stores.get(id).keyspace),
                (true, Source::Values(..)) => unreachable!("shared values need no store"),
            }
            self.stores.release();
            read.call.took += self.env.clock().saturating_since(began);
        }
        self.jobs.continue_reading(&self.env, owner, reading);
    }

    pub(super) fn finish_reading(&mut self, owner: Owner, completed: Completed) {
        let Owner::Client(connection) = owner else {
            unreachable!("only clients read");
        };
        let slot = self
            .clients
            .session_of(connection)
            .map(|session| session.slot);
        let Some(mut session) = slot.and_then(|slot| self.clients.take_session(slot)) else {
            return;
        };
        for call in &completed.calls {
            if let Some(error) = &call.error {
                self.metrics
                    .stats()
                    .count_command_error(call.index, Failure::Failed, error);
            }
            self.note_time(call.hash, call.took);
            let args = call.request.args();
            self.count_job(&mut session, call.index, args, call.took);
            self.count_for_keys(call.index, args, call.took, call.reply_bytes);
        }
        // A reply that is not sent cannot exceed the output limit.
        let muted = || {
            session
                .replies
                .is_muted(completed.number)
                .then(BytesMut::new)
        };
        match completed.bytes.or_else(muted) {
            Some(bytes) => session.replies.complete(completed.number, bytes),
            None => session.overflow(),
        }
        mutant!(self.env, UnsettledJob => session.dependencies = crate::store::Dependencies::default());
        let (slot, held) = (session.slot, session.end_reading());
        session.has_job = false;
        if session.state == State::Blocked {
            session.state = State::Open;
        }
        self.clients.put_session(session);
        self.clients.tell_held(&mut self.env, connection, held);
        self.resume_unblocked(slot);
    }

    /// Adds the time of a job to the statistics and the slow log.
    pub(super) fn count_job(
        &mut self,
        session: &mut Session,
        index: usize,
        args: Args<'_>,
        took: Duration,
    ) {
        session.client.time += took;
        self.metrics.count_time_of(&self.env, index, took, 1);
        let client = (session.peer.address.as_str(), &session.client.name[..]);
        self.metrics.log_slow_job(&self.env, client, args, took);
    }
}
