//! The host of kevy's own shards, which exchange the same messages as in the server.

use super::ShardHost;
use kevy_log::DiskOperation;
use kevy_node::host::{
    ClientFitter, Clock, Event, Host, KeepAlive, Load, Mesh, Peer, Received, Sent, Slot, Spread,
    Storage, Transport, WaitLimit,
};
use kevy_node::{Injection, Message, Task};
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;
use std::io;

/// A [`ShardHost`] with the server's mesh. The wrapper is needed because that type implements the released mesh, which converts each message.
pub(super) struct KevyHost(pub(super) ShardHost);

impl Host for KevyHost {
    fn client_fitter(&self) -> Option<ClientFitter> {
        None
    }

    fn has_workers(&self) -> bool {
        true
    }

    fn start_task(&mut self, task: Task) {
        self.0.workers.start(task);
    }
}

impl Mesh for KevyHost {
    fn injection(&mut self) -> Injection {
        self.0.draw_injection()
    }

    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message> {
        self.0.enqueue(to, <&str>::from(&message), message)
    }

    fn receive_message(&mut self) -> Option<(ShardId, Message)> {
        self.0.dequeue()
    }
}

impl Clock for KevyHost {
    fn now(&self) -> Now {
        self.0.now()
    }
}

impl Transport for KevyHost {
    async fn wait(&mut self, limit: WaitLimit, events: &mut Vec<Event>) -> io::Result<()> {
        self.0.wait(limit, events).await
    }

    fn receive_bytes(&mut self, slot: Slot, buffer: &mut [u8]) -> Received {
        self.0.receive_bytes(slot, buffer)
    }

    fn send_bytes(&mut self, slot: Slot, bytes: &[u8]) -> Sent {
        self.0.send_bytes(slot, bytes)
    }

    fn close(&mut self, slot: Slot) {
        self.0.close(slot);
    }

    fn keep_alive(&mut self, slot: Slot, link: KeepAlive) {
        self.0.keep_alive(slot, link);
    }

    fn balance(&mut self, load: Load, leaving: &mut Vec<Slot>) -> Option<Spread> {
        self.0.balance(load, leaving)
    }

    fn move_connection(&mut self, slot: Slot) -> Option<(ShardId, Slot)> {
        self.0.move_connection(slot)
    }

    fn pass_on(&mut self, slot: Slot, to: ShardId, peer: Peer) {
        self.0.pass_on(slot, to, peer);
    }

    fn connect(&mut self, number: u64, address: &str) {
        self.0.connect(number, address);
    }

    fn stop_accepting(&mut self) {
        self.0.stop_accepting();
    }
}

impl Storage for KevyHost {
    fn start(&mut self, operation: DiskOperation) {
        self.0.start(operation);
    }
}
