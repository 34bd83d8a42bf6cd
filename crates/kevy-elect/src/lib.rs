//! Leader election by majority vote among the configured members. The module `group` has the state machine.
//!
//! **Internal to kevy:** any item may change in any release. To form a group, set `[cluster] peers` of a server.
//!
//! * [`Membership`]: the list of members, and the size of a quorum.
//! * [`Reconfiguration`]: how the members agree to add or remove one.
//! * [`scope`]: the table of scopes, and the view that says which member serves each.
//! * [`Timing`]: the timeouts, and the rule that relates the lease, failure detection and clock drift.
//!
//! This crate does no I/O and reads no clock. The design is in docs/decisions/0011-elections.md.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod event;
pub mod group;
mod membership;
mod memory;
mod mutants;
mod reconfiguration;
pub mod scope;
mod timing;

pub use event::Event;
pub use membership::{MAX_MEMBERS, Member, Membership, MembershipFault, MembershipWarning};
pub use memory::Memory;
pub use mutants::{Mutation, marks};
pub use reconfiguration::{Change, Reconfiguration};
pub use timing::{Timing, TimingFault};
