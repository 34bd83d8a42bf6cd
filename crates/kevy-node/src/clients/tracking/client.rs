//! A client's tracking options and state.

use super::Asker;
use crate::clients::session::Session;
use bytes::Bytes;
use kevy_proto::ids::ConnectionId;
use std::collections::BTreeSet;

/// How many invalidations may wait for the end of the client's transaction. Beyond that, one invalidation of all keys replaces them.
pub(crate) const HELD_INVALIDATIONS: usize = 1024;
/// How many prefixes one connection may listen for.
pub(crate) const PREFIXES_PER_CONNECTION: usize = 1024;

/// Which keys a client gets invalidations for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The keys that the client has read.
    Reads,
    /// The keys read by a request that follows `CLIENT CACHING YES`.
    OptIn,
    /// The keys read, except by requests that follow `CLIENT CACHING NO`.
    OptOut,
    /// The keys that begin with one of the client's prefixes.
    Broadcast,
}

/// The state of a client that has `CLIENT TRACKING` on.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts, most of them words that the client said"
)]
pub(crate) struct Tracking {
    pub(crate) mode: Mode,
    /// The connection that gets this client's invalidations (`REDIRECT`).
    pub(crate) redirect: Option<ConnectionId>,
    /// The target of the redirection is gone.
    pub(crate) is_broken: bool,
    /// `NOLOOP`: the client gets no invalidations for its own changes.
    pub(crate) no_loop: bool,
    /// `CLIENT CACHING` applies to the next request.
    pub(crate) caching: bool,
    /// The prefixes of `BCAST` mode.
    pub(crate) prefixes: BTreeSet<Bytes>,
    /// A transaction of the client is running. Its reply must precede the invalidations.
    pub(crate) is_reading: bool,
    /// Invalidations held until the transaction's reply: keys, or `None` for all keys. At most [`HELD_INVALIDATIONS`].
    pub(crate) held: Vec<Option<Vec<Bytes>>>,
}

impl Tracking {
    pub(crate) fn new(mode: Mode) -> Self {
        Self {
            mode,
            redirect: None,
            is_broken: false,
            no_loop: false,
            caching: false,
            prefixes: BTreeSet::new(),
            is_reading: false,
            held: Vec::new(),
        }
    }

    /// Whether the keys that the next request reads must be tracked for invalidation.
    fn remembers(&self) -> bool {
        match self.mode {
            Mode::Reads => true,
            Mode::OptIn => self.caching,
            Mode::OptOut => !self.caching,
            Mode::Broadcast => false,
        }
    }

    pub(crate) fn hold(&mut self, keys: Option<Vec<Bytes>>) {
        if self.held.len() >= HELD_INVALIDATIONS {
            self.held.clear();
            self.held.push(None);
        } else {
            self.held.push(keys);
        }
    }
}

impl Session {
    /// Whether the keys that the session's next request reads must be tracked for invalidation (`CLIENT TRACKING`).
    #[inline]
    pub(crate) fn tracks_reads(&self) -> bool {
        self.tracking.as_ref().is_some_and(|t| t.remembers())
    }

    /// Identifies the session, and whether it tracks reads, for its next request.
    #[inline]
    pub(crate) fn asker(&self) -> Asker {
        Asker {
            connection: Some(self.id),
            tracks: self.tracks_reads(),
        }
    }

    /// Holds the session's invalidations back while its transaction runs.
    pub(crate) fn begin_reading(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.is_reading = true;
        }
    }

    /// Returns the invalidations that were held until the transaction's reply was queued.
    pub(crate) fn end_reading(&mut self) -> Vec<Option<Vec<Bytes>>> {
        match &mut self.tracking {
            Some(tracking) if tracking.is_reading => {
                tracking.is_reading = false;
                std::mem::take(&mut tracking.held)
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Resets `CLIENT CACHING` after a request, except within `MULTI`.
    #[inline]
    pub(crate) fn forget_caching(&mut self) {
        if self.queue.is_none()
            && let Some(tracking) = &mut self.tracking
        {
            tracking.caching = false;
        }
    }
}
