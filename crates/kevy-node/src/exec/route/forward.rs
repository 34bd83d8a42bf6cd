//! `[cluster] forward`: decides which requests go to another member.
//!
//! A session has requests under way at one member at most. Any other request waits for their replies, which keeps the order.

use crate::clients::{Hop, Queue, Session, State, WrittenAt};
use crate::exec::admit::prepare::Next;
use crate::exec::admit::queue::aborted_because;
use crate::exec::parse::command_table::{Found, Handler};
use crate::scopes::{Forwarding, Scoping};
use crate::shard::Shard;
use kevy_engine::number::parse_i64;
use kevy_engine::{Command, may_block};
use kevy_proto::command::{self, Flags};
use kevy_proto::mutant;
use kevy_proto::resp::{Args, ErrorReply};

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
pub(super) enum Kind {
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
    pub(super) fn blocks(self) -> bool {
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
            (Handler::Node(row), Some(queue)) if row.kind == command::Kind::Exec => (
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

    pub(super) fn kind_of(&self, session: &Session, found: Found, args: Args<'_>) -> Kind {
        match (found.handler, &session.queue) {
            (Handler::Engine(command), None) => {
                match (may_block(command, args), may_write(command)) {
                    (false, false) => Kind::Read,
                    (false, true) => Kind::Write,
                    (true, false) => Kind::BlockingRead,
                    (true, true) => Kind::BlockingWrite,
                }
            }
            (Handler::Node(row), None) if row.kind == command::Kind::Watch => Kind::Watch,
            (Handler::Node(row), None) if row.kind == command::Kind::Wait => Kind::Wait,
            (Handler::Node(row), Some(queue))
                if row.kind == command::Kind::Exec && !queue.is_tainted() =>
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
        let is_exec =
            session.queue.is_some() && kind != Kind::Other && !reads_own_copy(session, kind);
        let lost = is_exec.then(|| self.lost_watch(session)).flatten();
        session.has_failed_watch |= lost.is_some();
        let member = lost.or_else(|| self.destination(session, kind, found, args));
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
            (_, Handler::Engine(command), _) => {
                samples = self.sample_keys_of_query(command.kind, args);
                keys.extend(samples.iter().map(Vec::as_slice));
                push_keys(command, args, &mut keys);
            }
            (_, Handler::Node(_), Some(queue)) => {
                return self.destination_of_exec(session, kind, queue);
            }
            (_, Handler::Node(_), None) => keys.extend(args.skip(1).iter()),
        }
        let member = self.member_for(session, kind, &keys)?;
        let is_split = kind == Kind::Watch && watch.is_some_and(|hop| hop.member != member);
        (!is_split).then_some(member)
    }

    /// The member to forward a transaction to: the writer of all its keys, including the watched ones.
    fn destination_of_exec(&self, session: &Session, kind: Kind, queue: &Queue) -> Option<usize> {
        let watch = session.forwarded.watch;
        let samples = self.sample_keys_of_queue(queue);
        let (mut keys, is_tied_here) = self.keys_of_queue(session, queue);
        keys.extend(samples.iter().map(Vec::as_slice));
        let is_tied_here = is_tied_here || !session.watched.is_empty();
        let watched_at = watch.map(|hop| hop.member);
        let member = if keys.is_empty() {
            watched_at
        } else {
            self.member_for(session, kind, &keys)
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

    /// The other member that is to run a request on `keys`. That is their writer, but a read goes on while a copy is anywhere.
    fn member_for(&self, session: &Session, kind: Kind, keys: &[&[u8]]) -> Option<usize> {
        let (writer, prefers_own) = (
            self.reachable_writer(session, keys),
            reads_own_copy(session, kind),
        );
        let is_watching = session.forwarded.watch.is_some() || !session.watched.is_empty();
        if !matches!(kind, Kind::Read | Kind::BlockingRead)
            || session.forwarded.is_link
            || is_watching
        {
            return writer.filter(|_| !prefers_own);
        }
        let copies = self.scopes.as_ref()?.copies_of(keys)?;
        // Tracking covers only local reads.
        if prefers_own && (copies.is_here || session.tracking.is_some()) {
            return None;
        }
        // A copy may lack the client's own writes, so it answers only if the writer cannot.
        let has_writer = (writer.is_some() && !copies.is_writer_refusing) || copies.is_moving;
        if has_writer || (!prefers_own && self.is_split(keys, false)) {
            return writer;
        }
        if copies.is_here {
            return None;
        }
        let view = self.shared.group.as_ref()?.view();
        let mut servers = view.members().iter().enumerate();
        let holder = servers
            .position(|(at, member)| copies.elsewhere & (1 << at) != 0 && !member.is_embedded);
        holder.or(writer)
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
                let samples = self.sample_keys_of_query(command.kind, args);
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
}
