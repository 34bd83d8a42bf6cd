//! A separate Lua state for dry runs, which must not change library variables or consume the random numbers of real runs.

use super::Scripts;
use super::cache::{Digest, digest_of};
use bytes::Bytes;
use kevy_lua::{Code, Vm};
use kevy_proto::command::Kind;
use kevy_proto::resp::Args;
use std::collections::BTreeMap;

/// How many scripts and functions the dry-run state caches before it is reset.
const KNOWN_SOURCES: usize = 256;

/// The Lua state for dry runs. It is created only for code that may rename a key, so most servers never need it.
#[derive(Debug, Default)]
pub(crate) struct DryRunVm {
    vm: Option<Box<Vm>>,
    /// The source of each script (by digest) or function (by name), with its compiled code if it may rename a key.
    known: BTreeMap<Box<[u8]>, (Bytes, Option<Code>)>,
}

impl DryRunVm {
    /// The code that a request of `eval`, `evalsha` or `fcall` runs, if it may rename a key.
    pub(crate) fn find(
        &mut self,
        scripts: &mut Scripts,
        kind: Kind,
        args: Args<'_>,
    ) -> Option<(&mut Vm, Code)> {
        let digest = if kind == Kind::Eval {
            digest_of(scripts.learn_script(args.at(1)).ok()?.name().as_bytes())
        } else if kind == Kind::EvalSha {
            Some(digest_of(args.at(1))?)
        } else {
            None
        };
        let (name, source) = if let Some(digest) = &digest {
            (&digest[..], scripts.script_source(digest)?)
        } else {
            scripts.sync_libraries();
            let (_, library) = scripts.libraries.library_of(args.at(1))?;
            (args.at(1), library.code.clone())
        };
        // Compile again only if the source has changed. Comparing addresses suffices: `known` keeps
        // the old source alive, so no other can have its address.
        let is_same = |(known, _): &(Bytes, _)| known.as_ptr() == source.as_ptr();
        if !self.known.get(name).is_some_and(is_same) {
            if self.known.len() >= KNOWN_SOURCES {
                *self = Self::default();
            }
            let code = self.compile(scripts, digest.as_ref(), name, &source);
            self.known.insert(name.into(), (source, code));
        }
        Some((self.vm.as_mut()?, self.known[name].1.clone()?))
    }

    fn compile(
        &mut self,
        scripts: &Scripts,
        digest: Option<&Digest>,
        name: &[u8],
        source: &[u8],
    ) -> Option<Code> {
        if !names_rename(source) {
            return None;
        }
        let vm = match &mut self.vm {
            Some(vm) => vm,
            vm => vm.insert(scripts.new_vm().ok()?),
        };
        if let Some(digest) = digest {
            return vm.script(digest, source).ok();
        }
        let (_, library) = vm.load_library(source).ok()?;
        vm.function(library.function(name)?)
    }
}

/// Whether the source has a quoted string that is the name of a renaming command.
fn names_rename(source: &[u8]) -> bool {
    let rows = kevy_engine::commands::families().flatten();
    rows.filter(|row| row.kind().renames()).any(|row| {
        let mut texts = source.split(|byte| matches!(byte, b'\'' | b'"'));
        texts.any(|text| text.eq_ignore_ascii_case(row.name.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_assumed_to_rename_keys_only_if_it_has_rename_or_move_as_a_quoted_string() {
        assert!(names_rename(b"rcall(\"RENAME\", KEYS[1], KEYS[2])"));
        assert!(names_rename(b"redis.call('move', KEYS[1], 1)"));
        assert!(!names_rename(
            b"-- move or rename it\nrcall('LMOVE', 'remove')"
        ));
    }
}
