//! The scheduling classes of threads that serve no clients. A sandbox may refuse them, which is harmless.

#![expect(unsafe_code, reason = "rustix has no sched_setscheduler")]

/// A worker gets about a quarter of a core that it shares with a busy shard.
const WORKER_NICENESS: i32 = 5;

fn set_policy(policy: libc::c_int) {
    // SAFETY: all zeros are a valid `sched_param`, and the call only reads it.
    unsafe { libc::sched_setscheduler(0, policy, &std::mem::zeroed()) };
}

/// Moves the calling thread to `SCHED_IDLE`, so that any other thread preempts it.
pub(crate) fn run_only_when_idle() {
    set_policy(libc::SCHED_IDLE);
}

/// Lets the calling thread give way to shards, and never preempt one. It keeps a share of a busy core, since a client waits for it.
pub(super) fn give_way_to_shards() {
    set_policy(libc::SCHED_BATCH);
    let _ = rustix::process::nice(WORKER_NICENESS);
}
