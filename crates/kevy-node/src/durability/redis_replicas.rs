//! The sessions of Redis and Valkey servers that replicate from this one. Each gets an RDB dump, and then the command
//! stream (the feed) as fast as it reads. These replicas do not count for `WAIT` or for any quorum.

use super::Durability;
use super::dump::WAITING_BYTES;
use super::replica_inquiries::FailedSyncs;
use crate::base::{Env, Slot};
use crate::clients::{Clients, Session, State};
use crate::store::Stores;
use bytes::BytesMut;
use kevy_proto::ids::ConnectionId;
use kevy_proto::time::Instant;
use parking_lot::{Mutex, MutexGuard};

/// The session of one Redis or Valkey replica.
#[derive(Debug)]
pub(super) struct RedisReplica {
    connection: ConnectionId,
    slot: Slot,
    /// Identifies the command stream that the replica follows. The number changes when the stream is restarted.
    generation: u64,
    /// The replica's address, kept until its first acknowledgement proves that it has loaded the dump.
    unproven: Option<(String, u16)>,
}

impl Durability {
    /// Sends `reply` to the session's `PSYNC`, and subscribes the session to the command stream of `generation`.
    pub(crate) fn begin_redis_replica(
        &mut self,
        session: &mut Session,
        generation: u64,
        reply: &str,
    ) {
        session.replies.push(BytesMut::from(reply.as_bytes()));
        session.state = State::Blocked;
        (session.sync.is_sending, session.sync.is_replica) = (true, true);
        self.redis_replicas.push(RedisReplica {
            connection: session.id,
            slot: session.slot,
            generation,
            unproven: Some(session.replica_address()),
        });
    }

    pub(crate) fn failed_syncs(&self) -> MutexGuard<'_, FailedSyncs> {
        self.shared.failed_syncs.lock()
    }

    /// Whether this shard serves a Redis replica, or is probing the version of one.
    #[inline]
    pub(crate) fn has_redis_replicas(&self) -> bool {
        !self.redis_replicas.is_empty() || !self.inquiries.is_empty()
    }

    pub(crate) fn redis_replica_slots(&self, clients: &Clients) -> Vec<Slot> {
        let sessions = self
            .redis_replicas
            .iter()
            .filter_map(|replica| replica.session(clients));
        sessions.map(|session| session.slot).collect()
    }

    /// Reads the acknowledgements of Redis replicas, and sends them new commands. Called once per event-loop iteration. Returns the
    /// sessions that must be closed.
    pub(crate) fn drive_redis_replicas(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        clients: &mut Clients,
    ) -> Vec<Slot> {
        stores.redis_feed().handle_time(env);
        let mut failed = self.inquiries.conclude(env.now().monotonic, clients);
        self.redis_replicas.retain_mut(|replica| {
            let session = clients.session_mut(replica.slot).filter(|session| session.id == replica.connection);
            let is_dumping = self.backups.iter().any(|backup| backup.is_for(replica.connection));
            let result = session.map_or(Err(CLOSED), |session| replica.advance(env, stores, session, is_dumping));
            replica.note_outcome(env, stores, &self.shared.failed_syncs, result.is_err());
            match result {
                Ok(false) => {}
                Ok(true) => clients.announce_output(env, replica.slot),
                Err(reason) => {
                    tracing::warn!(client = %replica.connection, "Lost a replica of Redis: {reason}");
                    failed.extend(replica.session(clients).map(|session| session.slot));
                    if let Some(mut open) = stores.redis_feed().lock(replica.generation) {
                        open.feed.handle_closed(replica.connection.0, env.now().monotonic);
                    }
                }
            }
            result.is_ok()
        });
        failed
    }

    /// When [`Durability::drive_redis_replicas`] is next due. The shard is also woken when a replica reads or the stream grows.
    pub(crate) fn redis_replicas_deadline(
        &self,
        env: &Env,
        stores: &Stores,
        clients: &Clients,
    ) -> Option<Instant> {
        let open = self
            .has_redis_replicas()
            .then(|| stores.redis_feed().lock_current())??;
        let is_due = |replica: &RedisReplica| {
            open.feed.has_output(replica.connection.0)
                && replica
                    .session(clients)
                    .is_none_or(|session| room_bytes(session) > 0)
        };
        let now = self
            .redis_replicas
            .iter()
            .any(is_due)
            .then_some(env.now().monotonic);
        now.or(open.feed.deadline())
    }
}

const CLOSED: &str = "the connection was closed";

fn room_bytes(session: &Session) -> usize {
    WAITING_BYTES.saturating_sub(session.replies.len_bytes())
}

impl RedisReplica {
    fn session<'a>(&self, clients: &'a Clients) -> Option<&'a Session> {
        clients
            .session(self.slot)
            .filter(|session| session.id == self.connection)
    }

    /// Records the outcome of the replica's full sync, once that is known.
    fn note_outcome(
        &mut self,
        env: &Env,
        stores: &Stores,
        syncs: &Mutex<FailedSyncs>,
        is_lost: bool,
    ) {
        let is_streaming = |_: &mut (String, u16)| {
            let open = stores.redis_feed().lock(self.generation);
            open.is_some_and(|open| open.feed.is_streaming(self.connection.0))
        };
        if let Some(address) = self.unproven.take_if(is_streaming) {
            syncs.lock().note_success(&address);
        } else if let Some(address) = self.unproven.take_if(|_| is_lost) {
            syncs.lock().note_failure(address, env.now().monotonic);
        }
    }

    /// Exchanges data with one replica. Returns whether its session has new output.
    fn advance(
        &self,
        env: &mut Env,
        stores: &Stores,
        session: &mut Session,
        is_dumping: bool,
    ) -> Result<bool, &'static str> {
        if session.is_output_closed || session.is_input_closed || session.state == State::Draining {
            return Err(CLOSED);
        }
        let (number, now) = (self.connection.0, env.now().monotonic);
        let mut open = stores
            .redis_feed()
            .lock(self.generation)
            .ok_or("its stream has ended")?;
        if !is_dumping {
            open.feed.end_dump(number, now);
        }
        if !session.input.is_empty() {
            (session.client.last_request, session.client.last_command) = (now, "replconf");
        }
        open.feed.handle_input(number, &mut session.input, now)?;
        if std::mem::take(&mut session.is_throttled) {
            env.sockets().read_again(self.slot);
        }
        let (mut pieces, mut room) = (Vec::new(), room_bytes(session));
        while let piece = open.feed.poll_transmit(number, room, now)?
            && !piece.is_empty()
        {
            room -= piece.len();
            pieces.push(piece);
        }
        if pieces.is_empty() {
            return Ok(false);
        }
        // Like any reply, the stream waits until no crash or failover can undo its writes.
        if !stores.watermark().is_settled(open.commit_group) {
            session.dependencies.add(open.commit_group, None);
        }
        drop(open);
        pieces
            .into_iter()
            .for_each(|piece| session.replies.push(piece.into()));
        Ok(true)
    }
}
