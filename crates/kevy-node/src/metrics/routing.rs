//! Counts whether requests ran in batches or directly, and why.

use crate::base::Sharing;

/// Whether a request ran in a batch. Each other variant is a reason why it ran directly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Route {
    Batched,
    /// Sending the requests to other shards would not pay off: the pipeline is short, its keys are this shard's own, or only one shard is
    /// active.
    #[default]
    Cheaper,
    Monitor,
    /// The state of its session, such as `WATCH`, a subscription, or a write under tracking.
    Session,
    /// The pipeline has a command that cannot be batched.
    Command,
    /// The pipeline has a script that may use more than one store.
    Script,
    Memory,
    /// The pipeline has a key that is forwarded, redirected, or awaited by a blocked client that needs cross-store locks.
    Key,
    /// Batching was prevented by a client pause, a slow command, or a node state that refuses commands.
    Refused,
}

/// Why a request had to lock all stores.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Exclusive {
    Script,
    Transaction,
    /// The request may serve a blocked client that needs other stores.
    Waiter,
    Command,
}

const ROUTE_FIELDS: [&str; 9] = [
    "requests_batched",
    "requests_direct_cheaper",
    "requests_direct_monitor",
    "requests_direct_session",
    "requests_direct_command",
    "requests_direct_script",
    "requests_direct_memory",
    "requests_direct_key",
    "requests_direct_refused",
];
const EXCLUSIVE_FIELDS: [&str; 4] = [
    "requests_exclusive_script",
    "requests_exclusive_transaction",
    "requests_exclusive_waiter",
    "requests_exclusive_command",
];

/// One shard's routing counters. Each array is indexed by the variants of its enum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Routing {
    routes: [u64; ROUTE_FIELDS.len()],
    exclusive: [u64; EXCLUSIVE_FIELDS.len()],
    pub(crate) sharing: [u64; Sharing::FIELDS.len()],
}

impl Routing {
    #[inline]
    pub(crate) fn count(&mut self, route: Route, requests: u64) {
        self.routes[route as usize] += requests;
    }

    pub(crate) fn count_exclusive(&mut self, why: Exclusive) {
        self.exclusive[why as usize] += 1;
    }

    /// The fields of `INFO`, added up over the shards.
    pub(crate) fn totals<'a>(shards: impl Iterator<Item = &'a Self>) -> Vec<(&'static str, u64)> {
        let names = ROUTE_FIELDS
            .into_iter()
            .chain(EXCLUSIVE_FIELDS)
            .chain(Sharing::FIELDS);
        let mut totals: Vec<_> = names.map(|name| (name, 0)).collect();
        for shard in shards {
            let counts = shard
                .routes
                .iter()
                .chain(&shard.exclusive)
                .chain(&shard.sharing);
            totals
                .iter_mut()
                .zip(counts)
                .for_each(|((_, total), count)| *total += count);
        }
        totals
    }
}
