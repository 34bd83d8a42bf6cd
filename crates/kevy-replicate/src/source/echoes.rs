//! Decides when a replica's request for an echo is answered. The answer tells the replica that it was up to date at the time of its
//! request once it has a certain offset, so the source must have had every write of that time.

use super::Source;
use bytes::BytesMut;
use kevy_proto::replication::Echo;
use kevy_proto::time::Instant;

/// The unanswered requests of one replica.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    /// The token to return now, and whether the answer may report an offset.
    due: Option<(u64, bool)>,
    /// The oldest request that waits for the source to catch up, and when it arrived. A later one could always be ahead of the source.
    held: Option<(u64, Instant)>,
}

impl Echoes {
    /// Notes a request. With `is_held` it waits for [`Source::release_echoes`].
    pub(super) fn request(&mut self, token: u64, is_held: bool, now: Instant) {
        if is_held {
            self.held.get_or_insert((token, now));
        } else {
            self.due = Some((token, true));
        }
    }

    /// Notes the handshake, which is the request for token 0. The stream must begin with an answer, even if that reports nothing yet.
    pub(super) fn begin(&mut self, is_held: bool, now: Instant) {
        self.due = Some((0, false));
        self.request(0, is_held, now);
    }

    pub(super) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// The answer that is due. `last` is the offset that the source can report.
    pub(super) fn take_due(&mut self, last: Option<u64>) -> Option<BytesMut> {
        let (token, reports) = self.due.take()?;
        let (last, mut out) = (last.filter(|_| reports), BytesMut::new());
        Echo { token, last }.encode(&mut out);
        Some(out)
    }
}

impl Source {
    /// When the oldest request arrived that waits for [`Source::release_echoes`].
    pub fn oldest_held_echo(&self) -> Option<Instant> {
        let held = self.links.values().filter_map(|link| link.echoes.held);
        held.map(|(_, at)| at).min()
    }

    /// Answers the requests that arrived up to `current_at`. The stream must have every write that any node had acknowledged by then.
    pub fn release_echoes(&mut self, current_at: Instant) {
        for echoes in self.links.values_mut().map(|link| &mut link.echoes) {
            if let Some((token, _)) = echoes.held.take_if(|(_, at)| *at <= current_at) {
                echoes.due = Some((token, true));
            }
        }
    }
}
