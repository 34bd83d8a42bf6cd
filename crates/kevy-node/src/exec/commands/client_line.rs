//! A session as `CLIENT LIST` and `CLIENT INFO` show it.

use super::tracking::redirection;
use crate::clients::{Mode, Session, Topic};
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
        let flags = flags(session);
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
             resp={} lib-name={} lib-ver={}",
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
        );
        line
    }
}

/// The `flags` field of `CLIENT LIST`, in Redis's letter order, or `N` if no flag is set.
fn flags(session: &Session) -> String {
    let tracking = session.tracking.as_ref();
    let letters = [
        (session.is_monitor, 'O'),
        (session.sync.is_replica, 'S'),
        (session.subscribed.any(), 'P'),
        (session.queue.is_some(), 'x'),
        (
            session.is_blocked() || session.awaits_replicas.is_some() || session.is_paused(),
            'b',
        ),
        (tracking.is_some(), 't'),
        (tracking.is_some_and(|t| t.is_broken), 'R'),
        (tracking.is_some_and(|t| t.mode == Mode::Broadcast), 'B'),
        (session.client.no_evict, 'e'),
        (session.client.no_touch, 'T'),
    ];
    let set: String = letters
        .into_iter()
        .filter(|(is_set, _)| *is_set)
        .map(|(_, letter)| letter)
        .collect();
    if set.is_empty() { "N".to_owned() } else { set }
}
