//! Syncs the logs of shards that are busy with a slow command (decision 0021).
//!
//! Such a shard starts no sync and reports none, so no log that depends on it becomes stable. Under `everysec` that would stop
//! all replies. But what survived a kill at some moment survives a power loss once every log is synced as far as it was written then.

use super::Durability;
use super::log::Log;
use crate::base::Env;
use crate::store::Stores;
use kevy_proto::ids::ShardId;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// By this age every shard that runs has synced a commit.
const OVERDUE_AFTER: Duration = Duration::from_millis(1250);

/// A request to sync another shard's log. Dropping it reports a failure.
#[derive(Debug)]
pub struct ProxySync {
    owner: ShardId,
    succeeded: Arc<OnceLock<bool>>,
}

impl ProxySync {
    /// Whose log.
    pub fn owner(&self) -> ShardId {
        self.owner
    }

    /// The log is synced, and no sync of it has failed since the owner's last successful one.
    pub fn complete(self) {
        let _ = self.succeeded.set(true);
    }
}

impl Drop for ProxySync {
    fn drop(&mut self) {
        let _ = self.succeeded.set(false);
    }
}

/// One log's requests: at most one for each log.
#[derive(Debug, Default)]
pub(super) struct ProxySyncs {
    /// Each with the count of rewrites that its log had before.
    awaited: Vec<(ShardId, u64, Arc<OnceLock<bool>>)>,
    /// Up to where this log survives a power loss if all succeed.
    position: u64,
}

impl Durability {
    /// Once a cron.
    pub(crate) fn sync_for_others(&mut self, env: &Env, stores: &Stores) {
        if let Some(log) = &mut self.log
            && log.finish_proxy_syncs(stores)
        {
            self.proxy_syncs.extend(log.begin_proxy_syncs(env, stores));
        }
    }

    #[inline]
    pub(crate) fn poll_proxy_sync(&mut self) -> Option<ProxySync> {
        self.proxy_syncs.pop()
    }
}

impl Log {
    fn begin_proxy_syncs(&mut self, env: &Env, stores: &Stores) -> Vec<ProxySync> {
        // If this log is not synced either, the disk is slow, and more syncs would not help.
        let position = self.written().min(self.journal.synced());
        let is_overdue =
            |(since, end)| since + OVERDUE_AFTER <= env.now().monotonic && end <= position;
        let mut requests = Vec::new();
        if self.unsettled.oldest().is_some_and(is_overdue) {
            self.proxy_syncs.position = position;
            for (owner, log) in env.all_shards().zip(stores.log_positions().lock().iter()) {
                // This log too: another log's part of a group may stand behind a later prerequisite.
                if log.synced < log.shown {
                    let succeeded = Arc::default();
                    self.proxy_syncs
                        .awaited
                        .push((owner, log.rewrites, Arc::clone(&succeeded)));
                    requests.push(ProxySync { owner, succeeded });
                }
            }
        }
        requests
    }

    /// False while some are under way.
    fn finish_proxy_syncs(&mut self, stores: &Stores) -> bool {
        if self
            .proxy_syncs
            .awaited
            .iter()
            .any(|(.., succeeded)| succeeded.get().is_none())
        {
            return false;
        }
        let ProxySyncs { awaited, position } = std::mem::take(&mut self.proxy_syncs);
        let all_count = awaited.iter().all(|(owner, rewrites, succeeded)| {
            succeeded.get() == Some(&true)
                && rewrites.is_multiple_of(2)
                && stores.log_positions().lock()[owner.index()].rewrites == *rewrites
        });
        if all_count {
            self.unsettled.forget_ages(position);
        }
        true
    }
}
