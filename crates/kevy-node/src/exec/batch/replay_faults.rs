//! Carries the first failure of a replay from the store's thread to shard 0.

use super::replay::Target;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

/// For each kind of [`Target`], the first request that could not be applied.
#[derive(Debug, Default)]
pub(crate) struct ReplayFaults {
    has_any: AtomicBool,
    requests: Mutex<[Option<String>; 4]>,
}

impl Shard {
    #[cold]
    pub(super) fn note_replay_fault(&mut self, target: Target, request: String) {
        let faults = &self.shared.replay_faults;
        let mut requests = faults.requests.lock();
        requests[target.index()].get_or_insert(request);
        faults.has_any.store(true, SeqCst);
        self.env.wake(ShardId(0));
    }

    /// The first request that could not be applied to this kind of target since the last call.
    pub(crate) fn take_replay_fault(&self, target: Target) -> Option<String> {
        let faults = &self.shared.replay_faults;
        let mut requests = faults
            .has_any
            .load(SeqCst)
            .then(|| faults.requests.lock())?;
        let request = requests[target.index()].take();
        faults
            .has_any
            .store(requests.iter().any(Option::is_some), SeqCst);
        request
    }
}
