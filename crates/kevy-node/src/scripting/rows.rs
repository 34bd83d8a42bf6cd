//! The commands that run scripts, and those that change the libraries of all shards.
//!
//! Their rows are those of commands on keys, so that they are routed and locked as such; but it is the shard that carries
//! them out ([`Shard::run_script_command`](crate::shard::Shard)).

use super::cache::{Digest, digest_of};
use crate::shard::Shard;
use bytes::{Bytes, BytesMut};
use kevy_engine::number::integer;
use kevy_engine::{Command, Context};
use kevy_lua::{Code, ScriptFlags, sha1_digits};
use kevy_proto::command::{Flags, Join, Keys, Placement, Row};
use kevy_proto::resp::{Args, ErrorReply, RespVersion};

const SCRIPT_FLAGS: Flags = Flags::NOSCRIPT
    .with(Flags::STALE)
    .with(Flags::SKIP_MONITOR)
    .with(Flags::NO_MANDATORY_KEYS)
    .with(Flags::MOVABLEKEYS)
    .with(Flags::RUNS_SCRIPT);
const READ_FLAGS: Flags = SCRIPT_FLAGS.with(Flags::READONLY);

const SCRIPT: Command = Row {
    name: "",
    arity: -3,
    flags: SCRIPT_FLAGS,
    keys: Keys::Counted {
        count_at: 2,
        extra_first: 0,
    },
    placement: Placement::Together,
    group: "scripting",
    since: "7.0.0",
    complexity: "Depends on the script that is executed.",
    summary: "",
    run: elsewhere,
    subcommands: &[],
};

/// Changes the libraries of every shard.
const CHANGE: Command = Row {
    flags: Flags::WRITE
        .with(Flags::DENYOOM)
        .with(Flags::NOSCRIPT)
        .with(Flags::RUNS_SCRIPT),
    keys: Keys::None,
    placement: Placement::EveryShard(Join::Same),
    ..SCRIPT
};

/// The commands.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "eval",
        since: "2.6.0",
        summary: "Executes a server-side Lua script.",
        ..SCRIPT
    },
    Command {
        name: "eval_ro",
        flags: READ_FLAGS,
        summary: "Executes a read-only server-side Lua script.",
        ..SCRIPT
    },
    Command {
        name: "evalsha",
        since: "2.6.0",
        summary: "Executes a server-side Lua script by SHA1 digest.",
        ..SCRIPT
    },
    Command {
        name: "evalsha_ro",
        flags: READ_FLAGS,
        summary: "Executes a read-only server-side Lua script by SHA1 digest.",
        ..SCRIPT
    },
    Command {
        name: "fcall",
        complexity: "Depends on the function that is executed.",
        summary: "Invokes a function.",
        ..SCRIPT
    },
    Command {
        name: "fcall_ro",
        flags: READ_FLAGS,
        complexity: "Depends on the function that is executed.",
        summary: "Invokes a read-only function.",
        ..SCRIPT
    },
    Command {
        name: "function",
        arity: -2,
        flags: Flags::NONE,
        keys: Keys::None,
        placement: Placement::Node,
        complexity: "Depends on subcommand.",
        summary: "A container for function commands.",
        subcommands: &[
            Command {
                name: "load",
                complexity: "O(1) (considering compilation time is redundant)",
                summary: "Creates a library.",
                ..CHANGE
            },
            Command {
                name: "delete",
                arity: 3,
                flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::RUNS_SCRIPT),
                complexity: "O(1)",
                summary: "Deletes a library and its functions.",
                ..CHANGE
            },
            Command {
                name: "flush",
                arity: -2,
                flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::RUNS_SCRIPT),
                complexity: "O(N) where N is the number of functions deleted",
                summary: "Deletes all libraries and functions.",
                ..CHANGE
            },
            Command {
                name: "restore",
                complexity: "O(N) where N is the number of functions on the payload",
                summary: "Restores all libraries from a payload.",
                ..CHANGE
            },
        ],
        ..SCRIPT
    },
];

/// Never called: [`Shard::run_script_command`](crate::shard::Shard) takes its place.
fn elsewhere(_: &mut Context<'_>, _: Args<'_>) -> Result<(), ErrorReply> {
    Err(ErrorReply::text("ERR scripts run on shards only"))
}

const NO_SCRIPT: ErrorReply = ErrorReply::text("NOSCRIPT No matching script. Please use EVAL.");

impl Shard {
    /// Carries out a command of this file; its reply is appended to `out`.
    ///
    /// # Errors
    /// What is to be replied instead; nobody has counted it.
    pub(crate) fn run_script_command(
        &mut self,

        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        match command.name {
            "eval" | "eval_ro" => {
                check_keys(args, ErrorReply::NotInteger)?;
                let digest = self.learn_script(args.at(1))?;
                let code = self.cached_code(&digest)?;
                self.run_with_vm(&code, args, version, out)
            }
            "evalsha" | "evalsha_ro" => {
                let digest = digest_of(args.at(1)).ok_or(NO_SCRIPT)?;
                check_keys(args, ErrorReply::NotInteger)?;
                let code = self.cached_code(&digest)?;
                self.run_with_vm(&code, args, version, out)
            }
            "fcall" | "fcall_ro" => self.call_function(args, version, out),
            name => self.change_libraries(name, args, version, out),
        }
    }

    pub(super) fn knows_script(&self, digest: &Digest) -> bool {
        self.shared.scripts.cache.read().get(digest).is_some()
    }

    /// `SCRIPT LOAD`, on the shard of the connection: the digest.
    pub(super) fn load_script(&mut self, source: &[u8]) -> Result<String, ErrorReply> {
        let digest = self.learn_script(source)?;
        Ok(String::from_utf8_lossy(&digest).into_owned())
    }

    /// Keeps a script that may be new, if it compiles.
    fn learn_script(&mut self, source: &[u8]) -> Result<Digest, ErrorReply> {
        let digest = sha1_digits(source);
        if !self.knows_script(&digest) {
            let flags = ScriptFlags::of_script(source)?;
            self.compiled(&digest, source, flags)?;
            let source = Bytes::copy_from_slice(source);
            self.shared.scripts.cache.write().add(digest, source, flags);
        }
        Ok(digest)
    }

    fn cached_code(&mut self, digest: &Digest) -> Result<Code, ErrorReply> {
        let cache = self.shared.scripts.cache.read();
        let script = cache.get(digest).ok_or(NO_SCRIPT)?;
        let (source, flags, flushes) = (script.source.clone(), script.flags, cache.flushes());
        drop(cache);
        if std::mem::replace(&mut self.scripting.flushes, flushes) != flushes
            && let Some(vm) = &self.scripting.vm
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
        self.scripting.vm.insert(vm).script(digest, source, flags)
    }

    fn run_with_vm(
        &mut self,
        code: &Code,

        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let vm = self.take_vm()?;
        let result = self.run_code(&vm, code, args, version, out);
        self.scripting.vm = Some(vm);
        result
    }
}

impl Shard {
    /// Whether the script that a request runs may write, as far as its command and its flags tell.
    pub(crate) fn may_script_write(&self, args: Args<'_>) -> bool {
        let name = args.at(0).to_ascii_lowercase();
        if name.ends_with(b"_ro") {
            return false;
        }
        let cache = self.shared.scripts.cache.read();
        let flags = match &name[..] {
            b"eval" => ScriptFlags::of_script(args.at(1)).ok().flatten(),
            b"evalsha" => digest_of(args.at(1))
                .and_then(|digest| cache.get(&digest))
                .and_then(|script| script.flags),
            _ => {
                let function = self.scripting.libraries.function(args.at(1));
                function.map(|function| function.flags)
            }
        };
        !flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES))
    }
}

/// Whether the number of keys is one, and so many arguments follow it.
pub(super) fn check_keys(args: Args<'_>, no_number: ErrorReply) -> Result<(), ErrorReply> {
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
