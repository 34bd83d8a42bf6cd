//! The scheduling class for work that can wait.

#![expect(unsafe_code, reason = "rustix has no sched_setscheduler")]

/// Moves the calling thread to `SCHED_IDLE`, so that any other thread preempts it. A sandbox may refuse that, which is harmless.
pub(super) fn run_only_when_idle() {
    // SAFETY: all zeros are a valid `sched_param`, and the call only reads it.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &std::mem::zeroed()) };
}
