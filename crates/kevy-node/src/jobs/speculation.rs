//! Speculations: writes and scripts that run on a scratch keyspace before they have a place in the order of requests.

use super::clock::SeenTime;
use super::history::History;
use super::script::{Script, ScriptReport};
use super::task::{Clock, Signals};
use crate::scripting::SideVm;
use bytes::BytesMut;
use kevy_engine::commands::reads_clock;
use kevy_engine::keyspace::{Garbage, Scratch};
use kevy_engine::{Command, Context, Effects};
use kevy_proto::command::Kind;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};
use kevy_proto::time::{Instant, Now};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use super::script::{Failure, ScriptTerms};

/// What a speculation needs besides its keys.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) command: &'static Command,
    pub(crate) request: RequestBuffer,
    pub(crate) version: RespVersion,
    pub(crate) now: Now,
    /// The client's output limit.
    pub(crate) limit_bytes: usize,
    /// Set if the command runs a script.
    pub(crate) script: Option<ScriptTerms>,
    /// How many earlier results of this request had to be dropped, because its keys had changed or its time had passed.
    pub(crate) conflicts: u8,
}

/// What the request has done to the scratch keyspace.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) reply: BytesMut,
    pub(crate) is_over_limit: bool,
    /// The error that a command has replied with. Those of a script are in its report.
    pub(crate) error: Option<ErrorReply>,
    pub(crate) script: Option<ScriptReport>,
    /// Whether the request needs the right to write, even if it has changed nothing.
    pub(crate) writes: bool,
    pub(crate) took: Duration,
}

#[derive(Debug)]
pub(crate) struct Speculation {
    terms: Terms,
    scratch: Scratch,
    effects: Effects,
    signals: Arc<Signals>,
    /// This is [`Failure::NeedsShard`] until a worker has run the request.
    outcome: Result<Outcome, Failure>,
}

impl Speculation {
    pub(crate) fn new(terms: Terms, scratch: Scratch, effects: Effects) -> Box<Self> {
        let signals = Arc::new(Signals::new(terms.command.kind == Kind::Function));
        Box::new(Self {
            terms,
            scratch,
            effects,
            signals,
            outcome: Err(Failure::NeedsShard),
        })
    }

    pub(super) fn signals(&self) -> Arc<Signals> {
        Arc::clone(&self.signals)
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.signals.is_cancelled()
    }

    pub(crate) fn terms(&self) -> &Terms {
        &self.terms
    }

    pub(crate) fn is_for(&self, args: Args<'_>) -> bool {
        self.terms.request.args().iter().eq(args.iter())
    }

    pub(crate) fn scratch(&mut self) -> &mut Scratch {
        &mut self.scratch
    }

    pub(crate) fn inputs(&self) -> &Scratch {
        &self.scratch
    }

    pub(crate) fn effects(&self) -> &Effects {
        &self.effects
    }

    pub(crate) fn outcome(&self) -> Result<&Outcome, Failure> {
        self.outcome.as_ref().map_err(|failure| *failure)
    }

    /// The time at which the result must be committed, if that matters.
    pub(crate) fn commit_time(&self) -> Option<SeenTime> {
        let seen = self.outcome().ok()?.script.as_ref()?.seen_time?;
        (seen.lead.is_some() || self.has_changes()).then_some(seen)
    }

    /// Records what a script has needed, now that its result has reached the shard.
    pub(super) fn teach(&self, history: &History, now: Instant) {
        let Some(script) = &self.terms.script else {
            return;
        };
        history.note_script_bytes(script.hash, script.reservation.peak_bytes);
        if let Some(seen) = self.commit_time() {
            history.note_time_after_clock(script.hash, now.saturating_since(seen.read_at));
        }
    }

    /// Whether the request has changed a key. Otherwise it counts as a read at the time when its keys were shared.
    pub(crate) fn has_changes(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Moves the effects to `effects`, and returns the rest of the result.
    pub(crate) fn conclude(&mut self, effects: &mut Effects) -> Outcome {
        effects.adopt(&mut self.effects);
        std::mem::replace(&mut self.outcome, Err(Failure::NeedsShard))
            .expect("the result was validated")
    }

    pub(crate) fn into_garbage(self) -> Garbage {
        self.scratch.into_garbage(self.effects)
    }

    pub(super) fn compute(&mut self, vm: &mut SideVm, clock: Clock) {
        if !self.is_cancelled() {
            let (outcome, took) = clock.time(|| self.run(vm, clock));
            self.outcome = outcome.map(|outcome| Outcome { took, ..outcome });
        }
    }

    fn run(&mut self, vm: &mut SideVm, clock: Clock) -> Result<Outcome, Failure> {
        let (terms, mut outcome) = (&mut self.terms, Outcome::default());
        let mut reply =
            Encoder::new(&mut outcome.reply, terms.version).with_limit(terms.limit_bytes);
        if let Some(script) = &mut terms.script {
            let script = Script::new(
                script,
                clock,
                (&mut self.scratch, &mut self.effects),
                &self.signals,
            );
            let report = script.run(vm, terms.command, terms.request.args(), &mut reply)?;
            outcome.is_over_limit = reply.is_over_limit();
            if report.was_killed {
                self.effects = self.effects.detached();
            }
            outcome.writes = report.writes && !report.was_killed;
            outcome.script = Some(report);
        } else {
            debug_assert!(!reads_clock(terms.command, terms.request.args()));
            let mut context =
                Context::new(self.scratch.keyspace(), reply, &mut self.effects, terms.now);
            outcome.error = context.run(terms.command, terms.request.args()).err();
            (outcome.is_over_limit, outcome.writes) = (context.reply.is_over_limit(), true);
        }
        Ok(outcome)
    }
}
