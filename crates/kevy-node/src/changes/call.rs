//! One call of `CHANGES`: decides whether it reads, waits, ends without events or fails.

use super::{Action, Progress};
use crate::base::{Caller, Reply};
use kevy_log::history::Head;
use kevy_log::history::feed::{Batch, Horizon, Obstacle, Selection};
use kevy_proto::changes::{Cursor, GONE, LOST, LogCursor};
use kevy_proto::replication::{Continuity, History};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// How long a call waits, whatever its `BLOCK`, for the writes before it to be committed, or for a member to catch up.
const PATIENCE: Duration = Duration::from_secs(1);

pub(super) const HIDDEN: ErrorReply =
    ErrorReply::text("TRYAGAIN a full sync is replacing this server's keys. Use another member");
const CUT_OFF: &str = "TRYAGAIN this server is not up to date with a primary. Use another member";
const NO_COMMIT_POINT: &str = "TRYAGAIN this server does not know whether its latest writes are committed. If that lasts, check that the primary has changes yes";
const AHEAD: &str =
    "TRYAGAIN this server does not have the cursor's place yet. Use another member, or the primary";
const NO_SNAPSHOT: &str =
    "TRYAGAIN this server cannot write the snapshot from which it gives all keys. See its log";
const NO_VALUES: &str = "TRYAGAIN the values could not be read and committed in time";
const BEGIN_AGAIN: &str = "begin again with the cursor 0";

/// The arguments of `CHANGES`.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) cursor: Cursor,
    pub(crate) selection: Arc<Selection>,
    /// `BLOCK`. Zero means for ever.
    pub(crate) block: Option<Duration>,
    /// Where the connection's lag is measured.
    pub(crate) progress: Arc<Progress>,
}

/// The state of the log and of replication, as far as calls depend on it.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct View<'a> {
    pub(crate) head: Head,
    pub(crate) history: &'a History,
    /// The offset of the last entry, and that of the commit point.
    pub(crate) last: u64,
    pub(crate) committed: Option<u64>,
    /// The server is a primary, with its lease if it needs one. It then has every committed entry.
    pub(crate) leads: bool,
    /// The server leads, or has recently had all that its primary had.
    pub(crate) is_current: bool,
    pub(crate) is_saving: bool,
    /// No snapshot has failed recently.
    pub(crate) may_save: bool,
}

impl View<'_> {
    fn judge(&self, at: LogCursor) -> Continuity {
        (self.history).judge(Some(at.branch), None, at.offset, self.last)
    }

    pub(super) fn has_committed(&self, at: LogCursor) -> bool {
        self.committed >= Some(at.offset) && self.judge(at) == Continuity::Continues
    }

    pub(super) fn horizon(&self, committed: u64, oldest_snapshot: u64) -> Horizon {
        Horizon {
            head: self.head,
            history: self.history.clone(),
            last: self.last,
            committed,
            oldest_snapshot,
        }
    }

    /// Checks that `at` lies on this server's history. The error is `None` if the server may only be behind.
    fn find(&self, at: LogCursor) -> Result<(), Option<ErrorReply>> {
        // A cursor follows only committed entries, so another committed entry in the place of one proves a loss.
        let first_foreign = match self.judge(at) {
            Continuity::Continues => return Ok(()),
            Continuity::Unknown if self.history.has_forgotten(at.offset) => {
                return Err(Some(gone(
                    "too many restarts and elections have followed the cursor",
                )));
            }
            Continuity::Forked { common } => common + 1,
            Continuity::Unknown => at.offset,
        };
        let is_lost = self.leads || self.committed >= Some(first_foreign);
        Err(is_lost.then(|| {
            let why = "the cursor is from other data, or follows writes that a restore or a forced failover has undone";
            ErrorReply::Other(format!("{LOST} {why}. Check the server's address, or {BEGIN_AGAIN}").into())
        }))
    }
}

fn gone(why: &str) -> ErrorReply {
    ErrorReply::Other(format!("{GONE} {why}. Try another member, or {BEGIN_AGAIN}").into())
}

/// The next step of a call.
pub(super) enum Decision {
    /// Read up to this commit point.
    Read(u64),
    Wait,
    TakeSnapshot,
    Answer(Reply),
}

#[derive(Debug)]
pub(super) struct Call {
    /// It is `None` once the call has been answered.
    caller: Option<Caller>,
    request: Arc<Request>,
    /// The request's cursor, or a later one with no events in between.
    cursor: Cursor,
    /// The last entry when the request arrived. A reply without events waits for it, so that a client finds its own writes.
    target: u64,
    since: Instant,
    /// The offset that must be committed before the snapshot can be read.
    awaited: u64,
    /// Since when the server has been unable to say what follows the cursor.
    stalled_since: Option<Instant>,
    reached: Option<(u64, u64)>,
}

impl Call {
    pub(super) fn new(caller: Caller, request: Arc<Request>, last: u64, now: Instant) -> Self {
        let call = Self {
            caller: Some(caller),
            cursor: request.cursor,
            request,
            target: last,
            since: now,
            awaited: 0,
            stalled_since: None,
            reached: None,
        };
        call.report_progress();
        call
    }

    pub(super) fn is_open(&self) -> bool {
        self.caller.is_some()
    }

    pub(super) fn is_of(&self, caller: Caller) -> bool {
        self.caller == Some(caller)
    }

    pub(super) fn cursor(&self) -> Cursor {
        self.cursor
    }

    pub(super) fn new_batch(&self) -> Batch {
        Batch::new(Arc::clone(&self.request.selection))
    }

    pub(super) fn empty_reply(&self) -> Reply {
        Reply::Words(vec![self.new_batch().into_reply(self.cursor)])
    }

    /// Ends the call, unless it has been answered already.
    pub(super) fn answer(&mut self, reply: Reply) -> Option<Action> {
        Some(Action::Reply(self.caller.take()?, reply))
    }

    /// Ends the call with a reply that has events, which `cursor` follows.
    pub(super) fn deliver(&mut self, reply: Vec<u8>, cursor: Cursor) -> Option<Action> {
        self.cursor = cursor;
        self.report_progress();
        self.answer(Reply::Words(vec![reply]))
    }

    /// Notes the offset and the time up to which a reader has come for this call.
    pub(super) fn note_reached(&mut self, reached: Option<(u64, u64)>) {
        (self.reached, self.stalled_since) = (reached.or(self.reached), None);
    }

    fn report_progress(&self) {
        self.request.progress.note(self.cursor, self.reached);
    }

    /// Notes that a reader has come to `cursor` without events. Returns the error for an `obstacle` that waiting does not remove.
    pub(super) fn move_to(
        &mut self,
        cursor: Cursor,
        obstacle: Option<Obstacle>,
    ) -> Option<ErrorReply> {
        self.cursor = cursor;
        self.report_progress();
        let obstacle = obstacle?;
        // The log after a snapshot may be gone before the reader has come to it. A reader of all keys then begins again.
        if obstacle.is_lasting() && matches!(self.request.cursor, Cursor::Snapshot(_)) {
            self.cursor = Cursor::Start;
            return None;
        }
        Some(match &obstacle {
            Obstacle::NeedsSnapshot(_) => return None,
            Obstacle::Uncommitted(offset) => {
                self.awaited = *offset;
                return None;
            }
            Obstacle::Gone => gone("this server's history no longer has the changes after the cursor"),
            Obstacle::Dependent(_) => ErrorReply::Other(
                format!("{GONE} a write after the cursor was logged by a primary without changes yes. Set that on all members, and {BEGIN_AGAIN}").into(),
            ),
            Obstacle::Fault(fault) if obstacle.is_lasting() => gone(&format!("the history is damaged: {fault}")),
            Obstacle::Fault(fault) => ErrorReply::Other(format!("TRYAGAIN cannot read {fault}").into()),
        })
    }

    pub(super) fn decide(
        &mut self,
        view: &View<'_>,
        oldest_snapshot: u64,
        now: Instant,
    ) -> Decision {
        let Some(committed) = view.committed else {
            return self.stall(
                if view.is_current {
                    NO_COMMIT_POINT
                } else {
                    CUT_OFF
                },
                now,
            );
        };
        let (target, is_patient) = (self.target.min(view.last), now < self.since + PATIENCE);
        if self.cursor == Cursor::Now && view.is_current && (target <= committed || !is_patient) {
            let at = LogCursor::after(view.history, target.min(committed));
            self.cursor = Cursor::Log(
                at.or(LogCursor::after(view.history, committed))
                    .expect("the commit point is in the history"),
            );
            self.report_progress();
        }
        let (is_readable, has_all) = match self.cursor {
            Cursor::Now => (false, false),
            Cursor::Start if view.head.snapshot < oldest_snapshot => {
                return self.await_snapshot(view, now);
            }
            Cursor::Start | Cursor::Snapshot(_) => {
                (self.awaited.min(view.last) <= committed, false)
            }
            Cursor::Log(at) => match view.find(at) {
                Ok(()) => (at.next_offset() <= committed, at.next_offset() > target),
                Err(Some(error)) => return Decision::Answer(Reply::Failed(error)),
                Err(None) => return self.stall(AHEAD, now),
            },
        };
        let is_over = self.is_over(now) && (has_all || !is_patient);
        // A call that is over still reads once, or a short `BLOCK` could keep a slow reader in its place.
        if is_readable && !(is_over && self.cursor != self.request.cursor) {
            return Decision::Read(committed);
        }
        if !view.is_current && !is_readable {
            return self.stall(CUT_OFF, now);
        }
        // An empty reply would claim that the reader has everything, although the commit point may have stopped for good.
        if !is_readable && committed < view.last && !(is_over && has_all) {
            return self.stall(NO_COMMIT_POINT, now);
        }
        self.stalled_since = None;
        if is_over {
            Decision::Answer(self.empty_reply())
        } else {
            Decision::Wait
        }
    }

    /// Whether the time that the client has asked to wait has passed.
    fn is_over(&self, now: Instant) -> bool {
        (self.request.block).is_none_or(|block| !block.is_zero() && self.since + block <= now)
    }

    /// Without `BLOCK`, a call waits for as long as the snapshot takes.
    fn await_snapshot(&mut self, view: &View<'_>, now: Instant) -> Decision {
        if !view.is_current {
            return self.stall(CUT_OFF, now);
        }
        if !view.is_saving {
            return if view.may_save {
                Decision::TakeSnapshot
            } else {
                self.stall(NO_SNAPSHOT, now)
            };
        }
        self.stalled_since = None;
        if self.request.block.is_some() && self.is_over(now) {
            Decision::Answer(self.empty_reply())
        } else {
            Decision::Wait
        }
    }

    /// Decides about a call whose events wait for their values, or for the commit of those.
    pub(super) fn await_values(&mut self, now: Instant) -> Decision {
        if now < *self.stalled_since.get_or_insert(now) + PATIENCE {
            return Decision::Wait;
        }
        Decision::Answer(Reply::Failed(ErrorReply::text(NO_VALUES)))
    }

    /// Waits a little, and then tells the client why this server cannot go on, unless the cursor has advanced.
    fn stall(&mut self, why: &'static str, now: Instant) -> Decision {
        if now < *self.stalled_since.get_or_insert(now) + PATIENCE {
            Decision::Wait
        } else if self.cursor == self.request.cursor {
            Decision::Answer(Reply::Failed(ErrorReply::text(why)))
        } else {
            Decision::Answer(self.empty_reply())
        }
    }

    /// The next time at which a decision may change by itself.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let waits = [Some(PATIENCE), self.request.block].into_iter().flatten();
        let stalled = self.stalled_since.map(|since| since + PATIENCE);
        (waits.map(|wait| self.since + wait).chain(stalled))
            .filter(|at| *at > now)
            .min()
    }
}
