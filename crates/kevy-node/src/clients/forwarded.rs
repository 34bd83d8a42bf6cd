//! What a session remembers of the commands that were forwarded for it to other members.

/// A connection to another member: its place in the table, and the number of the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hop {
    pub(crate) member: usize,
    pub(crate) link: u64,
}

/// Where a session's writes went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WrittenAt {
    #[default]
    Nowhere,
    Here,
    There(Hop),
    Several,
}

/// All requests of a session that await a reply are on one link, which keeps their order.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Forwarded {
    /// The session has sent `SCOPE NOFORWARD`.
    pub(crate) is_off: bool,
    /// The session is another member's link. Its requests are passed on only after a move from
    /// here.
    pub(crate) is_link: bool,
    /// Some request of the session was forwarded.
    pub(crate) has_sent: bool,
    /// The link with requests under way, and how many.
    pub(crate) pending: Option<(Hop, usize)>,
    /// The one request under way may wait for long.
    pub(crate) is_blocking: bool,
    /// The link over which the session watches keys.
    pub(crate) watch: Option<Hop>,
    /// The first watched key. It shows whether the scope has moved to another member.
    pub(crate) watched_key: Vec<u8>,
    written: WrittenAt,
    /// A `WAIT` has covered `written`.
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

    /// Where the writes went that a `WAIT` has to cover.
    pub(crate) fn written(&self) -> WrittenAt {
        self.written
    }

    pub(crate) fn note_wait(&mut self) {
        self.is_awaited = true;
    }

    /// A request has its reply. Returns whether it was the last.
    pub(crate) fn note_reply(&mut self) -> bool {
        self.pending = self
            .pending
            .and_then(|(hop, count)| (count > 1).then(|| (hop, count - 1)));
        self.is_blocking &= self.pending.is_some();
        self.pending.is_none()
    }
}
