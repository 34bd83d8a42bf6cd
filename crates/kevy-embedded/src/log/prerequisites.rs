//! Keeps the order of writes across logs through a power loss, as a server does (docs/decisions/0021).

use super::{Awaited, Log, State};
use crate::core::lock;
use kevy_proto::ids::ShardId;
use kevy_proto::log::push_reached;
use kevy_proto::time::Instant;

impl Log {
    /// Under `Always` nobody has heard of a write that is not durable.
    fn has_prerequisites(&self) -> bool {
        !self.is_always && self.shards.len() > 1
    }

    /// What shard `index` logs next counts only with all that is written so far.
    pub(super) fn log_prerequisites(
        &self,
        index: usize,
        state: &mut State,
        now: Instant,
        epoch: u64,
    ) {
        if !self.has_prerequisites() {
            return;
        }
        state.named.resize(self.shards.len(), 0);
        let mut news = Vec::new();
        for (other, &written) in lock(&self.written).iter().enumerate() {
            if other != index && std::mem::replace(&mut state.named[other], written) < written {
                news.push((ShardId(other as u16), written));
            }
        }
        if !news.is_empty() {
            state
                .journal
                .append(now, epoch, |out| push_reached(out, &news));
        }
    }

    /// To be called before anybody learns that more of a log is written.
    pub(super) fn publish_written(&self, index: usize, state: &State) {
        if self.has_prerequisites() {
            let written = &mut lock(&self.written)[index];
            *written = state.journal.written().max(*written);
        }
    }
}

impl State {
    /// How far the other logs must be synced for this one to count.
    pub(super) fn prerequisites(&self) -> impl Iterator<Item = Awaited> {
        self.named.iter().copied().enumerate()
    }
}
