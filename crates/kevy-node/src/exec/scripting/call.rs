//! The services that a shard gives a running script, such as `redis.call`.

use super::run::Run;
use crate::clients::NO_SLOT;
use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::admit::leased_reads::UNLEASED;
use crate::exec::commands::{NodeCommand, Outcome};
use crate::exec::parse::command_table::{Found, Handler};
use crate::metrics::Failure;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use std::time::Duration;

pub(super) const NOT_ALLOWED: ErrorReply =
    ErrorReply::text("ERR This Redis command is not allowed from script");

/// A running script on its shard.
pub(super) struct Active<'a, 'b> {
    pub(super) shard: &'a mut Shard,
    pub(super) unit: &'a mut Unit,
    pub(super) run: Run<'b>,
}

impl kevy_lua::Host for Active<'_, '_> {
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut) {
        self.shard
            .call_from_script(self.unit, &mut self.run, args, version, out);
    }

    fn has_command(&mut self, args: Args<'_>) -> bool {
        self.shard.knows_command(args)
    }

    fn attend(&mut self, elapsed: Duration) -> bool {
        self.be_busy(elapsed)
    }
}

impl Shard {
    /// Whether `args` name a known command, regardless of its arity.
    pub(super) fn knows_command(&mut self, args: Args<'_>) -> bool {
        let found = self.commands.find(args);
        matches!(found, Ok(_) | Err(ErrorReply::WrongArity(_)))
    }

    /// Carries out a command of a script; its reply, which may be an error, is appended to `out`.
    fn call_from_script(
        &mut self,
        unit: &mut Unit,
        run: &mut Run<'_>,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) {
        let found = self.find_for_script(unit, run, args);
        let found = found.map_err(|error| after_writes(run.has_written, error));
        let found = match found.and_then(|found| Self::has_room(run, found)) {
            Ok(found) => found,
            Err(error) => {
                if let Ok(found) = self.commands.find(args) {
                    self.metrics
                        .stats()
                        .count_failure(found.index, Failure::Rejected);
                }
                return self.refuse_script(version, &error, out);
            }
        };
        self.metrics.stats().count_call(found.index);
        self.metrics.measure(&self.env, found.index, args.len());
        let ran = match found.handler {
            Handler::Engine(command) if command.kind == Kind::Sort => {
                let id = self.env.map().owner_of_key(args.at(1));
                self.stores.get(id).keyspace.set_sorts_sets(true);
                self.run_command(unit, command, args, version, out);
                self.stores.get(id).keyspace.set_sorts_sets(false);
                Ok(())
            }
            Handler::Engine(command) => {
                self.run_command(unit, command, args, version, out);
                Ok(())
            }
            Handler::Node(command) => self.call_node(unit, command, args, version, out),
        };
        self.metrics.note_run();
        if self.clients.has_monitors() {
            self.show((unit.selection.database, "lua"), found, args);
        }
        let flags = found.handler.flags();

        if ran.is_ok() && (flags.contains(Flags::WRITE) || flags.contains(Flags::MAY_REPLICATE)) {
            run.has_written = true;
        }
        if let Err(error) = ran {
            self.metrics
                .stats()
                .count_failure(found.index, Failure::Failed);
            self.refuse_script(version, &error, out);
        }
    }

    fn refuse_script(&mut self, version: RespVersion, error: &ErrorReply, out: &mut BytesMut) {
        self.metrics.stats().count_error(error);
        Encoder::new(out, version).error(error);
    }

    /// Finds a command that the script may call now.
    fn find_for_script(
        &mut self,
        unit: &Unit,
        run: &mut Run<'_>,
        args: Args<'_>,
    ) -> Result<Found, ErrorReply> {
        let found = self.commands.find(args).map_err(|error| {
            ErrorReply::text(if matches!(error, ErrorReply::WrongArity(_)) {
                "ERR Wrong number of args calling Redis command from script"
            } else {
                "ERR Unknown Redis command called from script"
            })
        })?;
        let flags = found.handler.flags();
        // A script may call a blocking command such as `BLPOP` despite its `NOSCRIPT` flag. It then
        // returns at once, as in `MULTI`.
        let pops = matches!(found.handler, Handler::Engine(_)) && flags.contains(Flags::BLOCKING);
        if flags.contains(Flags::NOSCRIPT) && !pops {
            return Err(NOT_ALLOWED);
        }
        let writes = flags.contains(Flags::WRITE);
        if run.is_read_only && (writes || flags.contains(Flags::MAY_REPLICATE)) {
            return Err(ErrorReply::text(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        if !unit.is_admitted {
            // As in Redis, a script that has begun to write may finish, and so may its transaction. Its reply still waits for the log
            // and the replicas, and a change of role waits for its latches.
            if writes && !unit.has_written {
                self.admit_access(flags, false)?;
            }
            if let Handler::Engine(command) = found.handler {
                self.admit_further_keys(command, args, &mut run.written_scopes)?;
                if !unit.accepts_stale_reads && self.read_lacks_lease(command, args) {
                    return Err(UNLEASED);
                }
            }
        }
        Ok(found)
    }

    /// Refuses a `denyoom` command at `maxmemory`, unless the script has `allow-oom` or has already written.
    fn has_room(run: &Run<'_>, found: Found) -> Result<Found, ErrorReply> {
        let may_grow = run.allows_oom || run.has_written || !run.is_out_of_memory;
        if found.handler.flags().contains(Flags::DENYOOM) && !may_grow {
            return Err(ErrorReply::OutOfMemory);
        }
        Ok(found)
    }

    /// Runs a command of the node, in an anonymous session.
    fn call_node(
        &mut self,
        unit: &mut Unit,
        command: &NodeCommand,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        let mut session = Session::anonymous(&self.env, version);
        session.selection = unit.selection;
        let outcome = self.run_node_command(unit, command, &mut session, args, out);
        unit.selection = session.selection;
        match outcome {
            Ok(Outcome::Replied) => Ok(()),
            Ok(Outcome::Ask(query, finish)) => {
                let answers = self.answer_script(&query).ok_or(NOT_ALLOWED)?;
                finish.call(self, NO_SLOT, answers, &mut Encoder::new(out, version));
                Ok(())
            }
            Ok(Outcome::Silent | Outcome::Later) => Err(NOT_ALLOWED),
            Err(error) => {
                out.clear();
                Err(error)
            }
        }
    }
}

/// Turns a retryable error about a key's owner, such as `MISDIRECTED`, into a plain `ERR` if the script has already written. Otherwise
/// the client would assume that nothing happened, and send the script again.
pub(super) fn after_writes(has_written: bool, error: ErrorReply) -> ErrorReply {
    if !has_written || !matches!(error.code(), "MISDIRECTED" | "QUIESCED" | "NOREPLICAS") {
        return error;
    }
    let text = format!("ERR the script was refused a command after it had written: {error}");
    ErrorReply::Other(text.into())
}
