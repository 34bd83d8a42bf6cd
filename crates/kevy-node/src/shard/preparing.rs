//! Shard 0 takes the data that the host reads on a thread of its own, so that clients get `-LOADING` and `INFO` meanwhile.

use super::Shard;
use kevy_engine::keyspace::Detached;
use kevy_log::JournalConfig;
use kevy_proto::resp::{ErrorReply, RequestBuffer};
use kevy_proto::time::Instant;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Duration;

/// How often shard 0 looks for the next part while there is none.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A part of the data that a node starts with.
#[derive(Debug)]
pub enum Prepared {
    /// The directory is ready, and this log has all data. Nothing follows.
    Log(JournalConfig),
    /// A `FUNCTION LOAD` for a server without a log.
    Library(RequestBuffer),
    /// The definition of a search index or of an alias, for such a server.
    Index(RequestBuffer),
    /// Some of its keys.
    Keys(Vec<Detached>),
    /// A server without a log has all its data.
    End,
}

#[derive(Debug)]
pub(super) struct Preparation {
    parts: Receiver<Prepared>,
    due: Instant,
}

impl Shard {
    /// Makes shard 0 take its data from `parts`, if [`Process::is_preparing`](crate::Process::is_preparing). The node fails if they end early.
    pub fn await_prepared(&mut self, parts: Receiver<Prepared>) {
        debug_assert!(self.durability.is_starting());
        let due = self.env.now().monotonic;
        self.lifecycle.preparation = Some(Preparation { parts, due });
    }

    /// Takes one part on shard 0.
    ///
    /// # Errors
    /// If a library or an index is invalid.
    pub fn take_prepared(&mut self, part: Prepared) -> Result<(), ErrorReply> {
        match part {
            Prepared::Library(request) => self.preload_library(request.args())?,
            Prepared::Index(request) => self.preload_index(request.args())?,
            Prepared::Keys(entries) => entries.into_iter().for_each(|it| self.preload_key(it)),
            Prepared::Log(files) => {
                self.lifecycle.preparation = None;
                self.durability.begin_loading(&self.env, files);
            }
            Prepared::End => {
                self.lifecycle.preparation = None;
                self.durability.announce_loaded(&self.env);
            }
        }
        Ok(())
    }

    /// Whether the host has not passed all data yet.
    pub(super) fn is_preparing(&self) -> bool {
        self.lifecycle.preparation.is_some()
    }

    /// Does the next step of the start that no disk operation announces.
    #[cold]
    pub(super) fn continue_start(&mut self) {
        self.continue_restoring();
        if let Some(preparation) = &mut self.lifecycle.preparation {
            preparation.due = self.env.now().monotonic;
            match preparation.parts.try_recv() {
                Ok(part) => {
                    if let Err(error) = self.take_prepared(part) {
                        self.env.fail(error.to_string());
                    }
                }
                Err(TryRecvError::Empty) => preparation.due = preparation.due + POLL_INTERVAL,
                Err(TryRecvError::Disconnected) => self.env.fail("the data was not loaded".into()),
            }
        }
        self.stores.release();
        self.dispatch_events();
        self.stores.release();
    }

    /// When [`Shard::continue_start`] is due.
    #[inline]
    pub(super) fn start_deadline(&self) -> Option<Instant> {
        if !self.durability.is_starting() {
            return None;
        }
        let restoring = (self.durability.is_restoring()).then(|| self.env.now().monotonic);
        restoring.or(self.lifecycle.preparation.as_ref().map(|it| it.due))
    }
}
