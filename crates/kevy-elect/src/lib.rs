//! One primary among the members of a static table, agreed upon by a majority of it.
//!
//! * [`Election`]: the machine of one member. It is given messages, the time, and how far its copy of the data is; it hands back
//!   what to make durable, what to say to whom, and what this member is to be: candidate, elected, primary, follower, fenced.
//! * [`Membership`]: who the members are, and how many are a quorum.
//! * [`Reconfiguration`]: how they agree to add or remove one.
//! * [`Timing`]: the constants, and the rule that ties lease, silence and clock drift together.
//!
//! It knows nothing of sockets, files, clocks, nor of what is replicated. The bytes are in [`kevy_proto::election`]; why it is safe,
//! in docs/decisions/0011-elections.md; who calls what, at [`Election`].

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod config;
mod effect;
mod election;
#[doc(hidden)]
pub mod group;
mod membership;
mod peer;
mod reconfiguration;
mod role;
mod timing;

pub use config::{Config, Mutation};
pub use effect::{Effect, Missing, Report};
pub use election::{Election, HandoverRefused, MAX_QUEUED_EFFECTS, Memory};
pub use membership::{MAX_MEMBERS, Member, Membership, MembershipFault, MembershipWarning};
pub use reconfiguration::{Change, Reconfiguration};
pub use role::{Catching, Handing, Leader, Role};
pub use timing::{MAX_CLOCK_DRIFT_PPM, Timing, TimingFault};
