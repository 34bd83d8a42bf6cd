//! Runs scripts and functions.
//!
//! A script runs atomically. It latches only the stores of its declared keys if it provably uses no others, and
//! otherwise all stores (decision record 0012).
//!
//! * `rows` declares the commands, `run` executes scripts, and `call` implements `redis.call`;
//! * `busy` answers other clients while a script is slow.

#![allow(
    clippy::needless_pass_by_value,
    clippy::unnecessary_wraps,
    reason = "rows of commands have one signature"
)]

pub(super) mod busy;
mod call;
mod dry_run;
mod rows;
mod run;
pub(super) mod subcommands;

pub(super) use rows::COMMANDS as ENGINE_COMMANDS;
pub(super) use subcommands::COMMANDS as NODE_COMMANDS;
pub(super) use subcommands::busy_error;
