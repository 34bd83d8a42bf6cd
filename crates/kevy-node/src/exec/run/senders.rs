//! Names the client and the command behind each write, for the history and the server's log.

use crate::clients::Session;
use crate::exec::Unit;
use crate::shard::Shard;
use kevy_log::commit_groups::Sender;
use kevy_proto::ids::ShardId;

impl Shard {
    /// Names the session's command as the sender of the new writes in store `id`, which is the only one that it has used.
    #[inline]
    pub(super) fn set_sender_in(&mut self, id: ShardId, session: &mut Session) {
        let staged = &mut self.stores.get(id).log.staged;
        if staged.lacks_sender(0) {
            let command = session.client.last_command;
            let sender = Sender {
                client: self.clients.logged_client(session),
                command,
                number: None,
                is_transaction: false,
            };
            staged.set_sender(sender, 0);
        }
    }

    /// Names the session's `command` as the sender of all new writes. `transaction` is the number of its unit, if `EXEC` has run it.
    #[inline]
    pub(in crate::exec) fn set_session_as_sender(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        command: &'static str,
        transaction: Option<u32>,
    ) {
        if unit.flushes.is_empty() && !(self.durability.has_log() && self.count_written() > 0) {
            return;
        }
        let number = transaction.unwrap_or_else(|| session.client.take_unit_numbers(1));
        let sender = Sender {
            client: self.clients.logged_client(session),
            command,
            number: Some(number),
            is_transaction: transaction.is_some(),
        };
        self.set_sender(unit, sender);
    }

    /// Names the sender of the new writes in all latched stores, and reports its flushes and swaps.
    #[inline(never)]
    pub(in crate::exec) fn set_sender(&mut self, unit: &mut Unit, mut sender: Sender<'_>) {
        for (name, database) in unit.flushes.drain(..) {
            tracing::info!(
                "{} in database {database} by the client {}",
                name.to_ascii_uppercase(),
                sender.client.details()
            );
        }
        // A unit in one store needs no number, unless the log divides it at a command on all stores.
        if !sender.is_transaction && self.count_written() == 1 && !self.stores.has_barriers() {
            sender.number = None;
        }
        for at in 0..self.stores.held().len() {
            self.held_store(at).log.staged.set_sender(sender, 0);
        }
    }

    /// How many of the latched stores have writes without a sender.
    #[inline]
    fn count_written(&mut self) -> usize {
        (0..self.stores.held().len())
            .filter(|at| self.held_store(*at).log.staged.lacks_sender(0))
            .count()
    }
}
