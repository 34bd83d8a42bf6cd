//! Redis's Lua environment (<https://redis.io/docs/latest/develop/programmability/lua-api/>), without a server.
//!
//! **Internal to kevy:** any item may change in any release. To run scripts, send them to a server.
//!
//! A [`Vm`] compiles and runs scripts and functions. It passes their commands to a [`Host`], which returns
//! RESP replies. This interface exposes no type of the Lua binding.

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

/// The stack that a thread needs for the deepest recursion that a script is allowed. Frames are larger on Arm.
pub const SCRIPT_STACK_BYTES: usize = if cfg!(target_arch = "x86_64") {
    2 << 20
} else {
    3 << 20
};
