//! Redis's Lua environment (<https://redis.io/docs/latest/develop/programmability/lua-api/>), without a server.
//!
//! A [`Vm`] compiles and runs scripts and functions. What they ask of the server goes to a [`Host`], as requests and replies in
//! RESP. No type of the Lua binding is part of this interface.

#![forbid(unsafe_code)]
#![allow(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants,
    reason = "mlua's values and errors may become more: whatever is not named is handled as one kind"
)]
#![allow(
    clippy::needless_pass_by_value,
    clippy::unnecessary_wraps,
    reason = "functions that Lua calls have one signature"
)]

mod call;
mod conversion;
mod fault;
mod flags;
mod functions;
mod libraries;
mod limit;
mod raised;
mod run;
mod sandbox;
mod walk;

pub use call::Host;
pub use flags::ScriptFlags;
pub use functions::{Libraries, Library, Registered};
pub use libraries::sha1_digits;
pub use run::{Code, Ending, Outcome};
pub use sandbox::Vm;
