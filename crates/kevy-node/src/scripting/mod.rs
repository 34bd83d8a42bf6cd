//! The scripts and functions that clients have loaded (<https://redis.io/docs/latest/develop/programmability/>).
//!
//! Each shard has its own Lua state (`kevy-lua`), created for its first script. The script cache and the sources of the
//! libraries are shared by all shards.

mod cache;
mod confinement;
mod function_vm;
mod libraries;
mod library_set;
mod lookup;
mod payload;
mod sharing;
mod side_vm;

pub use crate::base::ScriptSignals;
pub(crate) use cache::digest_of;
pub(crate) use confinement::Confinement;
pub use library_set::LibrarySet;
pub(crate) use lookup::{NO_SCRIPT, check_keys, split_arguments};
pub(crate) use side_vm::{SideVm, Source, names_rename};

use crate::base::ShardConfig;
use bytes::Bytes;
use cache::{Digest, RecentDigests, ScriptCache};
use confinement::Analysis;
use crossbeam_utils::CachePadded;
use foldhash::fast::FixedState;
use function_vm::FunctionVm;
use hashbrown::HashMap;
use kevy_lua::{Libraries, Vm};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// One shard's scripting state.
#[derive(Debug)]
pub(crate) struct Scripts {
    shard: ShardId,
    clock: Option<fn() -> Instant>,
    seed: u64,
    shared: Arc<SharedScripts>,
    /// The Lua state. `None` before the first script, and while a script runs.
    vm: Option<Box<Vm>>,
    recent: RecentDigests,
    /// This shard's copy of the cached scripts' analyses, as of `known_version`. Locking the shared cache for each call
    /// would cause cache-line contention.
    known: HashMap<Digest, Analysis, FixedState>,
    known_version: u64,
    /// The script that was looked up last, cached because one call looks it up several times.
    last_known: Option<(Digest, Analysis)>,
    libraries: Libraries,
    confined: function_vm::Confined,
    /// The version of the shared libraries that `libraries` reflects.
    libraries_version: u64,
    /// Whether `libraries` equals the shared libraries at `libraries_version`. It does not after a change from the log or the primary,
    /// which is applied to only one shard's copy.
    mirrors_libraries: bool,
    /// The number of `SCRIPT FLUSH` calls that this shard has seen. When the shared count differs,
    /// `vm` must drop its compiled scripts.
    flushes: u64,
    is_running: bool,
}

/// One shard's scripting statistics, for `INFO`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScriptingReport {
    /// Memory of Lua, in bytes.
    pub lua_bytes: usize,
    /// Scripts in the cache.
    pub scripts: usize,
    /// The estimated memory of the cached scripts, in bytes.
    pub script_bytes: usize,
    /// Functions.
    pub functions: usize,
    /// Libraries.
    pub libraries: usize,
    /// The estimated memory of the libraries, in bytes.
    pub function_bytes: usize,
}

/// The scripting state that all shards share.
#[derive(Debug, Default)]
pub(crate) struct SharedScripts {
    cache: RwLock<ScriptCache>,
    /// The version of `cache`, readable without its lock.
    version: CachePadded<AtomicU64>,
    functions: Arc<Mutex<FunctionVm>>,
    libraries: Mutex<SharedLibraries>,
    /// The version of `libraries`, readable without its lock.
    libraries_version: CachePadded<AtomicU64>,
}

#[derive(Debug, Default)]
struct SharedLibraries {
    /// How often the libraries were changed.
    version: u64,
    /// The source of each library, by name.
    texts: BTreeMap<String, Bytes>,
    /// The name of the library that each recent version changed, newest first.
    recent: VecDeque<String>,
    /// With scopes: when each library was last loaded or deleted on any member, in Unix microseconds.
    changed_at: kevy_member::group::ChangeTimes,
    /// `changed_at` includes the times from before the last restart.
    has_stored_times: bool,
}

impl Scripts {
    pub(crate) fn new(config: &ShardConfig) -> Self {
        Self::with(config.id, config.process.fine_clock, config.seed)
    }

    fn with(shard: ShardId, clock: Option<fn() -> Instant>, seed: u64) -> Self {
        Self {
            shard,
            clock,
            seed,
            shared: Arc::default(),
            vm: None,
            recent: RecentDigests::default(),
            known: HashMap::default(),
            known_version: 0,
            last_known: None,
            libraries: Libraries::default(),
            confined: function_vm::Confined::default(),
            libraries_version: 0,
            mirrors_libraries: false,
            flushes: 0,
            is_running: false,
        }
    }

    pub(crate) fn join(&mut self, shared: Arc<SharedScripts>) {
        self.shared = shared;
    }

    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    pub(crate) fn set_running(&mut self, is_running: bool) {
        self.is_running = is_running;
    }

    pub(crate) fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// The payload of `FUNCTION DUMP`.
    pub(crate) fn dump_libraries(&self) -> Vec<u8> {
        payload::encode(self.libraries.iter().map(|(_, library)| &library.code[..]))
    }

    /// Takes the shard's Lua state out for a run, creating it on first use.
    pub(crate) fn take_vm(&mut self) -> Result<Box<Vm>, ErrorReply> {
        self.vm.take().map_or_else(|| self.new_vm(), Ok)
    }

    fn new_vm(&self) -> Result<Box<Vm>, ErrorReply> {
        let vm = Vm::new(self.clock, self.seed);
        let vm = vm.map_err(|error| {
            tracing::error!("Starting Lua failed: {error}");
            ErrorReply::text("ERR scripts cannot be run: Lua did not start")
        })?;
        Ok(Box::new(vm))
    }

    pub(crate) fn put_vm(&mut self, vm: Box<Vm>) {
        self.vm = Some(vm);
    }

    /// The counts and sizes of scripts and functions, for `INFO`.
    pub(crate) fn scripting_report(&self) -> ScriptingReport {
        let Self { vm, libraries, .. } = self;
        let cache = self.shared.cache.read();
        ScriptingReport {
            lua_bytes: vm.as_ref().map_or(0, |vm| vm.used_bytes()),
            scripts: cache.len(),
            script_bytes: cache.len_bytes(),
            functions: libraries.functions(),
            libraries: libraries.len(),
            function_bytes: libraries.len_bytes(),
        }
    }

    /// How many scripts the cache of the process has dropped for lack of room.
    pub(crate) fn evicted_scripts(&self) -> u64 {
        self.shared.cache.read().evictions()
    }

    /// `CONFIG RESETSTAT`.
    pub(crate) fn reset_stats(&self) {
        self.shared.cache.write().reset_evictions();
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(!self.is_running, "a script runs within one turn");
        assert!(self.libraries_version <= self.shared.libraries.lock().version);
        assert!(self.flushes <= self.shared.cache.read().flushes());
    }
}
