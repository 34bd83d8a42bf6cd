//! What was moved here is put in its place: read back to the shards, then, with the locks of all of them, swapped in and logged as
//! one transaction.

use super::control::Control;
use super::receiving::{LENGTH_BYTES, Receiving, STAGE_HEAD, parts_of};
use super::steps::{ScopeMessage, SyncFor};
use super::storage::{File, STAGE_FILE};
use super::{Context, Event};
use crate::base::Env;
use bytes::Bytes;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::scope::{IngestFrame, MoveId, decode_ingest};
use kevy_proto::time::Instant;
use kevy_scope::ScopeIndex;
use std::time::Duration;

/// After what is staged could not be read or made durable it is tried again.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// Staged keys on their way to their place.
#[derive(Debug)]
pub(super) struct Applying {
    id: MoveId,
    scope: ScopeIndex,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// Reading the length of the frame there.
    Length(u64),
    /// Reading a frame that ends there.
    Frame(u64),
    /// So many shards have not kept what a frame brings; the next begins there.
    Keeping(usize, u64),
    /// The locks of this shard are awaited.
    Locking(TransactionId, u16),
    /// So many shards have not put it in place; these have changed something.
    Placing(TransactionId, usize, Vec<ShardId>),
    /// So many shards have not made it durable.
    Syncing(usize),
    /// To be begun anew.
    Waiting(Instant),
}

impl Receiving {
    /// When something is to be tried again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.applying.as_ref()?.step {
            Step::Waiting(until) => Some(until),
            Step::Length(_)
            | Step::Frame(_)
            | Step::Keeping(..)
            | Step::Locking(..)
            | Step::Placing(..)
            | Step::Syncing(_) => None,
        }
    }
}

impl Control {
    /// Reads what is staged back to the shards.
    pub(super) fn begin_applying(&mut self, id: MoveId, scope: ScopeIndex) {
        self.events
            .push(Event::ToAllShards(ScopeMessage::DropStaged));
        self.receiving.applying = Some(Applying {
            id,
            scope,
            step: Step::Length(STAGE_HEAD.len() as u64),
        });
        let from = STAGE_HEAD.len() as u64;
        self.storage.push(File::Read(from, LENGTH_BYTES));
    }

    /// A piece of the file was read.
    pub(super) fn note_read(&mut self, env: &mut Env, read: Result<Bytes, String>) {
        let now = env.clock();
        let Some(applying) = &mut self.receiving.applying else {
            return;
        };
        let bytes = match read {
            Ok(bytes) => bytes,
            Err(fault) => {
                tracing::error!("{STAGE_FILE} cannot be read: {fault}");
                applying.step = Step::Waiting(now + TRY_AGAIN_AFTER);
                return;
            }
        };
        match applying.step {
            Step::Length(_) if bytes.is_empty() => self.begin_locking(env),
            Step::Length(at) => {
                let Some(length) = bytes.first_chunk() else {
                    return stage_is_damaged(env);
                };
                let length = u32::from_le_bytes(*length);
                let from = at + LENGTH_BYTES as u64;
                applying.step = Step::Frame(from + u64::from(length));
                self.storage.push(File::Read(from, length as usize));
            }
            Step::Frame(end) => self.keep_frame(env, &bytes, end),
            Step::Keeping(..)
            | Step::Locking(..)
            | Step::Placing(..)
            | Step::Syncing(_)
            | Step::Waiting(_) => {}
        }
    }

    fn keep_frame(&mut self, env: &mut Env, frame: &Bytes, end: u64) {
        let of = self.receiving.applying.as_ref().map(|applying| applying.id);
        match decode_ingest(frame) {
            Ok((id, IngestFrame::Items { .. })) if Some(id) == of => {}
            Ok(_) | Err(_) => return stage_is_damaged(env),
        }
        let parts = parts_of(env, frame);
        if let Some(applying) = self.receiving.applying.as_mut() {
            applying.step = Step::Keeping(parts.len(), end);
        }
        for (shard, items) in parts {
            self.events
                .push(Event::ToShard(shard, ScopeMessage::Stage(items)));
        }
    }

    /// A shard has kept its part of a frame.
    pub(super) fn note_staged_on_shard(&mut self) {
        let Some(applying) = &mut self.receiving.applying else {
            return;
        };
        if let Step::Keeping(left, next) = &mut applying.step {
            *left -= 1;
            if *left == 0 {
                let next = *next;
                applying.step = Step::Length(next);
                self.storage.push(File::Read(next, LENGTH_BYTES));
            }
        }
    }

    /// Locks all shards, in the order of their numbers.
    fn begin_locking(&mut self, env: &mut Env) {
        let id = env.new_transaction_id();
        if let Some(applying) = self.receiving.applying.as_mut() {
            applying.step = Step::Locking(id, 0);
        }
        self.events.push(Event::AskForClaim(ShardId(0), id));
    }

    /// A shard holds still; whether it is for a move.
    pub(crate) fn scope_lock_granted(&mut self, env: &Env, id: TransactionId) -> bool {
        let shards = env.shards();
        let Some(applying) = self.receiving.applying.as_mut() else {
            return false;
        };
        let Step::Locking(of, at) = applying.step else {
            return false;
        };
        if of != id {
            return false;
        }
        if at + 1 < shards {
            applying.step = Step::Locking(id, at + 1);
            self.events.push(Event::AskForClaim(ShardId(at + 1), id));
            return true;
        }
        let scope = applying.scope;
        applying.step = Step::Placing(id, usize::from(shards), Vec::new());
        self.events
            .push(Event::ToAllShards(ScopeMessage::Apply { id, scope }));
        true
    }

    /// A shard has put its keys in place.
    pub(super) fn note_applied_on_shard(
        &mut self,
        cx: &mut Context<'_>,
        from: ShardId,
        has_effects: bool,
    ) {
        let Some(applying) = self.receiving.applying.as_mut() else {
            return;
        };
        let Step::Placing(id, left, writers) = &mut applying.step else {
            return;
        };
        *left -= 1;
        if has_effects {
            writers.push(from);
        }
        if *left > 0 {
            return;
        }
        let (holder, mut writers) = (*id, std::mem::take(writers));
        writers.sort_unstable();
        self.commit_everywhere(cx, holder, &writers);
    }

    fn commit_everywhere(
        &mut self,
        cx: &mut Context<'_>,
        holder: TransactionId,
        writers: &[ShardId],
    ) {
        let shards = cx.env.shards();
        let commit = cx.log.commit_of(cx.stores, writers.to_vec());
        for index in 0..shards {
            let shard = ShardId(index);
            self.events.push(match &commit {
                Some(commit) if writers.contains(&shard) => Event::ToShard(
                    shard,
                    ScopeMessage::Commit {
                        commit: commit.clone(),
                        holder,
                    },
                ),
                Some(_) | None => Event::AskToRelease(shard, holder),
            });
        }
        if let Some(applying) = self.receiving.applying.as_mut() {
            applying.step = Step::Syncing(usize::from(shards));
        }
        self.events
            .push(Event::ToAllShards(ScopeMessage::Sync(SyncFor::Applied)));
    }

    /// A shard has made it durable.
    pub(super) fn note_apply_synced(&mut self, env: &Env) {
        let now = env.clock();
        let Some(applying) = &mut self.receiving.applying else {
            return;
        };
        let Step::Syncing(left) = &mut applying.step else {
            return;
        };
        *left -= 1;
        if *left == 0 {
            let id = applying.id;
            self.receiving.applying = None;
            self.ownership.handle_applied(id, now);
        }
    }

    /// Begins anew what could not be read.
    pub(super) fn try_stage_again(&mut self, env: &Env) {
        let now = env.now().monotonic;
        let due = self
            .receiving
            .applying
            .as_mut()
            .and_then(|applying| match applying.step {
                Step::Waiting(until) if until <= now => Some((applying.id, applying.scope)),
                Step::Waiting(_)
                | Step::Length(_)
                | Step::Frame(_)
                | Step::Keeping(..)
                | Step::Locking(..)
                | Step::Placing(..)
                | Step::Syncing(_) => None,
            });
        if let Some((id, scope)) = due {
            self.begin_applying(id, scope);
        }
    }
}

/// What was made durable is not what is there.
fn stage_is_damaged(env: &mut Env) {
    env.fail(format!(
            "{STAGE_FILE} is damaged: it holds the only keys of a scope that was moved here. Restore it from a copy, or remove it and scopes.meta to go on without them"
        ));
}
