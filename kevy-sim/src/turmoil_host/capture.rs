//! Decodes the heartbeats that a member sends, so that checks can look at them.

use bytes::BytesMut;
use kevy_proto::domain::{Frame, Heartbeat, MAX_CONTROL_BYTES, RoleName};
use kevy_proto::election::Vote;

pub(crate) type OnHeartbeat = Box<dyn Fn(&Heartbeat)>;

/// The output of one connection.
#[derive(Debug, Default)]
pub(super) struct Capture {
    bytes: BytesMut,
    has_preamble: bool,
    /// The last term in which the receiver was told that it has the vote. Every heartbeat repeats that.
    voted_in: u64,
}

impl Capture {
    /// The heartbeats that `bytes` complete.
    pub(super) fn heartbeats(&mut self, bytes: &[u8]) -> Vec<Heartbeat> {
        self.bytes.extend_from_slice(bytes);
        self.has_preamble =
            self.has_preamble || Frame::decode_preamble(&mut self.bytes) == Ok(true);
        let mut all = Vec::new();
        while self.has_preamble
            && let Ok(Some(frame)) = Frame::decode(&mut self.bytes, MAX_CONTROL_BYTES)
        {
            if let Frame::Heartbeat(heartbeat, _) = frame {
                all.push(heartbeat);
            }
        }
        all
    }

    /// Whether this is the first heartbeat of the connection that gives its receiver the vote of a term.
    pub(super) fn gives_vote(&mut self, heartbeat: &Heartbeat) -> bool {
        let status = &heartbeat.domains[0];
        let ballot = &status.ballot;
        status.role != RoleName::Candidate
            && ballot.vote == Vote::For(heartbeat.to)
            && ballot.is_trusted
            && std::mem::replace(&mut self.voted_in, ballot.term) != ballot.term
    }
}
