//! Lua states beside those of the shards, for dry runs and jobs. They do not change a library's variables, nor consume the random numbers
//! of the shards' own states.

use super::Scripts;
use super::cache::{Digest, digest_of};
use super::lookup::check_keys;
use bytes::Bytes;
use kevy_lua::{Code, Vm};
use kevy_proto::command::Kind;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Instant;
use std::collections::BTreeMap;

/// How many scripts and functions a state caches before it is reset.
const KNOWN_SOURCES: usize = 256;

/// All that any thread needs to compile the code of a request.
#[derive(Debug)]
pub(crate) struct Source {
    name: Name,
    text: Bytes,
    clock: Option<fn() -> Instant>,
    /// The seed of `math.random`, if the state has to be created.
    seed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Script(Digest),
    Function(Box<[u8]>),
}

impl Source {
    pub(crate) fn with_seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    #[cfg(test)]
    pub(crate) fn of_text(text: &str) -> Self {
        let (name, text) = (
            Name::Script([b'0'; size_of::<Digest>()]),
            Bytes::from(text.to_owned()),
        );
        Self {
            name,
            text,
            clock: None,
            seed: 0,
        }
    }
}

impl Scripts {
    /// The code that a request of `eval`, `evalsha` or `fcall` runs. Returns `None` if there is none, or if the request is invalid.
    pub(crate) fn source_of(&mut self, kind: Kind, args: Args<'_>) -> Option<Source> {
        check_keys(args, ErrorReply::NotInteger).ok()?;
        let (name, text) = if kind == Kind::Function {
            self.sync_libraries();
            let (_, library) = self.libraries.library_of(args.at(1))?;
            (Name::Function(args.at(1).into()), library.code.clone())
        } else {
            let digest = if kind == Kind::Eval {
                digest_of(self.learn_script(args.at(1)).ok()?.name().as_bytes())?
            } else {
                digest_of(args.at(1))?
            };
            (Name::Script(digest), self.script_source(&digest)?)
        };
        Some(Source {
            name,
            text,
            clock: self.clock,
            seed: self.seed,
        })
    }
}

/// A Lua state that is created for its first code, so most servers never need it.
#[derive(Debug, Default)]
pub(crate) struct SideVm {
    vm: Option<Box<Vm>>,
    /// The text of each script or function, with its compiled code if that was wanted.
    known: BTreeMap<Name, (Bytes, Option<Code>)>,
}

impl SideVm {
    /// Returns the compiled code, if `is_wanted` accepts its text. A caller must always pass the same test.
    pub(crate) fn find(
        &mut self,
        source: &Source,
        is_wanted: fn(&[u8]) -> bool,
    ) -> Option<(&mut Vm, Code)> {
        // Compile again only if the source has changed. Comparing addresses suffices: `known` keeps
        // the old source alive, so no other can have its address.
        let is_same = |(known, _): &(Bytes, _)| known.as_ptr() == source.text.as_ptr();
        if !self.known.get(&source.name).is_some_and(is_same) {
            if self.known.len() >= KNOWN_SOURCES {
                *self = Self::default();
            }
            let code = is_wanted(&source.text)
                .then(|| self.compile(source))
                .flatten();
            self.known
                .insert(source.name.clone(), (source.text.clone(), code));
        }
        Some((self.vm.as_mut()?, self.known[&source.name].1.clone()?))
    }

    fn compile(&mut self, source: &Source) -> Option<Code> {
        let vm = match &mut self.vm {
            Some(vm) => vm,
            vm => vm.insert(Box::new(Vm::new(source.clock, source.seed).ok()?)),
        };
        match &source.name {
            Name::Script(digest) => vm.script(digest, &source.text).ok(),
            Name::Function(name) => {
                let (_, library) = vm.load_library(&source.text).ok()?;
                vm.function(library.function(name)?)
            }
        }
    }
}

/// Whether the source has a quoted string that is the name of a renaming command.
pub(crate) fn names_rename(source: &[u8]) -> bool {
    let rows = kevy_engine::commands::families().flatten();
    rows.filter(|row| row.kind.renames()).any(|row| {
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
