//! Sends RDB dumps to clients that have sent `SYNC` or `PSYNC`. Each dump proceeds as fast as its client reads, and blocks nothing else.

use super::Durability;
use super::dump::{Dump, Outrun, WAITING_BYTES};
use crate::base::{Env, Slot};
use crate::clients::{Clients, Session, State};
use crate::store::Stores;
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ConnectionId;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// How many backups a process sends at a time.
const BACKUPS_MAX: usize = 4;
/// A backup fails if its client reads nothing for this long. It is Redis's default `repl-timeout`.
const STALL_MAX: Duration = Duration::from_mins(1);

/// An RDB dump that is being sent to a client.
#[derive(Debug)]
pub(super) struct Backup {
    connection: ConnectionId,
    slot: Slot,
    dump: Dump,
    /// The EOF marker that is sent after the last byte of the file.
    mark: String,
    /// The file so far, while it is held back for a client that expects its length first.
    held: Option<Held>,
    /// The size of the session's pending output when the client last made progress, and the time of that.
    last_read: (usize, Instant),
    /// Counts this backup towards the limit of the process.
    _permit: Arc<()>,
}

#[derive(Debug, Default)]
struct Held {
    pieces: Vec<Bytes>,
    bytes: u64,
}

impl Durability {
    /// Whether another backup may begin. The caller must hold the global lock.
    pub(crate) fn has_room_for_backup(&self) -> bool {
        Arc::strong_count(&self.shared.backup_permits) <= BACKUPS_MAX
    }

    /// Starts sending `dump` to the session, between EOF marks if the client supports them. The session ends afterwards
    /// unless it is a replica.
    pub(crate) fn begin_backup(&mut self, env: &mut Env, session: &mut Session, dump: Dump) {
        let mut random = || env.rng().next_u64();
        let mark = format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32);
        let held = (!session.sync.knows_mark).then(Held::default);
        // Some output must be queued now: like any reply it waits until the dumped writes are durable and replicated, and so holds
        // back the file. If the header needs the file's length, which is not known yet, send an empty line, which the client skips.
        let header = if held.is_some() {
            "\n".into()
        } else {
            header_with(&mark)
        };
        session.replies.push(BytesMut::from(header.as_bytes()));
        session.state = State::Blocked;
        session.sync.is_sending = true;
        tracing::info!(client = %session.id, address = session.peer.address, "Sending a backup");
        self.backups.push(Backup {
            connection: session.id,
            slot: session.slot,
            dump,
            mark,
            held,
            last_read: (0, env.now().monotonic),
            _permit: Arc::clone(&self.shared.backup_permits),
        });
    }

    #[inline]
    pub(crate) fn has_backups(&self) -> bool {
        !self.backups.is_empty()
    }

    /// Continues all backups. Called once per event-loop iteration, without a latch. Returns the sessions that must be closed.
    pub(crate) fn drive_backups(
        &mut self,
        env: &mut Env,
        stores: &mut Stores,
        clients: &mut Clients,
    ) -> Vec<Slot> {
        let mut failed = Vec::new();
        self.backups.retain_mut(|backup| {
            let session = clients.session_mut(backup.slot);
            let Some(session) = session.filter(|session| session.id == backup.connection) else {
                tracing::warn!(client = %backup.connection, "Backup failed: the connection was closed");
                return false;
            };
            let result = backup.advance(env, stores, session);
            match result {
                Ok(()) => clients.announce_output(env, backup.slot),
                Err(reason) => {
                    tracing::warn!(client = %backup.connection, "Backup failed: {reason}");
                    failed.push(backup.slot);
                }
            }
            result.is_ok() && !backup.dump.is_complete()
        });
        failed
    }

    /// When [`Durability::drive_backups`] is next due. Clients with full output buffers are ignored, because they wake
    /// the shard when they read.
    pub(crate) fn backups_deadline(&self, clients: &Clients) -> Option<Instant> {
        let has_room = |backup: &&Backup| clients.session(backup.slot).is_none_or(has_room);
        let with_room = self.backups.iter().filter(has_room);
        with_room.filter_map(|backup| backup.dump.deadline()).min()
    }
}

fn header_with(mark: &str) -> String {
    format!("$EOF:{mark}\r\n")
}

fn has_room(session: &Session) -> bool {
    session.replies.len_bytes() < WAITING_BYTES
}

impl Backup {
    pub(super) fn is_for(&self, connection: ConnectionId) -> bool {
        self.connection == connection
    }

    fn advance(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        session: &mut Session,
    ) -> Result<(), &'static str> {
        if session.is_output_closed || session.state == State::Draining {
            return Err("the connection was closed");
        }
        let (now, (before, since)) = (env.now().monotonic, self.last_read);
        if has_room(session) {
            let bytes = self.dump.advance(env, stores).map_err(|Outrun| {
                "the client reads more slowly than keys change. Read faster, or raise the class replica of client_output_buffer_limit"
            })?;
            self.send(env, session, bytes.into());
        } else if session.replies.len_bytes() == before {
            // The output is full and has not shrunk, so the stall timer keeps running.
            let is_patient = now < since + STALL_MAX;
            return is_patient
                .then_some(())
                .ok_or("the client has read nothing for a minute");
        }
        self.last_read = (session.replies.len_bytes(), now);
        if self.dump.is_complete() {
            tracing::info!(client = %session.id, "Backup complete");
            session.replies.push(self.mark.as_bytes().into());
            if !session.sync.is_replica {
                session.drain();
            }
        }
        Ok(())
    }

    /// Sends the next piece of the file. For a client that expects the length first, the file is buffered until it is
    /// complete. If it exceeds the hard output limit for replicas, it is sent between EOF marks instead, which
    /// redis-cli always accepts.
    fn send(&mut self, env: &Env, session: &mut Session, piece: Bytes) {
        let Some(mut held) = self.held.take() else {
            return session.replies.push(piece.into());
        };
        held.bytes += piece.len() as u64;
        held.pieces
            .extend(Some(piece).filter(|piece| !piece.is_empty()));
        let limits = &env.settings().server.client_output_buffer_limit;
        let header = if self.dump.is_complete() {
            self.mark.clear();
            format!("${}\r\n", held.bytes)
        } else if (1..held.bytes).contains(&limits.replica.hard_bytes) {
            header_with(&self.mark)
        } else {
            self.held = Some(held);
            return;
        };
        session.replies.push(header.as_bytes().into());
        for piece in held.pieces {
            session.replies.push(piece.into());
        }
    }
}
