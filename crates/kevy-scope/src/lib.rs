//! Which member writes which prefix of keys.
//!
//! * [`ScopeTable`]: the setting `scopes`, and the scope of a key.
//! * [`Ownership`]: one member's part: leases, fallbacks that take over and give back, moves of a scope to another member. It is given
//!   heartbeats of the others, the time, and what became of what it wanted done.
//! * [`View`]: who answers what, for shards: one look before a write is carried out, and one before its reply leaves.
//!
//! Servers and embedded stores use it through `kevy-member`, which replicates scopes and creates it with [`Ownership::replicated`].
//!
//! # Driving an [`Ownership`]
//! * **Turns.** After every call, drain [`Ownership::poll_effect`] and then [`Ownership::poll_heartbeat`]. Call
//!   [`Ownership::handle_timeout`] at [`Ownership::deadline`], and report peers that go down or come up.
//! * **State.** For [`Effect::Persist`], write [`Ownership::stored`] to `scopes.meta`. No heartbeat leaves until that is durable.
//! * **Writing.** Once a scope has a [generation](Ownership::generation), record its writes for followers and call
//!   [`Ownership::set_serving`]. Check [`View::answer`] before a write runs, and [`View::may_acknowledge`] before its reply leaves.
//!   To continue without a standby, wait for the [next generation](Ownership::next_generation).
//! * **Following.** Replicate from [`Ownership::upstream`], and report the state of the copy with [`Ownership::begin_following`] and
//!   [`Ownership::note_complete`]. Only a copy of the newest generation may take over.
//! * **Moving.** [Invite](Ownership::invite) the target, and call [`Ownership::begin_move`] when it has caught up. The keys travel in
//!   the scope's stream, so the frames of the move only begin and seal it.
//!
//! It knows nothing of sockets, files, clocks, nor of what a value is. The bytes are in [`kevy_proto::scope`]; why it is safe, in
//! docs/decisions/0015-scopes.md.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod answer;
mod config;
mod effect;
pub mod moving;
mod ownership;
mod region;
mod table;

#[doc(hidden)]
pub use answer::Stance;
pub use answer::{Answer, Posture, Split, View};
pub use config::{Config, Duties, Handback, Mutation, Timing};
pub use effect::{Effect, MoveReport, Report, Ticket};
pub use ownership::{
    Exit, Fetch, Ingest, MAX_QUEUED_EFFECTS, Memory, MoveRefusal, MoveStatus, Ownership,
    TakeoverRefusal,
};
pub use table::{Scope, ScopeFault, ScopeIndex, ScopeTable, ScopeWarning, Touched, UNSCOPED};
