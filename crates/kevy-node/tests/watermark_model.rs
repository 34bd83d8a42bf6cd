//! Model-checks the watermark with loom: no shard sleeps through the progress that it waits for, or acknowledges a write that is given up.

#[path = "../src/store/watermark.rs"]
#[expect(dead_code, reason = "the model needs only a part of it")]
mod watermark;

use kevy_proto::ids::ShardId;
use loom::sync::atomic::fence;
use std::sync::Arc;
use std::sync::atomic::Ordering::{self, SeqCst};
use watermark::Watermark;

/// loom orders sequentially consistent accesses only with fences. This puts one before each of those, and none before a weaker one.
#[derive(Debug, Default)]
struct AtomicU64(loom::sync::atomic::AtomicU64);

fn ordered<T>(order: Ordering, access: impl FnOnce() -> T) -> T {
    if order == SeqCst {
        fence(SeqCst);
    }
    access()
}

impl AtomicU64 {
    fn new(value: u64) -> Self {
        Self(value.into())
    }

    fn load(&self, order: Ordering) -> u64 {
        ordered(order, || self.0.load(order))
    }

    fn store(&self, value: u64, order: Ordering) {
        ordered(order, || self.0.store(value, order));
    }

    fn swap(&self, value: u64, order: Ordering) -> u64 {
        ordered(order, || self.0.swap(value, order))
    }

    fn fetch_or(&self, value: u64, order: Ordering) -> u64 {
        ordered(order, || self.0.fetch_or(value, order))
    }

    fn fetch_max(&self, value: u64, order: Ordering) -> u64 {
        ordered(order, || self.0.fetch_max(value, order))
    }
}

/// The scopes of a group that has only one.
#[derive(Clone, Copy, Debug, Default)]
struct ScopeSet(bool);

impl ScopeSet {
    const BITS: usize = 1;
    const ALL: Self = Self(true);

    fn bits(self) -> impl Iterator<Item = usize> {
        0..self.0.into()
    }

    fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

const SHARD: ShardId = ShardId(1);

/// Runs `log` beside `shard`, and gives both results to `check`.
fn explore<L: Send + 'static, S: 'static>(
    log: fn(&Watermark) -> L,
    shard: fn(&Watermark) -> S,
    check: fn(L, S),
) {
    loom::model(move || {
        let watermark = Arc::new(Watermark::new(2));
        let of_log = Arc::clone(&watermark);
        let thread = loom::thread::spawn(move || log(&of_log));
        let seen = shard(&watermark);
        check(thread.join().expect("no panic"), seen);
    });
}

/// Returns the shards that were woken.
fn settle(watermark: &Watermark, commit_group: u64) -> Vec<ShardId> {
    let mut woken = Vec::new();
    watermark.settle(commit_group, |shard| woken.push(shard));
    woken
}

#[test]
fn a_shard_sees_its_commit_group_settled_or_is_woken() {
    explore(
        |watermark| settle(watermark, 1),
        |watermark| watermark.poll(1, SHARD),
        |woken, is_settled| assert!(is_settled || woken == [SHARD]),
    );
}

#[test]
fn a_shard_that_waits_sees_its_commit_group_given_up_or_is_woken() {
    let log = |watermark: &Watermark| {
        let mut is_woken = false;
        watermark.give_up(1, |_| is_woken = true);
        is_woken
    };
    explore(
        log,
        |watermark| watermark.poll(1, SHARD) || watermark.is_given_up(1),
        |is_woken, has_seen| assert!(is_woken || has_seen),
    );
}

#[test]
fn a_commit_group_that_is_given_up_and_then_settled_never_looks_acknowledged() {
    let logs: [fn(&Watermark) -> Vec<ShardId>; 2] = [
        |watermark| {
            watermark.give_up(1, |_| {});
            settle(watermark, 1)
        },
        |watermark| {
            watermark.give_up_scopes(1, ScopeSet::ALL, |_| {});
            settle(watermark, 1)
        },
    ];
    for log in logs {
        explore(
            log,
            |watermark| watermark.is_settled(1) && !watermark.is_given_up_for(1, ScopeSet::ALL),
            |_, is_acknowledged| assert!(!is_acknowledged),
        );
    }
}
