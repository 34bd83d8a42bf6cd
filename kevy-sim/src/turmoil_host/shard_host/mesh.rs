//! The messages between a node's shards, and its worker threads.

use super::ShardHost;
use kevy_node::host::{ClientFitter, Host, Mesh};
use kevy_node::{Injection, Message, Task};
use kevy_proto::ids::ShardId;

impl Host for ShardHost {
    fn client_fitter(&self) -> Option<ClientFitter> {
        None
    }

    fn has_workers(&self) -> bool {
        true
    }

    fn start_task(&mut self, task: Task) {
        self.workers.start(task);
    }
}

impl Mesh for ShardHost {
    fn injection(&mut self) -> Injection {
        self.draw_injection()
    }

    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message> {
        self.enqueue(to, <&str>::from(&message), message)
    }

    fn receive_message(&mut self) -> Option<(ShardId, Message)> {
        self.dequeue()
    }
}
