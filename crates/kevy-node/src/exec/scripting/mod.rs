//! Runs scripts and functions.
//!
//! A script runs in one go on the stores of its keys if it is confined to them, and otherwise on all stores (decision record 0012).
//!
//! * `rows` are the commands, `run` runs what they name, `call` is what a script asks of its shard;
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
