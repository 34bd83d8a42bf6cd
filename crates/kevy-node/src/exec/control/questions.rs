//! Commands that need an answer from every shard (`INFO`, `CONFIG SET`, `CLIENT LIST`). The session waits for the answers.
//!
//! An `EXEC` or a script cannot wait for answers. The part of such a command that concerns the stores runs inline. An
//! `EXEC` queries the other shards after it ends, and a script gets the values that they last published.

use super::message::Message;
use super::query::{Answer, Finish, Query, Reach};
use super::summary::StoreFigures;
use crate::base::Slot;
use crate::clients::{Session, State, UNBLOCKED};
use crate::exec::Unit;
use crate::exec::control::{ControlMessage, ControlRequest};
use crate::replication::FollowerWait;
use crate::shard::Shard;
use crate::store::ScopeSet;
use bytes::BytesMut;
use kevy_proto::ids::{ConnectionId, ShardId, TransactionId};
use kevy_proto::resp::{Encoder, RespVersion};
use std::collections::{BTreeMap, VecDeque};

/// The replies that wait for other shards, by the sequence number of their current query. A session has at most one.
pub(in crate::exec) type Questions = BTreeMap<u64, Pending>;

/// One query to the shards, whose result becomes part of a client's reply.
#[derive(Debug)]
pub(in crate::exec) struct Asking {
    /// The reply bytes that go between the previous query's result and this one's.
    before: BytesMut,
    query: Query,
    finish: Finish,
    version: RespVersion,
}

/// A reply that waits for answers.
#[derive(Debug)]
pub(in crate::exec) struct Pending {
    /// The scopes that the session has written.
    scopes: ScopeSet,
    slot: Slot,
    connection: ConnectionId,
    reply_number: u64,
    reply: BytesMut,
    /// The remaining queries to the shards. The first has been sent.
    questions: VecDeque<Asking>,
    answers: BTreeMap<ShardId, Answer>,
    /// How many answers the first query gets.
    expected: usize,
    /// The part of the reply after the last query's result.
    rest: BytesMut,
}

impl Shard {
    pub(crate) fn open_questions(&self) -> usize {
        self.exec.questions.len()
    }

    /// Sends `query` to the shards. `finish` builds the reply from their answers.
    pub(in crate::exec) fn begin_asking(
        &mut self,
        session: &mut Session,
        query: Query,
        finish: Finish,
    ) {
        if query.is_for_stream() {
            self.clients.count_as_blocked(session);
        }
        let asking = Asking {
            before: BytesMut::new(),
            query,
            finish,
            version: session.client.version,
        };
        let reply_number = session.begin_reply();
        self.ask_in_turn(
            session,
            reply_number,
            VecDeque::from([asking]),
            BytesMut::new(),
        );
    }

    /// Blocks the session until shard 0 has handled `request`. The reply is the resulting error, or else `success`.
    pub(in crate::exec) fn request_control(
        &mut self,
        session: &mut Session,
        request: ControlRequest,
        success: &'static [u8],
    ) {
        let finish = Finish::new(move |_, _, answers, reply| {
            match answers.into_iter().find_map(Answer::failure) {
                Some(error) => reply.error(&error),
                None => reply.raw(success),
            }
        });
        self.ask_control(session, request, finish);
    }

    /// As [`Shard::request_control`], with a reply that `finish` makes.
    pub(in crate::exec) fn ask_control(
        &mut self,
        session: &mut Session,
        request: ControlRequest,
        finish: Finish,
    ) {
        self.begin_asking(session, Query::Control(request), finish);
    }

    /// Blocks the session, and sends its queries to the shards one after the other.
    pub(in crate::exec) fn ask_in_turn(
        &mut self,
        session: &mut Session,
        reply_number: u64,
        questions: VecDeque<Asking>,
        rest: BytesMut,
    ) {
        session.state = State::Blocked;
        self.ask_next(Pending {
            slot: session.slot,
            connection: session.id,
            reply_number,
            reply: BytesMut::new(),
            scopes: session.all_written_scopes(),
            questions,
            answers: BTreeMap::new(),
            expected: 0,
            rest,
        });
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most queries go to every shard"
    )]
    fn ask_next(&mut self, mut pending: Pending) {
        let Some(asking) = pending.questions.front() else {
            return self.conclude(pending);
        };
        let id = self.env.new_transaction_id();
        let is_for_first = asking.finish.1 == Reach::First || asking.query.is_for_stream();
        pending.expected = if is_for_first {
            1
        } else {
            self.shards().into()
        };
        match &asking.query {
            Query::AwaitReplicas(question, until)
                if self.env.has_scopes()
                    && let Some(wait) = FollowerWait::new(question, pending.scopes, *until) =>
            {
                self.send_control(ShardId(0), ControlMessage::AwaitFollowers(id, wait));
            }
            query if is_for_first => {
                self.send(ShardId(0), Message::Ask(id, query.clone()));
            }
            query if asking.finish.1 == Reach::Outdated => {
                for shard in self.env.all_shards() {
                    match self.current_summary(shard) {
                        Some(summary) => {
                            pending.answers.insert(shard, Answer::Summary(summary));
                        }
                        None => self.send(shard, Message::Ask(id, query.clone())),
                    }
                }
            }
            query => {
                self.broadcast(|| Message::Ask(id, query.clone()));
            }
        }
        self.exec.questions.insert(id.sequence, pending);
    }

    /// Records a shard's answer. After the last one, appends the result to the reply and sends the next query.
    pub(crate) fn collect_answer(&mut self, id: TransactionId, from: ShardId, answer: Answer) {
        let Some(mut pending) = self.exec.questions.remove(&id.sequence) else {
            return;
        };
        pending.answers.insert(from, answer);
        if pending.answers.len() < pending.expected {
            self.exec.questions.insert(id.sequence, pending);
        } else if let Some(asking) = pending.questions.pop_front() {
            let answers = std::mem::take(&mut pending.answers).into_values().collect();
            pending.reply.unsplit(asking.before);
            let mut reply = Encoder::new(&mut pending.reply, asking.version);
            asking.finish.call(self, pending.slot, answers, &mut reply);
            if let Some((request, finish)) = self.exec.follow_up.take() {
                pending.questions.push_front(Asking {
                    before: BytesMut::new(),
                    query: Query::Control(request),
                    finish,
                    version: asking.version,
                });
            }
            self.limit_pending(&mut pending);
            self.ask_next(pending);
        }
    }

    /// Drops a reply that has outgrown the output limit, or whose client is gone. Its remaining queries are still sent to the shards.
    fn limit_pending(&mut self, pending: &mut Pending) {
        let session = self
            .clients
            .session(pending.slot)
            .filter(|session| session.id == pending.connection);
        match session {
            Some(session) if pending.reply.len() <= self.longest_reply(session) => return,
            Some(_) => self.close_slow(pending.slot),
            None => {}
        }
        pending.reply.clear();
    }

    fn conclude(&mut self, mut pending: Pending) {
        if !self.clients.has_connection(pending.connection) {
            return;
        }
        let Some(mut session) = self.clients.take_session(pending.slot) else {
            return;
        };
        pending.reply.unsplit(pending.rest);
        session
            .replies
            .complete(pending.reply_number, pending.reply);
        self.settle_waiting(&mut session);
        session.awaits_replicas = None;
        let held = session.end_reading();
        if session.state == State::Blocked {
            session.state = State::Open;
        }
        self.clients.put_session(session);
        self.clients
            .tell_held(&mut self.env, pending.connection, held);
        self.resume(pending.slot);
    }

    /// Cancels the wait for replicas of a session that is closing.
    pub(in crate::exec) fn stop_asking(&mut self, connection: ConnectionId) {
        let mut questions = self.exec.questions.iter();
        if let Some((&sequence, _)) =
            questions.find(|(_, pending)| pending.connection == connection)
        {
            let id = TransactionId {
                coordinator: self.env.id(),
                sequence,
            };
            self.broadcast(|| Message::StopAsking(id));
        }
    }

    /// `CLIENT UNBLOCK` of a session that waits for replicas or for the log. False if this shard has no such session.
    pub(crate) fn unblock_asker(&mut self, connection: ConnectionId, with_error: bool) -> bool {
        let session = self.clients.find_session(connection);
        if session.is_none_or(|session| session.awaits_replicas.is_none()) {
            return false;
        }
        let mut all = self.exec.questions.values_mut();
        let pending = all.find(|pending| with_error && pending.connection == connection);
        if let Some(asking) = pending.and_then(|pending| pending.questions.front_mut()) {
            asking.finish = Finish::new(|_, _, _, reply| reply.error(&UNBLOCKED));
        }
        self.stop_asking(connection);
        true
    }

    /// Handles a cross-shard query within `EXEC`. Appends its reply if that is known now, and otherwise returns the
    /// query with the reply so far.
    pub(in crate::exec) fn ask_within_exec(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        query: Query,
        mut finish: Finish,
        reply: &mut BytesMut,
    ) -> Option<Asking> {
        let version = session.client.version;
        if let Some(answer) = self.answer_within_unit(&query) {
            finish.call(
                self,
                session.slot,
                vec![answer],
                &mut Encoder::new(reply, version),
            );
            return None;
        }
        if let Query::Configure = query {
            self.configure();
            (0..self.shards()).for_each(|index| {
                self.clients
                    .configure_store(&self.env, &mut self.stores, ShardId(index));
            });
        } else if let Query::Summary { .. } = query {
            let (figures, reach) = (self.figures_of_all_stores(), finish.1);
            finish = Finish::new(move |shard, slot, mut answers, reply| {
                overlay(&mut answers, &figures);
                finish.call(shard, slot, answers, reply);
            })
            .reaching(reach);
        }
        unit.reply_limit.spend(reply.len());
        Some(Asking {
            before: reply.split(),
            query,
            finish,
            version,
        })
    }

    /// Answers a cross-shard query from within a script. Returns `None` if that would require waiting for other shards.
    pub(in crate::exec) fn answer_script(&mut self, query: &Query) -> Option<Vec<Answer>> {
        let Query::Summary { .. } = query else {
            return self.answer_within_unit(query).map(|answer| vec![answer]);
        };
        let figures = self.figures_of_all_stores();
        let summary_of = |id| {
            let published = self
                .shared
                .summary(id)
                .lock()
                .clone()
                .filter(|_| id != self.env.id());
            Answer::Summary(Box::new(published.unwrap_or_else(|| self.counters())))
        };
        let mut answers: Vec<_> = (0..self.shards()).map(ShardId).map(summary_of).collect();
        overlay(&mut answers, &figures);
        Some(answers)
    }

    fn figures_of_all_stores(&mut self) -> Vec<StoreFigures> {
        (0..self.shards())
            .map(|index| StoreFigures::of(self.stores.get(ShardId(index)), self.env.now()))
            .collect()
    }

    /// Answers a query for the whole process without asking the other shards, if it needs only their stores. The caller must have locked
    /// them all.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "any other question needs the other shards"
    )]
    fn answer_within_unit(&mut self, query: &Query) -> Option<Answer> {
        Some(match query {
            Query::CountKeys(slot) => Answer::Count(
                self.stores
                    .get(self.env.map().owner(*slot))
                    .database(0)
                    .count_in_slot(*slot),
            ),
            Query::Keys(slot, limit) => {
                self.keys_in_slot(self.env.map().owner(*slot), *slot, *limit)
            }
            Query::Sleep(duration) => self.sleep(*duration),
            _ => return None,
        })
    }
}

/// Replaces the store statistics in the shards' answers with those that the transaction or script saw when it ran.
fn overlay(answers: &mut [Answer], figures: &[StoreFigures]) {
    for (answer, figures) in answers.iter_mut().zip(figures) {
        if let Answer::Summary(summary) = answer {
            figures.write_to(summary);
        }
    }
}
