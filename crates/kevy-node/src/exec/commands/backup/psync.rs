//! `PSYNC id offset`: a Redis or Valkey replica starts or resumes replicating from this server.

use super::refusal_of_listener;
use crate::clients::{RedisVersion, Session};
use crate::durability::DumpOptions;
use crate::exec::commands::{Answered, Outcome, integer};
use crate::exec::{ControlMessage, Unit};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::types::TYPES;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_replicate::psync::ReplicaHello;

const FIELD_DEADLINES: ErrorReply = ErrorReply::text(
    "ERR fields of hashes have deadlines, which need Redis 7.4 or Valkey 9. If this replica is a Redis 7.4, let kevy reach it at its replica-announce-ip and replica-announce-port, or send it REPLICAOF NO ONE and then REPLICAOF again",
);
const TOO_OLD: ErrorReply = ErrorReply::text(
    "ERR the Redis at this replica's address is older than 7.0, and cannot load kevy's data. If that is another server, set replica-announce-ip and replica-announce-port",
);
const PAUSING: ErrorReply = ErrorReply::text(
    "ERR the last full sync of this replica failed, so the next one waits for up to a minute. The replica's log says why it failed",
);
/// Redis asks again a second after this code.
const SWITCHING: ErrorReply =
    ErrorReply::text("NOMASTERLINK this server is switching its log on for replication");
/// After this many failed full syncs, stop trusting a probe that found Redis 7.4 at the replica's address. With NAT, another server may
/// have answered.
const FAILURES_TO_DOUBT: u32 = 2;

/// `PSYNC`. It runs with all stores locked, so the stream starts exactly at the state of the dump.
pub(in crate::exec::commands) fn psync(
    shard: &mut Shard,
    unit: &mut Unit,
    session: &mut Session,
    args: Args<'_>,
) -> Answered {
    let next = integer(args.at(2))?;
    refusal_of_listener(session).map_or(Ok(()), Err)?;
    if shard.durability.has_save_points(&shard.env) {
        shard.send_control(ShardId(0), ControlMessage::LogForReplica);
        return Err(SWITCHING);
    }
    if let Some(error) = shard.refusal_of_psync(session, args) {
        return Err(shard.refuse_replica(session, &error));
    }
    let replica_hello =
        ReplicaHello::new(session.id.0, session.replica_address(), args.at(1), next)
            .knowing_field_deadlines(session.sync.knows_field_deadlines)
            .with_modules(session.sync.modules.unwrap_or(0));
    if !shard.continue_for(session, &replica_hello) {
        let begun = shard.begin_full_sync_for(unit, session, replica_hello);
        begun.map_err(|error| shard.refuse_replica(session, &error))?;
    }
    Ok(Outcome::Later)
}

impl Shard {
    /// Logs a refusal of a Redis replica and turns it into `NOMASTERLINK`, after which Redis waits for a second. After
    /// other errors it would try `SYNC` and reconnect at once.
    fn refuse_replica(&self, session: &Session, error: &ErrorReply) -> ErrorReply {
        let mut text = BytesMut::new();
        error.render(&mut text);
        let text = String::from_utf8_lossy(&text);
        let reason = text
            .split_once(' ')
            .map_or(&*text, |(_, reason)| reason)
            .trim_end();
        let (host, port) = session.replica_address();
        self.env
            .note_refused_redis(format!("{}:{port}", host.escape_default()));
        if self.env.logs_refusal(&reason) {
            tracing::warn!(
                address = session.peer.address,
                "A replica of Redis is refused: {reason}"
            );
        }
        ErrorReply::Other(format!("NOMASTERLINK {reason}").into())
    }

    fn refusal_of_psync(&self, session: &Session, args: Args<'_>) -> Option<ErrorReply> {
        let is_full = self
            .stores
            .redis_feed()
            .lock_current()
            .is_some_and(|open| !open.feed.has_room());
        Some(ErrorReply::text(if args.len() > 3 {
            "ERR kevy does not take over by PSYNC FAILOVER: send it REPLICAOF NO ONE"
        } else if !session.sync.knows_mark || session.sync.omits_keys {
            "ERR PSYNC needs REPLCONF capa eof, and no filter"
        } else if let Some(refusal) = self.refusal_without_log() {
            refusal
        } else if self.env.has_scopes() {
            "ERR no member with [cluster] scopes writes all keys, so Redis cannot follow one: use kevy backup"
        } else if self.is_replica() || self.follows_redis() {
            "ERR this kevy is a replica, and Redis can follow only a primary"
        } else if is_full {
            "ERR too many replicas of Redis follow this server"
        } else {
            return None;
        }))
    }

    fn continue_for(&mut self, session: &mut Session, replica_hello: &ReplicaHello) -> bool {
        let (generation, id) = (self.stores.redis_feed().generation(), self.env.id());
        let reply = self
            .stores
            .redis_feed()
            .lock(generation)
            .and_then(|mut open| {
                open.add_reader(id);
                open.feed
                    .continue_for(replica_hello, self.env.now().monotonic)
            });
        if let Some(reply) = &reply {
            tracing::info!(client = %session.id, address = session.peer.address, "A replica of Redis continues");
            self.metrics.stats().partial_syncs += 1;
            self.durability
                .begin_redis_replica(session, generation, reply);
        }
        reply.is_some()
    }

    /// Refuses a replica that would discard its keys for an RDB file that it cannot load. Otherwise returns whether to use the RDB version
    /// with hash field expiry. Loading such a file proves that the replica supports that; its probed version does not.
    fn admit_to_full_sync(
        &self,
        session: &Session,
        replica_hello: &ReplicaHello,
        has_deadlines: bool,
    ) -> Result<bool, ErrorReply> {
        let (failed, now) = (self.durability.failed_syncs(), self.env.now().monotonic);
        let address = session.replica_address();
        let is_proven =
            replica_hello.knows_field_deadlines() || session.sync.knows_field_deadlines.is_some();
        match session
            .sync
            .version
            .filter(|_| !is_proven)
            .unwrap_or_default()
        {
            RedisVersion::Before7_0 => Err(TOO_OLD),
            RedisVersion::Before7_4 if has_deadlines => Err(FIELD_DEADLINES),
            RedisVersion::Unknown if has_deadlines && replica_hello.may_lack_field_deadlines() => {
                Err(FIELD_DEADLINES)
            }
            _ if failed.is_pausing(&address, now) => Err(PAUSING),
            RedisVersion::AtLeast7_4 => {
                Ok(has_deadlines || failed.count(&address, now) < FAILURES_TO_DOUBT)
            }
            RedisVersion::Before7_4 | RedisVersion::Unknown => Ok(has_deadlines),
        }
    }

    /// Returns a bit for each module data type, such as JSON, that some key has. Fails if the Redis replica is known to lack one of those
    /// modules.
    fn needed_modules(&mut self, session: &Session) -> Result<u32, ErrorReply> {
        let needed = self.env.all_shards().fold(0, |bits, id| {
            bits | self.stores.get(id).keyspace.module_types()
        });
        let lacking = session.sync.modules.map_or(0, |modules| needed & !modules);
        let Some(lacking) = TYPES.iter().find(|known| known.bit() & lacking != 0) else {
            return Ok(needed);
        };
        let (name, module) = (lacking.name(), lacking.module_name());
        let text = format!(
            "ERR keys of the type {name} need the module {module}, which the Redis at this replica's address lacks. Load it there, or delete those keys"
        );
        Err(ErrorReply::Other(text.into()))
    }

    fn begin_full_sync_for(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        replica_hello: ReplicaHello,
    ) -> Result<(), ErrorReply> {
        self.refusal_of_backup(false).map_or(Ok(()), Err)?;
        // Assume that the replica has the modules that the dump needs. It gets the command stream only after it has loaded the dump.
        let replica_hello = &replica_hello.with_modules(self.needed_modules(session)?);
        let has_deadlines = self
            .env
            .all_shards()
            .any(|id| self.stores.get(id).keyspace.has_field_deadlines());
        let has_deadlines = self.admit_to_full_sync(session, replica_hello, has_deadlines)?;
        let (mut reply, id, now) = (String::new(), self.env.id(), self.env.now().monotonic);
        let generation = self.stores.open_redis_feed(&mut self.env, |open| {
            open.add_reader(id);
            reply = open.feed.begin_dump(replica_hello, has_deadlines, now);
        });
        // A large `RENAME` first sends its value to replicas in chunks. Cancel those in progress: this replica would miss the earlier
        // chunks, which are not in the dump.
        for id in self.env.all_shards() {
            let (store, effects) = self.stores.with_effects(id);
            effects.want(true);
            store.keyspace.cancel_stagings(|_| true, effects);
            self.record_effects(unit, id);
        }
        tracing::info!(client = %session.id, address = session.peer.address, "A replica of Redis gets a full sync");
        self.metrics.stats().full_syncs += 1;
        let dump = self.begin_dump_for(
            unit,
            session,
            DumpOptions {
                allows_field_deadlines: has_deadlines,
                ..DumpOptions::default()
            },
        );
        self.durability
            .begin_redis_replica(session, generation, &reply);
        self.durability.begin_backup(&mut self.env, session, dump);
        Ok(())
    }
}
