//! What a key holds and what a command does to it.
//!
//! **Offered to users:** only what earlier releases made public, which keeps working. To keep data in your own process, use
//! `kevy-embedded`. Items that this documentation hides are for kevy's own crates, and may change in any release.
//!
//! The engine is one shard's data: a [`Keyspace`] and the commands over it. It knows no socket, no clock, no other shard:
//! a [`Context`] brings the time, the keys, a place for the reply and a place for the effects.
//!
//! A command is one row plus one function, in one file per family ([`commands`]). Its function
//! * reads and changes the keyspace,
//! * writes exactly one reply, or returns an [`ErrorReply`](kevy_proto::resp::ErrorReply) having changed nothing,
//! * emits the *effects* of what it changed: canonical requests that give the same state when they are run on an empty
//!   engine (an absolute expiry instead of a relative one, the resulting number instead of a float increment).

#![no_std]
#![deny(unsafe_code)]

extern crate alloc;

pub mod commands;
mod compat;
mod context;
mod deadline_index;
pub mod digest;
pub mod double;
mod effects;
mod events;
#[doc(hidden)]
pub mod executor;
pub mod glob;
mod heap;
pub mod hyperloglog;
pub mod keyspace;
pub mod long_double;
mod mover;
pub mod number;
mod raw;
pub mod rdb;
pub mod redis_aof;
mod segmented;
mod sorted_map;
pub mod value;
mod varint;
mod wait;

pub use context::Context;
pub use effects::Effects;
pub use events::{Event, EventClasses};
pub use keyspace::Keyspace;
#[doc(hidden)]
pub use raw::prefetch;
pub use wait::{Awaited, Wait, WaiterKind, may_block};

use kevy_proto::command::Row;
use kevy_proto::resp::{Args, ErrorReply};

/// The function of a command.
pub type Run = fn(&mut Context<'_>, Args<'_>) -> Result<(), ErrorReply>;

/// A command of the engine: row and function together.
pub type Command = Row<Run>;

/// A command of the engine as its file declares it.
#[doc(hidden)]
pub type CommandSpec = kevy_proto::command::Spec<Run>;
