//! What other shards say, and who hears it.

use super::Shard;
use crate::message::Message;
use kevy_proto::ids::ShardId;

impl Shard {
    /// A word between the shards of a node about replication: it waits if this shard is still being loaded.
    pub(crate) fn take_replication_message(&mut self, from: ShardId, message: Message) {
        match self.keep_early(from, message) {
            Some(Message::ToNode(message)) => self.take_node_message(from, &message),
            Some(Message::FromNode(message)) => self.take_shard_message(*message),
            Some(Message::Scope(message)) => self.take_scope_message(from, *message),
            Some(_) | None => {}
        }
    }

    pub(super) fn dispatch_message(&mut self, from: ShardId, message: Message) {
        match message {
            Message::Requests(batch) => {
                self.make_room_ahead();
                self.run_batch(from, batch);
            }
            Message::Replies(batch) => self.take_replies(batch),
            Message::Lock(lock) => self.lock(from, *lock),
            Message::Granted(id, lent) => self.lock_granted(id, from, lent),
            Message::Refused(id) => self.lock_refused(id),
            Message::Denied(id, obstacle) => self.lock_denied(id, obstacle),
            Message::WatchHit(id) => self.watch_hit(id),
            Message::Run(part) => self.run_part(from, &part),
            Message::RunHeld(steps) => self.run_held(from, &steps),
            Message::Lend(id, asker, keys) => self.lend(from, id, asker, keys.args()),
            Message::Lent(id, lent) => self.lent(id, from, lent),
            Message::Ran(id, partial) => self.part_ran(id, from, *partial),
            Message::Restore(restored) => self.restore(*restored),
            Message::Release(id) => self.release_held(id),
            Message::Commit(commit) => self.commit_and_release(&commit, commit.id),
            Message::Settle(id) => self.acknowledge_once_durable(id),
            Message::Durable(sequences) => self.note_durable(&sequences),
            Message::Unreplicated(sequences) => self.note_unreplicated(&sequences),
            Message::Disconnect => self.disconnect_unanswered(),
            Message::AwaitSettled(snapshot, epoch) => self.await_settled(from, snapshot, epoch),
            Message::AllSettled(snapshot) => self.count_settled(snapshot),
            Message::Surveyed(survey) => self.take_survey(from, *survey),
            Message::Opened => self.count_opened(from),
            Message::Ready => self.count_ready(from),
            Message::Ask(id, query) => self.answer(from, id, query),
            Message::Told(id, answer) => self.told(id, from, *answer),
            Message::Offer(offer) => self.take_offer(from, *offer),
            Message::Served(served) => self.take_served(*served),
            Message::WokenServed(id) => self.owner_has_served(id),
            Message::StopWaiting(id) => self.remove_waiter(id),
            Message::ScanOn(scan) => self.take_scan(*scan),
            Message::Script(source) => self.take_script(source),
            Message::ScriptNeedsAll(name) => {
                self.scripting.remembered.add(&name);
            }
            Message::Slow(request) => self.keep_slow(*request),
            Message::Unwatch(connection) => self.unwatch(connection),
            Message::Notify(notifications) => self.deliver_all(&notifications),
            Message::Invalidate(invalidations) => self.take_invalidations(from, invalidations),
            Message::Listen(connection, prefixes) => self.add_listener(connection, &prefixes),
            Message::StopListening(connection) => self.remove_listener(connection),
            Message::Monitor(lines) => self.take_lines(&lines),
            Message::MonitorLeft => self.discount_monitor(from),
            message @ (Message::ToNode(_) | Message::FromNode(_) | Message::Scope(_)) => {
                self.take_replication_message(from, message);
            }
            Message::StopAsking(id) => self.stop_waiting_for_replicas((from, id)),
            Message::AskHowFar(number) => self.ask_how_far(from, number),
            Message::HowFar(whose, number) => self.tell_how_far(whose, number),
            Message::SoFar(number, offset) => self.take_so_far(from, number, offset),
            Message::ShutDown => self.handle_shutdown(),
            Message::Goodbye => self.count_goodbye(),
        }
    }
}
