//! Finds the compiled code of a script, and what its flags allow.

use super::Scripts;
use super::cache::{Digest, digest_of};
use bytes::Bytes;
use kevy_engine::number::integer;
use kevy_lua::{Code, ScriptFlags};
use kevy_proto::resp::{Args, ErrorReply};

pub(crate) const NO_SCRIPT: ErrorReply =
    ErrorReply::text("NOSCRIPT No matching script. Please use EVAL.");

impl Scripts {
    pub(crate) fn knows_script(&self, digest: &Digest) -> bool {
        self.shared.cache.read().get(digest).is_some()
    }

    pub(crate) fn script_source(&self, digest: &Digest) -> Option<Bytes> {
        let cache = self.shared.cache.read();
        cache.get(digest).map(|script| script.source.clone())
    }

    /// `SCRIPT LOAD`, on the shard of the connection: the digest.
    pub(crate) fn load_script(&mut self, source: &[u8]) -> Result<String, ErrorReply> {
        Ok(self.learn_script(source)?.name().to_owned())
    }

    /// Keeps a script that may be new, if it compiles.
    pub(crate) fn learn_script(&mut self, source: &[u8]) -> Result<Code, ErrorReply> {
        let digest = self.recent.digest(source);
        if let Some(code) = self.cached_code(&digest).transpose() {
            return code;
        }
        let code = self.compiled(&digest, source)?;
        let source = Bytes::copy_from_slice(source);
        self.shared.cache.write().add(digest, source, code.flags());
        Ok(code)
    }

    /// The script of this digest, if the cache has it.
    pub(crate) fn cached_code(&mut self, digest: &Digest) -> Result<Option<Code>, ErrorReply> {
        let cache = self.shared.cache.read();
        let is_flushed = std::mem::replace(&mut self.flushes, cache.flushes()) != self.flushes;
        if is_flushed && let Some(vm) = &mut self.vm {
            vm.forget_scripts();
        }
        let Some(script) = cache.get(digest) else {
            return Ok(None);
        };
        if let Some(code) = self.vm.as_ref().and_then(|vm| vm.kept_script(digest)) {
            return Ok(Some(code));
        }
        let source = script.source.clone();
        drop(cache);
        self.compiled(digest, &source).map(Some)
    }

    fn compiled(&mut self, digest: &Digest, source: &[u8]) -> Result<Code, ErrorReply> {
        let vm = self.take_vm()?;
        self.vm.insert(vm).script(digest, source)
    }

    /// Whether the script that a request runs may write, as far as its command and its flags tell.
    pub(crate) fn may_script_write(&self, args: Args<'_>) -> bool {
        if is_read_only_command(args) {
            return false;
        }
        let flags = if args.at(0).eq_ignore_ascii_case(b"eval") {
            ScriptFlags::of_script(args.at(1)).ok().flatten()
        } else if args.at(0).eq_ignore_ascii_case(b"evalsha") {
            digest_of(args.at(1)).and_then(|digest| self.shared.cache.read().get(&digest)?.flags)
        } else {
            let function = self.libraries.function(args.at(1));
            function.map(|function| function.flags)
        };
        !flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
    }

    /// `SCRIPT FLUSH`.
    pub(crate) fn flush_scripts(&self) {
        self.shared.cache.write().clear();
    }
}

/// Whether a request that runs a script is one of the `_RO` forms.
pub(crate) fn is_read_only_command(args: Args<'_>) -> bool {
    let suffix = args.at(0).last_chunk::<3>();
    suffix.is_some_and(|suffix| suffix.eq_ignore_ascii_case(b"_ro"))
}

/// Whether the number of keys is one, and so many arguments follow it.
pub(crate) fn check_keys(args: Args<'_>, no_number: ErrorReply) -> Result<(), ErrorReply> {
    let count = integer(args.at(2)).map_err(|_| no_number)?;
    if count > args.len() as i64 - 3 {
        return Err(ErrorReply::text(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    if count < 0 {
        return Err(ErrorReply::text("ERR Number of keys can't be negative"));
    }
    Ok(())
}
