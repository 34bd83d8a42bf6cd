//! What shards do for the scopes of their member, one step at a time.
//!
//! Each step that looks at keys or changes them is taken under the latch of its shard's store.
//!
//! **The barrier.** A shard that still has an older view may write to any store. So every shard, once it has the last view, sends
//! a mark to every other one. Who has the marks of all has every write that was accepted under an older view.

use super::receiving::{decode_item, type_of};
use super::{Context, Event, Scoping};
use crate::base::Env;
use crate::durability::{Commit, Log};
use crate::store::{Stores, Waiting};
use bytes::{Bytes, BytesMut};
use kevy_engine::keyspace::{Cursor, Detached, Entry};
use kevy_engine::rdb::Encoded;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::push_request;
use kevy_proto::resp::ErrorReply;
use kevy_proto::scope::{Item, MoveId, put_item};
use kevy_scope::moving::CHUNK_BYTES;
use kevy_scope::{ScopeIndex, View};
use std::collections::BTreeMap;

/// How many keys one step looks at, so that clients get their turn.
const KEYS_PER_STEP: usize = 1024;

/// What the shards of a member say to each other about scopes.
#[derive(Clone, Debug)]
pub enum ScopeMessage {
    /// To shard 0: the sender is loaded.
    Started,
    /// To shard 0: a write came to a scope that this member has taken over.
    FirstWrite(ScopeIndex),
    /// To shard 0: a step was taken.
    Stepped(StepResult),
    /// Who answers what from now on.
    View(View),
    /// Send your mark for this barrier to all shards.
    Mark(u64),
    /// The sender's mark.
    MarkOf(u64),
    /// Take this step.
    Step(ScopeStep),
    /// As the question of this number: check whether these items of a move to this member can be taken.
    Check(u64, ScopeIndex, Bytes),
    /// Keep these, where no client sees them.
    Stage(Bytes),
    /// Put what is kept in the place of the scope's keys, within this transaction, whose locks are held.
    Apply {
        /// The transaction.
        id: TransactionId,
        /// The scope.
        scope: ScopeIndex,
    },
    /// Log it, and let the locks go.
    Commit {
        /// How it is logged.
        commit: Commit,
        /// The transaction that holds the locks.
        holder: TransactionId,
    },
    /// Say when everything that was logged is durable.
    Sync(SyncFor),
    /// Forget what is kept.
    DropStaged,
}

impl ScopeMessage {
    /// Whether taking it uses the shard's store.
    pub(crate) fn needs_store(&self) -> bool {
        matches!(self, Self::Check(..) | Self::Stage(_) | Self::Apply { .. })
    }
}

/// A step that needs a shard's keys to itself.
#[derive(Clone, Copy, Debug)]
pub enum ScopeStep {
    /// Nothing from before this barrier runs.
    Barrier(u64),
    /// Read keys of a scope for this move, from there on.
    Read(MoveId, ScopeIndex, Cursor),
    /// Delete keys of a scope, from there on.
    Drop(ScopeIndex, Cursor),
}

/// What came of a step.
#[derive(Clone, Debug)]
pub enum StepResult {
    /// Nothing from before the barrier runs.
    Barrier(u64),
    /// Keys of the scope.
    Read {
        /// For which move.
        id: MoveId,
        /// Each as `put_item` writes it.
        items: Vec<Vec<u8>>,
        /// Where to go on; none at the end.
        next: Option<Cursor>,
    },
    /// Keys were deleted.
    Dropped {
        /// Where to go on; none at the end.
        next: Option<Cursor>,
    },
    /// Items can be taken; or one cannot, with its key and the reason.
    Checked(u64, Option<(Vec<u8>, String)>),
    /// Items are kept.
    Staged,
    /// What was kept is in its place.
    Applied {
        /// Whether that changed anything.
        has_effects: bool,
    },
    /// Everything that was logged is durable.
    Synced(SyncFor),
}

/// Why something is to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncFor {
    /// What was moved here is in its place.
    Applied,
    /// What was moved away is deleted.
    Dropped,
}

/// Keys that came with a move and are not in their place yet: the last value of each.
#[derive(Debug, Default)]
pub(super) struct Staged {
    pub(super) entries: BTreeMap<Vec<u8>, Detached>,
    /// Once they are in place, until that is logged: how many effects it had, and these, encoded.
    effects: (u64, BytesMut),
}

impl Scoping {
    fn stepped(&mut self, result: StepResult) {
        self.tell_scopes(ScopeMessage::Stepped(result));
    }

    /// Sends this shard's mark to all.
    pub(super) fn spread_mark(&mut self, number: u64) {
        self.events
            .push(Event::ToAllShards(ScopeMessage::MarkOf(number)));
    }

    /// A shard has sent everything that it sent under older views.
    pub(super) fn count_mark(&mut self, env: &Env, number: u64) {
        let shards = env.shards();
        let count = self.marks.entry(number).or_default();
        *count += 1;
        if *count == shards {
            self.marks.remove(&number);
            self.take_step(ScopeStep::Barrier(number));
        }
    }

    /// Takes a step once no transaction is under way here.
    pub(super) fn take_step(&mut self, step: ScopeStep) {
        self.steps.push_back(step);
        self.events.push(Event::Claim(Waiting::Scope));
    }

    /// This shard's keys are free for the next step.
    pub(crate) fn scope_step_granted(&mut self, cx: &mut Context<'_>) {
        let step = self.steps.pop_front();
        match step {
            Some(ScopeStep::Barrier(number)) => self.stepped(StepResult::Barrier(number)),
            Some(ScopeStep::Read(id, scope, from)) => self.read_keys(cx, id, scope, from),
            Some(ScopeStep::Drop(scope, from)) => self.drop_keys(cx, scope, from),
            None => debug_assert!(false, "a step was granted that nobody asked for"),
        }
    }

    fn read_keys(&mut self, cx: &mut Context<'_>, id: MoveId, scope: ScopeIndex, from: Cursor) {
        let fields_now_ms = cx.stores.own().keyspace.fields_now_ms(cx.env.now());
        let now = cx.env.now().unix;
        let (mut items, mut bytes) = (Vec::new(), 0);
        let mut next = Some(from);
        let mut looked_at = 0;
        while let Some(cursor) = next
            && bytes < CHUNK_BYTES
            && looked_at < KEYS_PER_STEP
        {
            let step = cx.stores.own().keyspace.scan(cursor, 1);
            looked_at += step.entries.len() + 1;
            for entry in &step.entries {
                let is_over = entry.deadline().is_some_and(|at| at < now);
                if is_over || self.table.lookup(entry.key()) != Some(scope) {
                    continue;
                }
                if let Some(encoded) = Encoded::of(entry, fields_now_ms) {
                    let item = encode(entry, &encoded.into_payload());
                    bytes += item.len();
                    items.push(item);
                }
            }
            next = goes_on(cx.env.id(), step.next);
        }
        self.stepped(StepResult::Read { id, items, next });
    }

    fn drop_keys(&mut self, cx: &mut Context<'_>, scope: ScopeIndex, from: Cursor) {
        let mut next = Some(from);
        let mut keys: Vec<Vec<u8>> = Vec::new();
        let mut looked_at = 0;
        while let Some(cursor) = next
            && looked_at < KEYS_PER_STEP
        {
            let step = cx.stores.own().keyspace.scan(cursor, 64);
            looked_at += step.entries.len() + 1;
            let of_scope = |entry: &&&Entry| self.table.lookup(entry.key()) == Some(scope);
            let found = step.entries.iter().filter(of_scope);
            keys.extend(found.map(|entry| entry.key().to_vec()));
            next = goes_on(cx.env.id(), step.next);
        }
        for key in keys {
            drop_key(cx.stores, &key);
        }
        self.events.push(Event::CommitEffects);
        self.stepped(StepResult::Dropped { next });
    }

    /// Checks whether items can be taken: whether there is room, and nothing of another type in their place.
    pub(super) fn check_items(
        &mut self,
        cx: &mut Context<'_>,
        number: u64,
        scope: ScopeIndex,
        items: &Bytes,
        has_room: bool,
    ) {
        let mut refused = None;
        for item in super::receiving::items_of(items) {
            let reason = if has_room {
                self.reason_against(cx, scope, &item)
            } else {
                Some(ErrorReply::OutOfMemory.to_string())
            };
            if let Some(reason) = reason {
                refused = Some((item.key.to_vec(), reason));
                break;
            }
        }
        self.events.push(Event::CommitEffects);
        self.stepped(StepResult::Checked(number, refused));
    }

    fn reason_against(
        &self,
        cx: &mut Context<'_>,
        scope: ScopeIndex,
        item: &Item<'_>,
    ) -> Option<String> {
        if self.table.lookup(item.key) != Some(scope) {
            return Some("ERR the key does not belong to the scope".into());
        }
        let came = match decode_item(cx.stores.own(), cx.env.now(), item) {
            Ok(entry) => type_of(entry.entry()),
            Err(error) => return Some(error.to_string()),
        };
        let (store, effects) = cx.stores.with_effects(cx.env.id());
        let here = store.keyspace.peek(item.key, cx.env.now(), effects);
        let here = here.map(type_of);

        here.is_some_and(|here| here != came)
            .then(|| "WRONGTYPE Operation against a key holding the wrong kind of value".to_owned())
    }

    /// Keeps items, which were checked before, for [`Scoping::apply_staged`].
    pub(super) fn stage_items(&mut self, cx: &mut Context<'_>, items: &Bytes) {
        for item in super::receiving::items_of(items) {
            match decode_item(cx.stores.own(), cx.env.now(), &item) {
                Ok(entry) => {
                    self.staged.entries.insert(item.key.to_vec(), entry);
                }
                Err(error) => cx.env.fail(format!("a staged key cannot be read: {error}")),
            }
        }
        self.stepped(StepResult::Staged);
    }

    pub(super) fn drop_staged(&mut self) {
        self.staged.entries.clear();
    }

    /// Puts what is kept in the place of the scope's keys.
    pub(super) fn apply_staged(&mut self, stores: &mut Stores, scope: ScopeIndex) {
        let staged = std::mem::take(&mut self.staged.entries);
        let table = std::sync::Arc::clone(&self.table);
        let is_old = |entry: &&Entry| {
            table.lookup(entry.key()) == Some(scope) && !staged.contains_key(entry.key())
        };
        let old: Vec<Vec<u8>> = stores
            .own()
            .keyspace
            .iter()
            .filter(is_old)
            .map(|entry| entry.key().to_vec())
            .collect();

        for key in old {
            drop_key(stores, &key);
        }
        for entry in staged.into_values() {
            entry.emit_effects(stores.effects());
            stores.own().keyspace.put(entry);
        }
        let has_effects = !stores.effects().is_empty();
        let (count, bytes) = &mut self.staged.effects;
        *count = stores.effects().len() as u64;
        stores
            .effects()
            .iter()
            .for_each(|effect| push_request(bytes, effect));
        self.events.push(Event::AnnounceEffects);
        self.stepped(StepResult::Applied { has_effects });
    }

    /// Logs what [`Scoping::apply_staged`] did, as `commit` says, and lets the locks go.
    pub(super) fn commit_applied(&mut self, commit: Commit, holder: TransactionId) {
        let (count, bytes) = std::mem::take(&mut self.staged.effects);
        self.events.push(Event::LogCommit(commit, count, bytes));
        self.events.push(Event::ReleaseClaim(holder));
    }

    /// Says when everything that is logged is durable.
    pub(super) fn sync_for_scopes(&mut self, log: &mut Log, purpose: SyncFor) {
        self.syncing.push((log.end(), purpose));
        log.request_sync();
        self.tell_synced(log);
    }

    pub(super) fn tell_synced(&mut self, log: &Log) {
        let synced = log.stable();
        let done = self.syncing.extract_if(.., |(at, _)| *at <= synced);
        let done: Vec<_> = done.collect();
        for (_, purpose) in done {
            self.stepped(StepResult::Synced(purpose));
        }
    }
}

fn encode(entry: &Entry, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entry.key().len() + payload.len() + 16);
    let item = Item {
        key: entry.key(),
        deadline: entry.deadline(),
        payload,
    };
    put_item(&mut out, &item);
    out
}

/// A cursor as long as it does not leave `shard`.
fn goes_on(shard: ShardId, next: Cursor) -> Option<Cursor> {
    (next.partition == shard.0 && next.external() != 0).then_some(next)
}

fn drop_key(stores: &mut Stores, key: &[u8]) {
    if stores.own().keyspace.take(key).is_some() {
        stores.effects().emit(&[b"DEL", key]);
    }
}
