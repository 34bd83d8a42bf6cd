//! The state of one client connection: unprocessed input, ordered replies and client attributes.

use super::applications::Load;
use super::blocking::Blocked;
use super::forwarded::Forwarded;
use super::queue::Queue;
use super::reply_order::ReplyOrder;
use super::subscriptions::Subscribed;
use super::tracking::client::Tracking;
use crate::base::{Peer, Slot};
use crate::store::{DatabaseKey, Dependencies, ScopeSet};
use bytes::BytesMut;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Args, Decoder, Limits, RequestBuffer, RespVersion};
use kevy_proto::time::{Instant, Now};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// One client connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Session {
    /// The connection's id, which never changes.
    pub id: ConnectionId,
    /// The connection's index in its current shard.
    pub slot: Slot,
    /// Where the connection came from.
    pub peer: Peer,
    /// The client's name, protocol version and options.
    pub client: Client,
    /// Its replies.
    pub replies: ReplyOrder,
    /// The selected database.
    pub(crate) selection: Selection,
    /// The request that awaits other shards, kept to measure its duration.
    pub(crate) waits: Option<Box<WaitingRequest>>,
    /// The session's subscriptions.
    pub(crate) subscribed: Subscribed,
    /// The writes that must be durable and replicated before the session's newest output is sent.
    pub(crate) dependencies: Dependencies,
    /// The scopes (key prefixes with their own writer) that earlier requests wrote to. The newest are in `dependencies`. `WAIT` counts
    /// the members that replicate them.
    pub(crate) written_scopes: ScopeSet,
    pub(crate) forwarded: Forwarded,
    /// Whether every shard has polled its sockets since this session's input arrived. A `PUBLISH` waits for that, so that it cannot
    /// overtake a `SUBSCRIBE` sent earlier to another shard.
    pub(crate) has_passed_barrier: bool,
    /// The session came through `[cluster] sentinel_port`.
    pub(crate) is_sentinel: bool,
    /// Whether the session's pipelined requests may run on several shards in parallel, as a batch. False while they have to run one by
    /// one.
    pub(crate) may_batch: bool,
    /// How many of the session's requests are already counted in the `INFO` statistics of execution paths (batched or not, and why).
    pub(crate) routed_requests: u64,
    /// Set if the session's requests were submitted as a parallel batch but came back unexecuted. Holds the reason, for `INFO`.
    pub(crate) handed_back: Option<crate::metrics::Route>,
    /// The session waits for a job, or has the result of one that its next request will use.
    pub(crate) has_job: bool,
    /// The host has asked to move the session to another shard.
    pub(crate) is_leaving: bool,
    /// Whether the next `EXEC` must fail as if a watched key had changed.
    pub(crate) has_failed_watch: bool,
    /// Whether reading is suspended because too much input is pending.
    pub(crate) is_throttled: bool,
    /// When input last arrived, or reading was last resumed.
    pub(crate) heard_at: Instant,
    /// While the rate of writes is limited: the time up to which the session has used up its own, and the number of the request that
    /// it last did so for.
    pub(crate) spent_write_rate: (Instant, Option<u64>),
    /// Whether the client has closed its side. Requests that it sent earlier still run.
    pub(crate) is_input_closed: bool,
    /// The client closed its side only after it had waited for a while, so it may have given up.
    pub(crate) may_have_given_up: bool,
    /// Whether the parked request is held on purpose, as by a pause, and not merely behind other work.
    pub(crate) is_held: bool,
    /// Nothing can be sent to the client any more.
    pub(crate) is_output_closed: bool,
    /// A reply outgrew `client_output_buffer_limit` while it was produced.
    pub(crate) has_overflowed: bool,
    /// The request parser, which remembers its progress in an incomplete request.
    pub(crate) decoder: Decoder,
    /// Received, not yet executed.
    pub(crate) input: BytesMut,
    /// The commands queued since `MULTI`.
    pub(crate) queue: Option<Box<Queue>>,
    /// The session's `CLIENT TRACKING` state, if tracking is on.
    pub(crate) tracking: Option<Box<Tracking>>,
    /// The last `EXEC` may have published messages to this session. They precede later replies even if it has unsubscribed.
    pub(crate) has_own_mail: bool,
    /// Whether the session sees every command (`MONITOR`).
    pub(crate) is_monitor: bool,
    pub(crate) sync: SyncRequest,
    /// The watched keys, across all stores.
    pub(crate) watched: BTreeSet<DatabaseKey>,
    pub(crate) watched_bytes: usize,
    /// The bytes counted towards `maxmemory-clients`, and whether the session was counted as evictable.
    pub(super) counted: (usize, bool),
    /// What the session waits for, if its last request blocks it.
    pub(crate) blocked: Option<Box<Blocked>>,
    /// Counts the session as blocked while it waits for replicas or for the log.
    pub(crate) awaits_replicas: Option<Arc<()>>,
    /// Its place in the change feed, once it has called `CHANGES`.
    pub(crate) changes: Option<Arc<crate::changes::Progress>>,
    /// Whether the next request may be executed.
    pub(crate) state: State,
    /// Whether the session is in the shard's list of sessions with output.
    pub(crate) in_output_list: bool,
    /// Since when its replies are above the soft limit of `client_output_buffer_limit`.
    pub(crate) above_soft_limit_since: Option<Instant>,
    /// A send was partial, so the session waits for its socket to become writable.
    pub(crate) awaits_writable: bool,
}

/// The attributes that a client has set, and its statistics.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Client {
    /// The name from `CLIENT SETNAME` or `HELLO .. SETNAME`; empty if none was set.
    pub name: Vec<u8>,
    /// `CLIENT SETINFO LIB-NAME`.
    pub library_name: Vec<u8>,
    /// `CLIENT SETINFO LIB-VER`.
    pub library_version: Vec<u8>,
    /// The protocol version it speaks.
    pub version: RespVersion,
    /// Whether replies are sent (`CLIENT REPLY`).
    pub reply_mode: ReplyMode,
    /// `CLIENT NO-EVICT`.
    pub no_evict: bool,
    /// `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// `READONLY` on a shard port.
    pub readonly: bool,
    /// When the session connected.
    pub since: Now,
    /// When the session last sent a request.
    pub last_request: Instant,
    /// Requests executed.
    pub requests: u64,
    /// How long they took.
    pub(crate) time: Duration,
    /// The bytes that the client has sent, and those that it was sent.
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
    /// The part of these figures that the load of its application includes.
    pub(super) counted: Load,
    /// The client as the log names it. It is made for the first write, and again when its details have changed.
    pub(super) logged: Option<Arc<kevy_log::clients::Client>>,
    /// The number of its next unit in the log.
    pub(super) next_unit: u32,
    /// `CLIENT CAPA redirect`.
    pub(crate) knows_redirects: bool,
    /// Full name of its last command (`config|get`).
    pub last_command: &'static str,
    /// The size of the running `CLIENT LIST` or `CLIENT INFO` request, for the client's own line.
    pub asks: Option<AskingRequest>,
}

/// The database that a session has selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) database: u32,
    /// The last `SELECT` was refused. A client that ignored the error assumes the wrong database.
    pub(crate) is_refused: bool,
}

/// The options that a client has set with `REPLCONF`, and the state of its `SYNC`.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct SyncRequest {
    /// The client accepts a file that ends with an EOF mark.
    pub(crate) knows_mark: bool,
    /// The client wants only the RDB file, without the replication stream after it.
    pub(crate) is_for_backup: bool,
    pub(crate) omits_keys: bool,
    pub(crate) is_for_valkey: bool,
    /// The client accepts an RDB file that lacks some scopes, provided that the file names them.
    pub(crate) selects_scopes: bool,
    /// The client accepts the file of a server that may lack its primary's latest writes.
    pub(crate) allows_stale: bool,
    pub(crate) is_sending: bool,
    /// The session has sent `PSYNC`, and gets the stream of changes.
    pub(crate) is_replica: bool,
    /// Set for a kevy replica: the shard that takes over the connection for streaming when the session ends.
    pub(crate) stream: Option<ShardId>,
    /// The client port that the replica has announced. Its host defaults to the address of this connection.
    pub(crate) port: u16,
    pub(crate) host: Option<Box<str>>,
    /// Whether the replica supports deadlines of hash fields, if it has said so.
    pub(crate) knows_field_deadlines: Option<bool>,
    /// The replica's version, found by probing it.
    pub(crate) version: Option<RedisVersion>,
    /// A bit for each module data type, such as JSON, that the replica supports. `None` until it has answered the probe commands.
    pub(crate) modules: Option<u32>,
}

/// The Redis version that a probe found at a replica's address. With NAT another server may have answered, so it can be wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RedisVersion {
    #[default]
    Unknown,
    Before7_0,
    Before7_4,
    AtLeast7_4,
}

/// A request that waits for other shards.
#[derive(Debug)]
pub(crate) struct WaitingRequest {
    /// Its command, by its number in the command table.
    pub index: usize,
    /// When it began.
    pub began: Instant,
    /// The arguments, kept if the request may enter the slow log.
    pub request: Option<RequestBuffer>,
}

/// `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// Replies are sent.
    On,
    /// No replies are sent.
    Off,
    /// The next request's reply is not sent (set by `CLIENT REPLY SKIP`, which has no reply
    /// itself).
    SkipNext,
}

/// Whether a session executes requests, or what it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Executes requests as they come.
    Open,
    /// Waits for other shards or for keys, because later requests in the pipeline must see this request's effects.
    Blocked,
    /// Waits for the end of a `CLIENT PAUSE`.
    Paused,
    /// Will retry its next request later: after a reload, in the next time slice, once all shards have read
    /// any pending `SUBSCRIBE`, or once forwarded requests have replies.
    Parked,
    /// Executes nothing more; closed once its replies are sent (`QUIT`, a protocol error, the end of its stream).
    Draining,
}

impl Session {
    /// The scopes (key prefixes with their own writer) that the session has written to. `WAIT` counts the members that replicate them.
    pub(crate) fn all_written_scopes(&self) -> ScopeSet {
        let mut scopes = self.written_scopes;
        scopes.add(self.dependencies.scopes());
        scopes
    }

    /// Puts requests back at the front of the input, after they were submitted as a batch but not run. Returns false if the session has
    /// ended meanwhile.
    pub(crate) fn put_back(&mut self, requests: &[u8]) -> bool {
        let waits = self.state == State::Blocked;
        if waits {
            let later = std::mem::replace(&mut self.input, requests.into());
            self.input.extend_from_slice(&later);
        }
        waits
    }

    /// A session that starts now.
    pub(crate) fn new(id: ConnectionId, slot: Slot, peer: Peer, limits: Limits, now: Now) -> Self {
        Self {
            id,
            slot,
            peer,
            client: Client::new(now),
            replies: ReplyOrder::default(),
            selection: Selection::default(),
            waits: None,
            subscribed: Subscribed::default(),
            dependencies: Dependencies::default(),
            written_scopes: ScopeSet::default(),
            forwarded: Forwarded::default(),
            has_passed_barrier: false,
            is_sentinel: false,
            may_batch: false,
            routed_requests: 0,
            handed_back: None,
            has_job: false,
            is_leaving: false,
            has_failed_watch: false,
            is_throttled: false,
            heard_at: now.monotonic,
            spent_write_rate: (now.monotonic, None),
            is_input_closed: false,
            may_have_given_up: false,
            is_held: false,
            is_output_closed: false,
            has_overflowed: false,
            decoder: Decoder::with_limits(limits),
            input: BytesMut::new(),
            queue: None,
            tracking: None,
            has_own_mail: false,
            is_monitor: false,
            sync: SyncRequest::default(),
            watched: BTreeSet::new(),
            watched_bytes: 0,
            counted: (0, false),
            blocked: None,
            awaits_replicas: None,
            changes: None,
            state: State::Open,
            in_output_list: false,
            above_soft_limit_since: None,
            awaits_writable: false,
        }
    }

    /// Lets the session end once its replies are sent.
    pub(crate) fn drain(&mut self) {
        self.state = State::Draining;
        self.input = BytesMut::new();
        self.queue = None;
    }

    /// The selected database and the client's address, for `MONITOR` lines.
    #[inline]
    pub(crate) fn sender(&self) -> (u32, &str) {
        (self.selection.database, &self.peer.address)
    }

    /// The client's address without its port. On another member's link, it is that of the client whose commands are forwarded.
    pub(crate) fn host(&self) -> &str {
        let address = (self.forwarded.origin.as_deref()).unwrap_or(&self.peer.address);
        let host = address.rsplit_once(':').map(|(host, _)| host);
        host.unwrap_or_default().trim_matches(['[', ']'])
    }

    /// The client-facing host and port that a replica has announced.
    pub(crate) fn replica_address(&self) -> (String, u16) {
        let host = self.sync.host.as_deref().unwrap_or(self.host());
        (host.trim_matches(['[', ']']).into(), self.sync.port)
    }

    /// Records that a `SELECT` was refused. If the client is another member that forwards requests, it has already pipelined later
    /// requests, which must not run in the wrong database.
    pub(crate) fn refuse_selection(&mut self) {
        self.selection.is_refused = true;
        if self.forwarded.is_off {
            self.drain();
        }
    }

    /// Reserves the place of a reply that comes later, respecting `CLIENT REPLY`.
    pub(crate) fn begin_reply(&mut self) -> u64 {
        match self.client.reply_mode {
            ReplyMode::On => self.replies.begin(),
            ReplyMode::Off => self.replies.begin_muted(),
            ReplyMode::SkipNext => {
                self.client.reply_mode = ReplyMode::On;
                self.replies.begin_muted()
            }
        }
    }

    /// Whether its next reply can be written straight to its output.
    #[inline]
    pub(crate) fn replies_at_once(&self) -> bool {
        self.replies.is_direct() && self.client.reply_mode == ReplyMode::On
    }

    /// Adds the reply of its next request, unless the client wants none.
    pub(crate) fn finish_reply(&mut self, mut reply: BytesMut) {
        if self.client.reply_mode != ReplyMode::On {
            reply = BytesMut::new();
        }
        if self.client.reply_mode == ReplyMode::SkipNext {
            self.client.reply_mode = ReplyMode::On;
        }
        self.replies.push(reply);
    }

    /// Whether every reply it will ever get has been sent.
    pub(crate) fn is_drained(&self) -> bool {
        self.state == State::Draining
            && self.replies.outstanding() == 0
            && self.replies.output().is_empty()
    }

    /// Whether the session is a RESP2 subscriber. It is limited to a few commands, since messages and replies would be indistinguishable.
    pub(crate) fn is_restricted(&self) -> bool {
        self.client.version == RespVersion::V2 && self.subscribed.any()
    }

    /// Whether the session waits for other shards to run its batched requests or to answer a query.
    pub(crate) fn waits_for_shards(&self) -> bool {
        self.state == State::Blocked && self.blocked.is_none()
    }

    /// Whether the session can receive push messages caused by other clients: publications, invalidations or `MONITOR` lines.
    #[inline]
    pub(crate) fn is_listening(&self) -> bool {
        self.tracking.is_some() || self.is_monitor || self.has_own_mail || self.subscribed.any()
    }

    /// Whether the session's requests may run as jobs. Messages and `MONITOR` lines would overtake their replies.
    #[inline]
    pub(crate) fn may_use_jobs(&self) -> bool {
        !(self.is_monitor || self.has_own_mail || self.subscribed.any())
    }

    /// Whether the session waits in a blocking command.
    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Whether the session waits for the end of a `CLIENT PAUSE`.
    pub(crate) fn is_paused(&self) -> bool {
        self.state == State::Paused
    }

    /// Bytes of requests not executed yet.
    pub(crate) fn input_bytes(&self) -> usize {
        self.input.len()
    }

    /// The estimated size of the requests that are unprocessed or queued by `MULTI`.
    pub(crate) fn request_bytes(&self) -> usize {
        self.input.len() + self.queue.as_ref().map_or(0, |queue| queue.len_bytes())
    }
}

impl Client {
    fn new(now: Now) -> Self {
        Self {
            name: Vec::new(),
            library_name: Vec::new(),
            library_version: Vec::new(),
            version: RespVersion::V2,
            reply_mode: ReplyMode::On,
            no_evict: false,
            no_touch: false,
            readonly: false,
            since: now,
            last_request: now.monotonic,
            requests: 0,
            time: Duration::ZERO,
            input_bytes: 0,
            output_bytes: 0,
            counted: Load::default(),
            logged: None,
            next_unit: 0,
            knows_redirects: false,
            last_command: "NULL",
            asks: None,
        }
    }

    /// Reserves `count` numbers for the client's units in the log, and returns the first.
    #[inline]
    pub(crate) fn take_unit_numbers(&mut self, count: u32) -> u32 {
        let next = self.next_unit.wrapping_add(count);
        std::mem::replace(&mut self.next_unit, next)
    }

    /// Restores what `RESET` restores.
    pub(crate) fn reset(&mut self) {
        (self.version, self.reply_mode) = (RespVersion::V2, ReplyMode::On);
        (self.no_evict, self.no_touch, self.readonly) = (false, false, false);
        self.name = Vec::new();
    }
}

/// The size of a running `CLIENT LIST` or `CLIENT INFO` request. The client's own line counts it,
/// as in Redis.
#[derive(Clone, Copy, Debug, Default)]
pub struct AskingRequest {
    pub(crate) request_bytes: usize,
    pub(crate) argument_bytes: usize,
}

impl AskingRequest {
    /// The size of the request with `args`, as clients send it.
    pub(crate) fn of(args: Args<'_>) -> Self {
        let header = |number: usize| number.to_string().len() + b"*\r\n".len();
        let argument_bytes = args.iter().map(<[u8]>::len).sum();
        let framed = |arg: &[u8]| header(arg.len()) + arg.len() + b"\r\n".len();
        Self {
            request_bytes: header(args.len()) + args.iter().map(framed).sum::<usize>(),
            argument_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reported_request_size_equals_its_resp_encoding() {
        let request = RequestBuffer::from_slices([&b"CLIENT"[..], b"LIST"]);
        let asking = AskingRequest::of(request.args());
        assert_eq!(
            asking.request_bytes,
            "*2\r\n$6\r\nCLIENT\r\n$4\r\nLIST\r\n".len()
        );
        assert_eq!(asking.argument_bytes, 10);
    }
}
