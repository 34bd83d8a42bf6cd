//! Where a request runs: on which stores, on which member, or on another port.

pub(super) mod forward;
mod plan;
pub(super) mod redirect;
mod relay;
