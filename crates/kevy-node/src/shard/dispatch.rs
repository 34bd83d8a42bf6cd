//! What other shards say, and who hears it.

use super::Shard;
use crate::message::Message;
use kevy_proto::ids::ShardId;

impl Shard {
    /// Another shard said something beside a slow script. Pipelines are answered, with `-BUSY`; all else waits.
    pub(crate) fn handle_message_while_busy(&mut self, from: ShardId, message: Message) {
        self.gate.look_again();
        if matches!(
            message,
            Message::Dispatch(_) | Message::Dispatched(_) | Message::Wake
        ) {
            self.dispatch_message(from, message);
        } else {
            self.deferred.push_back((from, message));
        }
    }

    /// As [`Shard::handle_message_while_busy`], for messages that came just before.
    pub(crate) fn review_deferred(&mut self) {
        for (from, message) in std::mem::take(&mut self.deferred) {
            self.handle_message_while_busy(from, message);
        }
    }

    /// Has `messages` handled before those that came later.
    pub(crate) fn defer_first(&mut self, messages: Vec<(ShardId, Message)>) {
        for message in messages.into_iter().rev() {
            self.deferred.push_front(message);
        }
    }

    /// A word between the shards of a node about replication: it waits if this shard is still being loaded.
    pub(crate) fn take_replication_message(&mut self, from: ShardId, message: Message) {
        match self.keep_early(from, message) {
            Some(Message::ToNode(message)) => self.take_node_message(from, &message),
            Some(Message::FromNode(message)) => self.take_shard_message(*message),
            Some(Message::Scope(message)) => self.take_scope_message(from, *message),
            Some(_) | None => {}
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the retired messages")]
    pub(super) fn dispatch_message(&mut self, from: ShardId, message: Message) {
        match message {
            Message::Join(shared) => self.join(shared),
            Message::Dispatch(pipelines) => self.run_pipelines(from, pipelines),
            Message::Dispatched(pipelines) => self.take_pipelines(pipelines),
            Message::Wake => {}
            Message::Lock(lock) => self.take_lock(&lock),
            Message::Granted(id, _) => self.take_grant(from, id),
            Message::Release(id) => self.release_claim(id),
            Message::Surveyed(survey) => self.take_survey(from, *survey),
            Message::Opened => self.count_opened(from),
            Message::Ready => self.count_ready(from),
            Message::Ask(..) | Message::StopAsking(_) | Message::Control(_)
                if self.is_about_to_serve() =>
            {
                _ = self.keep_early(from, message);
            }
            Message::Ask(id, query) => self.answer(from, id, query),
            Message::Told(id, answer) => self.told(id, from, *answer),
            Message::Invalidate(all) => all.into_iter().for_each(|one| self.take_invalidation(one)),
            Message::Listen(connection, prefixes) => self
                .own_store()
                .tracking
                .add_listener(connection, &prefixes),
            Message::StopListening(connection) => {
                self.own_store().tracking.remove_listener(connection);
            }
            Message::MonitorLeft => self.discount_monitor(from),
            message @ (Message::ToNode(_) | Message::FromNode(_) | Message::Scope(_)) => {
                self.take_replication_message(from, message);
            }
            Message::StopAsking(id) => self.stop_waiting_for_replicas((from, id)),

            Message::HowFar(whose, number) => self.tell_how_far(whose, number),
            Message::SoFar(number, offset) => self.take_so_far(from, number, offset),
            Message::Control(control) => self.take_control(from, &control),
            Message::ShutDown => self.handle_shutdown(),
            Message::Goodbye => self.count_goodbye(),
            retired => debug_assert!(false, "no shard sends {retired:?}"),
        }
    }
}
