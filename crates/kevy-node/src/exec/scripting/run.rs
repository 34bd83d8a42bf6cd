//! Runs a script or a function atomically: the shard does nothing else meanwhile, and executes its calls synchronously.
//!
//! The script's writes are committed when it ends, or when the enclosing transaction does.

use super::call::Active;
use crate::exec::Intent;
use crate::exec::Unit;
use crate::metrics::Failure;
use crate::scripting::split_arguments;
use crate::shard::Shard;
use crate::store::ScopeSet;
use bytes::BytesMut;
use kevy_engine::Command;
use kevy_lua::{Code, Outcome, ScriptFlags, Vm};
use kevy_proto::command::Flags;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use std::time::Duration;

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
/// A running script.
#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) code: &'a Code,
    /// The script may change nothing.
    pub(super) is_read_only: bool,
    /// Whether the script may allocate although `maxmemory` is reached (`allow-oom`).
    pub(super) allows_oom: bool,
    /// `maxmemory` was reached when it began.
    pub(super) is_out_of_memory: bool,
    /// The script has carried out a command that writes.
    pub(super) has_written: bool,
    pub(super) written_scopes: ScopeSet,
    /// The request, for reporting a slow script.
    pub(super) request: Args<'a>,
}

impl Shard {
    /// Runs a script, or changes libraries.
    pub(in crate::exec) fn run_script(
        &mut self,
        unit: &mut Unit,
        command: &'static Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let (index, mark) = (self.metrics.current_command(), out.len());
        // A `SELECT` inside a script must not outlast the script.
        let (selection, began) = (unit.selection, self.metrics.last_reading());
        let ran = self.run_script_command(unit, command, args, version, out);
        unit.selection = selection;
        if command.kind.is_script() {
            self.note_script_time(args, began);
            self.metrics.end_script(began);
        }

        if let Err(error) = ran {
            out.truncate(mark);
            self.metrics
                .stats()
                .count_command_error(index, Failure::Failed, &error);
            Encoder::new(out, version).error(&error);
        }
    }

    /// Runs `code` with the keys and arguments that follow `numkeys` in `args`, and appends its reply.
    pub(super) fn run_code(
        &mut self,
        unit: &mut Unit,
        (vm, code): (&mut Vm, &Code),
        command: &Command,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let is_read_only = self.check_code(unit, code, command)?;
        let is_out_of_memory = unit.is_out_of_memory;
        let has = |flag| code.flags().is_some_and(|flags| flags.contains(flag));
        let run = Run {
            code,
            is_read_only,
            allows_oom: has(ScriptFlags::ALLOW_OOM),
            is_out_of_memory,
            has_written: false,
            written_scopes: ScopeSet::default(),
            request: args,
        };
        let index = self.metrics.current_command();
        let patience = Duration::from_millis(self.env.settings().server.busy_reply_threshold);
        let mut reply = Encoder::new(out, version).with_limit(unit.reply_limit.bytes);
        self.scripts.set_running(true);
        let mut host = Active {
            shard: self,
            unit,
            run,
        };
        let ending = vm.execute(code, split_arguments(args), patience, &mut host, &mut reply);
        // Only a shutdown kills a script that has written. Its partial writes must not be logged.
        if host.run.has_written && ending.was_killed {
            self.abandon_unit();
        }
        self.scripts.set_running(false);
        self.end_being_busy();
        self.metrics.set_current_command(index);
        self.count_script_outcome(index, ending.outcome, &mut reply)?;
        unit.reply_limit.is_exceeded |= reply.is_over_limit();
        Ok(())
    }

    /// Counts how a script has ended, and writes its error unless that is returned.
    pub(in crate::exec) fn count_script_outcome(
        &mut self,
        index: usize,
        outcome: Outcome,
        reply: &mut Encoder<'_>,
    ) -> Result<(), ErrorReply> {
        match outcome {
            Outcome::Replied => {}
            Outcome::Failed {
                error,
                is_counted: false,
            } => return Err(error),
            Outcome::Failed { error, .. } => {
                self.metrics.stats().count_failure(index, Failure::Failed);
                reply.error(&error);
            }
            Outcome::RepliedError(uncounted) => {
                self.metrics.stats().count_failure(index, Failure::Failed);
                if let Some(error) = uncounted {
                    self.metrics.stats().count_error(&error);
                }
            }
        }
        Ok(())
    }

    /// Checks that the script's flags allow it to run now. Returns whether it is read-only.
    fn check_code(
        &mut self,
        unit: &Unit,
        code: &Code,
        command: &Command,
    ) -> Result<bool, ErrorReply> {
        let is_read_only = command.flags.contains(Flags::READONLY);
        // A script without a shebang declares nothing, so its commands are checked one by one.
        let Some(flags) = code.flags() else {
            return Ok(is_read_only);
        };
        if flags.contains(ScriptFlags::NO_CLUSTER) && self.env.settings().cluster.enabled {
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
        // Refuse the script if the node refuses writes. For a batched script (`is_admitted`), the
        // shard that queued it has checked that already. A transaction that has written must finish.
        if !(unit.is_admitted || unit.has_written)
            && let Some(refusal) = self.refusal(Intent::Write)
        {
            return Err(refusal);
        }
        if !flags.contains(ScriptFlags::ALLOW_OOM) && unit.is_out_of_memory {
            return Err(ErrorReply::OutOfMemory);
        }
        Ok(false)
    }
}
