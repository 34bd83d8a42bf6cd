//! Redis's Lua environment (<https://redis.io/docs/latest/develop/programmability/lua-api/>), without a server.
//!
//! **Offered to users:** only what earlier releases made public, which keeps working. To run scripts, send them to a server.
//! Items that this documentation hides are for kevy's own crates, and may change in any release.
//!
//! A [`Vm`] compiles and runs scripts and functions. What they ask of the server goes to a [`Host`], as requests and replies in
//! RESP. No type of the Lua binding is part of this interface.

#![deny(unsafe_code)]
#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "of Lua's values, whatever is not named is handled as one kind"
)]
#![allow(
    clippy::unnecessary_wraps,
    reason = "functions that Lua calls have one signature"
)]

mod call;
mod conversion;
mod fault;
mod ffi;
mod flags;
mod functions;
mod kept;
mod libraries;
mod limit;
mod outline;
mod raised;
mod run;
mod sandbox;
#[cfg(test)]
mod tests;
mod value;

pub use call::Host;
pub use flags::ScriptFlags;
pub use functions::{Libraries, Library, Registered};
pub use libraries::sha1_digits;
pub use outline::{CallSite, Outline, outline, outline_library};
pub use run::{Code, Ending, Outcome};
pub use sandbox::Vm;
