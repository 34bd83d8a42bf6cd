//! The commands that run scripts, and those that change the libraries of all shards.
//!
//! They are declared as engine commands so that they are routed and locked by their keys, but the shard executes them
//! ([`Shard::run_script_command`](crate::shard::Shard)).

use crate::exec::ControlMessage;
use crate::exec::Intent;
use crate::exec::Unit;
use crate::scripting::{NO_SCRIPT, check_keys, digest_of};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::{Command, Context};
use kevy_lua::Code;
use kevy_proto::command::{Cost, Flags, Join, Keys, Kind, Placement, Spec, Tip};
use kevy_proto::domain::NamedChange;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer, RespVersion};

const SCRIPT_FLAGS: Flags = Flags::NOSCRIPT
    .with(Flags::STALE)
    .with(Flags::SKIP_MONITOR)
    .with(Flags::NO_MANDATORY_KEYS)
    .with(Flags::MOVABLEKEYS)
    .with(Flags::RUNS_SCRIPT);
const READ_FLAGS: Flags = SCRIPT_FLAGS.with(Flags::READONLY);

const SCRIPT: Command = Spec {
    name: "",
    arity: -3,
    flags: SCRIPT_FLAGS,
    kind: Kind::Other,
    keys: Keys::Counted {
        count_at: 2,
        extra_first: 0,
    },
    placement: Placement::Together,
    group: "scripting",
    since: "7.0.0",
    complexity: "That of the script",
    cost: Cost::Script,
    summary: "",
    syntax: "",
    tips: &[],
    run: elsewhere,
    subcommands: &[],
};

/// The metadata common to the `FUNCTION` subcommands that change libraries.
const CHANGE: Command = Spec {
    flags: Flags::WRITE
        .with(Flags::DENYOOM)
        .with(Flags::NOSCRIPT)
        .with(Flags::RUNS_SCRIPT),
    cost: Cost::Request,
    keys: Keys::None,
    placement: Placement::EveryShard(Join::Same),
    ..SCRIPT
};

/// The command table entries for `EVAL`, `FCALL`, their variants, and the writing subcommands of `FUNCTION`.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "eval",
        since: "2.6.0",
        summary: "Runs Lua code atomically.",
        syntax: "script #numkeys [@key]+ [arg]+",
        ..SCRIPT
    }
    .of(Kind::Eval),
    Command {
        name: "eval_ro",
        flags: READ_FLAGS,
        summary: "As EVAL, refusing writes.",
        syntax: "script #numkeys [@key]+ [arg]+",
        ..SCRIPT
    }
    .of(Kind::Eval),
    Command {
        name: "evalsha",
        since: "2.6.0",
        summary: "As EVAL, for cached code that is named by its SHA-1.",
        syntax: "sha1 #numkeys [@key]+ [arg]+",
        ..SCRIPT
    }
    .of(Kind::EvalSha),
    Command {
        name: "evalsha_ro",
        flags: READ_FLAGS,
        summary: "As EVALSHA, refusing writes.",
        syntax: "sha1 #numkeys [@key]+ [arg]+",
        ..SCRIPT
    }
    .of(Kind::EvalSha),
    Command {
        name: "fcall",
        complexity: "That of the function",
        summary: "Runs a function of a loaded library atomically.",
        syntax: "function #numkeys [@key]+ [arg]+",
        ..SCRIPT
    }
    .of(Kind::Function),
    Command {
        name: "fcall_ro",
        flags: READ_FLAGS,
        complexity: "That of the function",
        summary: "As FCALL, for functions that do not write.",
        syntax: "function #numkeys [@key]+ [arg]+",
        ..SCRIPT
    }
    .of(Kind::Function),
    Command {
        name: "function",
        arity: -2,
        flags: Flags::NONE,
        keys: Keys::None,
        placement: Placement::Node,
        complexity: "See the subcommands",
        summary: "Manages libraries of Lua functions.",
        subcommands: &[
            Command {
                name: "load",
                complexity: "O(N) for N bytes of code",
                summary: "Installs a library from its source.",
                syntax: "[REPLACE] function-code",
                tips: &[Tip::AllShards, Tip::AllSucceeded],
                ..CHANGE
            },
            Command {
                name: "delete",
                arity: 3,
                flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::RUNS_SCRIPT),
                complexity: "O(1)",
                summary: "Uninstalls one library.",
                syntax: "library-name",
                tips: &[Tip::AllShards, Tip::AllSucceeded],
                ..CHANGE
            },
            Command {
                name: "flush",
                arity: -2,
                flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::RUNS_SCRIPT),
                complexity: "O(N) for N functions",
                summary: "Uninstalls every library.",
                syntax: "[ASYNC | SYNC]",
                tips: &[Tip::AllShards, Tip::AllSucceeded],
                ..CHANGE
            },
            Command {
                name: "restore",
                complexity: "O(N) for N bytes of code",
                summary: "Installs the output of FUNCTION DUMP.",
                syntax: "serialized-value [FLUSH | APPEND | REPLACE]",
                tips: &[Tip::AllShards, Tip::AllSucceeded],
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

impl Shard {
    /// `FCALL` and `FCALL_RO`.
    fn call_function(
        &mut self,
        unit: &mut Unit,
        command: &Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let shown = self.library_dependencies(self.leased_view(unit));
        unit.dependencies.merge_commits(&shown);
        let mut functions = self.scripts.lock_functions(args.at(1));
        let (vm, code) = functions.find(&mut self.scripts, args)?;
        self.run_code(unit, (vm, &code), command, args, version, out)
    }

    /// Carries out a command of this file; its reply is appended to `out`.
    ///
    /// # Errors
    /// The error reply, which the caller must count in the statistics.
    pub(super) fn run_script_command(
        &mut self,
        unit: &mut Unit,
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the other rows change libraries"
        )]
        match command.kind {
            Kind::Eval => {
                check_keys(args, ErrorReply::NotInteger)?;
                let code = self.scripts.learn_script(args.at(1))?;
                self.run_with_vm(unit, &code, command, args, version, out)
            }
            Kind::EvalSha => {
                let digest = digest_of(args.at(1)).ok_or(NO_SCRIPT)?;
                check_keys(args, ErrorReply::NotInteger)?;
                let code = self.scripts.cached_code(&digest)?.ok_or(NO_SCRIPT)?;
                self.run_with_vm(unit, &code, command, args, version, out)
            }
            Kind::Function => self.call_function(unit, command, args, version, out),
            _ => {
                let mut logged = Vec::new();
                // With scopes, any member may change a library, and the latest change wins. The
                // timestamp is in microseconds, since a client can change one library on two
                // members within a millisecond.
                let at =
                    (self.env.has_scopes()).then(|| unit.unix_micros(&self.env).unsigned_abs());
                let may_repeat = unit.is_node_local || at.is_some();
                let changed = self.scripts.change_libraries(
                    (command.name, may_repeat, at),
                    args,
                    version,
                    out,
                    &mut logged,
                );
                self.stage_everywhere(&logged);
                if at.is_some() {
                    self.send_control(ShardId(0), ControlMessage::LibrariesChanged);
                }
                changed
            }
        }
    }

    /// Applies another member's change of a function library or search index. The caller must hold the latches of all stores.
    pub(in crate::exec) fn adopt_library(
        &mut self,
        unit: &mut Unit,
        change: &NamedChange,
    ) -> Result<(), ErrorReply> {
        self.refusal(Intent::Write).map_or(Ok(()), Err)?;
        let stored = self.stores.shared_definitions().stored_library_times();
        (self.scripts).restore_change_times(stored.ok_or(crate::scopes::STARTING)?);
        let mut logged = Vec::new();
        let adopted = if change.is_definition() {
            self.adopt_definition(unit, change)
        } else {
            self.scripts.adopt_library(change, &mut logged)
        };
        self.stage_everywhere(&logged);
        if adopted != Ok(true) && self.env.logs_refusal(&change.name) {
            let reason = adopted.as_ref().err().map(ToString::to_string);
            tracing::warn!(
                "Cannot take another member's function library or search index {:?}: {:?}. If this repeats, load the right code with FUNCTION LOAD REPLACE, or drop and create the index",
                change.name,
                reason
                    .as_deref()
                    .unwrap_or("it is not known whose is newer")
            );
        }
        adopted.map(drop)
    }

    fn stage_everywhere(&mut self, effects: &[RequestBuffer]) {
        for effect in effects.iter().filter(|_| self.durability.has_log()) {
            self.stores.stage_everywhere(&self.env, effect.args());
        }
    }

    fn run_with_vm(
        &mut self,
        unit: &mut Unit,
        code: &Code,
        command: &Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let mut vm = self.scripts.take_vm()?;
        let result = self.run_code(unit, (&mut vm, code), command, args, version, out);
        self.scripts.put_vm(vm);
        result
    }
}
