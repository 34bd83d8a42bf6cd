//! Shard 0 drives the machine: it hands in beats and time, and carries out what comes of them.

use super::receiving::Receiving;
use super::sending::Sending;
use super::steps::{ScopeMessage, ScopeStep, StepResult, SyncFor};
use super::storage::Storage;
use super::{Context, Event};
use crate::base::{Caller, Env, NodeEvent, ScopesConfig, Slot};
use kevy_elect::Membership;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::scope::{BeatEnvelope, decode_beat, encode_beat};
use kevy_proto::time::Instant;
use kevy_scope::{Config, Effect, MoveReport, Ownership, Report, ScopeIndex, ScopeTable};
use std::sync::Arc;
use std::time::Duration;

/// What shard 0 knows and does for the scopes of this member.
#[derive(Debug)]
pub(crate) struct Control {
    pub(super) membership: Arc<Membership>,
    pub(super) ownership: Ownership,
    hearing: Hearing,
    pub(super) storage: Storage,
    pub(super) sending: Sending,
    pub(super) receiving: Receiving,
    /// Scopes whose keys are being deleted, one after the other.
    pub(super) dropping: Vec<ScopeIndex>,
    /// Who waits for the end of the move from here.
    pub(super) mover: Option<Caller>,
    /// How the last move from here went.
    pub(super) last_move: Option<MoveReport>,
    next_barrier: u64,
    pub(super) events: Vec<Event>,
}

/// Who was heard when.
#[derive(Debug)]
struct Hearing {
    heard_at: Vec<Instant>,
    is_down: Vec<bool>,
    own: usize,
    down_after: Duration,
}

impl Hearing {
    fn new(membership: &Membership, down_after: Duration, now: Instant) -> Self {
        let members = membership.members().len();
        Self {
            heard_at: vec![now; members],
            is_down: vec![false; members],
            own: membership.own_index(),
            down_after,
        }
    }

    /// A member was heard; whether it was down.
    fn hear(&mut self, index: usize, now: Instant) -> bool {
        self.heard_at[index] = now;
        std::mem::take(&mut self.is_down[index])
    }

    /// Members that are down since now.
    fn newly_down(&mut self, now: Instant) -> Vec<usize> {
        let mut down = Vec::new();
        for index in 0..self.heard_at.len() {
            let silent = self.heard_at[index] + self.down_after <= now;
            if index != self.own && silent && !self.is_down[index] {
                self.is_down[index] = true;
                down.push(index);
            }
        }
        down
    }

    fn deadline(&self) -> Option<Instant> {
        let up = (0..self.heard_at.len()).filter(|at| *at != self.own && !self.is_down[*at]);
        up.map(|at| self.heard_at[at] + self.down_after).min()
    }
}

impl Control {
    pub(super) fn new(
        env: &Env,
        config: &ScopesConfig,
        table: &ScopeTable,
        membership: Arc<Membership>,
        entropy: u64,
    ) -> Self {
        let now = env.clock();
        let machine = Config {
            own: membership.own().id,
            members: membership
                .members()
                .iter()
                .map(|member| member.id)
                .collect(),
            members_checksum: membership.checksum(),
            table: table.clone(),
            timing: config.timing,
            handback: env.settings().cluster.handback.as_machine(),
            mutation: config.mutation,
        };
        if let Some(warning) = table.warning(machine.members.len()) {
            tracing::warn!("[cluster] {warning}");
        }
        Self {
            ownership: Ownership::new(machine, config.memory.clone(), entropy, now),
            hearing: Hearing::new(&membership, config.timing.down_after, now),
            membership,
            storage: Storage::default(),
            sending: Sending::default(),
            receiving: Receiving::default(),
            dropping: Vec::new(),
            mover: None,
            last_move: None,
            next_barrier: 0,
            events: Vec::new(),
        }
    }

    /// Goes on with the machine: once a turn.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) {
        let (now, random) = (cx.env.clock(), cx.env.rng().next_u64());
        for index in self.hearing.newly_down(now) {
            let id = self.ownership.config().members[index];
            tracing::warn!("Member {id} is down");
            self.ownership.handle_down(&id, now);
        }
        if self.ownership.deadline() <= now {
            self.ownership.handle_timeout(random, now);
        }
        self.try_stage_again(cx.env);
        cx.peers
            .tend_member_links(cx.env, now, |index| self.is_silent(index, now));
        self.carry_out_scope_effects(cx.env);
        while let Some(envelope) = self.ownership.poll_message() {
            if let Some(index) = self.membership.index_of(&envelope.to) {
                cx.peers.say(index, |out| encode_beat(&envelope, out));
            }
        }
        cx.peers.announce_member_links(cx.env);
    }

    /// Takes what has come over a connection from another member.
    pub(crate) fn take_frames(&mut self, cx: &mut Context<'_>, slot: Slot) {
        while let Some(envelope) = cx.peers.poll_frame(cx.env, slot, decode_beat) {
            self.take_heartbeat(cx.env, &envelope);
        }
    }

    pub(super) fn reply(&mut self, caller: Caller, result: Result<(), ErrorReply>) {
        self.events.push(Event::Reply(caller, result.into()));
    }

    /// Asks a shard for a step.
    pub(super) fn ask_for_step(&mut self, shard: ShardId, step: ScopeStep) {
        self.events
            .push(Event::ToShard(shard, ScopeMessage::Step(step)));
    }

    /// Nothing came from a member for so long that its connection may be dead, or nothing reaches it.
    fn is_silent(&self, index: usize, now: Instant) -> bool {
        let Some(heard_at) = self.hearing.heard_at.get(index) else {
            return false;
        };
        let id = &self.ownership.config().members[index];
        *heard_at + self.hearing.down_after / 2 <= now || !self.ownership.is_heard_by(id, now)
    }

    /// Does what the machine wants done.
    pub(super) fn carry_out_scope_effects(&mut self, env: &mut Env) {
        while let Some(effect) = self.ownership.poll_effect() {
            self.carry_out_scope_effect(env, effect);
        }
    }

    fn carry_out_scope_effect(&mut self, env: &mut Env, effect: Effect) {
        env.emit(NodeEvent::Scope(&effect));
        match effect {
            Effect::Persist { version, memory } => {
                self.storage.persist(version, &memory);
            }
            Effect::Publish(view) => self
                .events
                .push(Event::ToAllShards(ScopeMessage::View(view))),
            Effect::Opened { scope, term } => {
                tracing::info!(
                    "Now the writer of scope '{}', in term {term}",
                    self.prefix_of(scope)
                );
            }
            Effect::Closed { scope } => {
                tracing::info!("No longer the writer of scope '{}'", self.prefix_of(scope));
            }
            Effect::Quiesce { id, scope } => {
                self.log_move(env, scope);
                self.begin_barrier(id);
            }
            Effect::Transmit {
                id,
                to,
                scope,
                frame,
                awaited,
            } => self.transmit_frame(env, id, (to, scope), &frame, awaited),
            Effect::ReadSlice { id, scope } => self.read_slice(env, id, scope),
            Effect::MoveEnded { report } => self.end_move(env, report),
            Effect::DropSlice { scope } => self.begin_dropping(env, scope),
            Effect::DropStage { id, .. } => self.drop_stage(id),
            Effect::ApplyStage { id, scope } => self.begin_applying(id, scope),
            Effect::IngestReply { ticket, result } => self.reply_to_ingest(ticket, result),
            Effect::Report(report) => self.log_scope_report(&report),
        }
    }

    /// Has all shards confirm that they have the last view, and that no write from before runs.
    fn begin_barrier(&mut self, id: kevy_proto::scope::MoveId) {
        self.next_barrier += 1;
        let number = self.next_barrier;
        self.sending.await_barrier(id, number);
        self.events
            .push(Event::ToAllShards(ScopeMessage::Mark(number)));
    }

    /// A beat has come.
    fn take_heartbeat(&mut self, env: &mut Env, envelope: &BeatEnvelope) {
        let now = env.clock();
        let config = self.ownership.config();
        let index = config.members.binary_search(&envelope.from).ok();
        if let Some(index) = index.filter(|_| envelope.table == config.members_checksum)
            && self.hearing.hear(index, now)
        {
            tracing::info!("Member {} is up", envelope.from);
            self.ownership.handle_up(&envelope.from, now);
        }
        self.ownership.handle_beat(envelope, now);
        self.carry_out_scope_effects(env);
    }

    /// When the next turn is due at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Instant::earliest(&[
            Some(self.ownership.deadline()),
            self.hearing.deadline(),
            self.storage.deadline(),
            self.receiving.deadline(),
        ])
    }

    pub(super) fn take_step_result(
        &mut self,
        cx: &mut Context<'_>,
        from: ShardId,
        result: StepResult,
    ) {
        match result {
            StepResult::Barrier(number) => self.note_barrier(cx.env, number),
            StepResult::Read { id, items, next } => self.take_slice(cx.env, id, items, next),
            StepResult::Dropped { next } => self.go_on_dropping(cx.env, from, next),
            StepResult::Checked(number, refused) => self.note_checked(cx.env, number, refused),
            StepResult::Staged => self.note_staged_on_shard(),
            StepResult::Applied { has_effects } => {
                self.note_applied_on_shard(cx, from, has_effects);
            }
            StepResult::Synced(SyncFor::Applied) => self.note_apply_synced(cx.env),
            StepResult::Synced(SyncFor::Dropped) => self.note_drop_synced(cx.env),
        }
    }

    pub(super) fn prefix_of(&self, scope: ScopeIndex) -> &str {
        self.ownership.config().table.scope(scope).prefix.as_str()
    }

    fn log_move(&self, env: &Env, scope: ScopeIndex) {
        if let Some(status) = self.ownership.move_status(env.clock()) {
            let prefix = self.prefix_of(scope);
            tracing::info!(
                "Moving scope '{prefix}' to {}; its writes are quiesced",
                status.to
            );
            env.emit(NodeEvent::MoveBegan(scope, status.to));
        }
    }

    fn log_scope_report(&self, report: &Report) {
        let prefix = |scope: &ScopeIndex| self.prefix_of(*scope).to_owned();
        match report {
            Report::MemoryLost => tracing::warn!(
                "This member has no record of scope ownership, and grants no lease until it has learned it from the others"
            ),
            Report::MemoryLearned => {
                tracing::info!("Learned scope ownership from the other members");
            }
            Report::MemoryCopied { from } => {
                tracing::info!("This member's data directory is a copy of {from}'s");
            }
            Report::TakingOver { scope, term } => {
                tracing::info!("Taking over scope '{}' in term {term}", prefix(scope));
            }
            Report::GaveBack { scope, to } => {
                tracing::info!("Handing scope '{}' back to {to}", prefix(scope));
            }
            Report::Superseded { scope, by, term } => {
                tracing::warn!(
                    "Scope '{}' belongs to {by} since term {term}",
                    prefix(scope)
                );
            }
            Report::HandbackNeeded { scope } => tracing::warn!(
                "The writer of scope '{}' is back, and this fallback has accepted writes. Return the scope with MOVE-SCOPE, or set handback = \"auto\"",
                prefix(scope)
            ),
            Report::Ignored { from } => {
                tracing::warn!(
                    "Ignoring {from}, which has a different [cluster] peers setting. Give all members the same"
                );
            }
        }
    }
}
