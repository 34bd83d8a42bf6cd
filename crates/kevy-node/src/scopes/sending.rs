//! A move from this member: keys are read, shard after shard, and sent to the port of the target's clients.

use super::Event;
use super::control::Control;
use super::steps::{ScopeMessage, ScopeStep, SyncFor};
use super::target_link::Link;
use crate::base::Env;
use kevy_engine::keyspace::Cursor;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::scope::MoveId;
use kevy_scope::moving::{CHUNK_BYTES, Outcome};
use kevy_scope::{MoveReport, ScopeIndex};
use std::collections::VecDeque;

/// The move from this member.
#[derive(Debug, Default)]
pub(super) struct Sending {
    /// The barrier that a move waits for.
    barrier: Option<(MoveId, u64)>,
    /// How many shards have come to it.
    arrived: usize,
    reading: Option<Reading>,
    pub(super) link: Option<Link>,
    pub(super) connects: VecDeque<(u64, String)>,
    pub(super) next_number: u64,
    /// The scope whose keys are deleted, and how many shards have not confirmed the sync before or after that.
    drop_syncing: Option<(ScopeIndex, usize)>,
    /// It is the sync after.
    has_dropped: bool,
}

/// Keys that are being read.
#[derive(Debug)]
struct Reading {
    id: MoveId,
    scope: ScopeIndex,
    shard: ShardId,
    /// Where the shard goes on; none at its end.
    next: Option<Cursor>,
    /// Items that were read and not handed over yet.
    ready: VecDeque<Vec<u8>>,
    /// A chunk is asked for.
    is_wanted: bool,
}

impl Sending {
    pub(super) fn check(&self, shards: u16, dropping: &[ScopeIndex]) {
        assert!(self.barrier.is_none() || self.arrived < usize::from(shards));
        assert!(
            self.drop_syncing
                .is_none_or(|(scope, left)| left > 0 && dropping.first() == Some(&scope))
        );
    }

    pub(super) fn await_barrier(&mut self, id: MoveId, number: u64) {
        self.barrier = Some((id, number));
        self.reading = None;
        self.arrived = 0;
    }
}

impl Control {
    /// A shard has come to a barrier.
    pub(super) fn note_barrier(&mut self, env: &Env, number: u64) {
        let (shards, now) = (usize::from(env.shards()), env.clock());
        let Some((id, _)) = self.sending.barrier.filter(|(_, of)| *of == number) else {
            return;
        };
        self.sending.arrived += 1;
        if self.sending.arrived == shards {
            self.sending.barrier = None;
            self.ownership.handle_quiesced(id, now);
        }
    }

    /// The machine wants the next chunk.
    pub(super) fn read_slice(&mut self, env: &mut Env, id: MoveId, scope: ScopeIndex) {
        let sending = &mut self.sending;
        match &mut sending.reading {
            Some(reading) if reading.id == id => reading.is_wanted = true,
            Some(_) | None => {
                sending.reading = Some(Reading {
                    id,
                    scope,
                    shard: ShardId(0),
                    next: None,
                    ready: VecDeque::new(),
                    is_wanted: true,
                });
                return self.ask_for_step(ShardId(0), first_step((id, scope), ShardId(0)));
            }
        }
        self.hand_over_chunk(env);
    }

    /// A shard has read some keys.
    pub(super) fn take_slice(
        &mut self,
        env: &mut Env,
        id: MoveId,
        items: Vec<Vec<u8>>,
        next: Option<Cursor>,
    ) {
        let reading = self.sending.reading.as_mut();
        if let Some(reading) = reading.filter(|reading| reading.id == id) {
            reading.ready.extend(items);
            reading.next = next;
            self.hand_over_chunk(env);
        }
    }

    /// Hands a chunk over if there is one, else has more read.
    fn hand_over_chunk(&mut self, env: &mut Env) {
        let (shards, now) = (env.shards(), env.clock());
        let Some(reading) = &mut self.sending.reading else {
            return;
        };
        if !reading.is_wanted {
            return;
        }
        let is_last_shard = reading.shard.0 + 1 == shards;
        let waiting: usize = reading.ready.iter().map(Vec::len).sum();
        let is_read = reading.next.is_none();
        if waiting < CHUNK_BYTES && !(is_read && is_last_shard) {
            let (of, mut shard) = ((reading.id, reading.scope), reading.shard);
            let step = if let Some(next) = reading.next {
                ScopeStep::Read(of.0, of.1, next)
            } else {
                shard = ShardId(shard.0 + 1);
                reading.shard = shard;
                first_step(of, shard)
            };
            return self.ask_for_step(shard, step);
        }
        let chunk = take_chunk(&mut reading.ready);
        let last = reading.ready.is_empty() && is_read && is_last_shard;
        reading.is_wanted = false;
        let (id, items) = (reading.id, chunk.len() as u32);
        let encoded = chunk.concat();
        // Without what stands before each key.
        let bytes =
            encoded.len() as u64 - u64::from(items) * kevy_proto::scope::ITEM_HEAD_BYTES as u64;
        self.ownership
            .handle_slice(id, (items, bytes), &encoded, last, now);
        self.carry_out_scope_effects(env);
    }

    /// Deletes the keys of a scope that was moved away.
    pub(super) fn begin_dropping(&mut self, env: &Env, scope: ScopeIndex) {
        self.dropping.push(scope);
        if self.dropping.len() == 1 {
            self.sync_for_drop(env, scope, false);
        }
    }

    /// Asks all shards for a sync. Before the keys are deleted its answers show that every shard has the view that refuses to read
    /// them.
    fn sync_for_drop(&mut self, env: &Env, scope: ScopeIndex, has_dropped: bool) {
        self.sending.drop_syncing = Some((scope, usize::from(env.shards())));
        self.sending.has_dropped = has_dropped;
        self.events
            .push(Event::ToAllShards(ScopeMessage::Sync(SyncFor::Dropped)));
    }

    /// A shard has deleted some.
    pub(super) fn go_on_dropping(&mut self, env: &Env, from: ShardId, next: Option<Cursor>) {
        let shards = env.shards();
        let Some(scope) = self.dropping.first().copied() else {
            return;
        };
        match next {
            Some(next) => self.ask_for_step(from, ScopeStep::Drop(scope, next)),
            None if from.0 + 1 < shards => {
                let shard = ShardId(from.0 + 1);
                self.ask_for_step(shard, first_drop(scope, shard));
            }
            None => self.sync_for_drop(env, scope, true),
        }
    }

    /// A shard has made it durable.
    pub(super) fn note_drop_synced(&mut self, env: &Env) {
        let now = env.clock();
        let Some((scope, left)) = &mut self.sending.drop_syncing else {
            return;
        };
        let scope = *scope;
        *left -= 1;
        if *left > 0 {
            return;
        }
        self.sending.drop_syncing = None;
        if !self.sending.has_dropped {
            return self.ask_for_step(ShardId(0), first_drop(scope, ShardId(0)));
        }
        self.dropping.remove(0);
        self.ownership.handle_dropped(scope, now);
        if let Some(scope) = self.dropping.first().copied() {
            self.sync_for_drop(env, scope, false);
        }
    }

    /// A move from here is over.
    pub(super) fn end_move(&mut self, env: &mut Env, report: MoveReport) {
        let prefix = self.prefix_of(report.scope).to_owned();
        let quiesced_ms = report.quiesced.as_millis();
        let result = match &report.outcome {
            Outcome::Committed => {
                tracing::info!(
                    "Moved scope '{prefix}' to {}: {} keys, {} bytes, writes waited {quiesced_ms} ms",
                    report.to,
                    report.items,
                    report.bytes
                );
                Ok(())
            }
            Outcome::Aborted(fault) => {
                let (to, phase) = (report.to, report.phase);
                tracing::warn!(
                    "Moving scope '{prefix}' to {to} failed while it was {phase}: {fault}"
                );
                let text = format!("ERR '{prefix}' was not moved to {}: {fault}", report.to);
                Err(ErrorReply::Other(text.into()))
            }
        };
        self.sending.barrier = None;
        self.sending.reading = None;
        let caller = self.mover.take();
        self.last_move = Some(report);
        let mut lost = None;
        if let Some(link) = &mut self.sending.link {
            link.is_closing = true;
            lost = (link.output.is_empty() || link.slot.is_none()).then_some(link.number);
        }
        if let Some(number) = lost {
            self.move_link_lost(env, number, "it is over");
        }
        if let Some(caller) = caller {
            self.reply(caller, result);
        }
    }
}

/// Items of about a chunk, at least one if there is one.
fn take_chunk(ready: &mut VecDeque<Vec<u8>>) -> Vec<Vec<u8>> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while let Some(item) =
        ready.pop_front_if(|item| bytes == 0 || bytes + item.len() <= CHUNK_BYTES)
    {
        bytes += item.len();
        chunk.push(item);
        if chunk.len() >= kevy_proto::scope::MAX_ITEMS_PER_FRAME as usize {
            break;
        }
    }
    chunk
}

/// Where the keys of a shard begin.
fn beginning(shard: ShardId) -> Cursor {
    Cursor {
        position: 0,
        partition: shard.0,
    }
}

fn first_step((id, scope): (MoveId, ScopeIndex), shard: ShardId) -> ScopeStep {
    ScopeStep::Read(id, scope, beginning(shard))
}

fn first_drop(scope: ScopeIndex, shard: ShardId) -> ScopeStep {
    ScopeStep::Drop(scope, beginning(shard))
}
