//! `REPLCONF STREAM shard`: a replica of kevy asks for a shard's stream over the port of the clients.

use super::refusal_of_listener;
use crate::base::Door;
use crate::clients::{Session, State};
use crate::exec::ControlRequest;
use crate::exec::commands::{Answered, Outcome, integer};
use crate::exec::control::query::{Answer, Finish};
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;

/// Makes all shards stream their logs, replies `OK`, and ends the session. Its connection then goes to the shard that was named.
pub(super) fn stream(shard: &mut Shard, session: &mut Session, number: &[u8]) -> Answered {
    let number = u16::try_from(integer(number)?).map_err(|_| ErrorReply::Syntax)?;
    refusal_of_listener(session).map_or(Ok(()), Err)?;
    if session.state == State::Blocked || session.peer.door == Door::Unix {
        return Err(ErrorReply::text(
            "ERR REPLCONF STREAM needs a TCP connection, and no transaction",
        ));
    }
    // A replica with more shards learns of the mismatch from its handshake.
    let (to, connection) = (ShardId(number % shard.shards()), session.id);
    let leave = Finish::new(move |shard, slot, _, reply| {
        reply.ok();
        let session = shard.clients.session_mut(slot);
        if let Some(session) = session.filter(|session| session.id == connection) {
            session.sync.stream = Some(to);
            session.drain();
        }
    });
    let begin = Finish::new(move |shard, _, answers, reply| {
        match answers.into_iter().find_map(Answer::failure) {
            Some(error) => reply.error(&error),
            None => shard.exec.follow_up = Some((ControlRequest::BeginStream, leave)),
        }
    });
    shard.ask_control(session, ControlRequest::AdmitReplica, begin);
    Ok(Outcome::Later)
}
