//! Decodes what a member without scopes sends to another, and splits each heartbeat into the statements that the checks look at.

use bytes::BytesMut;
use kevy_proto::domain::{self, Frame, MAX_CONTROL_BYTES, RoleName};
use kevy_proto::election::{
    Accept, Echo, Envelope, Heartbeat, Message, Offer, Positions, ShardPosition, Standing, Vote,
};
use kevy_proto::replication::Epoch;

pub(crate) type OnHeartbeat = Box<dyn Fn(&domain::Heartbeat)>;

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
    pub(super) fn heartbeats(&mut self, bytes: &[u8]) -> Vec<domain::Heartbeat> {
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

    pub(super) fn take(&mut self, bytes: &[u8], listen: impl Fn(&Envelope)) {
        for heartbeat in self.heartbeats(bytes) {
            for message in self.statements(&heartbeat) {
                listen(&Envelope {
                    from: heartbeat.from,
                    to: heartbeat.to,
                    table: heartbeat.table,
                    message,
                });
            }
        }
    }

    fn statements(&mut self, heartbeat: &domain::Heartbeat) -> Vec<Message> {
        let status = &heartbeat.domains[0];
        let (epoch, resigned) = (Epoch(status.ballot.term), Epoch(status.resignation.term));
        let position = status.copies.outer().position.unwrap_or_default();
        let positions = Positions::new(vec![ShardPosition {
            epoch: Epoch(position.term),
            offset: position.offset,
        }])
        .expect("one is a valid count");
        let mut all = vec![Message::Heartbeat(Heartbeat {
            epoch,
            standing: match status.role {
                RoleName::Recovering => Standing::Starting,
                RoleName::Follower => Standing::Follower,
                RoleName::Candidate => Standing::Candidate,
                RoleName::Elected => Standing::Elected,
                RoleName::Writer => Standing::Primary,
            },
            primary: None,
            round: heartbeat.round,
            echo: status.promise.map(|round| Echo {
                round,
                promise: Some(epoch),
            }),
            resigned,
            free: status.is_free,
            blank: status.role == RoleName::Recovering,
            positions: positions.clone(),
            stream_port: heartbeat.stream_port,
        })];
        let has_voted = status.ballot.vote == Vote::For(heartbeat.to) && status.ballot.is_trusted;
        if status.role == RoleName::Candidate {
            all.push(Message::Offer(Offer {
                epoch,
                resigned,
                positions,
            }));
        } else if has_voted && std::mem::replace(&mut self.voted_in, epoch.0) != epoch.0 {
            all.push(Message::Accept(Accept { epoch, positions }));
        }
        all
    }
}
