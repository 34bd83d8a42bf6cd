//! Applies the replication stream of a Redis or Valkey primary. Shard 0 does it with all stores latched, so that
//! readers and a restart see only states that the primary had.

mod documents;
mod expired_hashes;
mod late_fields;

use crate::clients::Selection;
use crate::exec::Unit;
use crate::exec::parse::command_table::{CommandTable, Found, Handler};
use crate::replication::Replication;
use crate::replication::spool::{known_database, quoted, unreadable, unsupported};
use crate::shard::Shard;
use crate::store::Dependencies;
use bytes::BytesMut;
use kevy_engine::commands::copy_database;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::number::integer;
use kevy_engine::rdb::file::{FileReader, Item, KeyItem, Step};
use kevy_engine::redis_aof::newer;
use kevy_engine::{Effects, Keyspace, search};
use kevy_proto::command::Kind;
use kevy_proto::log::{LABEL, LOAD_LABELS};
use kevy_proto::resp::{Args, RequestBuffer, RespVersion};
use kevy_proto::time::Now;
use kevy_replicate::psync::Work;
use late_fields::Lookups;

/// The most bytes applied in one event-loop iteration, so that clients are served in between.
const BYTES_PER_TURN: usize = 128 * 1024;

/// The state for applying the stream of a Redis primary.
#[derive(Debug, Default)]
pub(in crate::exec) struct Applier {
    /// Whether commands from the primary are being applied right now.
    pub(in crate::exec) is_at_work: bool,
    /// The database that the stream has selected. It is kept across a partial resync.
    database: u32,
    snapshot: Option<Box<Snapshot>>,
    /// Whether the primary's Redis version caps the `ENTRIESREAD` option of `XGROUP`; see
    /// [`newer::limits_entries_read`].
    limits_entries_read: bool,
    is_valkey: bool,
    late: Lookups,
    commands: CommandTable,
}

#[derive(Debug)]
struct Snapshot {
    reader: FileReader,
    database: u32,
    keys: u64,
}

/// How to apply a request of the replication stream.
enum Action {
    Select(u32),
    Publish { sharded: bool },
    Nothing,
    DefineIndex(RequestBuffer),
    Run(Found),
}

impl Shard {
    /// Whether there is data to apply and the log can accept it. While the log cannot, the link is not read, and the
    /// primary buffers the stream.
    pub(crate) fn has_work_from_redis(&self) -> bool {
        let has_due_fields = self.has_due_late_fields();
        let has_work = |replication: &Replication| replication.has_redis_work(has_due_fields);
        self.replication.as_deref().is_some_and(has_work)
            && !self.durability.is_log_congested()
            && !self.durability.has_log_fault()
            && !self.stores.admission_elsewhere().is_congested
            && !self.stores.backpressure().is_on()
            && !self.is_closed()
            && !self.exec.is_stopped
    }

    /// Applies a bounded amount of the primary's stream. During a slow script it applies nothing.
    pub(crate) fn apply_from_redis(&mut self) {
        if self.try_latch_all() && self.begin_unit() && self.has_work_from_redis() {
            let unit = &mut Unit::default();
            self.exec.upstream.is_at_work = true;
            // Expiry is off meanwhile: a key that existed on the primary must exist here too.
            self.set_expiry_modes(ExpiryMode::Ignore);
            let was_loading = self.exec.upstream.snapshot.is_some();
            self.apply_share(unit);
            if was_loading || self.exec.upstream.snapshot.is_some() {
                self.label_load(unit);
            }
            self.set_expiry_modes(ExpiryMode::Hide);
            let mut commits = Dependencies::default();
            self.end_unit(unit, &mut commits);
            if let Some(replication) = &mut self.replication {
                replication.end_redis_unit(commits, self.exec.upstream.late.is_pending());
            }
            self.exec.upstream.is_at_work = false;
        }
        self.stores.release();
    }

    fn set_expiry_modes(&mut self, mode: ExpiryMode) {
        for id in self.env.all_shards() {
            self.stores.get(id).keyspace.set_expiry_mode(mode);
        }
    }

    fn apply_share(&mut self, unit: &mut Unit) {
        let mut spent_bytes = self.settle_late_fields(unit);
        while spent_bytes < self.env.large_value_bytes().unwrap_or(BYTES_PER_TURN)
            && let Some(replication) = &mut self.replication
            && let Some(work) = replication.poll_redis_work(&self.env)
        {
            let result = match work {
                Work::SnapshotBegin => self.begin_loading_snapshot(unit),
                Work::Chunk(chunk) => {
                    spent_bytes += chunk.len();
                    self.load_snapshot(unit, Some(&chunk))
                }
                Work::SnapshotEnd => self.load_snapshot(unit, None),
                Work::Requests(requests) => {
                    spent_bytes += requests.iter().map(RequestBuffer::len_bytes).sum::<usize>();
                    // A JSON document that was fetched from the primary must be stored at a certain stream
                    // offset. Polling may have reached that offset by skipping heartbeats, so store such
                    // documents before the requests run.
                    self.store_fetched_documents(unit)
                        .and_then(|()| self.apply_requests(unit, &requests))
                }
            };
            if let Some(replication) = &mut self.replication {
                replication.end_redis_work(&self.env, result);
            }
        }
        if let (Err(reason), Some(replication)) =
            (self.store_fetched_documents(unit), &mut self.replication)
        {
            replication.end_redis_work(&self.env, Err(reason));
        }
    }

    /// The keyspace that holds `key`, with the stream's database selected.
    fn keyspace_of(&mut self, key: &[u8]) -> &Keyspace {
        let store = self.stores.get(self.env.map().owner_of_key(key));
        store.database(self.exec.upstream.database)
    }

    fn begin_loading_snapshot(&mut self, unit: &mut Unit) -> Result<(), String> {
        let limits = self.stores.own().keyspace.encoding_limits();
        self.exec.upstream.database = 0;
        self.exec.upstream.late = Lookups::default();
        self.exec.upstream.is_valkey = false;
        self.exec.upstream.snapshot = Some(Box::new(Snapshot {
            reader: FileReader::new(limits),
            database: 0,
            keys: 0,
        }));
        let flushes = [[&b"FLUSHALL"[..], b"ASYNC"], [b"FUNCTION", b"FLUSH"]];
        self.apply_requests(unit, &flushes.map(RequestBuffer::from_slices))
    }

    /// Loads the next chunk of the primary's RDB snapshot. `None` marks its end.
    fn load_snapshot(&mut self, unit: &mut Unit, chunk: Option<&[u8]>) -> Result<(), String> {
        let snapshot = self.exec.upstream.snapshot.take();
        let mut snapshot = snapshot.ok_or("its snapshot has no beginning")?;
        let result = self.load_chunk(unit, &mut snapshot, chunk);
        // A failed load stays unfinished, so that the log goes on labelling the keys as incomplete.
        self.exec.upstream.snapshot = (chunk.is_some() || result.is_err()).then_some(snapshot);
        result
    }

    fn load_chunk(
        &mut self,
        unit: &mut Unit,
        snapshot: &mut Snapshot,
        chunk: Option<&[u8]>,
    ) -> Result<(), String> {
        let Snapshot {
            reader,
            database,
            keys,
        } = snapshot;
        reader.push(chunk.unwrap_or_default());
        loop {
            match reader.next().map_err(unreadable)? {
                Step::Item(Item::Key(key)) => {
                    self.put_key(unit, *database, key);
                    *keys += 1;
                }
                Step::Item(Item::Indexes(requests)) => requests
                    .iter()
                    .for_each(|request| self.define_index_of_primary(unit, request)),
                Step::Item(Item::Database(number)) => {
                    *database = self.database_of(number)?;
                }
                Step::Item(item) => self.take_item(unit, item)?,
                Step::NeedsMore | Step::Ended => break,
            }
        }
        let is_whole = chunk.is_none();
        if is_whole {
            reader.end().map_err(unreadable)?;
            for id in self.env.all_shards() {
                let store = self.stores.get(id);
                store.loaded_keys = store.keyspace.len();
            }
        }
        if let Some(replication) = &mut self.replication {
            replication.note_loaded_keys(&mut self.env, *keys, is_whole);
        }
        Ok(())
    }

    /// Logs whether the keys are only a part of the primary's snapshot, so that `kevy restore` skips such states.
    fn label_load(&mut self, unit: &Unit) {
        let [loading, loaded] = LOAD_LABELS;
        let name = if self.exec.upstream.snapshot.is_some() {
            loading
        } else {
            loaded
        };
        let id = self.env.map().owner_of_key(b"");
        let (_, effects) = self.stores.with_effects(id);
        effects.set_database(0);
        effects.want(true);
        effects.emit_unnoticed(&[LABEL, b"", b"0", name]);
        self.record_effects(unit, id);
    }

    fn take_item(&mut self, unit: &mut Unit, item: Item<'_>) -> Result<(), String> {
        match item {
            // This field names the database in which the command stream starts. A primary that is itself a
            // replica relays its stream without an initial `SELECT`.
            Item::Aux { name, value } if *name == *b"repl-stream-db" => {
                if let Ok(number @ 0..) = integer(&value) {
                    self.exec.upstream.database = self.database_of(number as u64)?;
                }
            }
            Item::Aux { name, value } if *name == *b"redis-ver" => {
                self.exec.upstream.limits_entries_read = newer::limits_entries_read(&value);
            }
            Item::Aux { name, .. } if *name == *b"valkey-ver" => {
                self.exec.upstream.is_valkey = true;
            }
            Item::Function(code) => {
                let load = RequestBuffer::from_slices([&b"FUNCTION"[..], b"LOAD", &code]);
                self.apply_requests(unit, &[load])?;
            }
            Item::ModuleAux(module) if search::is_redis_module(module) => {
                tracing::warn!(
                    "Cannot read the primary's search indexes ({module}). If it has any, create them here after the cut-over"
                );
            }
            Item::Unsupported(found) => {
                return Err(unsupported(&found.key, &found.kind.to_string()));
            }
            Item::Version(_)
            | Item::Aux { .. }
            | Item::Indexes(_)
            | Item::Database(_)
            | Item::Sizes { .. }
            | Item::SlotSizes { .. }
            | Item::ModuleAux(_)
            | Item::Key(_)
            | Item::EmptyKey(_)
            | Item::End { .. } => {}
        }
        Ok(())
    }

    /// Defines a search index that the Redis primary has. A failure does not stop replication, since no key depends on the index.
    fn define_index_of_primary(&mut self, unit: &mut Unit, request: &RequestBuffer) {
        if let Err(error) = self.define_index(unit, request) {
            let [command, name] = [0, 1].map(|at| quoted(request.args().at(at)));
            tracing::warn!("Skipping the primary's {command} \"{name}\": {error}");
        }
    }

    fn database_of(&self, number: u64) -> Result<u32, String> {
        known_database(number, self.env.databases())
    }

    fn database_in(&self, word: &[u8]) -> Result<u32, String> {
        self.database_of(integer(word).map_err(|error| error.to_string())? as u64)
    }

    /// The database and key to which a command moves or copies its first key.
    fn destination_of<'a>(&self, name: &str, args: Args<'a>) -> Option<(u32, &'a [u8])> {
        let database = self.exec.upstream.database;
        match name {
            "rename" | "renamenx" => Some((database, args.at(2))),
            "copy" => Some((copy_database(args).unwrap_or(database), args.at(2))),
            "move" => Some((self.database_in(args.at(2)).ok()?, args.at(1))),
            _ => None,
        }
    }

    fn put_key(&mut self, unit: &Unit, database: u32, item: KeyItem<'_>) {
        let id = self.env.map().owner_of_key(&item.key);
        let (store, effects) = self.stores.with_effects(id);
        effects.set_database(database);
        effects.want(true);
        let keyspace = store.database(database);
        let mut access = keyspace.lookup_for_write(&item.key, self.env.now(), effects);
        access.set_loaded(item.value, item.deadline);
        access.set_access(item.idle_seconds, item.frequency);
        if let Some(entry) = keyspace.held(&item.key) {
            entry.emit_effects(effects);
        }
        keyspace.compress_loaded();
        // Discard the recorded events: as in Redis, loading sends no keyspace notifications.
        keyspace.take_events();
        self.record_effects(unit, id);
    }

    /// Applies one request, or a transaction. Nothing is applied if one of its commands is unknown. One that fails as it runs
    /// does not keep the others from running, as in any `EXEC`.
    fn apply_requests(
        &mut self,
        unit: &mut Unit,
        requests: &[RequestBuffer],
    ) -> Result<(), String> {
        let refused = |args: Args<'_>, why: String| {
            let name = quoted(args.at(0)).to_ascii_uppercase();
            format!("kevy cannot apply {name}: {why}")
        };
        let mut actions = Vec::with_capacity(requests.len());
        for args in requests.iter().map(RequestBuffer::args) {
            actions.push(self.action_of(args).map_err(|why| refused(args, why))?);
        }
        let mut result = Ok(());
        for (action, args) in actions.iter().zip(requests.iter().map(RequestBuffer::args)) {
            let applied = self.carry_out(unit, action, args);
            result = result.and(applied.map_err(|why| refused(args, why)));
        }
        result
    }

    fn action_of(&mut self, args: Args<'_>) -> Result<Action, String> {
        // Scripts arrive as their effects, so their cache is of no use.
        if args.at(0).eq_ignore_ascii_case(b"SCRIPT") {
            return Ok(Action::Nothing);
        } else if let Some(request) = search::from_redis(args) {
            return Ok(Action::DefineIndex(request));
        } else if let Some(kind) = newer::unsupported_type(args) {
            return Err(unsupported(args.at(1), &kind));
        }
        // What is disabled for clients must still be applied for the primary.
        let found = self.exec.upstream.commands.find(args);
        let found = found.map_err(|_| "it has no such command, or not with these arguments")?;
        match (found.handler, found.handler.kind()) {
            (Handler::Node(_), Kind::Select) => self.database_in(args.at(1)).map(Action::Select),
            (Handler::Node(_), kind) if kind.publishes() => Ok(Action::Publish {
                sharded: kind == Kind::ShardPublish,
            }),
            (Handler::Node(_), _) => Err("it is not valid in a replication stream".into()),
            (_, kind) if kind.is_script() => {
                Err("scripts must be replicated by their effects (lua-replicate-commands)".into())
            }
            (Handler::Engine(_), kind) => {
                // Check the database numbers here. The engine would accept any number from a primary, even one that no
                // client could select.
                if kind == Kind::SwapDatabases {
                    self.database_in(args.at(1))?;
                }
                if matches!(kind, Kind::SwapDatabases | Kind::Move) {
                    self.database_in(args.at(2))?;
                } else if kind == Kind::Copy {
                    self.database_of(copy_database(args).unwrap_or(0).into())?;
                }
                Ok(Action::Run(found))
            }
        }
    }

    fn carry_out(
        &mut self,
        unit: &mut Unit,
        action: &Action,
        args: Args<'_>,
    ) -> Result<(), String> {
        let database = self.exec.upstream.database;
        unit.selection = Selection {
            database,
            is_refused: false,
        };
        match action {
            Action::Select(database) => self.exec.upstream.database = *database,
            Action::Publish { sharded } => {
                _ = self.clients.publish(args.at(1), args.at(2), *sharded);
                self.clients.relay(args.at(1), args.at(2), *sharded, false);
            }
            Action::Nothing => {}
            Action::DefineIndex(request) => self.define_index_of_primary(unit, request),
            Action::Run(found) => {
                if newer::is_delivery(args) {
                    self.edit_key(unit, args, newer::count_delivery);
                }
                let plain = self.with_entries_read_limited(args);
                self.run_of_primary(
                    unit,
                    *found,
                    plain.as_ref().map_or(args, RequestBuffer::args),
                )?;
            }
        }
        Ok(())
    }

    fn with_entries_read_limited(&mut self, args: Args<'_>) -> Option<RequestBuffer> {
        let is_limited =
            self.exec.upstream.limits_entries_read && args.at(0).eq_ignore_ascii_case(b"XGROUP");
        let key = args.get(2).filter(|_| is_limited)?;
        newer::with_entries_read_limited(self.keyspace_of(key), args)
    }

    /// Calls `edit` on the keyspace of the key at argument 1, bypassing the command table, and records the effects.
    fn edit_key<R>(
        &mut self,
        unit: &Unit,
        args: Args<'_>,
        edit: fn(&mut Keyspace, Now, Args<'_>, &mut Effects) -> R,
    ) -> R {
        let (id, database) = (
            self.env.map().owner_of_key(args.at(1)),
            self.exec.upstream.database,
        );
        let (store, effects) = self.stores.with_effects(id);
        effects.set_database(database);
        effects.want(true);
        let result = edit(store.database(database), self.env.now(), args, effects);
        self.record_effects(unit, id);
        result
    }

    fn run_of_primary(
        &mut self,
        unit: &mut Unit,
        found: Found,
        args: Args<'_>,
    ) -> Result<(), String> {
        let Handler::Engine(command) = found.handler else {
            unreachable!("only commands on keys are run");
        };
        if self.apply_without_late_fields(unit, command.name, args)
            || self.apply_to_expired_hash(unit, command.name, args)?
        {
            return Ok(());
        }
        self.metrics.set_current_command(found.index);
        self.metrics.stats().count_call(found.index);
        let mut reply = BytesMut::new();
        self.stores.effects().take_ambiguity();
        self.run_command(unit, command, args, RespVersion::V2, &mut reply);
        let (is_ambiguous, error) = (
            self.stores.effects().take_ambiguity(),
            reply.strip_prefix(b"-"),
        );
        // If a JSON command failed or may have had another result than on the primary, fetch the document from the
        // primary. It can fail here because the local document is already out of date, or because its path uses the
        // syntax of a later Redis.
        let is_refetched = (is_ambiguous || error.is_some())
            && command.group == "json"
            && self.refetch_documents(command.keys, args);
        if is_ambiguous && !is_refetched {
            self.report_ambiguity(command.name, args.at(1));
        }
        self.track_late_fields(command.name, args);
        self.track_documents(command.name, args);
        self.show((self.exec.upstream.database, "primary"), found, args);
        match error.filter(|_| !is_refetched) {
            Some(error) => Err(quoted(error.trim_ascii_end())),
            None => Ok(()),
        }
    }

    /// Counts a replicated command whose result here may differ from the primary's. Logs a warning whenever the count
    /// reaches a power of two.
    fn report_ambiguity(&mut self, name: &str, key: &[u8]) {
        if let Some(replication) = &mut self.replication
            && let count = replication.count_ambiguous_command()
            && count.is_power_of_two()
        {
            tracing::warn!(
                count,
                "{} \"{}\" may have stored another result than at the source, which propagates the command and not its result. Check with kevy compare",
                name.to_ascii_uppercase(),
                quoted(key)
            );
        }
    }
}
