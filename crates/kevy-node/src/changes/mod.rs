//! Serves `CHANGES` on shard 0 (decision 0036). A call goes through these stages, and its work is done by workers:
//!
//! ```text
//! waiting <-> reading (a worker and the disk, in turns) -> reply
//!                |
//!                +-> sharing values -> encoding (a worker) -> awaiting their commit -> reply
//! ```
//!
//! The server keeps no consumers. It only caches the readers of the latest replies by their cursors, so that the next call need not seek.

mod call;
mod lag;
mod task;

pub(crate) use call::{Request, View};
pub(crate) use lag::{Lags, Progress};
pub(crate) use task::Task;

use crate::base::{Caller, Reply};
use call::{Call, Decision, HIDDEN};
use kevy_log::history::feed::{Batch, Obstacle, Reader, SharedValues};
use kevy_log::{DiskOperation, DiskResult};
use kevy_proto::changes::{Cursor, LogCursor};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use task::{Inbox, Outcome, Reading};

/// How many calls may be under way, and how many readers are cached.
const MOST_READERS: usize = 32;
/// How long a reader is cached while no call waits at its cursor.
const CACHED_FOR: Duration = Duration::from_secs(10);
/// How soon values are tried again that could not be shared.
const SHARE_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// The calls of `CHANGES` that are under way.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    calls: BTreeMap<u64, (Call, Stage)>,
    last_number: u64,
    cached: VecDeque<(Instant, Box<Reader>)>,
    /// The oldest snapshot after which the log is known to have the forms that readers need. It is 0 until a call has come.
    oldest_snapshot: u64,
    inbox: Arc<Inbox>,
    /// The call that has had the last read of a file, and whether that read is in flight.
    last_read: (u64, bool),
    actions: VecDeque<Action>,
}

#[derive(Debug)]
enum Stage {
    Waiting,
    Working,
    WantsRead(Reading),
    AwaitsRead(Reading),
    /// The events, the cursor after them, and when their values are next tried.
    WantsValues(Box<Batch>, Cursor, Instant),
    /// The reply and its cursor, with the place in the log at which its values were read.
    AwaitsCommit(Vec<u8>, Cursor, LogCursor),
}

/// Something that the shard must do for the feed.
#[derive(Debug)]
pub(crate) enum Action {
    Reply(Caller, Reply),
    Run(Task),
    TakeSnapshot,
}

impl Feed {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// Takes a request. `last` is the offset of the server's last entry.
    pub(crate) fn begin(&mut self, caller: Caller, request: Arc<Request>, last: u64, now: Instant) {
        if self.calls.len() >= MOST_READERS {
            let text = format!(
                "TRYAGAIN this server is serving {MOST_READERS} readers of changes already. Use another member"
            );
            let error = Reply::Failed(ErrorReply::Other(text.into()));
            return self.actions.push_back(Action::Reply(caller, error));
        }
        self.last_number += 1;
        let call = Call::new(caller, request, last, now);
        self.calls.insert(self.last_number, (call, Stage::Waiting));
    }

    /// Answers the call of `caller` without events, because its client is leaving or was unblocked.
    pub(crate) fn stop(&mut self, caller: Caller) {
        for (call, _) in self.calls.values_mut() {
            if call.is_of(caller) {
                let reply = call.empty_reply();
                self.actions.extend(call.answer(reply));
            }
        }
    }

    /// Fails all calls, because the server cannot offer the feed now.
    pub(crate) fn refuse(&mut self, error: &ErrorReply) {
        for (call, _) in self.calls.values_mut() {
            self.actions
                .extend(call.answer(Reply::Failed(error.clone())));
        }
    }

    /// Forgets all that was learned about the log, because it is being written without `changes yes`.
    pub(crate) fn forget_log(&mut self) {
        self.cached.clear();
        self.oldest_snapshot = 0;
    }

    /// Frees the readers that nobody has come back for. Called by the cron.
    pub(crate) fn trim_cache(&mut self, now: Instant) {
        let is_awaited = |cursor| self.calls.values().any(|(call, _)| call.cursor() == cursor);
        (self.cached).retain(|(since, it)| now < *since + CACHED_FOR || is_awaited(it.cursor()));
    }

    /// Advances all calls. `view` is `None` while the keys are being replaced.
    pub(crate) fn advance(&mut self, view: Option<&View<'_>>, now: Instant) {
        match view {
            Some(view) if self.oldest_snapshot == 0 => self.oldest_snapshot = view.head.segment + 1,
            Some(_) => {}
            None => {
                self.cached.clear();
                self.refuse(&HIDDEN);
            }
        }
        while let Some((number, outcome)) = self.inbox.pop() {
            let (mut call, _) = self
                .calls
                .remove(&number)
                .expect("a call outlives its task");
            let stage = self.take_outcome(&mut call, outcome, now);
            self.calls.insert(number, (call, stage));
        }
        let mut calls = std::mem::take(&mut self.calls);
        // A call without a caller counts towards the limit for as long as a worker or the disk works for it.
        calls.retain(|number, (call, stage)| {
            if let Some(view) = view.filter(|_| call.is_open()) {
                self.advance_call(*number, call, stage, view, now);
            }
            call.is_open() || matches!(stage, Stage::Working | Stage::AwaitsRead(_))
        });
        self.calls = calls;
    }

    fn take_outcome(&mut self, call: &mut Call, outcome: Outcome, now: Instant) -> Stage {
        let (reader, batch, result) = match outcome {
            Outcome::WantsRead(reading) => return Stage::WantsRead(reading),
            Outcome::Encoded(reply, cursor, at) => return Stage::AwaitsCommit(reply, cursor, at),
            Outcome::Read(reader, batch, result) => (reader, batch, result),
        };
        let cursor = reader.cursor();
        call.note_reached(reader.reached());
        if self.cached.len() == MOST_READERS {
            self.cached.pop_front();
        }
        self.cached.push_back((now, reader));
        match result {
            Err(Obstacle::NeedsSnapshot(number)) => self.require_snapshot(number),
            Err(Obstacle::Dependent(segment)) => self.require_snapshot(segment + 1),
            Ok(()) | Err(_) => {}
        }
        if batch.is_empty() {
            let failure = call.move_to(cursor, result.err());
            self.actions
                .extend(failure.and_then(|error| call.answer(Reply::Failed(error))));
        } else if batch.selection().wants_values {
            return Stage::WantsValues(batch, cursor, now);
        } else {
            // The next call meets the obstacle again, if there was one.
            self.actions
                .extend(call.deliver(batch.into_reply(cursor), cursor));
        }
        Stage::Waiting
    }

    fn require_snapshot(&mut self, number: u64) {
        self.oldest_snapshot = self.oldest_snapshot.max(number);
    }

    fn advance_call(
        &mut self,
        number: u64,
        call: &mut Call,
        stage: &mut Stage,
        view: &View<'_>,
        now: Instant,
    ) {
        let decision = match stage {
            Stage::Waiting => call.decide(view, self.oldest_snapshot, now),
            Stage::AwaitsCommit(reply, cursor, at) if view.has_committed(*at) => {
                return self
                    .actions
                    .extend(call.deliver(std::mem::take(reply), *cursor));
            }
            Stage::WantsValues(..) | Stage::AwaitsCommit(..) => call.await_values(now),
            Stage::Working | Stage::WantsRead(_) | Stage::AwaitsRead(_) => return,
        };
        match decision {
            Decision::Wait => {}
            Decision::TakeSnapshot => self.actions.push_back(Action::TakeSnapshot),
            Decision::Answer(reply) => self.actions.extend(call.answer(reply)),
            Decision::Read(committed) => {
                let cursor = call.cursor();
                let at = self.cached.iter().position(|(_, it)| it.cursor() == cursor);
                let reader = at.and_then(|at| self.cached.remove(at));
                let reader = reader.map_or_else(|| Box::new(Reader::new(cursor)), |(_, it)| it);
                let horizon = view.horizon(committed, self.oldest_snapshot);
                let reading = Reading::new(reader, call.new_batch(), horizon);
                self.actions
                    .push_back(Action::Run(Task::read(number, reading, &self.inbox)));
                *stage = Stage::Working;
            }
        }
    }

    /// The next read of a file. The calls take turns.
    pub(crate) fn poll_read(&mut self) -> Option<DiskOperation> {
        let wanting = self
            .calls
            .iter()
            .filter(|(_, (_, stage))| matches!(stage, Stage::WantsRead(_)));
        let number =
            (wanting.map(|(number, _)| *number)).min_by_key(|it| *it <= self.last_read.0)?;
        let (_, stage) = self.calls.get_mut(&number)?;
        let Stage::WantsRead(reading) = std::mem::replace(stage, Stage::Working) else {
            unreachable!("this stage was selected");
        };
        let operation = reading.operation();
        (*stage, self.last_read) = (Stage::AwaitsRead(reading), (number, true));
        Some(operation)
    }

    pub(crate) fn wants_read(&self) -> bool {
        (self.calls.values()).any(|(_, stage)| matches!(stage, Stage::WantsRead(_)))
    }

    /// Whether the read that is in flight belongs to the feed.
    pub(crate) fn awaits_read(&self) -> bool {
        self.last_read.1
    }

    pub(crate) fn handle_read(&mut self, result: DiskResult) {
        let (number, _) = self.last_read;
        self.last_read.1 = false;
        let (_, stage) = self
            .calls
            .get_mut(&number)
            .expect("a call outlives its read");
        let Stage::AwaitsRead(reading) = std::mem::replace(stage, Stage::Working) else {
            unreachable!("only that stage has a read in flight");
        };
        reading.supply(result);
        self.actions
            .push_back(Action::Run(Task::read(number, reading, &self.inbox)));
    }

    /// Whether a call is due to get its values.
    pub(crate) fn wants_values(&self, now: Instant) -> bool {
        (self.calls.values()).any(|(_, it)| matches!(it, Stage::WantsValues(.., at) if *at <= now))
    }

    /// Lets `share` take the values for the calls that are due. It also returns the place in the log at which the keys have those values.
    pub(crate) fn share_values(
        &mut self,
        now: Instant,
        mut share: impl FnMut(&Batch) -> Option<(SharedValues, LogCursor)>,
    ) {
        for (number, (_, stage)) in &mut self.calls {
            *stage = match std::mem::replace(stage, Stage::Working) {
                Stage::WantsValues(batch, cursor, at) if at <= now => match share(&batch) {
                    Some(values) => {
                        let task = Task::encode(*number, (batch, cursor), values, &self.inbox);
                        self.actions.push_back(Action::Run(task));
                        Stage::Working
                    }
                    None => Stage::WantsValues(batch, cursor, now + SHARE_AGAIN_AFTER),
                },
                other @ (Stage::Waiting
                | Stage::Working
                | Stage::WantsRead(_)
                | Stage::AwaitsRead(_)
                | Stage::WantsValues(..)
                | Stage::AwaitsCommit(..)) => other,
            };
        }
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When [`Feed::advance`] is due, unless the log or the commit point changes first.
    #[inline]
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        if self.is_idle() {
            return None;
        }
        let due = self.calls.values().filter_map(|(call, stage)| match stage {
            Stage::Waiting | Stage::AwaitsCommit(..) => call.deadline(now),
            Stage::WantsValues(.., at) => Some(*at),
            Stage::Working | Stage::WantsRead(_) | Stage::AwaitsRead(_) => None,
        });
        due.chain(self.inbox.has_news().then_some(now)).min()
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(self.calls.len() <= MOST_READERS && self.cached.len() <= MOST_READERS);
        let reads = self
            .calls
            .values()
            .filter(|(_, it)| matches!(it, Stage::AwaitsRead(_)));
        assert_eq!(reads.count(), usize::from(self.awaits_read()));
    }
}
