//! The protocol for scopes of earlier releases. It is kept for programs that were written against them.
//!
//! # Driving an [`Ownership`]
//! * **Turns.** After every call, drain [`Ownership::poll_effect`] and then [`Ownership::poll_heartbeat`]. Call
//!   [`Ownership::handle_timeout`] at [`Ownership::deadline`], and report peers that go down or come up.
//! * **State.** For `Effect::Persist`, write [`Ownership::stored`] to `scopes.meta`. No heartbeat leaves until that is durable.
//! * **Writing.** Once a scope has a [generation](Ownership::generation), record its writes for followers and call
//!   [`Ownership::set_serving`]. Check `View::answer` before a write runs, and `View::may_acknowledge` before its reply leaves.
//!   To continue without a standby, wait for the [next generation](Ownership::next_generation).
//! * **Following.** Replicate from [`Ownership::upstream`], and report the state of the copy with [`Ownership::begin_following`] and
//!   [`Ownership::note_complete`]. Only a copy of the newest generation may take over.
//! * **Moving.** [Invite](Ownership::invite) the target, and call [`Ownership::begin_move`] when it has caught up. The keys travel in
//!   the scope's stream, so the frames of the move only begin and seal it.
#![expect(deprecated, reason = "released items have to keep working")]
#![deprecated(note = "kevy no longer speaks this protocol; set `[cluster] scopes` of a server")]

mod config;
mod move_source;
mod move_target;
pub(crate) mod names;
mod ownership;
mod region;

pub use config::Config;
pub use move_source::{CHUNK_BYTES, MoveSource, SourceStep};
pub use move_target::{MoveTarget, TargetStep};
pub use ownership::{Fetch, Ingest, MAX_QUEUED_EFFECTS, MoveStatus, Ownership};
