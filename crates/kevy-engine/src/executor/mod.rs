//! Runs a command whose keys lie in several keyspaces, for the server and the embedded store.
//!
//! The caller makes a [`Plan`], locks the shards that it names, and calls [`execute`].

mod join;
mod plan;

pub use join::{body, number};
pub use plan::{Plan, Reach, by_cursor, follows_patterns, is_whole};

use crate::commands::{copy_database, sort_reach};
use crate::{Command, Context, Effects, Keyspace, Wait};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::BytesMut;
use join::{Part, join};
use kevy_proto::command::{Join, Kind, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};
use kevy_proto::rng::Rng;
use kevy_proto::slot::SlotMap;
use kevy_proto::time::{Instant, Now};

/// The largest reply buffer that is kept for reuse.
const KEPT_REPLY_BYTES: usize = 64 * 1024;
/// The room that is reserved for the reply of each shard.
const SHORT_REPLY_BYTES: usize = 64;

/// A command's outcome: the keys to wait for if it blocks, or the error that it replied with.
pub type Ran = Result<Option<Box<Wait>>, ErrorReply>;

/// A command with its arguments and execution settings.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The command to run.
    pub command: &'a Command,
    /// The arguments, beginning with the name of the command.
    pub args: Args<'a>,
    /// The protocol version of the reply.
    pub version: RespVersion,
    /// The selected database.
    pub database: u32,
    /// Tells which shard owns a key.
    pub map: SlotMap,
    /// The time at which the command runs.
    pub now: Now,
}

/// The clock and default settings that the server or embedded store supplies for search queries such as `FT.SEARCH`.
#[derive(Clone, Copy, Debug)]
pub struct QueryOptions {
    /// Without a clock, queries have no time limit.
    pub clock: Option<fn() -> Instant>,
    /// The default of the option `TIMEOUT`.
    pub timeout_ms: u64,
    /// The default of the option `DIALECT`.
    pub dialect: u8,
    /// The default of the option `SCORER`.
    pub scorer: &'static str,
    /// The most results of `FT.SEARCH`. -1 means no limit.
    pub most_results: i64,
    /// The most rows of `FT.AGGREGATE` without a cursor. -1 means no limit.
    pub most_rows: i64,
}

impl Default for QueryOptions {
    fn default() -> Self {
        Self {
            clock: None,
            timeout_ms: 10_000,
            dialect: 1,
            scorer: "BM25STD",
            most_results: 1_000_000,
            most_rows: -1,
        }
    }
}

/// Access to the shards that the server or embedded store has locked for one request.
pub trait Shards {
    /// The keys of shard `id`.
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace;

    /// The generator for random choices among the shards.
    fn rng(&mut self) -> &mut Rng;

    /// The settings of search queries.
    fn query_options(&self) -> QueryOptions;

    /// Runs the command with `args` on shard `id`, which must own its keys, and logs its changes.
    ///
    /// # Errors
    /// If the command fails.
    fn run_on(&mut self, id: ShardId, args: Args<'_>, out: &mut BytesMut) -> Ran;

    /// Runs the command on the first key's shard, after temporarily moving the other keys there. `keys` holds each key's index in `names`
    /// and its owning shard.
    ///
    /// # Errors
    /// If the command fails.
    fn run_with_loans(
        &mut self,
        names: Args<'_>,
        keys: &[(usize, ShardId)],
        out: &mut BytesMut,
    ) -> Ran;

    /// Passes each logged change to the shard that owns its key. Called after the keys that were moved to `host` for the command have been
    /// moved back.
    fn record_by_key(&mut self, host: ShardId);
}

/// Runs a planned command and appends its reply, which may be an error. The caller must continue a `SCAN` across shards itself.
///
/// # Errors
/// If the command fails.
pub fn execute(
    shards: &mut impl Shards,
    plan: &mut Plan,
    request: Request<'_>,
    out: &mut BytesMut,
) -> Ran {
    match (plan.reach(), request.command.placement) {
        #[cfg(feature = "search")]
        (_, Placement::EveryShard(_)) if request.command.group == crate::search::MODULE.group => {
            crate::search::execute(shards, request, out)
        }
        (_, Placement::EveryShard(how)) => run_everywhere(shards, request, how, out),
        (Reach::One(id), _) => shards.run_on(id, request.args, out),
        (Reach::Several, Placement::Split(how)) => run_key_by_key(shards, plan, request, how, out),
        (Reach::Several, _) => run_together(shards, request, request.args, plan.keys(), out),
        (Reach::Any, _) => {
            debug_assert_eq!(request.command.kind, Kind::Sort);
            let source = shards.keyspace(request.map.owner_of_key(request.args.at(1)));
            source.select(request.database);
            let names = keys_of_sort(source, request.args, request.now);
            let owners = names.args().iter().map(|key| request.map.owner_of_key(key));
            let keys: Vec<_> = owners.enumerate().collect();
            run_together(shards, request, names.args(), &keys, out)
        }
    }
}

/// Finds the keys that a `SORT` with `BY` or `GET` patterns will use, without expiring keys or
/// counting misses.
pub fn keys_of_sort(source: &mut Keyspace, args: Args<'_>, now: Now) -> RequestBuffer {
    source.unobserved(|keyspace| {
        let (mut reply, mut effects) = (BytesMut::new(), Effects::off());
        let reply = Encoder::new(&mut reply, RespVersion::V2);
        sort_reach(&mut Context::new(keyspace, reply, &mut effects, now), args)
    })
}

/// Runs a command whose keys are independent (`MSET`, `DEL`, `EXISTS`) once for each of them.
fn run_key_by_key(
    shards: &mut impl Shards,
    plan: &mut Plan,
    request: Request<'_>,
    how: Join,
    out: &mut BytesMut,
) -> Ran {
    let Plan {
        keys, spans, reply, ..
    } = plan;
    // Split `MSET a 1 b 2` into `MSET a 1` and `MSET b 2`. `first` is the position of the first key, and `step` is the
    // number of arguments per key.
    let (first, step) = (keys[0].0, keys[1].0 - keys[0].0);
    let (mark, mut sum, mut ran) = (out.len(), 0, Ok(None));
    if how == Join::ByPosition {
        Encoder::new(out, request.version).array(keys.len());
    }
    for &(position, id) in &*keys {
        let args = request
            .args
            .select((0..first).chain(position..position + step), spans);
        reply.clear();
        ran = shards.run_on(id, args, reply);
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
        Encoder::new(out, request.version).integer(sum);
    }
    if reply.capacity() > KEPT_REPLY_BYTES {
        *reply = BytesMut::new();
    }
    ran
}

/// Runs a command that needs all its keys in one keyspace. The other entries move temporarily to
/// the first key's shard, at the cost of one pointer each.
fn run_together(
    shards: &mut impl Shards,
    request: Request<'_>,
    names: Args<'_>,
    keys: &[(usize, ShardId)],
    out: &mut BytesMut,
) -> Ran {
    let host = keys[0].1;
    let foreign = || keys.iter().filter(|(_, id)| *id != host);
    // Choose the database in which keys are moved to `host`, the shard that runs the command. For `COPY` the moved key
    // is the destination, which the `DB` option may place in another database.
    let other = (request.command.kind == Kind::Copy).then(|| copy_database(request.args));
    let database = other.flatten().unwrap_or(request.database);
    shards.keyspace(host).select(database);
    for &(position, id) in foreign() {
        let owner = shards.keyspace(id);
        owner.select(database);
        if let Some(loan) = owner.lend(names.at(position)) {
            shards.keyspace(host).accept_loan(loan);
        }
    }
    shards.keyspace(host).select(request.database);
    let ran = shards.run_with_loans(names, keys, out);
    shards.keyspace(host).select(database);
    for &(position, id) in foreign() {
        let returned = shards.keyspace(host).give_back(names.at(position));
        shards.keyspace(id).take_back(returned);
    }
    if database != request.database {
        keys.iter()
            .for_each(|(_, id)| shards.keyspace(*id).select(request.database));
    }
    shards.record_by_key(host);
    ran
}

/// Runs a command on every shard (`DBSIZE`, `KEYS`, `FLUSHALL`).
pub(crate) fn run_everywhere(
    shards: &mut impl Shards,
    request: Request<'_>,
    how: Join,
    out: &mut BytesMut,
) -> Ran {
    let mut parts = Vec::with_capacity(request.map.shards().into());
    // The replies are mostly short, and then share one allocation.
    let mut reply = BytesMut::with_capacity(SHORT_REPLY_BYTES * parts.capacity());
    for id in (0..request.map.shards()).map(ShardId) {
        // Stop at the first error, and make it the whole reply. Invalid arguments fail on the first shard, before any
        // shard has changed.
        shards
            .run_on(id, request.args, &mut reply)
            .inspect_err(|_| out.extend_from_slice(&reply))?;
        let keyspace = shards.keyspace(id);
        keyspace.select(request.database);
        let keys = keyspace.database_len();
        let reply = reply.split();
        parts.push(Part { reply, keys });
    }
    join(how, &parts, shards.rng(), request.version, out);
    Ok(None)
}
