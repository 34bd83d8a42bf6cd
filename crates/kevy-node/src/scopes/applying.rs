//! What was moved here is put in its place: read back to the shards, then, with the locks of all of them, swapped in and logged as
//! one transaction.

use super::ScopeMessage;
use super::receiving::{LENGTH_BYTES, Receiving, STAGE_HEAD};
use super::steps::SyncFor;
use super::storage::{File, STAGE_FILE};
use crate::message::Access;
use crate::message::Message;
use crate::shard::Shard;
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

impl Shard {
    /// Reads what is staged back to the shards.
    pub(super) fn begin_applying(&mut self, id: MoveId, scope: ScopeIndex) {
        self.tell_all_of_scopes(&ScopeMessage::DropStaged);
        if let Some(control) = self.control_mut() {
            control.receiving.applying = Some(Applying {
                id,
                scope,
                step: Step::Length(STAGE_HEAD.len() as u64),
            });
            let from = STAGE_HEAD.len() as u64;
            control.storage.push(File::Read(from, LENGTH_BYTES));
        }
    }

    /// A piece of the file was read.
    pub(super) fn note_read(&mut self, read: Result<Bytes, String>) {
        let now = self.clock();
        let Some(control) = self.control_mut() else {
            return;
        };
        let Some(applying) = &mut control.receiving.applying else {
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
            Step::Length(_) if bytes.is_empty() => self.begin_locking(),
            Step::Length(at) => {
                let Some(length) = bytes.first_chunk() else {
                    return self.stage_is_damaged();
                };
                let length = u32::from_le_bytes(*length);
                let from = at + LENGTH_BYTES as u64;
                applying.step = Step::Frame(from + u64::from(length));
                control.storage.push(File::Read(from, length as usize));
            }
            Step::Frame(end) => self.keep_frame(&bytes, end),
            Step::Keeping(..)
            | Step::Locking(..)
            | Step::Placing(..)
            | Step::Syncing(_)
            | Step::Waiting(_) => {}
        }
    }

    fn keep_frame(&mut self, frame: &Bytes, end: u64) {
        let of = self
            .control()
            .and_then(|control| control.receiving.applying.as_ref())
            .map(|applying| applying.id);
        match decode_ingest(frame) {
            Ok((id, IngestFrame::Items { .. })) if Some(id) == of => {}
            Ok(_) | Err(_) => return self.stage_is_damaged(),
        }
        let parts = self.parts_of(frame);
        if let Some(applying) = self.applying_mut() {
            applying.step = Step::Keeping(parts.len(), end);
        }
        for (shard, items) in parts {
            let stage = Box::new(ScopeMessage::Stage(items));
            self.send(shard, Message::Scope(stage));
        }
    }

    fn applying_mut(&mut self) -> Option<&mut Applying> {
        self.control_mut()?.receiving.applying.as_mut()
    }

    /// What was made durable is not what is there.
    fn stage_is_damaged(&mut self) {
        self.failure = Some(format!(
            "{STAGE_FILE} is damaged: it holds the only keys of a scope that was moved here. Restore it from a copy, or remove it and scopes.meta to go on without them"
        ));
    }

    /// A shard has kept its part of a frame.
    pub(super) fn note_staged_on_shard(&mut self) {
        let Some(control) = self.control_mut() else {
            return;
        };
        let Some(applying) = &mut control.receiving.applying else {
            return;
        };
        if let Step::Keeping(left, next) = &mut applying.step {
            *left -= 1;
            if *left == 0 {
                let next = *next;
                applying.step = Step::Length(next);
                control.storage.push(File::Read(next, LENGTH_BYTES));
            }
        }
    }

    /// Locks all shards, in the order of their numbers.
    fn begin_locking(&mut self) {
        let id = self.new_transaction_id();
        if let Some(applying) = self.applying_mut() {
            applying.step = Step::Locking(id, 0);
        }
        self.ask_for_claim(ShardId(0), id, Access::Exclusive);
    }

    /// A shard holds still; whether it is for a move.
    pub(crate) fn scope_lock_granted(&mut self, id: TransactionId) -> bool {
        let shards = self.shards();
        let Some(applying) = self.applying_mut() else {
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
            self.ask_for_claim(ShardId(at + 1), id, Access::Exclusive);
            return true;
        }
        let scope = applying.scope;
        applying.step = Step::Placing(id, usize::from(shards), Vec::new());
        self.tell_all_of_scopes(&ScopeMessage::Apply { id, scope });
        true
    }

    /// A shard has put its keys in place.
    pub(super) fn note_applied_on_shard(&mut self, from: ShardId, has_effects: bool) {
        let Some(applying) = self.applying_mut() else {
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
        self.commit_everywhere(holder, &writers);
    }

    fn commit_everywhere(&mut self, holder: TransactionId, writers: &[ShardId]) {
        let shards = self.shards();
        let commit = self.commit_of(writers.to_vec());
        for index in 0..shards {
            let shard = ShardId(index);
            let message = match &commit {
                Some(commit) if writers.contains(&shard) => {
                    let commit = commit.clone();
                    Message::Scope(Box::new(ScopeMessage::Commit { commit, holder }))
                }
                Some(_) | None => Message::Release(holder),
            };
            self.send(shard, message);
        }
        if let Some(applying) = self.applying_mut() {
            applying.step = Step::Syncing(usize::from(shards));
        }
        self.tell_all_of_scopes(&ScopeMessage::Sync(SyncFor::Applied));
    }

    /// A shard has made it durable.
    pub(super) fn note_apply_synced(&mut self) {
        let now = self.clock();
        let Some(control) = self.control_mut() else {
            return;
        };
        let Some(applying) = &mut control.receiving.applying else {
            return;
        };
        let Step::Syncing(left) = &mut applying.step else {
            return;
        };
        *left -= 1;
        if *left == 0 {
            let id = applying.id;
            control.receiving.applying = None;
            control.ownership.handle_applied(id, now);
        }
    }

    /// Begins anew what could not be read.
    pub(super) fn try_stage_again(&mut self) {
        let now = self.now.monotonic;
        let due = self
            .applying_mut()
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
