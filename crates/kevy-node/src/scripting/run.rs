//! Runs a script or a function in one go: the shard does nothing else meanwhile, and what it calls is carried out at once.
//!
//! What it changes is committed with its unit.

use super::call::Active;
use crate::shard::Shard;
use crate::stats::Failure;
use bytes::BytesMut;
use kevy_engine::Command;
use kevy_lua::{Code, Outcome, ScriptFlags, Vm};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use std::time::Duration;

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
/// A script at work.
#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) code: &'a Code,
    /// It may change nothing.
    pub(super) is_read_only: bool,
    /// It may grow although `maxmemory` is reached.
    pub(super) allows_oom: bool,
    /// `maxmemory` was reached when it began.
    pub(super) is_out_of_memory: bool,
    /// It has carried out a command that writes.
    pub(super) has_written: bool,
    /// The request, for who asks what is running.
    pub(super) request: Args<'a>,
}

impl Shard {
    /// Runs a script, or changes libraries.
    pub(crate) fn run_script(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let (index, mark) = (self.stopwatch.current, out.len());
        let ran = self.run_script_command(command, args, version, out);

        if let Err(error) = ran {
            out.truncate(mark);
            self.stats
                .count_command_error(index, Failure::Failed, &error);
            Encoder::new(out, version).error(&error);
        }
    }

    /// The shard's Lua, taken out while it is at work; made when it is needed first.
    pub(super) fn take_vm(&mut self) -> Result<Box<Vm>, ErrorReply> {
        self.scripting.vm.take().map_or_else(|| self.new_vm(), Ok)
    }

    pub(super) fn new_vm(&self) -> Result<Box<Vm>, ErrorReply> {
        let vm = Vm::new(self.config.process.fine_clock, self.config.seed);
        let vm = vm.map_err(|error| {
            tracing::error!("Starting Lua failed: {error}");
            ErrorReply::text("ERR scripts cannot be run: Lua did not start")
        })?;
        Ok(Box::new(vm))
    }

    /// Runs `code` with the keys and arguments of `args` behind the number of keys, and replies.
    pub(super) fn run_code(
        &mut self,
        vm: &Vm,
        code: &Code,

        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let is_read_only = self.check_code(code, args)?;
        let is_out_of_memory = self.is_out_of_memory();
        let has = |flag| code.flags().is_some_and(|flags| flags.contains(flag));
        let run = Run {
            code,
            is_read_only,
            allows_oom: has(ScriptFlags::ALLOW_OOM),
            is_out_of_memory,
            has_written: false,
            request: args,
        };
        let index = self.stopwatch.current;
        let patience = Duration::from_millis(self.settings.server.busy_reply_threshold);
        let mut reply = Encoder::new(out, version).with_limit(self.exec.reply_limit.bytes);
        self.scripting.is_running = true;
        let mut host = Active { shard: self, run };
        let ending = vm.execute(code, split_arguments(args), patience, &mut host, &mut reply);
        // Only the end of the process ends a script that has written.
        if host.run.has_written && ending.was_killed {
            self.abandon_unit();
        }
        self.scripting.is_running = false;
        self.end_being_busy();
        self.stopwatch.current = index;
        match ending.outcome {
            Outcome::Replied => {}
            Outcome::Failed {
                error,
                is_counted: false,
            } => return Err(error),
            Outcome::Failed { error, .. } => {
                self.stats.count_failure(index, Failure::Failed);
                reply.error(&error);
            }
            Outcome::RepliedError(uncounted) => {
                self.stats.count_failure(index, Failure::Failed);
                if let Some(error) = uncounted {
                    self.stats.count_error(&error);
                }
            }
        }
        self.exec.reply_limit.is_exceeded |= reply.is_over_limit();
        Ok(())
    }

    /// Whether the first line of a script lets it run now; whether it must not write.
    pub(super) fn check_code(&mut self, code: &Code, args: Args<'_>) -> Result<bool, ErrorReply> {
        let is_read_only = args.at(0).to_ascii_lowercase().ends_with(b"_ro");
        let Some(flags) = code.flags() else {
            return Ok(is_read_only);
        };
        if flags.contains(ScriptFlags::NO_CLUSTER) && self.settings.cluster.enabled {
            return Err(ErrorReply::text(
                "ERR Can not run script on cluster, 'no-cluster' flag is set.",
            ));
        }
        if flags.contains(ScriptFlags::NO_WRITES) {
            return Ok(true);
        }
        if is_read_only {
            return Err(ErrorReply::text(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        if let Some(refusal) = self.write_refusal() {
            return Err(refusal);
        }
        if !flags.contains(ScriptFlags::ALLOW_OOM) && self.is_out_of_memory() {
            return Err(ErrorReply::OutOfMemory);
        }
        Ok(false)
    }
}

/// The keys and the other arguments of a request whose argument 2 counts the keys.
pub(super) fn split_arguments(args: Args<'_>) -> (Args<'_>, Args<'_>) {
    let count = std::str::from_utf8(args.at(2)).ok();
    let count: usize = count.and_then(|text| text.parse().ok()).unwrap_or_default();
    let behind = args.skip(3);
    (behind.first(count), behind.skip(count))
}
