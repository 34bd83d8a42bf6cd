//! `CLIENT UNBLOCK`, which ends the wait of a blocked client.

use super::{Answered, Outcome, integer, is};
use crate::clients::Session;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::{Args, ErrorReply};

/// `CLIENT UNBLOCK client-id [TIMEOUT|ERROR]`.
pub(super) fn unblock(
    _: &mut Shard,
    _: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    if args.len() > 4 {
        return Err(ErrorReply::text(
            "ERR unknown subcommand or wrong number of arguments for 'UNBLOCK'. Try CLIENT HELP.",
        ));
    }
    let with_error = match args.get(3) {
        None => false,
        Some(reason) if is(reason, "timeout") => false,
        Some(reason) if is(reason, "error") => true,
        Some(_) => {
            return Err(ErrorReply::text(
                "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
            ));
        }
    };
    let connection = ConnectionId(integer(args.at(2))?.cast_unsigned());
    let query = Query::Unblock(connection, with_error);
    let finish = Finish::new(|_, _, answers, reply| reply.length(Answer::total(&answers)));
    Ok(Outcome::Ask(query, finish))
}
