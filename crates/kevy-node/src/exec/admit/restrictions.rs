//! Decides which requests may take a shortcut: the fast path for one key, a batch, or a script that is delegated to shard 0.
//!
//! The general route, in [`prepare`](super::prepare) and [`request`](super::request), handles every state of a node and a session. A
//! shortcut names the few unusual states that it handles too. So a state that is added to [`Restrictions`] closes all shortcuts.

use crate::base::ConnectionKind;
use crate::clients::{ReplyMode, Session};
use crate::metrics::Route;
use crate::shard::Shard;

/// The set of unusual states that apply to a session's next requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) struct Restrictions(u16);

impl Restrictions {
    /// Clients are paused.
    const PAUSE: u16 = 1;
    /// A script has run for `busy-reply-threshold`.
    const SLOW_SCRIPT: u16 = 1 << 1;
    /// `MONITOR` must show all commands in their order.
    const MONITOR: u16 = 1 << 2;
    /// The session's commands are queued, refused, redirected or jobs, or their replies dropped or mixed with messages.
    const MODE: u16 = 1 << 3;
    /// The session has `CLIENT TRACKING` on.
    const TRACKING: u16 = 1 << 4;
    /// The session's replies wait behind earlier ones, or behind messages.
    const QUEUED_REPLIES: u16 = 1 << 5;
    /// As `QUEUED_REPLIES`, but without a fence that a batch could follow.
    const UNFENCED_REPLIES: u16 = 1 << 6;
    /// The session's requests may have to be forwarded to another member.
    const MAY_FORWARD: u16 = 1 << 7;
    /// A forwarded request or `WATCH` is under way, or another member's request may have to be passed on.
    const FORWARDING: u16 = 1 << 8;
    /// A command of the session may be answered with `-MOVED`.
    const MAY_REDIRECT: u16 = 1 << 9;
    /// A batch has returned the session's requests, which must now run one by one.
    const HANDED_BACK: u16 = 1 << 10;
    /// `MONITOR` or `HOTKEYS` needs to see each command.
    const OBSERVED: u16 = 1 << 11;

    /// The fast path checks the port for each key, and nothing is forwarded without `MAY_FORWARD`.
    const HANDLED_BY_ONE_KEY: u16 = Self::MAY_REDIRECT | Self::FORWARDING | Self::HANDED_BACK;
    /// A batch checks each key, leaves out the writes of a tracking session, and times each command for `HOTKEYS`.
    const HANDLED_BY_BATCH: u16 = Self::MAY_REDIRECT
        | Self::MAY_FORWARD
        | Self::TRACKING
        | Self::QUEUED_REPLIES
        | Self::OBSERVED;
    const HANDLED_BY_DELEGATION: u16 = Self::QUEUED_REPLIES;

    #[inline]
    fn with(self, state: u16, applies: bool) -> Self {
        Self(self.0 | if applies { state } else { 0 })
    }

    /// Whether requests with one key may take the fast path. No such request changes that.
    #[inline]
    pub(in crate::exec) fn allows_one_key(self) -> bool {
        self.0 & !Self::HANDLED_BY_ONE_KEY == 0
    }

    #[inline]
    pub(in crate::exec) fn allows_batch(self) -> bool {
        self.0 & !Self::HANDLED_BY_BATCH == 0
    }

    #[inline]
    pub(in crate::exec) fn allows_delegation(self) -> bool {
        self.0 & !Self::HANDLED_BY_DELEGATION == 0
    }

    /// The reason that `INFO` gives for requests that these restrictions keep out of a batch.
    pub(in crate::exec) fn reason(self, session: &Session) -> Route {
        let passing = Self::PAUSE | Self::SLOW_SCRIPT | Self::HANDED_BACK;
        if self.0 & Self::MONITOR != 0 {
            Route::Monitor
        } else if Self(self.0 & !passing).allows_batch() {
            session.handed_back.unwrap_or(Route::Refused)
        } else {
            Route::Session
        }
    }
}

impl Shard {
    /// The restrictions that apply to every session.
    #[inline]
    pub(in crate::exec) fn node_restrictions(&self) -> Restrictions {
        let is_busy =
            self.exec.is_serving_while_busy || self.env.config().process.scripts.is_busy();
        Restrictions(0)
            .with(Restrictions::PAUSE, self.clients.has_pause())
            .with(Restrictions::SLOW_SCRIPT, is_busy)
            .with(Restrictions::MONITOR, self.clients.has_monitors())
            .with(Restrictions::OBSERVED, self.clients.has_observers())
    }

    #[expect(
        clippy::inline_always,
        reason = "callers ignore some states, which are then not computed"
    )]
    #[inline(always)]
    pub(in crate::exec) fn restrictions(&self, session: &Session) -> Restrictions {
        let (forwarded, may_forward) = (&session.forwarded, self.may_forward(session));
        let has_mode = session.queue.is_some()
            || session.has_job
            || session.is_sentinel
            || session.has_own_mail
            || session.subscribed.any()
            || session.client.reply_mode != ReplyMode::On
            || (session.tracking.as_ref()).is_some_and(|tracking| tracking.caching)
            || self.redirects_reads(session);
        let is_queued = !session.replies.is_direct();
        let is_forwarding = forwarded.pending.is_some()
            || forwarded.watch.is_some()
            || (forwarded.is_link && may_forward);
        let may_redirect =
            session.client.readonly || matches!(session.peer.door, ConnectionKind::Shard(_));
        self.node_restrictions()
            .with(Restrictions::MONITOR, session.is_monitor)
            .with(Restrictions::MODE, has_mode)
            .with(Restrictions::TRACKING, session.tracking.is_some())
            .with(Restrictions::QUEUED_REPLIES, is_queued)
            .with(
                Restrictions::UNFENCED_REPLIES,
                is_queued && !session.replies.has_fences(),
            )
            .with(Restrictions::MAY_FORWARD, may_forward)
            .with(Restrictions::FORWARDING, is_forwarding)
            .with(Restrictions::MAY_REDIRECT, may_redirect)
            .with(Restrictions::HANDED_BACK, !session.may_batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_that_no_shortcut_names_closes_all_of_them() {
        let new = Restrictions(1 << 15);
        assert!(!new.allows_one_key() && !new.allows_batch() && !new.allows_delegation());
    }

    #[test]
    fn delegation_needs_all_that_a_batch_needs() {
        for restrictions in (0..=u16::MAX).map(Restrictions) {
            assert!(restrictions.allows_batch() || !restrictions.allows_delegation());
        }
    }
}
