//! `REPLCONF STREAM shard`: a kevy replica requests the replication stream on the client port.

use super::refusal_of_listener;
use crate::base::ConnectionKind;
use crate::clients::{Session, State};
use crate::exec::ControlRequest;
use crate::exec::commands::{Answered, Outcome, integer};
use crate::exec::control::query::{Answer, Finish};
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;

/// Makes the node stream its log, replies `OK`, and ends the session. Its connection then goes to shard 0.
pub(super) fn stream(shard: &mut Shard, session: &mut Session, number: &[u8]) -> Answered {
    if integer(number)? != 0 {
        return Err(ErrorReply::text("ERR this server has one stream, number 0"));
    }
    refusal_of_listener(session).map_or(Ok(()), Err)?;
    if session.state == State::Blocked || session.peer.door == ConnectionKind::Unix {
        return Err(ErrorReply::text(
            "ERR REPLCONF STREAM needs a TCP connection, and no transaction",
        ));
    }
    let connection = session.id;
    let leave = Finish::new(move |shard, slot, answers, reply| {
        if let Some(error) = answers.into_iter().find_map(Answer::failure) {
            return reply.error(&error);
        }
        reply.ok();
        let session = shard.clients.session_mut(slot);
        if let Some(session) = session.filter(|session| session.id == connection) {
            session.sync.stream = Some(ShardId(0));
            session.drain();
        }
    });
    shard.ask_control(session, ControlRequest::AdmitReplica, leave);
    Ok(Outcome::Later)
}
