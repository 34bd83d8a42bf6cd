//! `[cluster] forward`: which requests go to another member, and how their replies come back.
//!
//! A session has requests under way at one member at most. Any other request waits for their replies, which keeps the order.

use crate::clients::{Hop, Queue, Session, State, WrittenAt};
use crate::exec::admit::prepare::Next;
use crate::exec::admit::queue::aborted_because;
use crate::exec::parse::command_table::{Found, Handler};
use crate::scopes::{Forwarding, Link, Scoping};
use crate::scripting::digest_of;
use crate::shard::Shard;
use bytes::{Bytes, BytesMut};
use kevy_engine::number::parse_i64;
use kevy_engine::{Command, may_block};
use kevy_proto::command::{self, Flags};
use kevy_proto::ids::ConnectionId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// A session waits once it has this many forwarded requests in flight, or this many unsent bytes of them.
const FORWARDED_REQUESTS: usize = 1024;
const FORWARDED_BYTES: usize = 1024 * 1024;

const WAIT_IS_SPLIT: ErrorReply = ErrorReply::text(
    "CROSSSCOPE this connection's last writes went to different members, or over a lost connection: write again, and send WAIT after the writes to each scope",
);

const READ_IS_SPLIT: ErrorReply = ErrorReply::text(
    "CROSSSCOPE Keys in request are written by different members: split the command, or send READONLY to read this member's copies",
);
const TRANSACTION_IS_SPLIT: &str = "CROSSSCOPE its keys and watched keys are written by different members, or it also has a command without keys that would act on another member";

/// Whether a read is answered from this member's replicated data: after `READONLY`, or with tracking, which covers only local reads.
fn reads_own_copy(session: &Session, kind: Kind) -> bool {
    matches!(kind, Kind::Read | Kind::BlockingRead)
        && (session.client.readonly || session.tracking.is_some())
        && session.forwarded.watch.is_none()
}

/// Whether a keyless command may be part of a forwarded transaction. It must not change the connection's state or act
/// on a particular member.
fn is_stateless(session: &Session, kind: command::Kind, args: Args<'_>) -> bool {
    if kind == command::Kind::Select {
        return parse_i64(args.at(1)) == Some(session.selection.database.into());
    }
    kind.publishes()
        || matches!(kind, command::Kind::Stateless | command::Kind::Time)
        || reads_documents(kind)
}

fn reads_documents(kind: command::Kind) -> bool {
    matches!(kind, command::Kind::Query | command::Kind::QueryCursor)
}

pub(in crate::exec) fn may_write(command: &Command) -> bool {
    command.is_write()
        || (command.flags.contains(Flags::RUNS_SCRIPT) && !command.flags.contains(Flags::READONLY))
}

pub(in crate::exec) fn push_keys<'a>(command: &Command, args: Args<'a>, keys: &mut Vec<&'a [u8]>) {
    let mut positions = Vec::new();
    command.keys.positions(args, &mut positions);
    keys.extend(positions.into_iter().map(|at| args.at(at)));
}

/// Classifies a request for forwarding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    Watch,
    /// The command may wait for long.
    BlockingRead,
    BlockingWrite,
    Wait,
    Other,
}

impl Kind {
    fn blocks(self) -> bool {
        matches!(self, Self::BlockingRead | Self::BlockingWrite | Self::Wait)
    }

    fn writes(self) -> bool {
        matches!(self, Self::Write | Self::BlockingWrite)
    }
}

impl Shard {
    pub(crate) fn forwarding(&self) -> Option<&Forwarding> {
        self.scopes.as_deref().map(Scoping::forwarding)
    }

    #[inline]
    pub(in crate::exec) fn may_forward(&self, session: &Session) -> bool {
        if session.forwarded.is_link {
            let now = self.env.now().monotonic;
            return session.forwarded.has_sent
                || self
                    .scopes
                    .as_ref()
                    .is_some_and(|scoping| scoping.may_pass_on(now));
        }
        self.env.settings().cluster.forward && !session.forwarded.is_off && !session.is_sentinel
    }

    /// The keys of a command, or of the transaction that it runs, and whether it may write.
    pub(in crate::exec) fn keys_of_request<'a>(
        &self,
        session: &'a Session,
        found: Found,
        args: Args<'a>,
    ) -> (Vec<&'a [u8]>, bool) {
        match (found.handler, &session.queue) {
            (Handler::Engine(command), _) => {
                let mut keys = Vec::new();
                push_keys(command, args, &mut keys);
                (keys, may_write(command))
            }
            (Handler::Node(row), Some(queue)) if row.kind() == command::Kind::Exec => (
                self.keys_of_queue(session, queue).0,
                self.kind_of(session, found, args).writes(),
            ),
            (Handler::Node(_), _) => (Vec::new(), false),
        }
    }

    fn is_alive(&self, hop: Hop) -> bool {
        self.forwarding()
            .is_some_and(|forwarding| forwarding.is_alive(hop.link))
    }

    /// The other member at which watched keys may have changed unnoticed, if there is one. `EXEC` then returns null.
    fn lost_watch(&self, session: &Session) -> Option<usize> {
        let watch = session.forwarded.watch;
        let lost = watch.filter(|hop| {
            let writer = self.reachable_writer(session, &[&session.forwarded.watched_key]);
            !self.is_alive(*hop) || writer != Some(hop.member)
        });
        // Keys that were watched here may have moved away. Null asks for a retry, so one member must be able to watch them all.
        let moved = || {
            let keys: Vec<_> = session.watched.iter().map(|key| &key.key[..]).collect();
            let writer = (!keys.is_empty()).then(|| self.reachable_writer(session, &keys))?;
            writer.filter(|writer| watch.is_none_or(|hop| hop.member == *writer))
        };
        lost.map(|hop| hop.member).or_else(moved)
    }

    fn kind_of(&self, session: &Session, found: Found, args: Args<'_>) -> Kind {
        match (found.handler, &session.queue) {
            (Handler::Engine(command), None) => {
                match (may_block(command, args), may_write(command)) {
                    (false, false) => Kind::Read,
                    (false, true) => Kind::Write,
                    (true, false) => Kind::BlockingRead,
                    (true, true) => Kind::BlockingWrite,
                }
            }
            (Handler::Node(row), None) if row.kind() == command::Kind::Watch => Kind::Watch,
            (Handler::Node(row), None) if row.kind() == command::Kind::Wait => Kind::Wait,
            (Handler::Node(row), Some(queue))
                if row.kind() == command::Kind::Exec && !queue.is_tainted() =>
            {
                let mut handlers = queue
                    .iter()
                    .map(|queued| self.commands.found(queued.index).handler);
                let writes = handlers
                    .any(|handler| matches!(handler, Handler::Engine(row) if may_write(row)));
                if writes { Kind::Write } else { Kind::Read }
            }
            (Handler::Engine(_) | Handler::Node(_), _) => Kind::Other,
        }
    }

    /// Decides whether a request is forwarded, or waits for earlier forwarded requests. Returns `None` if it runs here now.
    #[inline(never)]
    pub(in crate::exec) fn prepare_forwarding(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> Option<Next> {
        let kind = self.kind_of(session, found, args);
        mutant!(self.env, OvertakingRead if kind == Kind::Read => return None);
        let member = self.destination(session, kind, found, args);
        if let Some((hop, count)) = session.forwarded.pending {
            let forwarding = self.forwarding()?;
            let is_same =
                member.and_then(|member| forwarding.find(session.id, member)) == Some(hop.link);
            let has_room =
                count < FORWARDED_REQUESTS && forwarding.unsent_bytes(hop.link) < FORWARDED_BYTES;
            // Wait for the earlier forwarded requests unless this one can follow on the same connection. A blocking command needs the
            // connection to itself, since it is cancelled by closing that connection.
            if !is_same || !has_room || kind.blocks() || session.forwarded.is_blocking {
                session.state = State::Parked;
                return Some(Next::Wait);
            }
        }
        if member.is_none() && kind.writes() {
            session.forwarded.note_write(WrittenAt::Here);
        }
        member.map(Next::Forward)
    }

    /// The member to forward a request to, or `None` if this member answers it.
    fn destination(
        &self,
        session: &Session,
        kind: Kind,
        found: Found,
        args: Args<'_>,
    ) -> Option<usize> {
        let samples;
        let (watch, mut keys) = (session.forwarded.watch, Vec::new());
        match (kind, found.handler, &session.queue) {
            (Kind::Other, ..) => return None,
            (Kind::Wait, ..) => {
                let WrittenAt::There(hop) = session.forwarded.written() else {
                    return None;
                };
                return self.is_alive(hop).then_some(hop.member);
            }
            _ if reads_own_copy(session, kind) => return None,
            (_, Handler::Engine(command), _) => {
                samples = self.sample_keys_of_query(command.kind(), args);
                keys.extend(samples.iter().map(Vec::as_slice));
                push_keys(command, args, &mut keys);
            }
            (_, Handler::Node(_), Some(queue)) => return self.destination_of_exec(session, queue),
            (_, Handler::Node(_), None) => keys.extend(args.skip(1).iter()),
        }
        let member = self.reachable_writer(session, &keys)?;
        let is_split = kind == Kind::Watch && watch.is_some_and(|hop| hop.member != member);
        (!is_split).then_some(member)
    }

    /// The member to forward a transaction to: the writer of all its keys, including the watched ones.
    fn destination_of_exec(&self, session: &Session, queue: &Queue) -> Option<usize> {
        let watch = session.forwarded.watch;
        if let Some(member) = self.lost_watch(session) {
            return Some(member);
        }
        let samples = self.sample_keys_of_queue(queue);
        let (mut keys, is_tied_here) = self.keys_of_queue(session, queue);
        keys.extend(samples.iter().map(Vec::as_slice));
        let is_tied_here = is_tied_here || !session.watched.is_empty();
        let watched_at = watch.map(|hop| hop.member);
        let member = if keys.is_empty() {
            watched_at
        } else {
            self.reachable_writer(session, &keys)
        };
        member.filter(|member| !is_tied_here && watched_at.is_none_or(|watched| watched == *member))
    }

    /// The keys of a transaction, and whether it has something that must happen on this member, such as `FLUSHALL`.
    fn keys_of_queue<'a>(&self, session: &Session, queue: &'a Queue) -> (Vec<&'a [u8]>, bool) {
        let (mut keys, mut is_tied_here) = (Vec::new(), false);
        for queued in queue.iter() {
            let before = keys.len();
            if let Handler::Engine(command) = self.commands.found(queued.index).handler {
                push_keys(command, queued.request.args(), &mut keys);
            }
            is_tied_here |= keys.len() == before
                && !is_stateless(
                    session,
                    self.commands.found(queued.index).handler.kind(),
                    queued.request.args(),
                );
        }
        (keys, is_tied_here)
    }

    /// Returns a representative key for each scope (key prefix) that a transaction's search queries
    /// cover, to decide where to forward it.
    fn sample_keys_of_queue(&self, queue: &Queue) -> Vec<Vec<u8>> {
        let mut samples = Vec::new();
        for queued in queue.iter() {
            let kind = self.commands.found(queued.index).handler.kind();
            if reads_documents(kind) {
                samples.extend(self.sample_keys_of_query(kind, queued.request.args()));
            }
        }
        samples
    }

    /// Whether another member writes some of `keys`, but the request cannot be forwarded to it as a whole.
    fn is_split(&self, keys: &[&[u8]], is_tied_here: bool) -> bool {
        self.scopes.as_ref().is_some_and(|scoping| {
            let is_foreign = |key: &&[u8]| scoping.foreign_writer(&[key]).is_some();
            keys.iter().any(is_foreign) && (is_tied_here || scoping.foreign_writer(keys).is_none())
        })
    }

    /// The other member that writes all of `keys`, if it is up and has a client port. An already forwarded request is
    /// forwarded again only if its scope has moved away from here, which prevents loops.
    fn reachable_writer(&self, session: &Session, keys: &[&[u8]]) -> Option<usize> {
        let scoping = self.scopes.as_ref()?;
        if session.forwarded.is_link && !scoping.passes_on(keys, self.env.now().monotonic) {
            return None;
        }
        let writer = scoping.foreign_writer(keys)?;
        let view = self.shared.group.as_ref()?.view();
        let member = &view.members()[writer];
        (member.is_up && !member.is_embedded).then_some(writer)
    }

    /// Returns the error for a request that can neither be forwarded nor run here. The local data may lack the client's forwarded writes.
    pub(in crate::exec) fn refusal_after_forwarding(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> Option<ErrorReply> {
        let kind = self.kind_of(session, found, args);
        match (kind, found.handler, &session.queue) {
            (Kind::Wait, ..) => {
                session.forwarded.note_wait();
                let is_here = matches!(
                    session.forwarded.written(),
                    WrittenAt::Nowhere | WrittenAt::Here
                );
                (!is_here).then_some(WAIT_IS_SPLIT)
            }
            (Kind::Watch | Kind::Other, ..) => None,
            _ if reads_own_copy(session, kind) => None,
            // `FT.INFO` is not refused if several members write the index's keys. It then describes
            // this member's copy of the index.
            _ if found.handler.kind() == command::Kind::DescribeIndex => None,
            // Only reads are refused here. A write to other members' keys is refused by
            // `admit_keys`, whose error names those members.
            (_, Handler::Engine(command), _) if !command.is_write() => {
                let samples = self.sample_keys_of_query(command.kind(), args);
                let mut keys = samples.iter().map(Vec::as_slice).collect();
                push_keys(command, args, &mut keys);
                self.is_split(&keys, false).then_some(READ_IS_SPLIT)
            }
            (_, Handler::Node(_), Some(queue)) => {
                let samples = self.sample_keys_of_queue(queue);
                let (mut keys, is_tied_here) = self.keys_of_queue(session, queue);
                keys.extend(samples.iter().map(Vec::as_slice));
                keys.extend(session.watched.iter().map(|key| &key.key[..]));
                let is_split =
                    session.forwarded.watch.is_some() || self.is_split(&keys, is_tied_here);
                is_split.then(|| {
                    self.discard(session);
                    aborted_because(TRANSACTION_IS_SPLIT)
                })
            }
            (_, Handler::Engine(_) | Handler::Node(_), _) => None,
        }
    }

    /// Sends a request to `member`, and reserves a position for its reply.
    pub(in crate::exec) fn forward(
        &mut self,
        session: &mut Session,
        member: usize,
        found: Found,
        args: Args<'_>,
    ) {
        self.metrics.stats().count_call(found.index);
        session.client.last_command = self.commands.all()[found.index].full_name;
        let (kind, watch) = (self.kind_of(session, found, args), session.forwarded.watch);
        let is_watch_lost = session.queue.is_some() && self.lost_watch(session).is_some();
        let queue = session.queue.take();
        if queue.is_some() {
            self.clients.unwatch_all(&self.env, session);
            if is_watch_lost {
                let mut reply = BytesMut::new();
                Encoder::new(&mut reply, session.client.version).null_array();
                return session.finish_reply(reply);
            }
        }
        let queued = || {
            queue
                .iter()
                .flat_map(|queue| queue.iter())
                .map(|queued| queued.request.args())
        };
        let scripts: Vec<_> = queued()
            .chain([args])
            .filter_map(|request| self.script_of(request))
            .collect();
        let needs_libraries = (queued().chain([args])).any(|request| {
            matches!(
                self.commands.kind_of(request.at(0)),
                command::Kind::Function | command::Kind::Query | command::Kind::DescribeIndex
            )
        });
        let (libraries, now) = (&self.scripts, self.env.now().monotonic);
        let (number, version) = (session.begin_reply(), session.client.version);
        let database = session.selection.database;
        let write = |link: &mut Link| {
            link.use_version(version);
            link.use_database(database);
            if needs_libraries {
                link.share_libraries(libraries, self.stores.shared_definitions(), now);
            }
            for (digest, source) in &scripts {
                // Load the script first: a `NOSCRIPT` error would leave a transaction partly applied.
                link.load_script(*digest, source, queue.is_some());
            }
            if queue.is_some() || kind == Kind::Watch {
                link.settle_watches(watch.is_some(), kind == Kind::Watch);
            }
            if queue.is_some() {
                link.send(&[b"MULTI"], None);
            }
            for request in queued() {
                link.send(&request.iter().collect::<Vec<_>>(), None);
            }
            link.send(&args.iter().collect::<Vec<_>>(), Some(number));
        };
        let Some(scoping) = &mut self.scopes else {
            unreachable!("only a member with scopes finds a destination");
        };
        let link = scoping
            .forwarding_mut()
            .send(&mut self.env, (session.id, member), write);
        note_forwarded(session, kind, args, Hop { member, link });
    }

    /// The script that an `EVALSHA` names, if it is known here.
    fn script_of(&self, args: Args<'_>) -> Option<([u8; 40], Bytes)> {
        let kind = self.commands.kind_of(args.at(0));
        let digest = args.get(1).filter(|_| kind == command::Kind::EvalSha);
        let digest = digest_of(digest?)?;
        Some((digest, self.scripts.script_source(&digest)?))
    }

    /// Hands the next reply of another member to its session; false if there is none.
    pub(in crate::exec) fn relay_reply(&mut self) -> bool {
        let reply = self
            .scopes
            .as_mut()
            .and_then(|scoping| scoping.forwarding_mut().poll_reply());
        let Some((client, number, reply)) = reply else {
            return false;
        };
        if let Some(session) = self.clients.session_of(client) {
            session.replies.complete(number, reply);
            if session.forwarded.note_reply() && session.state == State::Parked {
                session.state = State::Open;
            }
            let slot = session.slot;
            self.resume(slot);
        }
        true
    }

    /// Cancels a session's forwarded blocking request, so that it does not pop an element that nobody would receive.
    pub(in crate::exec) fn cancel_forwarded_wait(&mut self, session: &mut Session) {
        if let (Some((hop, _)), Some(scoping)) = (session.forwarded.pending, &mut self.scopes)
            && session.forwarded.is_blocking
        {
            scoping
                .forwarding_mut()
                .abandon(&mut self.env, hop.link, "the client has left");
            session.drain();
        }
    }

    pub(in crate::exec) fn close_links_of(&mut self, client: ConnectionId) {
        if let Some(scoping) = &mut self.scopes {
            scoping
                .forwarding_mut()
                .forget_client(&mut self.env, client);
        }
    }

    /// Fails the forwarded requests that wait for members that are down. The cron calls this.
    pub(crate) fn abandon_silent_writers(&mut self) {
        if let (Some(scoping), Some(group)) = (&mut self.scopes, &self.shared.group) {
            let view = group.view();
            scoping
                .forwarding_mut()
                .abandon_silent(&mut self.env, |member| view.members()[member].is_up);
        }
    }
}

fn note_forwarded(session: &mut Session, kind: Kind, args: Args<'_>, hop: Hop) {
    let forwarded = &mut session.forwarded;
    forwarded.has_sent = true;
    let count = forwarded.pending.map_or(0, |(_, count)| count);
    (forwarded.pending, forwarded.is_blocking) = (Some((hop, count + 1)), kind.blocks());
    match kind {
        Kind::Write | Kind::BlockingWrite => forwarded.note_write(WrittenAt::There(hop)),
        Kind::Wait => forwarded.note_wait(),
        // Remember only the connection of the first `WATCH`. If that one was lost, `EXEC` must fail even after a later `WATCH`.
        Kind::Watch if forwarded.watch.is_none() => {
            (forwarded.watch, forwarded.watched_key) = (Some(hop), args.at(1).to_vec());
        }
        Kind::Watch | Kind::Read | Kind::BlockingRead | Kind::Other => {}
    }
}
