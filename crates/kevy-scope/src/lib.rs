//! Which member writes which prefix of keys.
//!
//! * [`ScopeTable`]: the setting `scopes`, and the scope of a key.
//! * [`Ownership`]: one member's part: leases, fallbacks that take over and give back, moves of a scope to another member. It is given
//!   beats of the others, the time, and what became of what it wanted done.
//! * [`View`]: who answers what, for shards: one look before a write is carried out, and one before its reply leaves.
//!
//! Servers and embedded stores use it through `kevy-member`, which replicates scopes and creates it with [`Ownership::replicated`].
//!
//! # Without `kevy-member`
//! [`Ownership::new`] is for an owner that keeps fallbacks up to date by itself: the machine trusts that they have the keys.
//!
//! One [`Ownership`] lives where the election does (the control plane); shards have a [`View`] each. Without scopes
//! ([`ScopeTable::parse`] gives none) neither exists, and a write costs one look at an `Option`.
//!
//! * **Start.** Read `scopes.meta` ([`kevy_proto::scope::SCOPE_MEMORY_FILE`]). No file and a readable ballot: [`Memory::Known`] of an empty memory;
//!   no file and no ballot, or a damaged file: [`Memory::Lost`]; a newer format: do not start. If it names another node than `node_id`, **start the
//!   election with a lost memory, too**: its ballot was copied. Delete staged slices that no record of the file names. `lease` and
//!   `down_after` of [`Timing`] are those of the election.
//! * **Calls.** `now` is the election's clock (`CLOCK_BOOTTIME`). After every `handle_*` drain [`Ownership::poll_effect`], then
//!   [`Ownership::poll_message`]. Beats travel over the election's connections; [`kevy_proto::scope::is_beat`] tells them apart. Hand in
//!   the election's `Down` and `Up`. Call [`Ownership::handle_timeout`] at [`Ownership::deadline`].
//! * **Writes.** Above every path to a write (pipelines, `MULTI` when queued and at `EXEC`, scripts, pops served later, several keys):
//!   [`ScopeTable::lookup`] or [`ScopeTable::touched`], then [`View::answer`] or [`View::answer_all`]; anything but [`Answer::Here`] is an error reply
//!   (addresses from the table of members, client ports). `touched.unscoped`: the primary's rules hold as well. If [`View::posture`] is
//!   [`Posture::FirstWrite`], tell [`Ownership::handle_first_write`], and the client to come again. Replication, the log and
//!   `MOVE-SCOPE-INGEST` pass this check by. Right before a reply leaves, after everything else that holds it: read the clock, and
//!   [`View::may_acknowledge`]; else the reply is the fenced error, and its outcome open.
//! * **Effects**, each of which says at [`Effect`] what is to be done and how to go on: `Persist` as `elect.meta` is; `Publish` to all shards;
//!   `Quiesce` asks every shard to confirm the last view *and* that nothing accepted under an older one still runs; `ReadSlice` scans all
//!   shards for keys whose lookup gives the scope (nested scopes stay), in pieces of [`moving::CHUNK_BYTES`], payloads as `DUMP` makes them (one whose
//!   deadline has passed may be left out); `Transmit` is a request on the client port of the target; `ApplyStage` must be one transaction over shards; `DropSlice`,
//!   `ApplyStage` go through the log and to replicas as other writes do, and `WATCH`es of those keys break.
//! * **Target.** `MOVE-SCOPE-INGEST <prefix> <frame>`: without scopes refuse ([`moving::TargetRefusal::NoScopes`]); else [`Ownership::handle_ingest`], with
//!   a new ticket, and what it asks for. Staging checks each item: its key is in the scope, its payload is a value, a key that is here has the same type, it
//!   fits into memory.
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
mod table;

pub use answer::{Answer, Posture, Split, View};
pub use config::{Config, Duties, Handback, Mutation, Timing};
pub use effect::{Effect, MoveReport, Report, Ticket};
pub use ownership::{
    Ingest, MAX_QUEUED_EFFECTS, Memory, MoveRefusal, MoveStatus, Ownership, TakeoverRefusal,
};
pub use table::{Scope, ScopeFault, ScopeIndex, ScopeTable, ScopeWarning, Touched, UNSCOPED};
