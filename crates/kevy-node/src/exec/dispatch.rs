//! Pipelines that run on another shard than their connection's (decision 0003).
//!
//! A pipeline goes to the owner of its next key if that shard accepts no connections, or if its store is contended. A *proxy*
//! of the session carries the unparsed input there, runs it up to the first command that needs the real session, and comes back
//! with the replies and the rest. The session waits meanwhile, which keeps its order.

use super::control::message::Message;
use super::parse::command_table::Handler;
use crate::base::Mutation;
use crate::clients::{ReplyMode, Session, State};
use crate::shard::Shard;
use kevy_proto::command::Flags;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;

/// The pipelines that one shard sends to another in one turn, and later what came of them.
#[derive(Debug, Default)]
pub struct Pipelines(Vec<Pipeline>);

#[derive(Debug)]
struct Pipeline {
    proxy: Session,
    /// The place of all its replies among those of the session.
    reply_number: u64,
}

/// A session has at most one pipeline away, which bounds them.
#[derive(Debug, Default)]
pub(super) struct Dispatch {
    away: usize,
}

/// Whether a proxy can run the command.
#[inline]
pub(super) fn can_dispatch(handler: Handler) -> bool {
    matches!(handler, Handler::Engine(command) if !command.flags.contains(Flags::BLOCKING))
}

/// A request with a large value runs where it has arrived: copying it for a proxy costs as much as running it.
#[inline]
pub(super) fn is_cheap_to_copy(args: Args<'_>) -> bool {
    const LARGE_VALUE_BYTES: usize = 16 * 1024;
    args.iter().all(|arg| arg.len() < LARGE_VALUE_BYTES)
}

impl Session {
    /// Whether a proxy can stand in for it.
    #[inline]
    pub(super) fn can_dispatch(&self) -> bool {
        self.may_dispatch && !self.is_listening() && self.client.reply_mode == ReplyMode::On
    }
}

impl Shard {
    /// Sends `input`, whose first request has `first_bytes`, to another shard. Returns how many bytes went.
    pub(super) fn dispatch(
        &mut self,
        session: &mut Session,
        to: ShardId,
        input: &[u8],
        first_bytes: usize,
    ) -> usize {
        let input = if self.env.is_mutant(Mutation::ReorderedPipeline) {
            &input[..first_bytes]
        } else {
            session.state = State::Blocked;
            input
        };
        // Once per read, so that what comes back is not copied to and fro.
        session.may_dispatch = false;
        let mut proxy = Session::new(
            session.id,
            session.slot,
            session.peer.clone(),
            Session::request_limits(&self.env),
            self.env.now(),
        );
        proxy.is_proxy = true;
        proxy.selection = session.selection;
        proxy.client.clone_from(&session.client);
        proxy.input.extend_from_slice(input);
        let pipeline = Pipeline {
            proxy,
            reply_number: session.replies.begin(),
        };
        self.exec.dispatch.away += 1;
        match self.outbox.last_mut(to) {
            Some(Message::Dispatch(pipelines)) => pipelines.0.push(pipeline),
            Some(_) | None => self.send(to, Message::Dispatch(Pipelines(vec![pipeline]))),
        }
        input.len()
    }

    /// Runs the pipelines of another shard's sessions.
    pub(crate) fn run_pipelines(&mut self, from: ShardId, mut pipelines: Pipelines) {
        if !self.durability.is_starting() {
            for pipeline in &mut pipelines.0 {
                self.execute_buffered(&mut pipeline.proxy);
            }
        }
        self.send(from, Message::Dispatched(pipelines));
    }

    /// Hands what proxies bring back to their sessions.
    pub(crate) fn take_pipelines(&mut self, pipelines: Pipelines) {
        self.exec.dispatch.away -= pipelines.0.len();
        let is_mutant = self.env.is_mutant(Mutation::ReorderedPipeline);
        for Pipeline {
            mut proxy,
            reply_number,
        } in pipelines.0
        {
            let Some(session) = self.clients.session_of(proxy.id) else {
                continue;
            };
            session.client = proxy.client;
            // A proxy that has used up its time slice left more of the same.
            session.may_dispatch |= proxy.state == State::Parked;
            session.dependencies.merge(&proxy.dependencies);
            session.replies.complete_from(reply_number, proxy.replies);
            if session.state == State::Blocked && !is_mutant {
                session.state = State::Open;
                proxy.input.unsplit(std::mem::take(&mut session.input));
                session.input = proxy.input;
            }
            if proxy.has_overflowed {
                session.overflow();
            }
            self.resume(proxy.slot);
        }
    }

    /// Whether other shards owe us answers.
    pub fn expects_messages(&self) -> bool {
        self.exec.dispatch.away > 0
            || self.open_questions() > 0
            || self.exec.parking.awaits_opening()
    }
}
