//! Limits on the input and output buffers of clients.

use super::Clients;
use super::monitor::MONITOR_OUTPUT_BYTES;
use super::session::{Session, State};
use crate::base::{Env, Slot};
use kevy_config::{OutputLimit, OutputLimits};
use kevy_proto::resp::Limits;
use kevy_proto::time::Instant;
use std::time::Duration;

/// An idle client's pending input of up to this length is copied to an exactly sized buffer.
const COPIED_INPUT_BYTES: usize = 16 * 1024;

impl Clients {
    /// Lets the decoders of sessions refuse arguments longer than `proto_max_bulk_len`.
    pub(crate) fn bound_requests(&mut self, env: &Env) {
        let bulk_bytes = env.settings().server.proto_max_bulk_len as usize;
        for session in self.sessions.iter_mut().flatten() {
            session.decoder.set_bulk_limit(bulk_bytes);
        }
    }

    /// The clients whose replies have piled up above `client_output_buffer_limit`: above the hard limit, or for a while above the soft one.
    pub(crate) fn slow_clients(&mut self, env: &Env) -> Vec<Slot> {
        let (limits, now) = (
            env.settings().server.client_output_buffer_limit,
            env.now().monotonic,
        );
        let none = |limit: OutputLimit| limit.hard_bytes == 0 && limit.soft_bytes == 0;
        if none(limits.normal) && (none(limits.pubsub) || self.subscriptions.is_empty()) {
            return Vec::new();
        }
        let mut slots = self.slots();
        slots.retain(|slot| {
            self.session_mut(*slot)
                .is_some_and(|session| session.is_slow(&limits, now))
                || self.is_overflowing(env, *slot)
        });
        slots
    }

    /// The clients that have been idle for `timeout`.
    pub(crate) fn idle_clients(&self, env: &Env) -> Vec<Slot> {
        let (timeout, now) = (
            u64::from(env.settings().server.timeout),
            env.now().monotonic,
        );
        let is_idle = |session: &&Session| {
            session.state == State::Open
                && session.forwarded.pending.is_none()
                && !(session.subscribed.any() || session.is_monitor)
                && now.saturating_since(session.client.last_request).as_secs() >= timeout
        };
        let sessions = self.sessions().take_while(|_| timeout > 0);
        sessions
            .filter(is_idle)
            .map(|session| session.slot)
            .collect()
    }

    /// Shrinks buffers that large requests have grown, and frees the empty buffers of clients that have sent no request for `idle`.
    pub(crate) fn release_idle_buffers(&mut self, env: &Env, idle: Duration) {
        let now = env.now().monotonic;
        self.release_mail_buffers(env);
        self.release_ready_buffer();
        self.resumed.shrink_to_fit();
        self.leftovers.shrink_to_fit();
        for session in self.sessions.iter_mut().flatten() {
            session.decoder.release_memory();
            if now.saturating_since(session.client.last_request) < idle {
                continue;
            }
            session.replies.release_buffer();
            // A partial request may keep the large buffer of the previous request alive, so it is copied to a small one.
            if (1..=COPIED_INPUT_BYTES).contains(&session.input.len()) {
                session.input = session.input[..].into();
            }
        }
    }

    /// Whether the output of a session exceeds the hard limit of its class (0: there is none).
    pub(crate) fn is_overflowing(&self, env: &Env, slot: Slot) -> bool {
        let limits = &env.settings().server.client_output_buffer_limit;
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
}

/// The limit of a session's class.
fn limit_of(session: &Session, limits: &OutputLimits) -> OutputLimit {
    if session.subscribed.any() {
        limits.pubsub
    } else if session.sync.is_sending {
        // A backup needs no output limit, because it is produced only as fast as it is read.
        OutputLimit::default()
    } else {
        limits.normal
    }
}

impl Session {
    /// The hard output limit of the session's client class, or `maxmemory-clients` if that is lower, in bytes; 0 if there is none.
    #[inline]
    pub(crate) fn hard_output_limit(&self, env: &Env) -> u64 {
        let bytes = limit_of(self, &env.settings().server.client_output_buffer_limit).hard_bytes;
        match env.client_memory_bytes() {
            all @ 1.. if self.is_evictable() && (bytes == 0 || all < bytes) => all,
            _ => bytes,
        }
    }

    /// Whether one reply has outgrown `maxmemory-clients` while it was produced.
    pub(crate) fn has_outgrown_all(&self, env: &Env) -> bool {
        let class = limit_of(self, &env.settings().server.client_output_buffer_limit);
        self.has_overflowed && self.hard_output_limit(env) != class.hard_bytes
    }

    /// The size limits for a session's request decoder.
    pub(crate) fn request_limits(env: &Env) -> Limits {
        Limits {
            bulk_bytes: env.settings().server.proto_max_bulk_len as usize,
            ..Limits::default()
        }
    }

    /// Whether the session's output has exceeded the soft limit for `soft_seconds`.
    fn is_slow(&mut self, limits: &OutputLimits, now: Instant) -> bool {
        let limit = limit_of(self, limits);
        if limit.soft_bytes == 0 || self.replies.len_bytes() as u64 <= limit.soft_bytes {
            self.above_soft_limit_since = None;
            return false;
        }
        now.saturating_since(*self.above_soft_limit_since.get_or_insert(now))
            .as_secs()
            >= limit.soft_seconds
    }
}
