//! A `RENAME` or `MOVE` that would log a large value all at once waits until the value is *staged*: logged in chunks
//! under a hidden key (decision 0018).
//!
//! The session's shard copies the value into the log, one chunk (piece) at a time. No key is locked meanwhile. Then the
//! request runs normally, and the engine uses the staged copy if it is still valid.

use super::replica_window::ReplicaWindow;
use crate::base::{NodeEvent, Slot};
use crate::clients::{Session, State};
use crate::exec::Intent;
use crate::exec::parse::command_table::{Found, Handler};
use crate::replication::backlog_bytes;
use crate::shard::Shard;
use crate::store::{KeyRef, ScopeSet};
use kevy_engine::keyspace::{Keyspace, Staging, TransferProgress};
use kevy_engine::number::database_below;
use kevy_engine::{Command, Effects};
use kevy_member::group::Written;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::mutant;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::Instant;
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::time::Duration;

/// How many sessions of a shard may be logging the large value of a `RENAME` in chunks at once. The others wait in line.
const STAGING_SESSIONS: usize = 4;
/// How many renames of one `EXEC` or script may have their large values logged in chunks beforehand.
pub(in crate::exec) const RENAMES_PER_REQUEST: usize = 8;
/// How often logging a renamed value in chunks is attempted. A value that keeps being replaced is then logged in one piece.
const ATTEMPTS: u32 = 3;
/// How many chunks of a large renamed value may be logged but not yet durable or replicated. Other clients' replies wait behind them.
const UNSETTLED_PIECES: usize = 4;
/// How long a large rename waits before it tries again, when it could not log another chunk of its
/// value.
const REST: Duration = Duration::from_millis(1);

/// The sessions of one shard whose `RENAME` or `MOVE` waits while its large value is logged in chunks. Each is listed at most once.
#[derive(Debug, Default)]
pub(in crate::exec) struct Renames {
    waiting: VecDeque<Waiter>,
    /// A round-robin counter that picks the waiting session whose next chunk is logged.
    steps: usize,
    /// The session whose wait has ended, and whose request is running now.
    admitted: Option<ConnectionId>,
}

#[derive(Debug)]
struct Waiter {
    connection: ConnectionId,
    slot: Slot,
    renames: Vec<Rename>,
    /// The commit group of each chunk of the value that the session logged recently, to limit how many are not durable yet.
    pieces: VecDeque<u64>,
    replicas: ReplicaWindow<Piece>,
    rests_until: Instant,
}

/// The position of one chunk of a large value in the streams to replicas and followers.
#[derive(Debug)]
struct Piece {
    /// The stream offset just before the chunk.
    offset: u64,
    commit_group: u64,
    scopes: ScopeSet,
    /// The position after the chunk in its scope's replication stream, known once the chunk is logged.
    written: OnceCell<Written>,
}

#[derive(Debug)]
struct Rename {
    command: &'static Command,
    /// The databases of the old and the new key.
    databases: (u32, u32),
    request: RequestBuffer,
    staging: Option<Staging>,
    attempts: u32,
}

impl Rename {
    /// The old and the new key.
    fn keys(&self) -> (&[u8], &[u8]) {
        keys_of(self.command, self.request.args())
    }
}

fn keys_of<'a>(command: &Command, args: Args<'a>) -> (&'a [u8], &'a [u8]) {
    (args.at(1), args.at(if is_move(command) { 1 } else { 2 }))
}

/// Whether the value must be logged in chunks before the rename. `source` has the old key's database selected.
fn needs_staging(source: &mut Keyspace, command: &Command, (from, to): (&[u8], &[u8])) -> bool {
    if is_move(command) {
        source.move_needs_staging(from)
    } else {
        source.needs_staging(from, to)
    }
}

impl Renames {
    /// Cancels the large renames whose values are being logged in chunks. Called once writes are refused, because this node may become a
    /// replica and get another log.
    pub(in crate::exec) fn cancel(&mut self) {
        let renames = self
            .waiting
            .iter_mut()
            .flat_map(|waiting| &mut waiting.renames);
        renames.for_each(|rename| rename.staging = None);
    }

    pub(in crate::exec) fn check(&self) {
        assert!(
            self.admitted.is_none(),
            "it runs in the turn that admits it"
        );
        let mut in_line = self.waiting.iter().skip(STAGING_SESSIONS);
        assert!(in_line.all(|waiting| {
            waiting
                .renames
                .iter()
                .all(|rename| rename.staging.is_none())
        }));
    }
}

#[inline]
fn is_move(command: &Command) -> bool {
    command.kind == Kind::Move
}

impl Shard {
    /// If the request renames a large value, makes the session wait until that value has been logged in chunks. Returns whether it waits.
    /// The caller must hold the latches of the request's stores.
    #[inline]
    pub(in crate::exec) fn wait_for_staging(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let may_rename = match found.handler {
            Handler::Engine(command) => {
                command.kind.renames() || command.flags.contains(Flags::RUNS_SCRIPT)
            }
            Handler::Node(_) => session.queue.is_some(),
        };
        may_rename && self.wait_for_large_renames(session, found, args)
    }

    #[inline(never)]
    fn wait_for_large_renames(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        // A request that has already waited for its values to be logged must not wait again.
        let admitted = &mut self.exec.renames.admitted;
        if admitted.take_if(|id| *id == session.id).is_some() || !self.durability.has_log() {
            return false;
        }
        let mut database = session.selection.database;
        let mut renames = Vec::new();
        self.find_large_renames(database, found, args, &mut renames);
        for queued in session.queue.iter().flat_map(|queue| queue.iter()) {
            if renames.len() < RENAMES_PER_REQUEST {
                let found = self.commands.found(queued.index);
                let args = queued.request.args();
                // A queued `SELECT` changes the database of the renames after it.
                if found.handler.kind() == Kind::Select {
                    database = database_below(args.at(1), self.env.databases()).unwrap_or(database);
                }
                self.find_large_renames(database, found, args, &mut renames);
            }
        }
        if renames.is_empty() || !self.may_stage() {
            return false;
        }
        renames.truncate(RENAMES_PER_REQUEST);
        self.stores.release();

        session.state = State::Parked;
        let waiting = &mut self.exec.renames.waiting;
        if waiting
            .iter()
            .all(|waiting| waiting.connection != session.id)
        {
            waiting.push_back(Waiter {
                connection: session.id,
                slot: session.slot,
                renames,
                pieces: VecDeque::new(),
                replicas: ReplicaWindow::new(),
                rests_until: Instant::default(),
            });
        }
        true
    }

    /// Adds the large renames of one command to `renames`.
    fn find_large_renames(
        &mut self,
        database: u32,
        found: Found,
        args: Args<'_>,
        renames: &mut Vec<Rename>,
    ) {
        match found.handler {
            Handler::Engine(command) if command.kind.renames() => {
                renames.extend(self.large_rename(database, command, args));
            }
            Handler::Engine(command) if command.flags.contains(Flags::RUNS_SCRIPT) => {
                for call in self.foresee_renames(database, command, args) {
                    let args = call.request.args();
                    renames.extend(self.large_rename(call.database, call.command, args));
                }
            }
            Handler::Engine(_) | Handler::Node(_) => {}
        }
    }

    fn large_rename(
        &mut self,
        database: u32,
        command: &'static Command,
        args: Args<'_>,
    ) -> Option<Rename> {
        let ((from, to), map, now) = (keys_of(command, args), self.env.map(), self.env.now());
        let to_database = if is_move(command) {
            database_below(args.at(2), self.env.databases()).ok()?
        } else {
            database
        };
        let source = self.stores.get(map.owner_of_key(from));
        let is_large = needs_staging(source.database(database), command, (from, to))
            && source.exists(KeyRef::new(database, from), now);
        (is_large
            && (command.kind == Kind::Rename
                || !(self.stores.get(map.owner_of_key(to)))
                    .exists(KeyRef::new(to_database, to), now))
            && self.admit_keys(command, args).is_ok())
        .then(|| Rename {
            command,
            databases: (database, to_database),
            request: RequestBuffer::from_slices(args.iter()),
            staging: None,
            attempts: 0,
        })
    }

    /// Whether chunks of large values may be logged now. During a pause the replication streams must not advance.
    pub(in crate::exec) fn may_stage(&self) -> bool {
        self.refusal(Intent::Write).is_none()
            && !self.clients.has_pause()
            && !self.is_shutting_down()
    }

    /// Logs the next chunk of one session's large value, or runs its request if all chunks are logged. Called only once
    /// per event-loop iteration, since writing a chunk to the log takes longer than producing it.
    pub(crate) fn drive_renames(&mut self) {
        if self.exec.renames.waiting.is_empty() {
            return;
        }
        for _ in 0..STAGING_SESSIONS {
            let renames = &mut self.exec.renames;
            let active = renames.waiting.len().min(STAGING_SESSIONS);
            if active == 0 {
                return;
            }
            renames.steps += 1;
            let at = renames.steps % active;
            if self.drive_waiter(at) {
                return;
            }
        }
    }

    /// When [`Shard::drive_renames`] is due. Sessions that wait for the log need no deadline, since its progress wakes the shard.
    pub(crate) fn renames_deadline(&self) -> Option<Instant> {
        let active = self.exec.renames.waiting.iter().take(STAGING_SESSIONS);
        active
            .filter(|waiting| self.has_room_for_piece(waiting))
            .map(|waiting| waiting.rests_until.max(self.env.now().monotonic))
            .min()
    }

    fn has_room_for_piece(&self, waiter: &Waiter) -> bool {
        let oldest = waiter.pieces.len().checked_sub(UNSETTLED_PIECES);
        oldest.is_none_or(|at| {
            self.stores
                .watermark()
                .poll(waiter.pieces[at], self.env.id())
        })
    }

    /// Pauses the chunked logging of a renamed value while replicas lag behind by too many chunks. Returns whether it is paused.
    fn waits_for_replicas(&self, waiter: &mut Waiter) -> bool {
        let watermark = self.stores.watermark();
        let is_applied = |piece: &Piece| {
            piece.offset <= watermark.stream_progress().slowest
                && self.stores.feeds().is_none_or(|feeds| {
                    let ends = || feeds.ends(|scope| piece.scopes.contains(scope));
                    watermark.is_settled(piece.commit_group)
                        && feeds.is_consumed(piece.written.get_or_init(ends))
                })
        };
        let (backlog_bytes, now) = (backlog_bytes(&self.env), self.env.now().monotonic);
        let waits = waiter.replicas.poll_full(is_applied, backlog_bytes, now);
        if waits {
            waiter.rests_until = now + REST;
        }
        waits
    }

    /// Advances the large renames of the waiting session at index `at`. Returns whether it took a step.
    fn drive_waiter(&mut self, at: usize) -> bool {
        let Some(mut waiter) = self.exec.renames.waiting.remove(at) else {
            return false;
        };
        let session = self.clients.session_of(waiter.connection);
        if session.is_none_or(|session| session.state != State::Parked) {
            return false;
        }
        let is_due = waiter.rests_until <= self.env.now().monotonic
            && self.has_room_for_piece(&waiter)
            && !self.waits_for_replicas(&mut waiter);
        // If chunks may no longer be logged, the wait ends and the request takes the normal path.
        let is_over = !self.may_stage() || (is_due && self.stage_pieces(&mut waiter));
        self.stores.release();
        if !is_over {
            self.exec.renames.waiting.insert(at, waiter);
            return is_due;
        }
        if let Some(session) = self.clients.session_of(waiter.connection) {
            session.may_batch = false;
        }
        // `admitted` keeps the resumed request from waiting for its values to be logged a second time.
        self.exec.renames.admitted = Some(waiter.connection);
        self.unpark(waiter.slot);
        self.exec.renames.admitted = None;
        true
    }

    /// Logs the next chunk of each of the session's renames. Returns whether the request can run.
    fn stage_pieces(&mut self, waiter: &mut Waiter) -> bool {
        self.stores.suspend_huge_pages();
        let (map, mut is_ready, mut is_idle) = (self.env.map(), true, true);
        for rename in &mut waiter.renames {
            let (from, to) = rename.keys();
            let (source, destination) = (map.owner_of_key(from), map.owner_of_key(to));
            // A large value is logged in chunks before it is renamed. Lock the stores of both keys, so that a chunk is read and logged in
            // one step. Another client's `RENAME` of the same key may reuse these chunks, and assumes that all that were read are in the
            // log.
            if !self.latch_for_staging(source, destination) {
                is_ready = false;
                break;
            }
            // Logging a chunk counts as a write to the key's scope. If that is refused, stop waiting: the request will be refused too.
            let admitted = self.admit_keys(rename.command, rename.request.args());
            if admitted.is_err() {
                return true;
            }
            let mut effects = Effects::on();
            is_ready &= self.stage_piece(rename, (source, destination), &mut effects);
            if !effects.is_empty() {
                let log = &mut self.stores.get(destination).log;
                let shown = log.shown.last();
                log.staged.extend(effects.encoded());
                let scopes = self.stores.note_changed_scopes(false);
                // The chunk can join the current commit group. No queued write is tied to an earlier one, since the global lock is held
                // and the stores' queues are empty.
                let commit_group = self.stores.commit(destination, true, |open| open);
                self.stores.get(destination).log.shown.hide_behind(shown);
                if waiter.pieces.len() == UNSETTLED_PIECES {
                    waiter.pieces.pop_front();
                }
                waiter.pieces.push_back(commit_group);
                let progress = self.stores.watermark().stream_progress();
                let (bytes, now) = (effects.encoded().bytes().len(), self.env.now().monotonic);
                let piece = Piece {
                    offset: progress.last,
                    commit_group,
                    scopes,
                    written: OnceCell::new(),
                };
                waiter.replicas.push(piece, bytes, now);
                is_idle = false;
            }
        }
        if is_idle {
            waiter.rests_until = self.env.now().monotonic + REST;
        }
        is_ready
    }

    fn latch_for_staging(&mut self, source: ShardId, destination: ShardId) -> bool {
        self.stores.release();
        let is_latched = !self.env.config().process.scripts.is_busy()
            && self.acquire_in_order(&[source, destination]).is_ok()
            && self.begin_unit();
        is_latched && !self.is_closed() && self.may_stage()
    }

    /// Appends the commands that rebuild the next chunk of a large value to `effects`, for the log. Returns whether the rename can stop
    /// waiting.
    fn stage_piece(
        &mut self,
        rename: &mut Rename,
        (source, destination): (ShardId, ShardId),
        effects: &mut Effects,
    ) -> bool {
        if let Some(staging) = &rename.staging {
            match self
                .stores
                .get(source)
                .keyspace
                .advance_staging(staging, effects)
            {
                TransferProgress::Running => return false,
                TransferProgress::Complete => {
                    self.env.emit(NodeEvent::RenameStaged);
                    return true;
                }
                TransferProgress::Lost => rename.staging = None,
            }
        }
        let ((database, to_database), keys) = (rename.databases, rename.keys());
        let keyspace = self.stores.get(source).database(database);
        if rename.attempts == ATTEMPTS || !needs_staging(keyspace, rename.command, keys) {
            return true;
        }
        let rng = self.env.rng();
        let random = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
        let keyspace = self.stores.get(destination).database(to_database);
        let Some(staging) = keyspace.reserve_staging(keys.1, random) else {
            return true;
        };
        let keyspace = self.stores.get(source).database(database);
        keyspace.begin_staging(&staging, keys, effects);
        debug_assert!(
            rename.staging.is_none(),
            "a new attempt replaces no live staging"
        );
        rename.attempts += 1;
        rename.staging = Some(staging);
        false
    }

    /// Reports the last command's writes to the renames in store `id` that are logging a large value in chunks, since that value may have
    /// changed. The caller must hold the store's latch.
    #[cold]
    pub(in crate::exec) fn note_for_stagings(&mut self, id: ShardId) {
        let (store, effects) = self.stores.with_effects(id);
        for effect in effects.iter() {
            mutant!(self.env, UnstagedChanges if effect.at(0) == b"ZADD" => continue);
            store.keyspace.note_for_stagings(effect);
        }
    }
}
