//! Out-of-band messages from the primary. Publications wait here until the writes that preceded them are visible on all shards.

use super::{Sink, State};
use crate::PUBLICATION_BYTES;
use crate::refusals::stranger;
use bytes::{Buf, Bytes};
use kevy_proto::group::Addressee;
use kevy_proto::replication::{
    Capabilities, History, HistoryId, Members, Publications, Push, StreamFault, decode_push,
};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// After this much silence the replica starts to look for another primary. The link itself times out later.
const SUSPECT_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Pushes {
    pub(super) wanted: Capabilities,
    /// The waiting publications, each with the history branch that its offsets refer to.
    publications: VecDeque<(HistoryId, Publications)>,
    bytes: usize,
    dropped: usize,
    /// The latest member list from the upstream, until the finder takes it.
    pub(super) members: Option<Members>,
    /// The identity that the upstream announced on this connection.
    group: Option<Addressee>,
    /// The upstream has said on this connection that it is not the primary, or has no lease.
    is_fenced: bool,
    /// The upstream has asked on this connection for a sync after each write.
    is_asked_to_sync: bool,
    /// The commit point that the upstream has last sent on this connection.
    committed: Option<u64>,
}

impl Pushes {
    pub(super) fn begin_link(&mut self) {
        (self.is_fenced, self.is_asked_to_sync, self.group) = (false, false, None);
        self.committed = None;
    }

    fn hold(&mut self, branch: HistoryId, publications: Publications) {
        let bytes = self.bytes + publications.len_bytes();
        // Drop messages when the buffer is full. Pausing the link instead could deadlock: the writes that the buffered messages wait for
        // may still be unread.
        if bytes > PUBLICATION_BYTES && !self.publications.is_empty() {
            self.dropped += publications.iter().count();
        } else {
            self.bytes = bytes;
            self.publications.push_back((branch, publications));
        }
    }

    fn pop(&mut self) -> Option<Publications> {
        let (_, publications) = self.publications.pop_front()?;
        self.bytes -= publications.len_bytes();
        Some(publications)
    }
}

impl Sink {
    /// Sets the optional capabilities to request, from the next handshake on.
    pub fn set_capabilities(&mut self, capabilities: Capabilities) {
        self.pushes.wanted = capabilities;
    }

    /// Sets the identity that the upstream must have, from the next handshake on.
    pub fn set_addressee(&mut self, addressee: Option<Addressee>) {
        self.pushes.wanted.addressee = addressee;
    }

    /// The error if the upstream is not in the group that this non-member replica follows.
    pub(super) fn stranger(&self) -> Option<String> {
        let wanted = self.pushes.wanted;
        stranger(
            wanted.addressee.filter(|_| wanted.group)?,
            self.pushes.group,
        )
    }

    /// The identity that the upstream announced.
    pub fn upstream_group(&self) -> Option<Addressee> {
        self.pushes.group
    }

    /// Handles the out-of-band message, such as publications or a member list, at the start of the input. Returns false if it is
    /// incomplete.
    pub(super) fn take_push(&mut self, now: Instant) -> Result<bool, StreamFault> {
        let Some(([kind, payload], length)) = decode_push(&self.input, &self.config.limits)? else {
            return Ok(false);
        };
        // Copy the payload, so that a small message that has to wait does not keep a whole read buffer allocated.
        let payload = Bytes::copy_from_slice(&self.input[payload]);
        let push = Push::parse(&self.input[kind], payload)?;
        self.input.advance(length);
        if let Push::Echo(echo) = push {
            self.take_echo(echo, now);
        } else if let Push::Sync(is_asked) = push {
            self.pushes.is_asked_to_sync = is_asked;
        } else if let Push::Commit(offset) = push {
            self.pushes.committed = Some(offset);
        } else if let Push::Group(group) = push {
            self.pushes.group = Some(group);
        } else if let Push::Members(members) = push {
            self.pushes.is_fenced = !members.leads;
            self.pushes.members = Some(members);
        } else if let Push::Publications(publications) = push
            && self.pushes.wanted.publications
            && matches!(self.state, State::Streaming)
            && let Some(branch) = self.stream_branch()
        {
            self.pushes.hold(branch, publications);
        }
        Ok(true)
    }

    /// Whether the primary's replies wait for this replica's syncs, so that the caller must sync each entry at once.
    pub fn is_asked_to_sync(&self) -> bool {
        self.pushes.is_asked_to_sync && matches!(self.state, State::Streaming)
    }

    /// The last applied entry that the primary has declared committed. `None` unless the applied data is known to continue into the
    /// primary's.
    pub fn committed(&self) -> Option<u64> {
        let is_following = matches!(self.state, State::Streaming) && self.installing.is_none();
        let applied = self.position.as_ref().filter(|_| is_following)?.offset;
        Some(self.pushes.committed?.min(applied))
    }

    /// The member list that the upstream has sent since the last call, if any.
    pub(crate) fn take_members(&mut self) -> Option<Members> {
        self.pushes.members.take()
    }

    /// Whether the upstream has accepted this replica, has sent something recently, and may accept writes.
    pub(crate) fn has_primary(&self, now: Instant) -> bool {
        let status = self.status(now);
        (status.up || status.syncing) && !self.pushes.is_fenced && status.last_io < SUSPECT_AFTER
    }

    /// Forgets the identity, member list and port of the previous upstream.
    pub fn forget_upstream(&mut self) {
        (self.pushes.members, self.pushes.group, self.primary_port) = (None, None, None);
    }

    pub(super) fn stream_branch(&self) -> Option<HistoryId> {
        let tip = self.stream_history().and_then(History::tip);
        tip.map(|tip| tip.id)
    }

    /// The next pub/sub messages, once `is_shown` confirms that the preceding writes are readable. It gets their history branch and one
    /// offset per stream. Messages of an abandoned branch are dropped, since their writes may never arrive.
    pub fn poll_publications(
        &mut self,
        mut is_shown: impl FnMut(HistoryId, &[u64]) -> bool,
    ) -> Option<Publications> {
        loop {
            let (branch, first) = self.pushes.publications.front()?;
            if is_shown(*branch, first.after()) {
                return self.pushes.pop();
            }
            if self.stream_branch()? == *branch {
                return None;
            }
            self.pushes.pop();
        }
    }

    /// How many messages were dropped since the last call, because the buffer had reached [`PUBLICATION_BYTES`].
    pub fn take_dropped_publications(&mut self) -> usize {
        std::mem::take(&mut self.pushes.dropped)
    }

    /// The id of the newest history branch, and the applied offset.
    pub fn applied_in_branch(&self) -> Option<(HistoryId, u64)> {
        let position = self.position.as_ref()?;
        Some((position.history.tip()?.id, position.offset))
    }
}
