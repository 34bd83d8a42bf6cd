//! Sends the requests that are [forwarded](super::forward) to other members, and relays their replies.

use super::forward::Kind;
use crate::clients::{Hop, Session, State, WrittenAt};
use crate::exec::parse::command_table::Found;
use crate::scopes::Link;
use crate::scripting::digest_of;
use crate::shard::Shard;
use bytes::{Bytes, BytesMut};
use kevy_proto::command;
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::{Args, Encoder};
use std::sync::Arc;

impl Shard {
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
        let is_watch_lost = session.has_failed_watch;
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
        let client = Arc::clone(self.clients.logged_client(session));
        let write = |link: &mut Link| {
            link.use_client(&client);
            link.use_version(version);
            link.use_database(database);
            if needs_libraries {
                self.stores.shared_definitions().apply_collected();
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
        let pending = (session.forwarded.pending).filter(|_| session.forwarded.is_blocking);
        if let (Some((hop, _)), Some(scoping)) = (pending, &mut self.scopes) {
            scoping
                .forwarding_mut()
                .abandon(&mut self.env, hop.link, "the client has left");
            session.drain();
        }
    }

    /// Passes the end of a client's input on to the member that has its last requests, which then drops those that it holds.
    pub(in crate::exec) fn end_forwarded_input(&mut self, session: &Session) {
        if let (Some((hop, _)), Some(scoping)) = (session.forwarded.pending, &mut self.scopes) {
            scoping.forwarding_mut().end_output(&mut self.env, hop.link);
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
