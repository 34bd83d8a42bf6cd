//! What clients may let pile up: limits of requests and of output.

use crate::host::Slot;
use crate::monitor::MONITOR_OUTPUT_BYTES;
use crate::session::Session;
use crate::settings::{OutputLimit, OutputLimits};
use crate::shard::Shard;
use kevy_proto::resp::Limits;

impl Shard {
    /// Lets the decoders of sessions refuse arguments longer than `proto_max_bulk_len`.
    pub(crate) fn bound_requests(&mut self) {
        let bulk_bytes = self.settings.server.proto_max_bulk_len as usize;
        for session in self.sessions.iter_mut().flatten() {
            session.decoder.set_bulk_limit(bulk_bytes);
        }
    }

    /// Closes clients that let replies pile up above `client_output_buffer_limit`, at once above the hard limit, after a
    /// while above the soft one.
    pub(crate) fn close_slow_clients(&mut self) {
        let limits = self.settings.server.client_output_buffer_limit;
        let none = |limit: OutputLimit| limit.hard_bytes == 0 && limit.soft_bytes == 0;
        if none(limits.normal) && (none(limits.pubsub) || self.subscriptions.is_empty()) {
            return;
        }
        for slot in self.slots() {
            let now = self.now.monotonic;
            let Some(session) = self.session_mut(slot) else {
                continue;
            };
            let limit = limit_of(session, &limits);
            let held = session.replies.len_bytes() as u64;
            let soft = limit.soft_bytes > 0 && held > limit.soft_bytes;
            let since = *session.above_soft_limit_since.get_or_insert(now);
            if !soft {
                session.above_soft_limit_since = None;
            }
            let waited = soft && now.saturating_since(since).as_secs() >= limit.soft_seconds;
            if waited {
                self.close_slow(slot);
            } else {
                self.close_if_overflowing(slot);
            }
        }
    }

    /// Whether the output of a session exceeds the hard limit of its class (0: there is none).
    pub(crate) fn is_overflowing(&self, slot: Slot) -> bool {
        let limits = &self.settings.server.client_output_buffer_limit;
        self.session(slot).is_some_and(|session| {
            let (held, hard_bytes) = (
                session.replies.len_bytes() as u64,
                limit_of(session, limits).hard_bytes,
            );
            (hard_bytes > 0 && held > hard_bytes)
                || session.has_overflowed
                || (session.is_monitor && held > MONITOR_OUTPUT_BYTES)
        })
    }

    /// The hard limit of a session's class, in bytes; 0 if there is none.
    #[inline]
    pub(crate) fn hard_output_limit(&self, session: &Session) -> u64 {
        limit_of(session, &self.settings.server.client_output_buffer_limit).hard_bytes
    }

    pub(crate) fn close_if_overflowing(&mut self, slot: Slot) {
        if self.is_overflowing(slot) {
            self.close_slow(slot);
        }
    }

    /// What the decoder of a session accepts.
    pub(crate) fn request_limits(&self) -> Limits {
        Limits {
            bulk_bytes: self.settings.server.proto_max_bulk_len as usize,
            ..Limits::default()
        }
    }

    pub(crate) fn close_slow(&mut self, slot: Slot) {
        if let Some(session) = self.session(slot) {
            let held = session.replies.len_bytes();
            tracing::warn!(client = %session.id, held, "closing a client: its replies exceed client_output_buffer_limit");
            self.stats.output_buffer_limit_disconnections += 1;
            self.close(slot);
        }
    }
}

/// The limit of a session's class.
fn limit_of(session: &Session, limits: &OutputLimits) -> OutputLimit {
    if session.subscribed.any() {
        limits.pubsub
    } else {
        limits.normal
    }
}
