//! Finds the compiled code of a script, and what its flags allow.

use super::Scripts;
use super::cache::{Digest, digest_of};
use bytes::Bytes;
use kevy_engine::number::integer;
use kevy_lua::{Code, ScriptFlags, sha1_digits};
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
        let digest = self.learn_script(source)?;
        Ok(String::from_utf8_lossy(&digest).into_owned())
    }

    /// Keeps a script that may be new, if it compiles.
    pub(crate) fn learn_script(&mut self, source: &[u8]) -> Result<Digest, ErrorReply> {
        let digest = sha1_digits(source);
        if !self.knows_script(&digest) {
            let flags = ScriptFlags::of_script(source)?;
            self.compiled(&digest, source, flags)?;
            let source = Bytes::copy_from_slice(source);
            self.shared.cache.write().add(digest, source, flags);
        }
        Ok(digest)
    }

    pub(crate) fn cached_code(&mut self, digest: &Digest) -> Result<Code, ErrorReply> {
        let cache = self.shared.cache.read();
        let script = cache.get(digest).ok_or(NO_SCRIPT)?;
        let (source, flags, flushes) = (script.source.clone(), script.flags, cache.flushes());
        drop(cache);
        if std::mem::replace(&mut self.flushes, flushes) != flushes
            && let Some(vm) = &self.vm
        {
            vm.forget_scripts();
        }
        self.compiled(digest, &source, flags)
    }

    fn compiled(
        &mut self,
        digest: &Digest,
        source: &[u8],
        flags: Option<ScriptFlags>,
    ) -> Result<Code, ErrorReply> {
        let vm = self.take_vm()?;
        self.vm.insert(vm).script(digest, source, flags)
    }

    /// Whether the script that a request runs may write, as far as its command and its flags tell.
    pub(crate) fn may_script_write(&self, args: Args<'_>) -> bool {
        let name = args.at(0).to_ascii_lowercase();
        if name.ends_with(b"_ro") {
            return false;
        }
        let cache = self.shared.cache.read();
        let flags = match &name[..] {
            b"eval" => ScriptFlags::of_script(args.at(1)).ok().flatten(),
            b"evalsha" => digest_of(args.at(1))
                .and_then(|digest| cache.get(&digest))
                .and_then(|script| script.flags),
            _ => {
                let function = self.libraries.function(args.at(1));
                function.map(|function| function.flags)
            }
        };
        !flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
    }

    /// `SCRIPT FLUSH`.
    pub(crate) fn flush_scripts(&self) {
        self.shared.cache.write().clear();
    }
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
