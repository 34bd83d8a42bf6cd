//! [`ShardHost`] was released as a [`Mesh`] that carries any released [`Message`]. `kevy-node` derives its internal mesh from that.

use super::ShardHost;
use super::mesh::Envelope;
use kevy_node::host::Mesh;
use kevy_node::message::Message;
use kevy_node::shard::Injection;
use kevy_proto::ids::ShardId;

impl Mesh for ShardHost {
    fn injection(&mut self) -> Injection {
        self.draw_injection()
    }

    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message> {
        self.send_envelope(to, Envelope::new(kind(&message), message))
            .map_err(Envelope::open)
    }

    fn receive_message(&mut self) -> Option<(ShardId, Message)> {
        self.receive_envelope()
            .map(|(from, envelope)| (from, envelope.open()))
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
