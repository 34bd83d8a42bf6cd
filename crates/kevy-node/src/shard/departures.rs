//! Finds the clients that disconnect while their requests are held, so that they take nothing that they can no longer receive.
//!
//! The end of a client's input alone does not show that it has gone: a script may send its requests, close its side, and still read the
//! replies. Such a client closes at once, whereas one that gives up has waited first. Even then only held requests are dropped, and
//! not those that wait for a job or another slow command, which Redis would have run.

use super::Shard;
use super::host::Host;
use crate::base::is_long_wait;
use crate::clients::Session;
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

    /// Notes whether the client of a session whose input has just ended may have given up.
    pub(super) fn note_end_of_input(&self, session: &mut Session) {
        // The shard may have been busy, so the time at which it reads the end of the input says nothing. The connection was certainly
        // still open at the last cron but one.
        session.may_have_given_up = is_long_wait(session.heard_at, self.lifecycle.crons[0]);
    }
}
