//! The Lua states of functions. All shards share one, so that a library's variables are the same for every client. A
//! *confined* library uses only declared keys and has no variables, so each shard runs it in a state of its own.

use super::Scripts;
use super::confinement::{Analysis, Confinement};
use super::lookup::check_keys;
use kevy_lua::{Library, Vm};
use kevy_proto::resp::{Args, ErrorReply};
use parking_lot::{ArcMutexGuard, Mutex, RawMutex};
use std::collections::BTreeMap;
use std::sync::Arc;

const NOT_FOUND: ErrorReply = ErrorReply::text("ERR Function not found");

/// A Lua state with libraries.
#[derive(Debug, Default)]
pub(crate) struct FunctionVm {
    vm: Option<Box<Vm>>,
    /// The libraries that have been called, by name.
    loaded: BTreeMap<String, Library>,
}

impl FunctionVm {
    /// Returns the function that `FCALL` or `FCALL_RO` names, and the Lua state to run it in.
    pub(crate) fn find(
        &mut self,
        scripts: &mut Scripts,
        args: Args<'_>,
    ) -> Result<(&mut Vm, kevy_lua::Code), ErrorReply> {
        scripts.sync_libraries();
        let libraries = &scripts.libraries;
        let (name, library) = libraries.library_of(args.at(1)).ok_or(NOT_FOUND)?;
        check_keys(args, ErrorReply::text("ERR Bad number of keys provided"))?;
        let Self { vm, loaded } = self;
        let vm = match vm {
            Some(vm) => vm,
            None => vm.insert(scripts.new_vm()?),
        };
        if loaded
            .get(name)
            .is_none_or(|known| known.code != library.code)
        {
            // Drop deleted libraries here, because on a replica nothing else does.
            if loaded.len() > libraries.len() {
                loaded.retain(|name, _| libraries.get(name).is_some());
            }
            loaded.insert(name.to_owned(), vm.load_library(&library.code)?.1);
        }
        let function = loaded[name].function(args.at(1)).ok_or(NOT_FOUND)?;
        let code = vm.function(function).ok_or(NOT_FOUND)?;
        Ok((vm, code))
    }

    /// Unloads the named libraries, which resets their variables.
    pub(super) fn forget(&mut self, names: &[String]) {
        names.iter().for_each(|name| _ = self.loaded.remove(name));
    }
}

/// One shard's state for running confined functions, which use only their declared keys and no library variables.
#[derive(Debug, Default)]
pub(super) struct Confined {
    vm: Arc<Mutex<FunctionVm>>,
    /// The version of the libraries for which the analyses hold.
    version: u64,
    by_library: BTreeMap<String, Analysis>,
    /// The function that was looked up last, cached because one call looks it up several times.
    last: Option<(Vec<u8>, Analysis)>,
}

impl Scripts {
    /// Locks the Lua state for a function: this shard's own if the function is confined to its declared keys,
    /// and otherwise the shared one. For the shared state, the caller must hold the global lock.
    pub(crate) fn lock_functions(&mut self, name: &[u8]) -> ArcMutexGuard<RawMutex, FunctionVm> {
        match self.analysis_of_function(name).confinement {
            Confinement::Keys | Confinement::KeysAndClock => self.confined.vm.lock_arc(),
            Confinement::None => self.shared.functions.lock_arc(),
        }
    }

    pub(super) fn analysis_of_function(&mut self, name: &[u8]) -> Analysis {
        self.sync_libraries();
        let Confined {
            version,
            by_library,
            last,
            ..
        } = &mut self.confined;
        if std::mem::replace(version, self.libraries_version) != self.libraries_version {
            (*by_library, *last) = Default::default();
        }
        if let Some((_, analysis)) = last.as_ref().filter(|(last, _)| last == name) {
            return *analysis;
        }
        let Some((library_name, library)) = self.libraries.library_of(name) else {
            return Analysis::UNKNOWN;
        };
        let analysis = by_library
            .entry(library_name.to_owned())
            .or_insert_with(|| Analysis::of_library(&library.code));
        last.insert((name.to_vec(), *analysis)).1
    }
}
