//! Decides whether a request runs now, waits or is refused.

pub(super) mod admission;
pub(super) mod barrier;
pub(super) mod eviction;
pub(super) mod footprint;
pub(super) mod leased_reads;
pub(super) mod pacing;
pub(super) mod parking;
pub(super) mod pause;
pub(super) mod prepare;
pub(super) mod queue;
pub(super) mod readiness;
pub(super) mod refusal;
mod request;
pub(super) mod restrictions;
