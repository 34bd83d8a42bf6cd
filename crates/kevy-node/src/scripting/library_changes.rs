//! Changes of the libraries of functions (`FUNCTION LOAD`, `DELETE`, `FLUSH`, `RESTORE`): logged in every
//! store. The other shards load them when they next need them.

use super::payload;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_lua::Libraries;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};

impl Shard {
    /// Carries out the subcommand `name`, and lets the other shards know.
    pub(super) fn change_libraries(
        &mut self,
        name: &str,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        self.sync_libraries();
        let before = self.scripting.libraries.clone();
        match name {
            "load" => self.load_library(args, version, out),
            "delete" => self.delete_library(args, version, out),
            "flush" => self.flush_libraries(args, version, out),
            _ => self.restore_libraries(args, version, out),
        }?;
        // A library that was loaded again begins anew, even if its text is the same.
        let text_of = |libraries: &Libraries, name: &str| {
            libraries.get(name).map(|library| library.code.as_ptr())
        };
        self.shared
            .scripts
            .functions
            .lock()
            .retain(|name| text_of(&before, name) == text_of(&self.scripting.libraries, name));
        let libraries = self.scripting.libraries.iter();
        let texts = libraries.map(|(name, library)| (name.to_owned(), library.code.clone()));
        self.scripting.libraries_version += 1;
        *self.shared.scripts.libraries.lock() = (self.scripting.libraries_version, texts.collect());
        Ok(())
    }

    /// Loads what clients of other shards have changed.
    pub(crate) fn sync_libraries(&mut self) {
        let shared = self.shared.scripts.libraries.lock();
        if shared.0 == self.scripting.libraries_version || self.scripting.is_running {
            return;
        }
        let (version, mut texts) = shared.clone();
        drop(shared);
        self.scripting.libraries_version = version;
        let mut outdated = Vec::new();
        for (name, library) in self.scripting.libraries.iter() {
            if texts.get(name) == Some(&library.code) {
                texts.remove(name);
            } else {
                outdated.push(name.to_owned());
            }
        }
        for name in outdated {
            self.scripting.libraries.remove(&name);
        }
        for (name, text) in texts {
            if !self.replay_libraries(loading_effect(&text).args()) {
                tracing::error!(shard = self.id.0, "the library {name} cannot be loaded");
            }
        }
    }

    /// What rebuilds all libraries, for a snapshot. The store's latch is held, so they match its log.
    pub(crate) fn library_effects(&mut self) -> Vec<RequestBuffer> {
        self.sync_libraries();
        let libraries = self.scripting.libraries.iter();
        libraries
            .map(|(_, library)| loading_effect(&library.code))
            .collect()
    }

    fn load_library(
        &mut self,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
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
        let name = self.add_library(args.at(args.len() - 1), replace)?;
        Encoder::new(out, version).bulk(name.as_bytes());
        Ok(())
    }

    /// Loads a library and logs it; its name.
    fn add_library(&mut self, code: &[u8], replace: bool) -> Result<String, ErrorReply> {
        let vm = self.take_vm()?;
        let loaded = vm.load_library(code);
        self.scripting.vm = Some(vm);
        let (name, library) = loaded?;
        self.scripting.libraries.add(&name, library, replace)?;

        self.log_libraries(&[b"FUNCTION", b"LOAD", b"REPLACE", code]);
        Ok(name)
    }

    /// Logs a change of the libraries, which concerns no key.
    fn log_libraries(&mut self, effect: &[&[u8]]) {
        if self.durability.is_none() {
            return;
        }
        let effect = RequestBuffer::from_slices(effect.iter().copied());
        for id in (0..self.shards()).map(ShardId) {
            self.latches.get(id).log.stage(effect.args());
        }
    }

    fn delete_library(
        &mut self,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let name = String::from_utf8_lossy(args.at(2));
        if !self.scripting.libraries.remove(&name) {
            return Err(ErrorReply::text("ERR Library not found"));
        }
        self.log_libraries(&[b"FUNCTION", b"DELETE", args.at(2)]);
        Encoder::new(out, version).ok();
        Ok(())
    }

    fn flush_libraries(
        &mut self,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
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
        self.scripting.libraries.clear();
        self.log_libraries(&[b"FUNCTION", b"FLUSH"]);
        Encoder::new(out, version).ok();
        Ok(())
    }

    fn restore_libraries(
        &mut self,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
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
        let before = self.scripting.libraries.clone();
        if flush {
            self.scripting.libraries.clear();
        }
        let vm = self.take_vm()?;
        let mut restored = Ok(());
        for code in &codes {
            restored = vm
                .load_library(code)
                .and_then(|(name, library)| self.scripting.libraries.add(&name, library, replace));
            if restored.is_err() {
                break;
            }
        }
        self.scripting.vm = Some(vm);
        if let Err(error) = restored {
            self.scripting.libraries = before;
            // Here Redis does not quote the name.
            let text = error.to_string().replace("Library '", "Library ");
            let text = text.replace("' already exists", " already exists");
            return Err(ErrorReply::Other(text.into()));
        }
        if flush {
            self.log_libraries(&[b"FUNCTION", b"FLUSH"]);
        }
        for code in &codes {
            self.log_libraries(&[b"FUNCTION", b"LOAD", b"REPLACE", code]);
        }
        Encoder::new(out, version).ok();
        Ok(())
    }

    /// These libraries take the place of those that there are: a replica's are its primary's.
    pub(crate) fn replace_libraries(&mut self, effects: &[RequestBuffer]) {
        self.sync_libraries();
        self.scripting.libraries.clear();
        for effect in effects {
            if !self.replay_libraries(effect.args()) {
                tracing::error!(
                    shard = self.id.0,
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
                let Ok(vm) = vm else {
                    return false;
                };
                let loaded = vm.load_library(effect.at(3));
                self.scripting.vm = Some(vm);
                loaded.is_ok_and(|(name, library)| {
                    self.scripting.libraries.add(&name, library, true).is_ok()
                })
            }
            Some(b"DELETE") => {
                self.scripting
                    .libraries
                    .remove(&String::from_utf8_lossy(effect.at(2)));
                true
            }
            Some(b"FLUSH") => {
                self.scripting.libraries.clear();
                true
            }
            Some(_) | None => false,
        }
    }
}

fn loading_effect(code: &[u8]) -> RequestBuffer {
    RequestBuffer::from_slices([&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])
}
