//! A session's state for the commands that were forwarded to other members on its behalf.

/// Identifies a forwarding connection by the target member's index and the link's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) member: usize,
    pub(crate) link: u64,
}

/// The member that executed a session's writes. `WAIT` has to run there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WrittenAt {
    #[default]
    Nowhere,
    Here,
    There(Hop),
    Several,
}

/// A session's forwarding state. All of its requests that await a reply use one link, which keeps them in order.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Forwarded {
    /// The session has sent `SCOPE NOFORWARD`.
    pub(crate) is_off: bool,
    /// Whether this is another member's forwarding connection. Its requests are forwarded again only if their scope has
    /// moved away from this member.
    pub(crate) is_link: bool,
    /// The address of the client whose commands another member forwards over this connection.
    pub(crate) origin: Option<Box<str>>,
    /// Some request of the session was forwarded.
    pub(crate) has_sent: bool,
    /// The connection on which forwarded requests await their replies, and the number of those requests.
    pub(crate) pending: Option<(Hop, usize)>,
    /// Whether the single request in flight is a blocking command.
    pub(crate) is_blocking: bool,
    /// The connection over which the session's `WATCH` was forwarded.
    pub(crate) watch: Option<Hop>,
    /// The first watched key. Its current owner shows whether the watched keys have moved to another member since `WATCH`.
    pub(crate) watched_key: Vec<u8>,
    written: WrittenAt,
    /// Whether a `WAIT` has run since the last write, so that the next write resets `written`.
    is_awaited: bool,
}

impl Forwarded {
    pub(crate) fn note_write(&mut self, at: WrittenAt) {
        let is_first = std::mem::take(&mut self.is_awaited) || self.written == WrittenAt::Nowhere;
        self.written = if is_first || self.written == at {
            at
        } else {
            WrittenAt::Several
        };
    }

    /// The member that executed the session's recent writes, and that therefore has to answer its `WAIT`.
    pub(crate) fn written(&self) -> WrittenAt {
        self.written
    }

    pub(crate) fn note_wait(&mut self) {
        self.is_awaited = true;
    }

    /// Records the reply to a forwarded request. Returns whether no more requests are in flight.
    pub(crate) fn note_reply(&mut self) -> bool {
        self.pending = self
            .pending
            .and_then(|(hop, count)| (count > 1).then(|| (hop, count - 1)));
        self.is_blocking &= self.pending.is_some();
        self.pending.is_none()
    }
}
