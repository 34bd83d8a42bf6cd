//! A session as `CLIENT LIST` and `CLIENT INFO` show it.

use super::tracking::redirection;
use crate::clients::{Session, Topic};
use crate::shard::Shard;
use kevy_proto::resp::RespVersion;
use std::fmt::Write;

impl Shard {
    /// The line of one session, without its line end (<https://redis.io/docs/latest/commands/client-list/>).
    pub(crate) fn client_line(&self, session: &Session) -> String {
        let client = &session.client;
        let age = self
            .env
            .now()
            .monotonic
            .saturating_since(client.since.monotonic)
            .as_secs();
        let idle = self
            .env
            .now()
            .monotonic
            .saturating_since(client.last_request)
            .as_secs();
        let output = session.replies.len_bytes();
        let input = session.input_bytes();
        let mut line = format!(
            "id={} addr={} laddr={} fd={} name={}",
            session.id,
            session.peer.address,
            session.peer.local_address,
            // The connection id stands in for `fd`, since the node sees no descriptors. It is unique too, and survives
            // a move between shards.
            session.id,
            String::from_utf8_lossy(&client.name),
        );
        let subscribed = &session.subscribed;
        let flags = session.flags();
        let queue = session.queue.as_ref();
        let queued = queue.map_or(-1, |queue| queue.len() as i64);
        let queued_bytes = queue.map_or(0, |queue| queue.len_bytes());
        let asks = client.asks.unwrap_or_default();
        let input = input + asks.request_bytes;
        let argument_bytes = asks.argument_bytes;
        let _ = write!(
            line,
            " age={age} idle={idle} flags={flags} db={} sub={} psub={} ssub={} multi={queued} watch={} qbuf={input} qbuf-free=0 \
             argv-mem={argument_bytes} multi-mem={queued_bytes} rbs=0 rbp=0 obl={output} oll=0 omem={output} tot-mem={} events=r cmd={} \
             user=default redir={} \
             resp={} lib-name={} lib-ver={} tot-net-in={} tot-net-out={} tot-cmds={}",
            session.selection.database,
            subscribed.len(Topic::Channel),
            subscribed.len(Topic::Pattern),
            subscribed.len(Topic::ShardChannel),
            session.watched.len(),
            session.memory_bytes() + asks.request_bytes + size_of::<Session>(),
            client.last_command,
            redirection(session),
            if client.version == RespVersion::V3 {
                3
            } else {
                2
            },
            String::from_utf8_lossy(&client.library_name),
            String::from_utf8_lossy(&client.library_version),
            client.input_bytes,
            client.output_bytes,
            // As in Redis, a command counts once it has ended.
            (client.requests)
                .saturating_sub((client.asks.is_some() || session.is_blocked()).into()),
        );
        if let Some(lag) = session.changes.as_ref().map(|progress| progress.lag()) {
            _ = write!(
                line,
                " changes-lag={} changes-lag-ms={}",
                lag.entries, lag.ms
            );
        }
        line
    }
}
