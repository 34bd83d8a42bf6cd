//! Changes to function libraries (`FUNCTION LOAD`, `DELETE`, `FLUSH`, `RESTORE`). They are logged in every store, and
//! the other shards load them on next use.

use super::Scripts;
use super::payload;
use bytes::BytesMut;
use kevy_lua::Libraries;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// How many recent library changes are remembered. A shard that has missed more compares all libraries.
const RECENT_CHANGES: usize = 256;

impl Scripts {
    /// Runs the `FUNCTION` subcommand `name`, publishes the change to the other shards, and appends its effects to
    /// `logged`. With `may_repeat`, a change that was already made is not an error, since clients send it to every
    /// shard port or member. `at` is the time of the change, if it is to be sent to other members.
    pub(crate) fn change_libraries(
        &mut self,
        (name, may_repeat, at): (&str, bool, Option<u64>),
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<(), ErrorReply> {
        self.sync_libraries();
        let mut reply = Encoder::new(out, version);
        // A reloaded library counts as changed even if its source is the same, so that its variables are reset.
        let changed = match name {
            "load" => {
                let library = self.load_library(args, may_repeat, logged)?;
                reply.bulk(library.as_bytes());
                vec![library]
            }
            "delete" => {
                let library = String::from_utf8_lossy(args.at(2)).into_owned();
                // Deleting an unknown library may be valid: the library may still be on its way here from another member.
                if !may_repeat || self.libraries.get(&library).is_some() {
                    self.delete_library(args, logged)?;
                }
                reply.ok();
                vec![library]
            }
            _ => {
                let before = self.libraries.clone();
                match name {
                    "flush" => self.flush_libraries(args, logged)?,
                    _ => self.restore_libraries(args, may_repeat, logged)?,
                }
                reply.ok();
                differing_names(&before, &self.libraries)
            }
        };
        self.publish_libraries(changed, at);
        Ok(())
    }

    fn publish_libraries(&mut self, changed: Vec<String>, at: Option<u64>) {
        self.shared.functions.lock().forget(&changed);
        self.libraries_version += 1;
        let mut shared = self.shared.libraries.lock();
        shared.version = self.libraries_version;
        self.shared
            .libraries_version
            .store(shared.version, Ordering::Release);
        if let ([name], true) = (
            &changed[..],
            std::mem::replace(&mut self.mirrors_libraries, true),
        ) {
            match self.libraries.get(name) {
                Some(library) => shared.texts.insert(name.clone(), library.code.clone()),
                None => shared.texts.remove(name),
            };
            shared.recent.truncate(RECENT_CHANGES - 1);
            shared.recent.push_front(name.clone());
        } else {
            let all = self.libraries.iter();
            shared.texts = all
                .map(|(name, library)| (name.to_owned(), library.code.clone()))
                .collect();
            shared.recent.clear();
        }
        if let Some(at) = at {
            changed
                .into_iter()
                .for_each(|name| shared.note_change(&name, at));
        }
    }

    /// Applies the library changes that were made on other shards.
    pub(crate) fn sync_libraries(&mut self) {
        if self.shared.libraries_version.load(Ordering::Acquire) == self.libraries_version {
            return;
        }
        let shared = self.shared.libraries.lock();
        if shared.version == self.libraries_version || self.is_running {
            return;
        }
        let behind = (shared.version - self.libraries_version) as usize;
        // Compare only the recently changed libraries if that list reaches back far enough, and otherwise all.
        let names: BTreeSet<&str> = if self.mirrors_libraries && behind <= shared.recent.len() {
            shared.recent.range(..behind).map(String::as_str).collect()
        } else {
            let own = self.libraries.iter().map(|(name, _)| name);
            own.chain(shared.texts.keys().map(String::as_str)).collect()
        };
        let is_outdated = |name: &&str| {
            shared.texts.get(*name) != self.libraries.get(name).map(|library| &library.code)
        };
        let outdated = names.into_iter().filter(is_outdated);
        let outdated: Vec<_> = outdated
            .map(|name| (name.to_owned(), shared.texts.get(name).cloned()))
            .collect();
        self.libraries_version = shared.version;
        drop(shared);
        // Remove all outdated libraries before loading any, since a function name may have moved between them.
        for (name, _) in &outdated {
            self.libraries.remove(name);
        }
        let mut is_whole = true;
        for (name, text) in outdated {
            if text.is_some_and(|text| !self.replay_on_libraries(loading_effect(&text).args())) {
                tracing::error!(shard = self.shard.0, "the library {name} cannot be loaded");
                is_whole = false;
            }
        }
        self.mirrors_libraries = is_whole;
    }

    /// The commands that rebuild all libraries, for a snapshot. The caller must hold the store's latch, so that they match its log.
    pub(crate) fn library_effects(&mut self) -> Vec<RequestBuffer> {
        self.sync_libraries();
        let libraries = self.libraries.iter();
        libraries
            .map(|(_, library)| loading_effect(&library.code))
            .collect()
    }

    fn has_library(&self, name: &str, code: &[u8]) -> bool {
        self.libraries
            .get(name)
            .is_some_and(|library| library.code[..] == *code)
    }

    /// Runs `FUNCTION LOAD`, and returns the library's name.
    fn load_library(
        &mut self,
        args: Args<'_>,
        may_repeat: bool,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<String, ErrorReply> {
        let mut replace = false;
        for option in args.skip(2).first(args.len().saturating_sub(3)).iter() {
            if !option.eq_ignore_ascii_case(b"replace") {
                return Err(ErrorReply::quoting(
                    "ERR Unknown option given: ",
                    option,
                    "",
                ));
            }
            replace = true;
        }
        let code = args.at(args.len() - 1);
        let mut vm = self.take_vm()?;
        let loaded = vm.load_library(code);
        self.vm = Some(vm);
        let (name, library) = loaded?;
        let is_repeated = may_repeat && self.has_library(&name, code);
        self.libraries.add(&name, library, replace || is_repeated)?;

        logged.push(loading_effect(code));
        Ok(name)
    }

    fn delete_library(
        &mut self,
        args: Args<'_>,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<(), ErrorReply> {
        let name = String::from_utf8_lossy(args.at(2));
        if !self.libraries.remove(&name) {
            return Err(ErrorReply::text("ERR Library not found"));
        }
        logged.push(RequestBuffer::from_slices([
            &b"FUNCTION"[..],
            b"DELETE",
            args.at(2),
        ]));
        Ok(())
    }

    fn flush_libraries(
        &mut self,
        args: Args<'_>,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<(), ErrorReply> {
        if args.len() > 3 {
            return Err(ErrorReply::text(
                "ERR unknown subcommand or wrong number of arguments for 'flush'. Try FUNCTION HELP.",
            ));
        }
        if let Some(mode) = args.get(2)
            && !mode.eq_ignore_ascii_case(b"sync")
            && !mode.eq_ignore_ascii_case(b"async")
        {
            return Err(ErrorReply::text(
                "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
            ));
        }
        self.libraries.clear();
        logged.push(RequestBuffer::from_slices([&b"FUNCTION"[..], b"FLUSH"]));
        Ok(())
    }

    fn restore_libraries(
        &mut self,
        args: Args<'_>,
        may_repeat: bool,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<(), ErrorReply> {
        if args.len() > 4 {
            return Err(ErrorReply::text(
                "ERR unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.",
            ));
        }
        let policy = args.get(3).unwrap_or(b"append").to_ascii_lowercase();
        let (flush, replace) = match &policy[..] {
            b"flush" => (true, false),
            b"append" => (false, false),
            b"replace" => (false, true),
            _ => {
                return Err(ErrorReply::text(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                ));
            }
        };
        let codes = payload::decode(args.at(2))?;
        let before = self.libraries.clone();
        if flush {
            self.libraries.clear();
        }
        let mut vm = self.take_vm()?;
        let mut restored = Ok(());
        for code in &codes {
            restored = vm.load_library(code).and_then(|(name, library)| {
                let is_repeated = may_repeat && self.has_library(&name, code);
                self.libraries.add(&name, library, replace || is_repeated)
            });
            if restored.is_err() {
                break;
            }
        }
        self.vm = Some(vm);
        if let Err(error) = restored {
            self.libraries = before;
            // Unlike for `FUNCTION LOAD`, Redis does not quote the library's name in this error.
            let text = error.to_string().replace("Library '", "Library ");
            let text = text.replace("' already exists", " already exists");
            return Err(ErrorReply::Other(text.into()));
        }
        if flush {
            logged.push(RequestBuffer::from_slices([&b"FUNCTION"[..], b"FLUSH"]));
        }
        for code in &codes {
            logged.push(loading_effect(code));
        }
        Ok(())
    }

    /// Replaces all of a replica's libraries with its primary's, which `effects` load.
    pub(crate) fn replace_libraries(&mut self, effects: &[RequestBuffer]) {
        self.sync_libraries();
        let names = self
            .libraries
            .iter()
            .map(|(name, _)| name.to_owned())
            .collect();
        self.libraries.clear();
        self.publish_libraries(names, None);
        for effect in effects {
            if !self.replay_libraries(effect.args()) {
                tracing::error!(
                    shard = self.shard.0,
                    "a library of functions of the primary cannot be loaded"
                );
            }
        }
    }

    /// Replays a logged change of the libraries. Returns whether the request was such a change and succeeded.
    pub(crate) fn replay_libraries(&mut self, effect: Args<'_>) -> bool {
        self.sync_libraries();
        let before = self.libraries.clone();
        let is_replayed = self.replay_on_libraries(effect);
        self.publish_libraries(differing_names(&before, &self.libraries), None);
        is_replayed
    }

    fn replay_on_libraries(&mut self, effect: Args<'_>) -> bool {
        match effect.get(1) {
            Some(b"LOAD") => {
                let vm = self.take_vm();
                let Ok(mut vm) = vm else {
                    return false;
                };
                let loaded = vm.load_library(effect.at(3));
                self.vm = Some(vm);
                loaded.is_ok_and(|(name, library)| self.libraries.add(&name, library, true).is_ok())
            }
            Some(b"DELETE") => {
                self.libraries
                    .remove(&String::from_utf8_lossy(effect.at(2)));
                true
            }
            Some(b"FLUSH") => {
                self.libraries.clear();
                true
            }
            Some(_) | None => false,
        }
    }
}

fn differing_names(before: &Libraries, after: &Libraries) -> Vec<String> {
    // Comparing pointers makes a reloaded library count as changed, even with the same source.
    let text_of = |all: &Libraries, name: &str| all.get(name).map(|library| library.code.as_ptr());
    let names: BTreeSet<_> = before
        .iter()
        .chain(after.iter())
        .map(|(name, _)| name)
        .collect();
    let differing = names
        .into_iter()
        .filter(|name| text_of(before, name) != text_of(after, name));
    differing.map(String::from).collect()
}

fn loading_effect(code: &[u8]) -> RequestBuffer {
    RequestBuffer::from_slices([&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])
}
