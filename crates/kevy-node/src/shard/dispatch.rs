//! Dispatches the messages of other shards.

use super::Shard;
use crate::base::Caller;
use crate::exec::{Answer, ControlMessage, ControlRequest, Message};
use crate::replication::{Replication, Side};
use crate::scopes::messages::ScopeMessage;
use crate::store::Waiting;
use kevy_proto::ids::{ShardId, TransactionId};

impl Shard {
    fn scope_positions(&mut self) -> Answer {
        (self.scopes.as_deref_mut()).map_or(Answer::Done, |scopes| scopes.positions().into())
    }

    pub(super) fn answer_control(&mut self, caller: Caller, request: ControlRequest) {
        let answer = match request {
            _ if self.env.id() != ShardId(0) => Answer::Done,
            ControlRequest::AdmitReplica => return self.admit_replica(caller),
            ControlRequest::Shutdown => return self.begin_shutdown(Some(caller)),
            ControlRequest::Head => self.durability.head(&self.env).into(),
            ControlRequest::ScopePositions => self.scope_positions(),
            ControlRequest::Sync => self.durability.sync_to_end().into(),
            ControlRequest::Read(read) => {
                self.durability.request_read(caller, read);
                return self.dispatch_events();
            }
            ControlRequest::AbortShutdown => self.abort_pending_shutdown(),
            ControlRequest::FailOver(timeout) => {
                return self.fail_over_to_any(caller, timeout);
            }
            ControlRequest::SentinelFailover => return self.request_failover(caller),
            ControlRequest::Keep(request) => {
                return self.request_job(request, Some(caller));
            }
        };
        self.reply(caller, answer);
    }

    fn take_control(&mut self, from: ShardId, control: ControlMessage) {
        match control {
            ControlMessage::AwaitFollowers(id, wait) => {
                self.await_replicas((from, id), &wait.question(), wait.scopes, wait.until);
            }
            ControlMessage::Keep(id, phase) => self.take_phase((from, id), phase),
            ControlMessage::PrepareShutdown(id) => self.prepare_shutdown(id),
            ControlMessage::ShutdownPrepared(id, is_behind) => {
                self.note_shutdown_prepared(id, is_behind);
            }
            ControlMessage::ShutdownAborted => self.pause_for_shutdown(false),
            ControlMessage::HoldWrites(limit) => self.hold_writes(limit),
            ControlMessage::WritesHeld => {
                self.with_replication(|replication, _| replication.count_held());
            }
            ControlMessage::Hold(is_on) => {
                // A late confirmation of a failed hand-over would count for the next one.
                self.lifecycle
                    .drain
                    .take_if(|_| !is_on && self.scopes.is_none());
                self.pause_for_failover(is_on);
            }
            ControlMessage::ReleaseClients => self.release_clients(),
            ControlMessage::NoteSuccessor => self.note_successor(),
            ControlMessage::DisconnectClients(spared_since) => self.end_sessions(spared_since),
            ControlMessage::StateChanged => self.publish_state(),
            ControlMessage::Demoted => self
                .clients
                .unblock_writers(&mut self.env, &mut self.metrics),
            ControlMessage::LibrariesChanged => self.send_libraries_to_members(),
            ControlMessage::LogForReplica => self.switch_log_on_for_replica(),
            ControlMessage::Barrier => self.take_barrier(from),
            ControlMessage::BarrierPassed => self.count_barrier_passed(),
            ControlMessage::Redis(step) => {
                self.log_all();
                self.with_replication(|replication, cx| replication.take_redis_step(cx, step));
                self.with_replication(Replication::advance_node);
            }
            ControlMessage::CutLinks(side) => {
                if side == Side::Replicas {
                    let slots = self.durability.redis_replica_slots(&self.clients);
                    slots.into_iter().for_each(|slot| self.close(slot));
                }
                self.with_replication(|replication, cx| replication.cut_links(cx.env, side));
            }
        }
    }

    fn take_answer(&mut self, id: TransactionId, from: ShardId, answer: Answer) {
        if self.lifecycle.directory_jobs.has_asked(id) {
            self.note_phase_done(&answer);
        } else {
            self.collect_answer(id, from, answer);
        }
    }

    /// Handles another shard's message during a slow script. Only batches and wake-ups are handled; other messages are deferred.
    pub(super) fn handle_message_while_busy(&mut self, from: ShardId, message: Message) {
        self.durability.look_again();
        if matches!(
            message,
            Message::Dispatch(_) | Message::Dispatched(_) | Message::Wake
        ) {
            self.dispatch_message(from, message);
        } else {
            self.lifecycle.deferred.push_back((from, message));
        }
    }

    /// Applies [`Shard::handle_message_while_busy`] to the messages that are already queued.
    pub(super) fn review_deferred(&mut self) {
        for (from, message) in std::mem::take(&mut self.lifecycle.deferred) {
            self.handle_message_while_busy(from, message);
        }
    }

    fn prepare_for(&mut self, message: &Message) {
        self.flush_batches_for(message);
        // Refresh the clock: these messages carry requests of other shards' clients, whose timeouts count from now.
        if matches!(
            message,
            Message::Ask(..) | Message::Control(_) | Message::ToNode(_) | Message::Scope(_)
        ) {
            self.advance_time_to(self.env.clock());
        }
    }

    /// Submits the collected requests before handling a message that may change which commands are allowed. Before a change in the
    /// ownership of scopes is confirmed, it also waits until all of them have run.
    fn flush_batches_for(&mut self, message: &Message) {
        if matches!(message, Message::Scope(of) if matches!(**of, ScopeMessage::Mark(_))) {
            self.finish_batches();
        } else if !matches!(
            message,
            Message::Dispatch(_) | Message::Dispatched(_) | Message::Wake
        ) {
            self.submit_batch();
            self.recall_scripts();
        }
    }

    pub(super) fn dispatch_message(&mut self, from: ShardId, message: Message) {
        let is_sweep = message.is_sweep();
        self.prepare_for(&message);
        match message {
            Message::Join(shared) => self.join(shared),

            Message::Dispatch(pipelines) => self.run_delegated(pipelines),
            Message::Dispatched(pipelines) => self.take_pipelines(pipelines),
            Message::Wake => {}
            Message::Claim(id, access) => self.claim(Waiting::Holder(id, access)),
            Message::Granted(id) => _ = self.take_grant(from, id),
            Message::Release(id) => self.release_claim(id),
            Message::Opened => {
                self.durability.note_opened(&self.env);
                self.dispatch_events();
            }
            Message::Ready => {
                self.durability.count_ready(from);
                self.dispatch_events();
            }
            Message::Ask(..) | Message::StopAsking(_) | Message::Control(_)
                if self.durability.is_about_to_serve() =>
            {
                return self.lifecycle.early.push((from, message));
            }
            Message::ToNode(_) | Message::FromNode(_) | Message::Scope(_)
                if self.durability.is_starting() =>
            {
                return self.lifecycle.early.push((from, message));
            }
            Message::Ask(id, query) => self.answer((from, id), query),
            Message::Answer(id, answer) => self.take_answer(id, from, *answer),
            Message::Listen(connection, prefixes) => self
                .own_store()
                .tracking
                .add_listener(connection, &prefixes),
            Message::StopListening(connection) => {
                self.own_store().tracking.remove_listener(connection);
            }
            Message::MonitorLeft => self.clients.discount_monitor(from),
            Message::ToNode(message) => self.take_node_message(&message),
            Message::FromNode(message) => self.take_shard_message(*message),
            Message::Scope(message) => self.take_scope_message(*message),
            Message::StopAsking(id) => {
                self.end_waits(Some((from, id)));
                self.stop_changes((from, id));
            }
            Message::Control(control) => self.take_control(from, *control),
            Message::ShutDown => self.handle_shutdown(),
            Message::Goodbye => self.count_goodbye(),
        }
        if is_sweep {
            self.clients.end_sweep();
        }
    }
}
