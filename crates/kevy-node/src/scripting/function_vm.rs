//! The one Lua in which all shards run functions, so that the variables of a library are the same for every client.

use super::Scripts;
use super::lookup::check_keys;
use kevy_lua::{Library, Vm};
use kevy_proto::resp::{Args, ErrorReply};
use std::collections::BTreeMap;

const NOT_FOUND: ErrorReply = ErrorReply::text("ERR Function not found");

/// Used only by the holder of the permit.
#[derive(Debug, Default)]
pub(crate) struct FunctionVm {
    vm: Option<Box<Vm>>,
    /// The libraries that have been called, by name.
    loaded: BTreeMap<String, Library>,
}

impl FunctionVm {
    /// The function that `FCALL` or `FCALL_RO` names, and the Lua to run it in.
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
            // On a replica nothing else removes what the primary has deleted.
            if loaded.len() > libraries.len() {
                loaded.retain(|name, _| libraries.get(name).is_some());
            }
            loaded.insert(name.to_owned(), vm.load_library(&library.code)?.1);
        }
        let function = loaded[name].function(args.at(1)).ok_or(NOT_FOUND)?;
        let code = vm.function(function).ok_or(NOT_FOUND)?;
        Ok((vm, code))
    }

    /// Forgets the variables of some libraries.
    pub(super) fn forget(&mut self, names: &[String]) {
        names.iter().for_each(|name| _ = self.loaded.remove(name));
    }
}
