//! The released mesh of the simulated host, for programs that run shards of their own on it.
#![expect(deprecated, reason = "released items have to keep working")]
#![deprecated(note = "the simulator passes the messages of the server itself")]

use crate::turmoil_host::ShardHost;
use kevy_node::host::Mesh;
use kevy_node::message::Message;
use kevy_node::shard::Injection;
use kevy_proto::ids::ShardId;

impl Mesh for ShardHost {
    fn injection(&mut self) -> Injection {
        self.draw_injection()
    }

    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message> {
        self.enqueue(to, kind(&message), message)
    }

    fn receive_message(&mut self) -> Option<(ShardId, Message)> {
        self.dequeue()
    }
}

/// The kind of a message, as traces name it.
pub fn kind(message: &Message) -> &'static str {
    match message {
        Message::Join(_) => "join",
        Message::Dispatch(_) => "dispatch",
        Message::Dispatched(_) => "dispatched",
        Message::Wake => "wake",
        Message::Requests(_) => "requests",
        Message::Replies(_) => "replies",
        Message::Lock(_) => "lock",
        Message::Granted(..) => "granted",
        Message::Refused(_) => "refused",
        Message::Denied(..) => "denied",
        Message::Run(_) => "run",
        Message::Ran(..) => "ran",
        Message::WatchHit(_) => "watch-hit",
        Message::RunHeld(_) => "run-held",
        Message::Lend(..) => "lend",
        Message::Lent(..) => "lent",
        Message::Offer(_) => "offer",
        Message::Served(_) => "served",
        Message::WokenServed(_) => "woken-served",
        Message::StopWaiting(_) => "stop-waiting",
        Message::ScanOn(_) => "scan-on",
        Message::Unwatch(_) => "unwatch",
        Message::Notify(_) => "notify",
        Message::Invalidate(_) => "invalidate",
        Message::Listen(..) => "listen",
        Message::StopListening(_) => "stop-listening",
        Message::Monitor(_) => "monitor",
        Message::MonitorLeft => "monitor-left",
        Message::Restore(..) => "restore",
        Message::Release(_) => "release",
        Message::Commit(_) => "commit",
        Message::Settle(_) => "settle",
        Message::Durable(_) => "durable",
        Message::AwaitSettled(..) => "await-settled",
        Message::AllSettled(_) => "all-settled",
        Message::Surveyed(_) => "surveyed",
        Message::Opened => "opened",
        Message::Ready => "ready",
        Message::Ask(..) => "ask",
        Message::Told(..) => "told",
        Message::Script(_) => "script",
        Message::ScriptNeedsAll(_) => "script-needs-all",
        Message::Slow(_) => "slow",
        Message::Unreplicated(_) => "unreplicated",
        Message::Disconnect => "disconnect",
        Message::ToNode(_) => "to-node",
        Message::FromNode(_) => "from-node",
        Message::Scope(_) => "scope",
        Message::StopAsking(_) => "stop-asking",
        Message::AskHowFar(_) => "ask-how-far",
        Message::HowFar(..) => "how-far",
        Message::SoFar(..) => "so-far",
        Message::Control(_) => "control",
        Message::ShutDown => "shut-down",
        Message::Goodbye => "goodbye",
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::{Run, simulate_with};
    use crate::swarm::Options;
    use crate::turmoil_host::{Running, Seat};
    use kevy_node::host::{Clock, Entropy};
    use kevy_node::replication::ReplicationConfig;
    use kevy_node::shard::{Process, Shard, ShardConfig};
    use std::rc::Rc;
    use std::sync::Arc;

    fn released_shard(mut seat: Seat) -> Running {
        let mut settings = seat.options.settings();
        settings.persistence.aof = seat.journal.is_some();
        let shard = Shard::new(ShardConfig {
            id: seat.shard,
            settings: Arc::new((&settings).into()),
            seed: seat.entropy.next_u64(),
            process: Process::default(),
            now: seat.host.now(),
            journal: seat.journal,
            replication: ReplicationConfig::default(),
            election: None,
            scopes: None,
        });
        Box::pin(kevy_node::drive::drive(shard, seat.host, || {}))
    }

    #[test]
    fn shards_on_the_released_mesh_pass_every_check() {
        for seed in 0..20 {
            let options = Options::from_seed(seed, None);
            let options = if seed % 2 == 0 {
                options
            } else {
                options.with_disk()
            };
            let report = simulate_with(options, &Run::default(), Rc::new(released_shard));
            assert!(
                report.violation.is_none(),
                "seed {seed}: {:?}",
                report.violation
            );
            assert!(report.requests > 0);
        }
    }
}
