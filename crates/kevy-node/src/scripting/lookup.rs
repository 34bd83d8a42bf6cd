//! Finds the compiled code of a script, and what its flags allow.

use super::Scripts;
use super::cache::{Digest, RECENT_SCRIPT_BYTES, ScriptCache, digest_of};
use super::confinement::Analysis;
use bytes::Bytes;
use kevy_engine::Command;
use kevy_engine::number::integer;
use kevy_lua::{Code, ScriptFlags};
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};
use std::sync::atomic::Ordering;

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

    /// Runs `SCRIPT LOAD` on the connection's shard, and returns the digest.
    pub(crate) fn load_script(&mut self, source: &[u8]) -> Result<String, ErrorReply> {
        let (code, digest) = (self.learn_script(source)?, self.recent.digest(source));
        self.change_cache(|cache| {
            // `learn_script` has just cached the script. Add it again, since another shard may have
            // evicted it meanwhile.
            cache.add(digest, Bytes::copy_from_slice(source), code.flags());
            cache.keep(digest);
        });
        Ok(code.name().to_owned())
    }

    /// Returns a script's compiled code, compiling and caching it if it is new.
    pub(crate) fn learn_script(&mut self, source: &[u8]) -> Result<Code, ErrorReply> {
        let digest = self.recent.digest(source);
        if let Some(code) = self.cached_code(&digest).transpose() {
            return code;
        }
        let code = self.compiled(&digest, source)?;
        let source = Bytes::copy_from_slice(source);
        self.change_cache(|cache| cache.add(digest, source, code.flags()));
        Ok(code)
    }

    fn change_cache(&self, change: impl FnOnce(&mut ScriptCache)) {
        let mut cache = self.shared.cache.write();
        change(&mut cache);
        self.shared
            .version
            .store(cache.version(), Ordering::Release);
    }

    /// Increases whenever the cache evicts or flushes scripts.
    #[inline]
    fn cache_version(&self) -> u64 {
        self.shared.version.load(Ordering::Acquire)
    }

    /// Increases whenever an [`Analysis`] may have become stale: the cache has dropped a script, or a library has changed.
    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.cache_version() + self.shared.libraries_version.load(Ordering::Acquire)
    }

    /// The analysis of the script that a request runs. It is known only for cached scripts.
    pub(crate) fn analysis(&mut self, command: &Command, args: Args<'_>) -> Analysis {
        let script = args.at(1);
        if command.kind == Kind::Function {
            return self.analysis_of_function(script);
        }
        let digest = if command.kind == Kind::EvalSha {
            digest_of(script)
        } else {
            // Do not look up an `EVAL` script longer than `RECENT_SCRIPT_BYTES`. Its SHA-1 is not
            // cached, so it would be computed both here and when the script runs.
            (command.kind == Kind::Eval && script.len() <= RECENT_SCRIPT_BYTES)
                .then(|| self.recent.digest(script))
        };
        digest
            .and_then(|digest| self.look_up(&digest))
            .unwrap_or(Analysis::UNKNOWN)
    }

    /// Compiles and caches an `EVAL` script before it runs. Errors are ignored here, since running it reports them.
    pub(crate) fn learn_ahead(&mut self, command: &Command, args: Args<'_>) {
        let source = args.at(1);
        if command.kind == Kind::Eval
            && source.len() <= RECENT_SCRIPT_BYTES
            && let digest = self.recent.digest(source)
            && self.look_up(&digest).is_none()
            && check_keys(args, ErrorReply::NotInteger).is_ok()
        {
            _ = self.learn_script(source);
        }
    }

    /// Drops this shard's copies of the scripts that the cache has forgotten, without waiting for the next call.
    pub(crate) fn release_forgotten(&mut self) {
        if self.known_version != self.cache_version() {
            // `look_up` drops this shard's outdated entries as a side effect, so call it with a
            // dummy digest.
            self.look_up(&[0; size_of::<Digest>()]);
        }
    }

    fn look_up(&mut self, digest: &Digest) -> Option<Analysis> {
        if let Some((last, analysis)) = &self.last_known
            && last == digest
            && self.known_version == self.cache_version()
        {
            return Some(*analysis);
        }
        let analysis = self.find_analysis(digest);
        self.last_known = analysis.map(|analysis| (*digest, analysis));
        analysis
    }

    fn find_analysis(&mut self, digest: &Digest) -> Option<Analysis> {
        if self.known_version == self.cache_version()
            && let Some(analysis) = self.known.get(digest)
        {
            return Some(*analysis);
        }
        let cache = self.shared.cache.read();
        if std::mem::replace(&mut self.known_version, cache.version()) != cache.version() {
            self.known = hashbrown::HashMap::default();
        }
        let is_flushed = std::mem::replace(&mut self.flushes, cache.flushes()) != self.flushes;
        if is_flushed && let Some(vm) = &mut self.vm {
            vm.forget_scripts();
        }
        let analysis = cache.get(digest)?.analysis;
        self.known.insert(*digest, analysis);
        Some(analysis)
    }

    /// The script of this digest, if the cache has it.
    pub(crate) fn cached_code(&mut self, digest: &Digest) -> Result<Option<Code>, ErrorReply> {
        if self.look_up(digest).is_none() {
            return Ok(None);
        }
        if let Some(code) = self.vm.as_ref().and_then(|vm| vm.kept_script(digest)) {
            return Ok(Some(code));
        }
        let source = self.script_source(digest);
        source
            .map(|source| self.compiled(digest, &source))
            .transpose()
    }

    fn compiled(&mut self, digest: &Digest, source: &[u8]) -> Result<Code, ErrorReply> {
        let vm = self.take_vm()?;
        self.vm.insert(vm).script(digest, source)
    }

    /// Whether the script that a request runs may write, as far as its command and its flags tell.
    pub(crate) fn may_script_write(&self, row: &Command, args: Args<'_>) -> bool {
        !row.flags.contains(Flags::READONLY)
            && !(self.declared_flags(row, args))
                .is_some_and(|it| it.contains(ScriptFlags::NO_WRITES))
    }

    /// Whether the flags of the script that a request runs forbid it on a full server. A script without flags is checked call by call.
    pub(crate) fn script_needs_memory(&self, row: &Command, args: Args<'_>) -> bool {
        (self.declared_flags(row, args)).is_some_and(|flags| {
            !flags.contains(ScriptFlags::NO_WRITES) && !flags.contains(ScriptFlags::ALLOW_OOM)
        })
    }

    fn declared_flags(&self, row: &Command, args: Args<'_>) -> Option<ScriptFlags> {
        if row.kind == Kind::Eval {
            ScriptFlags::of_script(args.at(1)).ok().flatten()
        } else if row.kind == Kind::EvalSha {
            digest_of(args.at(1)).and_then(|digest| self.shared.cache.read().get(&digest)?.flags)
        } else {
            let function = self.libraries.function(args.at(1));
            function.map(|function| function.flags)
        }
    }

    /// `SCRIPT FLUSH`.
    pub(crate) fn flush_scripts(&self) {
        self.change_cache(ScriptCache::clear);
    }
}

/// Checks that the key count is a valid number, and that so many arguments follow it.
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

/// The keys and the other arguments of a request whose argument 2 counts the keys.
pub(crate) fn split_arguments(args: Args<'_>) -> (Args<'_>, Args<'_>) {
    let count = integer(args.at(2)).unwrap_or_default().max(0) as usize;
    let behind = args.skip(3);
    (behind.first(count), behind.skip(count))
}
