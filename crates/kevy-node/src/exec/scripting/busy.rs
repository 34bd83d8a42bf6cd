//! Answers other clients while a slow script runs. Most commands get `-BUSY`, and a few can kill the script.
//!
//! The shard is in the middle of the script. So it only reads requests, runs the few commands allowed then, refuses the
//! rest, and sends the replies. Messages from other shards wait, except for replies.

use super::call::Active;
use super::subcommands::busy_error;
use crate::base::{Slot, SlowScript};
use crate::clients::State;
use crate::metrics::Stopwatch;
use crate::shard::Shard;
use std::fmt;
use std::time::Duration;

/// The host's callback that serves clients during a slow script.
#[derive(Default)]
pub(crate) struct BusyHandler(Option<Box<ServeWhileBusy>>);

type ServeWhileBusy = dyn FnMut(&mut Shard);

impl fmt::Debug for BusyHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "Busy handler"
        } else {
            "No busy handler"
        })
    }
}

impl Active<'_, '_> {
    /// Reports the script as slow and serves other clients. Returns whether the script must stop.
    pub(super) fn be_busy(&mut self, elapsed: Duration) -> bool {
        let shard = &mut *self.shard;
        shard.exec.is_busy = true;
        let signals = shard.env.config().process.scripts.clone();
        let script = SlowScript {
            name: self.run.code.name().to_owned(),
            is_function: self.run.code.is_function(),
            request: self.run.request.iter().map(<[u8]>::to_vec).collect(),
            elapsed,
            has_written: self.run.has_written,
            is_killed: false,
        };
        signals.report(shard.env.id(), script.clone());
        shard.refuse_parts(&busy_error(script.is_function));
        shard.serve_while_busy();
        // As in Redis, `TIME` stands still in a script only until that exceeds `busy-reply-threshold`.
        self.unit.unix_micros = Some(shard.env.read_unix_micros());
        signals.report(shard.env.id(), script)
    }
}

impl Shard {
    /// Sets the callback that serves clients during a slow script.
    pub(crate) fn set_busy_handler(&mut self, serve_while_busy: impl FnMut(&mut Self) + 'static) {
        self.exec.busy_handler = BusyHandler(Some(Box::new(serve_while_busy)));
    }

    /// Serves clients in the middle of a script, and leaves everything else as it was.
    pub(crate) fn serve_while_busy(&mut self) {
        let Some(mut serve_while_busy) = self.exec.busy_handler.0.take() else {
            return;
        };
        let stopwatch = self.metrics.replace_stopwatch(Stopwatch::default());
        self.exec.is_serving_while_busy = true;
        serve_while_busy(self);
        self.exec.is_serving_while_busy = false;
        self.metrics.replace_stopwatch(stopwatch);
        self.exec.busy_handler = BusyHandler(Some(serve_while_busy));
    }

    /// Kills the slow scripts of all shards, for a shutdown.
    pub(crate) fn end_slow_scripts(&self) {
        self.env.config().process.scripts.kill_all();
    }

    /// Clears the busy state after a slow script has ended.
    pub(super) fn end_being_busy(&mut self) {
        if std::mem::take(&mut self.exec.is_busy) {
            self.env.config().process.scripts.forget(self.env.id());
        }
    }

    /// Handles input that arrives from a client during a slow script.
    pub(crate) fn handle_bytes_while_busy(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(mut session) = self.clients.take_session(slot) else {
            return;
        };
        self.metrics.stats().count_read(bytes.len());
        if session.state != State::Draining {
            session.input.extend_from_slice(bytes);
        }
        if session.state == State::Open {
            self.execute_buffered(&mut session);
        }
        self.check_query_buffer(&mut session);
        self.return_session(session);
    }
}
