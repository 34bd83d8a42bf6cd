//! Drops the requests of a client that disconnects while they are held, so that it takes nothing that it can no longer receive.
//!
//! The end of a client's input alone does not show that it has gone: a script may send its requests, close its side, and still read the
//! replies. Such a client closes at once, whereas one that gives up has waited first.

use super::Shard;
use super::host::Host;
use crate::base::is_long_wait;
use crate::clients::{Session, State};
use kevy_proto::time::Instant;
use std::cell::RefCell;
use std::rc::Rc;

impl Shard {
    /// Lets blocking commands ask the host whether their client has gone.
    pub(super) fn watch_hang_ups<H: Host + 'static>(&mut self, host: Rc<RefCell<H>>) {
        self.env
            .set_prober(move |slot| host.borrow().hang_up_probe(slot));
    }

    /// Records that the connections have been read up to now. The cron calls this.
    pub(super) fn note_connections_read(&mut self) {
        self.lifecycle.crons = if self.is_congested() {
            [Instant::default(); 2]
        } else {
            [self.lifecycle.crons[1], self.env.now().monotonic]
        };
    }

    /// Drops the held requests of a session whose input has just ended, if its client has given up on them.
    pub(super) fn drop_abandoned_requests(&mut self, session: &mut Session) {
        // The shard may have been busy, so the time at which it reads the end of the input says nothing. The connection was certainly
        // still open at the last cron but one.
        let has_given_up = is_long_wait(session.heard_at, self.lifecycle.crons[0]);
        if has_given_up && session.forwarded.pending.is_some() {
            self.cancel_forwarded_requests(session);
        } else if has_given_up && session.state == State::Parked && self.forget_parked(session.slot)
        {
            session.drain();
        } else if has_given_up && session.state == State::Parked && session.has_job {
            self.cancel_job(session.id);
            session.drain();
        } else if has_given_up && session.has_job && session.input.is_empty() {
            // A read is running as a job, and no request follows it. Closing the session ends the job.
            session.is_output_closed = true;
            session.drain();
        }
    }
}
