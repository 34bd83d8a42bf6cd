//! Shard 0 drives the machine: it hands in beats and time, and carries out what comes of them.

use super::receiving::Receiving;
use super::sending::Sending;
use super::steps::SyncFor;
use super::storage::Storage;
use super::{ScopeMessage, Scoping, StepResult};
use crate::election::Links;
use crate::events::NodeEvent;
use crate::shard::Shard;
use kevy_elect::Membership;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::scope::{BeatEnvelope, encode_beat};
use kevy_proto::time::Instant;
use kevy_scope::{Config, Effect, MoveReport, Ownership, Report, ScopeIndex};
use std::time::Duration;

/// What shard 0 knows and does for the scopes of this member.
#[derive(Debug)]
pub(super) struct Control {
    pub(super) ownership: Ownership,
    hearing: Hearing,
    pub(super) storage: Storage,
    pub(super) sending: Sending,
    pub(super) receiving: Receiving,
    /// Scopes whose keys are being deleted, one after the other.
    pub(super) dropping: Vec<ScopeIndex>,
    /// Who waits for the end of the move from here.
    pub(super) mover: Option<(ShardId, TransactionId)>,
    /// How the last move from here went.
    pub(super) last_move: Option<MoveReport>,
    next_barrier: u64,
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
    /// Nothing came from a member for so long that its connection may be dead, or nothing reaches it.
    pub(super) fn is_silent(&self, index: usize, now: Instant) -> bool {
        let Some(heard_at) = self.hearing.heard_at.get(index) else {
            return false;
        };
        let id = &self.ownership.config().members[index];
        *heard_at + self.hearing.down_after / 2 <= now || !self.ownership.is_heard_by(id, now)
    }
}

impl Shard {
    pub(super) fn control_mut(&mut self) -> Option<&mut Control> {
        self.scoping.as_mut()?.control.as_deref_mut()
    }

    pub(super) fn control(&self) -> Option<&Control> {
        self.scoping.as_ref()?.control.as_deref()
    }

    /// A shard of this node is loaded; with the last of them the machine starts.
    pub(super) fn note_scopes_started(&mut self) {
        let (shards, now) = (self.shards(), self.clock());
        let entropy = self.rng.next_u64();
        let Some(scoping) = &mut self.scoping else {
            return;
        };
        scoping.started += 1;
        if scoping.started < shards || scoping.control.is_some() {
            return;
        }
        let handback = self.settings.cluster.handback.as_machine();
        let links = Links::new(&scoping.membership, now);
        scoping.start(handback, entropy, now);
        self.member_links = Some(Box::new(links));
        self.sweep_stage();
    }

    /// Goes on with scopes: once a turn.
    pub(crate) fn drive_scopes(&mut self) {
        self.tell_synced();
        if self.control().is_none() {
            return;
        }
        let now = self.clock();
        let random = self.rng.next_u64();
        if let Some(control) = self.control_mut() {
            for index in control.hearing.newly_down(now) {
                let id = control.ownership.config().members[index];
                tracing::warn!("member {id} is down");
                control.ownership.handle_down(&id, now);
            }
            if control.ownership.deadline() <= now {
                control.ownership.handle_timeout(random, now);
            }
        }
        self.try_stage_again();
        self.tend_member_links(now);
        self.carry_out_scope_effects();
        self.send_beats();
    }

    /// Does what the machine wants done.
    pub(super) fn carry_out_scope_effects(&mut self) {
        while let Some(effect) = self.control_mut().and_then(|c| c.ownership.poll_effect()) {
            self.carry_out_scope_effect(effect);
        }
    }

    fn carry_out_scope_effect(&mut self, effect: Effect) {
        self.emit(NodeEvent::Scope(&effect));
        match effect {
            Effect::Persist { version, memory } => {
                if let Some(control) = self.control_mut() {
                    control.storage.persist(version, &memory);
                }
            }
            Effect::Publish(view) => self.tell_all_of_scopes(&ScopeMessage::View(view)),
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
                self.log_move(scope);
                self.begin_barrier(id);
            }
            Effect::Transmit {
                id,
                to,
                scope,
                frame,
                awaited,
            } => self.transmit_frame(id, (to, scope), &frame, awaited),
            Effect::ReadSlice { id, scope } => self.read_slice(id, scope),
            Effect::MoveEnded { report } => self.end_move(report),
            Effect::DropSlice { scope } => self.begin_dropping(scope),
            Effect::DropStage { id, .. } => self.drop_stage(id),
            Effect::ApplyStage { id, scope } => self.begin_applying(id, scope),
            Effect::IngestReply { ticket, result } => self.reply_to_ingest(ticket, result),
            Effect::Report(report) => self.log_scope_report(&report),
        }
    }

    /// Has all shards confirm that they have the last view, and that no write from before runs.
    fn begin_barrier(&mut self, id: kevy_proto::scope::MoveId) {
        let Some(control) = self.control_mut() else {
            return;
        };
        control.next_barrier += 1;
        let number = control.next_barrier;
        control.sending.await_barrier(id, number);
        self.tell_all_of_scopes(&ScopeMessage::Mark(number));
    }

    fn send_beats(&mut self) {
        while let Some(envelope) = self.control_mut().and_then(|c| c.ownership.poll_message()) {
            self.say_to_member(&envelope.to, |out| encode_beat(&envelope, out));
        }
        self.announce_member_links();
    }

    /// A beat has come.
    pub(crate) fn take_beat(&mut self, envelope: &BeatEnvelope) {
        let now = self.clock();
        let Some(control) = self.control_mut() else {
            return;
        };
        let config = control.ownership.config();
        let index = config.members.binary_search(&envelope.from).ok();
        if let Some(index) = index.filter(|_| envelope.table == config.members_checksum)
            && control.hearing.hear(index, now)
        {
            tracing::info!("member {} is up", envelope.from);
            control.ownership.handle_up(&envelope.from, now);
        }
        control.ownership.handle_beat(envelope, now);
        self.carry_out_scope_effects();
    }

    /// When [`Shard::drive_scopes`] is due.
    pub(crate) fn scopes_deadline(&self) -> Option<Instant> {
        let control = self.control()?;
        let links = self
            .member_links
            .as_ref()
            .and_then(|links| links.deadline());
        let own = [
            Some(control.ownership.deadline()),
            control.hearing.deadline(),
            control.storage.deadline(),
            control.receiving.deadline(),
            links,
        ];
        Instant::earliest(&own)
    }

    /// A shard tells shard 0 something, or the other way round.
    pub(crate) fn take_scope_message(&mut self, from: ShardId, message: ScopeMessage) {
        match message {
            ScopeMessage::Started => self.note_scopes_started(),
            ScopeMessage::FirstWrite(scope) => {
                let now = self.clock();
                if let Some(control) = self.control_mut() {
                    control.ownership.handle_first_write(scope, now);
                }
            }
            ScopeMessage::Stepped(result) => self.take_step_result(from, result),
            ScopeMessage::View(view) => return self.take_view(view),
            ScopeMessage::Mark(number) => return self.spread_mark(number),
            ScopeMessage::MarkOf(number) => return self.count_mark(number),
            ScopeMessage::Step(step) => return self.take_step(step),
            ScopeMessage::Check(number, scope, items) => {
                return self.check_items(number, scope, &items);
            }
            ScopeMessage::Stage(items) => return self.stage_items(&items),
            ScopeMessage::Apply { scope, .. } => return self.apply_staged(scope),
            ScopeMessage::Commit { commit, holder } => {
                return self.commit_applied(&commit, holder);
            }
            ScopeMessage::Sync(purpose) => return self.sync_for_scopes(purpose),
            ScopeMessage::DropStaged => return self.drop_staged(),
        }
        self.carry_out_scope_effects();
    }

    fn take_step_result(&mut self, from: ShardId, result: StepResult) {
        match result {
            StepResult::Barrier(number) => self.note_barrier(number),
            StepResult::Read { id, items, next } => self.take_slice(id, items, next),
            StepResult::Dropped { next } => self.go_on_dropping(from, next),
            StepResult::Checked(number, refused) => self.note_checked(number, refused),
            StepResult::Staged => self.note_staged_on_shard(),
            StepResult::Applied { has_effects } => self.note_applied_on_shard(from, has_effects),
            StepResult::Synced(SyncFor::Applied) => self.note_apply_synced(),
            StepResult::Synced(SyncFor::Dropped) => self.note_drop_synced(),
        }
    }

    pub(super) fn prefix_of(&self, scope: ScopeIndex) -> &str {
        let scoping = self.scoping.as_ref();
        scoping.map_or("", |scoping| scoping.table.scope(scope).prefix.as_str())
    }

    fn log_move(&self, scope: ScopeIndex) {
        let control = self.control();
        if let Some(status) = control.and_then(|c| c.ownership.move_status(self.clock())) {
            let prefix = self.prefix_of(scope);
            tracing::info!(
                "Moving scope '{prefix}' to {}; its writes are quiesced",
                status.to
            );
            self.emit(NodeEvent::MoveBegan(scope, status.to));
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

impl Scoping {
    fn start(&mut self, handback: kevy_scope::Handback, entropy: u64, now: Instant) {
        let Some(config) = self.config.take() else {
            return;
        };
        let members = self.membership.members().iter().map(|member| member.id);
        let down_after = config.timing.down_after;
        let machine = Config {
            own: self.own(),
            members: members.collect(),
            members_checksum: self.membership.checksum(),
            table: (*self.table).clone(),
            timing: config.timing,
            handback,
            mutation: config.mutation,
        };
        if let Some(warning) = self.table.warning(machine.members.len()) {
            tracing::warn!("[cluster] {warning}");
        }
        self.control = Some(Box::new(Control {
            ownership: Ownership::new(machine, config.memory, entropy, now),
            hearing: Hearing::new(&self.membership, down_after, now),
            storage: Storage::default(),
            sending: Sending::default(),
            receiving: Receiving::default(),
            dropping: Vec::new(),
            mover: None,
            last_move: None,
            next_barrier: 0,
        }));
    }
}
