//! kevy's data types and the commands that operate on them.
//!
//! **Internal to kevy:** any item may change in any release. To keep data in your own process, use `kevy-embedded`.
//!
//! The engine is one shard's data: a [`Keyspace`] and the commands over it. It has no access to
//! sockets, clocks or other shards. A [`Context`] supplies the time, the keys, and buffers for the
//! reply and the effects.
//!
//! A command is one metadata entry plus one function, in one file per family ([`commands`]). Its function
//! * reads and changes the keyspace,
//! * writes exactly one reply, or returns an [`ErrorReply`](kevy_proto::resp::ErrorReply) having changed nothing,
//! * emits the *effects* of what it changed: canonical requests that give the same state when they are run on an empty
//!   engine (an absolute expiry instead of a relative one, the resulting number instead of a float increment).

#![no_std]
#![deny(unsafe_code)]

extern crate alloc;

pub mod commands;
pub mod compression;
mod context;
mod deadline_index;
pub mod digest;
pub mod double;
mod effects;
mod events;
pub mod executor;
pub mod glob;
mod heap;
pub mod hyperloglog;
pub mod index_requests;
pub mod keyspace;
mod long_double;
mod mover;
mod murmur;
pub mod number;
mod raw;
pub mod rdb;
pub mod redis_aof;
#[cfg(feature = "search")]
pub mod search;
mod segmented;
mod sorted_map;
pub mod spill;
pub mod types;
pub mod value;
mod varint;
mod wait;

pub use context::Context;
pub use effects::Effects;
pub use events::{Event, EventClasses};
pub use keyspace::Keyspace;
pub use raw::prefetch;
pub use raw::prefetch_for_write;
pub use wait::{Awaited, Wait, WaiterKind, may_block};

use kevy_proto::command::Spec;
use kevy_proto::resp::{Args, ErrorReply};

/// The function of a command.
pub type Run = fn(&mut Context<'_>, Args<'_>) -> Result<(), ErrorReply>;

/// An engine command: its metadata and its implementation.
pub type Command = Spec<Run>;
