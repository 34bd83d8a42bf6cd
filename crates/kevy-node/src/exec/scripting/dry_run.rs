//! Predicts a script's renames, so that large values can be copied to the log in chunks before it runs (decision 0018).
//!
//! A dry run reads the keys as they are and skips every write. It changes nothing, so a wrong guess only costs time.

use crate::exec::parse::command_table::Handler;
use crate::exec::run::renames::RENAMES_PER_REQUEST;
use crate::scripting::{check_keys, names_rename, split_arguments};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::executor::{Plan, Reach};
use kevy_engine::number::database_below;
use kevy_engine::{Command, Context, Effects};
use kevy_lua::{Code, Vm};
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RequestBuffer, RespVersion};
use std::time::Duration;

/// The limits on a dry run's duration and number of commands.
const DRY_RUN_TIME: Duration = Duration::from_millis(1);
const DRY_RUN_CALLS: usize = 256;
/// The longest reply that a dry run accepts.
const DRY_RUN_REPLY_BYTES: usize = 64 * 1024;

const ENDED: ErrorReply = ErrorReply::text("ERR the dry run has ended");

/// A `RENAME`, `RENAMENX` or `MOVE` of a script.
#[derive(Debug)]
pub(in crate::exec) struct ForeseenCall {
    pub(in crate::exec) database: u32,
    pub(in crate::exec) command: &'static Command,
    pub(in crate::exec) request: RequestBuffer,
}

struct DryRun<'a> {
    shard: &'a mut Shard,
    database: u32,
    /// The reply that the dry run assumes for a skipped write.
    guess: i64,
    calls: usize,
    renames: Vec<ForeseenCall>,
}

impl Shard {
    /// Predicts by a dry run which keys a script will rename, so that large values can be logged in chunks first. This is done only for
    /// scripts that declare a large key and have locked all stores, as any script that may rename does.
    pub(in crate::exec) fn foresee_renames(
        &mut self,
        database: u32,
        command: &Command,
        args: Args<'_>,
    ) -> Vec<ForeseenCall> {
        if !command.kind.is_script()
            || command.flags.contains(Flags::READONLY)
            || !self.stores.is_exclusive()
            || !self.declares_large_key(database, args)
            || !self.may_stage()
        {
            return Vec::new();
        }
        let mut dry_runs = std::mem::take(&mut self.exec.dry_runs);
        let mut renames = Vec::new();
        if let Some(source) = self.scripts.source_of(command.kind, args)
            && let Some((vm, code)) = dry_runs.find(&source, names_rename)
        {
            renames = self.dry_run((vm, &code), database, args, 1);
            if !renames.is_empty() {
                // The dry run skips writes and guesses their replies. Run it again with another guess, and keep only the renames that
                // both runs make, since logging a value needlessly would delay every call of the script.
                let others = self.dry_run((vm, &code), database, args, 0);
                renames.retain(|call| others.iter().any(|other| call.is(other)));
            }
        }
        self.exec.dry_runs = dry_runs;
        renames
    }

    fn declares_large_key(&mut self, database: u32, args: Args<'_>) -> bool {
        check_keys(args, ErrorReply::NotInteger).is_ok()
            && split_arguments(args).0.iter().any(|key| {
                let store = self.stores.get(self.env.map().owner_of_key(key));
                store.database(database).has_pieces(key)
            })
    }

    fn dry_run(
        &mut self,
        (vm, code): (&mut Vm, &Code),
        database: u32,
        args: Args<'_>,
        guess: i64,
    ) -> Vec<ForeseenCall> {
        let mut host = DryRun {
            shard: self,
            database,
            guess,
            calls: 0,
            renames: Vec::new(),
        };
        let mut result = BytesMut::new();
        let reply = &mut Encoder::new(&mut result, RespVersion::V2).with_limit(DRY_RUN_REPLY_BYTES);
        vm.execute(code, split_arguments(args), DRY_RUN_TIME, &mut host, reply);
        host.renames
    }
}

impl ForeseenCall {
    fn is(&self, other: &Self) -> bool {
        self.database == other.database
            && self.request.args().iter().eq(other.request.args().iter())
    }
}

impl DryRun<'_> {
    fn answer(
        &mut self,
        args: Args<'_>,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Result<(), ErrorReply> {
        self.calls += 1;
        if self.calls > DRY_RUN_CALLS {
            return Err(ENDED);
        }
        let shard = &mut *self.shard;
        match shard.commands.find(args)?.handler {
            Handler::Engine(command) if command.kind.renames() => {
                let call = ForeseenCall {
                    database: self.database,
                    command,
                    request: RequestBuffer::from_args(args),
                };
                let is_new = self.renames.iter().all(|known| !known.is(&call));
                if is_new && self.renames.len() < RENAMES_PER_REQUEST {
                    self.renames.push(call);
                }
            }
            Handler::Engine(command)
                if command.flags.contains(Flags::READONLY)
                    && !command.flags.contains(Flags::RUNS_SCRIPT)
// The dry run skips search commands: they could take long, or consume the rows of a cursor.
&& command.group != kevy_engine::search::MODULE.group
                    && let Reach::One(id) = Plan::default().locate(command, args, shard.env.map(), shard.env.id()) =>
            {
                // Reads of one store really run, so that the script takes the branches of the real run.
                let keyspace = shard.stores.get(id).database(self.database);
                return keyspace.unobserved(|keyspace| {
                    let mut context = Context {
                        keyspace,
                        reply: Encoder::new(out, version).with_limit(DRY_RUN_REPLY_BYTES),
                        effects: &mut Effects::off(),
                        now: shard.env.now(),
                        wait: None,
                    };
                    let is_answered = context.run(command, args).is_ok()
                        && context.wait.is_none()
                        && !context.reply.is_over_limit();
                    is_answered.then_some(()).ok_or(ENDED)
                });
            }
            Handler::Node(command) if command.kind == Kind::Select => {
                self.database = database_below(args.at(1), shard.env.databases())?;
            }
            Handler::Node(command) if command.kind == Kind::Time => {
                let (millis, mut reply) = (shard.env.now().unix.0, Encoder::new(out, version));
                reply.array(2);
                reply.bulk_integer(millis / 1000);
                reply.bulk_integer(millis % 1000 * 1000);
                return Ok(());
            }
            Handler::Engine(_) | Handler::Node(_) => {}
        }
        Encoder::new(out, version).integer(self.guess);
        Ok(())
    }
}

impl kevy_lua::Host for DryRun<'_> {
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut) {
        let mark = out.len();
        if let Err(error) = self.answer(args, version, out) {
            out.truncate(mark);
            Encoder::new(out, version).error(&error);
        }
    }

    fn has_command(&mut self, args: Args<'_>) -> bool {
        self.shard.knows_command(args)
    }

    fn attend(&mut self, _: Duration) -> bool {
        true
    }

    fn is_dry_run(&self) -> bool {
        true
    }
}
