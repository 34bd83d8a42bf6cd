//! Changes of the libraries of functions (`FUNCTION LOAD`, `DELETE`, `FLUSH`, `RESTORE`): logged in every
//! store. The other shards load them when they next need them.

use super::Scripts;
use super::payload;
use bytes::BytesMut;
use kevy_lua::Libraries;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};
use std::collections::BTreeSet;

impl Scripts {
    /// Carries out the subcommand `name`, and lets the other shards know. Appends what has to be logged in every store.
    /// `may_repeat`: the client sends it to every shard's port or to every member, so it is no error if it has been done already.
    /// `at`: the time of the change, if other members are to learn of it.
    pub(crate) fn change_libraries(
        &mut self,
        (name, may_repeat, at): (&str, bool, Option<u64>),
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<(), ErrorReply> {
        self.sync_libraries();
        let before = self.libraries.clone();
        let mut reply = Encoder::new(out, version);
        match name {
            "load" => reply.bulk(self.load_library(args, may_repeat, logged)?.as_bytes()),
            "delete"
                if may_repeat
                    && self
                        .libraries
                        .get(&String::from_utf8_lossy(args.at(2)))
                        .is_none() =>
            {
                reply.ok();
            }
            "delete" => self.delete_library(args, logged).map(|()| reply.ok())?,
            "flush" => self.flush_libraries(args, logged).map(|()| reply.ok())?,
            _ => self
                .restore_libraries(args, may_repeat, logged)
                .map(|()| reply.ok())?,
        }
        // A library that was loaded again begins anew, even if its text is the same.
        let text_of = |libraries: &Libraries, name: &str| {
            libraries.get(name).map(|library| library.code.as_ptr())
        };
        self.shared
            .functions
            .lock()
            .retain(|name| text_of(&before, name) == text_of(&self.libraries, name));
        let libraries = self.libraries.iter();
        let texts = libraries.map(|(name, library)| (name.to_owned(), library.code.clone()));
        self.libraries_version += 1;
        let mut shared = self.shared.libraries.lock();
        (shared.version, shared.texts) = (self.libraries_version, texts.collect());
        if let Some(at) = at {
            let names = before.iter().chain(self.libraries.iter());
            let mut changed: BTreeSet<_> = names.map(|(name, _)| name).collect();
            changed.retain(|name| text_of(&before, name) != text_of(&self.libraries, name));
            // It may be on its way from another member.
            let deleted = (name == "delete").then(|| String::from_utf8_lossy(args.at(2)));
            changed.extend(deleted.as_deref());
            for name in changed {
                shared.note_change(name, at);
            }
        }
        Ok(())
    }

    /// Loads what clients of other shards have changed.
    pub(crate) fn sync_libraries(&mut self) {
        let shared = self.shared.libraries.lock();
        if shared.version == self.libraries_version || self.is_running {
            return;
        }
        let (version, mut texts) = (shared.version, shared.texts.clone());
        drop(shared);
        self.libraries_version = version;
        let mut outdated = Vec::new();
        for (name, library) in self.libraries.iter() {
            if texts.get(name) == Some(&library.code) {
                texts.remove(name);
            } else {
                outdated.push(name.to_owned());
            }
        }
        for name in outdated {
            self.libraries.remove(&name);
        }
        for (name, text) in texts {
            if !self.replay_libraries(loading_effect(&text).args()) {
                tracing::error!(shard = self.shard.0, "the library {name} cannot be loaded");
            }
        }
    }

    /// What rebuilds all libraries, for a snapshot. The store's latch is held, so they match its log.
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

    /// Returns the library's name.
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
            // Here Redis does not quote the name.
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

    /// These libraries take the place of those that there are: a replica's are its primary's.
    pub(crate) fn replace_libraries(&mut self, effects: &[RequestBuffer]) {
        self.sync_libraries();
        self.libraries.clear();
        for effect in effects {
            if !self.replay_libraries(effect.args()) {
                tracing::error!(
                    shard = self.shard.0,
                    "a library of functions of the primary cannot be loaded"
                );
            }
        }
    }

    /// Carries out a change of the libraries that the log tells of; whether it is one and could be.
    pub(crate) fn replay_libraries(&mut self, effect: Args<'_>) -> bool {
        self.sync_libraries();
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

fn loading_effect(code: &[u8]) -> RequestBuffer {
    RequestBuffer::from_slices([&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])
}
