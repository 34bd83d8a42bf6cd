//! Elections by a majority of a static table of members. The machine that kevy runs is internal, in the module `group`.
//!
//! **Offered to users:** only what earlier releases made public, which keeps working. To form a group, set `[cluster] peers`
//! of a server. Items that this documentation hides are for kevy's own crates, and may change in any release.
//!
//! * [`Membership`]: who the members are, and how many are a quorum.
//! * [`Reconfiguration`]: how they agree to add or remove one.
//! * [`Timing`]: the timeouts, and the rule that ties lease, silence and clock drift together.
//! * [`Election`]: the machine of earlier releases, which kevy no longer uses.
//!
//! Nothing here knows of sockets, files or clocks. The design is in docs/decisions/0011-elections.md.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod compat;
mod config;
mod effect;
#[doc(hidden)]
pub mod group;
mod membership;
mod reconfiguration;
mod timing;

pub use compat::{Catching, Election, Handing, HandoverRefused, Leader, MAX_QUEUED_EFFECTS, Role};
pub use config::{Config, Memory, Mutation};
pub use effect::{Effect, Missing, Report};
pub use membership::{MAX_MEMBERS, Member, Membership, MembershipFault, MembershipWarning};
pub use reconfiguration::{Change, Reconfiguration};
pub use timing::{MAX_CLOCK_DRIFT_PPM, Timing, TimingFault};
