//! Scripts and functions in Lua (<https://redis.io/docs/latest/develop/programmability/>).
//!
//! A script runs in one go under the permit, and latches each store when it first needs it (decision record 0012).
//! Each shard has a Lua of its own (`kevy-lua`); it is made when the first script comes.
//!
//! * `rows` are the commands, `run` runs what they name, `call` is what a script asks of its shard;
//! * `cache` knows scripts by their digests, `library_changes` logs the libraries;
//! * `busy` answers other clients while a script is slow.

#![allow(
    clippy::needless_pass_by_value,
    clippy::unnecessary_wraps,
    reason = "rows of commands have one signature"
)]

mod busy;
mod cache;
mod call;
mod function_vm;
mod library_changes;
mod payload;
mod rows;
mod run;
mod signals;

mod subcommands;

pub(crate) use rows::COMMANDS as ENGINE_COMMANDS;
pub use signals::{ScriptSignals, SlowScript};
pub(crate) use subcommands::{COMMANDS as NODE_COMMANDS, busy_error};

use crate::shard::Shard;
use busy::Attendant;
use bytes::Bytes;
use cache::ScriptCache;
use kevy_lua::{Libraries, Vm};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;

/// What a shard keeps for scripts.
#[derive(Debug, Default)]
pub(crate) struct Scripting {
    /// Lua; none before the first script, and while one runs.
    vm: Option<Box<Vm>>,
    libraries: Libraries,
    /// The change of the shared libraries that `libraries` has.
    libraries_version: u64,
    /// How often the cache had been flushed when `vm` last ran a script.
    flushes: u64,
    is_running: bool,
    /// Clients are being seen to beside a slow script.
    is_attending: bool,
    /// The script at work is slow.
    is_busy: bool,
    attendant: Attendant,
}

/// What `INFO` tells of a shard's scripts.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScriptingReport {
    /// Memory of Lua, in bytes.
    pub lua_bytes: usize,
    /// Scripts in the cache.
    pub scripts: usize,
    /// Their memory, in bytes, by estimate.
    pub script_bytes: usize,
    /// Functions.
    pub functions: usize,
    /// Libraries.
    pub libraries: usize,
    /// Their memory, in bytes, by estimate.
    pub function_bytes: usize,
}

/// What all shards know of scripts.
#[derive(Debug, Default)]
pub(crate) struct SharedScripts {
    cache: RwLock<ScriptCache>,
    functions: Mutex<function_vm::FunctionVm>,
    /// How often a client has changed the libraries, and their texts by name after the last change.
    libraries: Mutex<(u64, BTreeMap<String, Bytes>)>,
}

impl Scripting {
    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Whether the shard is in the middle of something else, and only answers clients because a script is slow.
    #[inline]
    pub(crate) fn is_attending(&self) -> bool {
        self.is_attending
    }
}

impl Shard {
    /// How much there is.
    pub(crate) fn scripting_report(&self) -> ScriptingReport {
        let Scripting { vm, libraries, .. } = &self.scripting;
        let cache = self.shared.scripts.cache.read();
        ScriptingReport {
            lua_bytes: vm.as_ref().map_or(0, |vm| vm.used_bytes()),
            scripts: cache.len(),
            script_bytes: cache.len_bytes(),
            functions: libraries.functions(),
            libraries: libraries.len(),
            function_bytes: libraries.len_bytes(),
        }
    }
}
