//! Runs the scripts in an append-only file. Redis logged them whole before version 5, and later on request.

use super::{Loader, Refusal};
use kevy_engine::Context;
use kevy_engine::number::database_below;
use kevy_node::Handler;
use kevy_proto::command::Flags;
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

impl Loader {
    /// Runs `EVAL` or `EVALSHA`. As in Redis, a script that fails keeps what it has written, since it did the same at the source.
    pub(super) fn evaluate(&mut self, args: Args<'_>) -> Result<(), Refusal> {
        self.commands.find(args).map_err(Refusal::Reply)?;
        let is_digest = args.at(0).eq_ignore_ascii_case(b"EVALSHA");
        let (mut scripts, database) = (
            std::mem::take(&mut self.libraries),
            self.keyspace.database(),
        );
        let mut refusal = None;
        let evaluated = scripts.evaluate(args, is_digest, |call, reply| {
            self.answer(call, reply).map_err(|refused| {
                if let Refusal::Reply(error) = refused {
                    return error;
                }
                refusal.get_or_insert(refused);
                ErrorReply::text("ERR the import has failed")
            })
        });
        self.libraries = scripts;
        self.keyspace.select(database);
        self.report.requests += 1;
        if let Err(error) = evaluated {
            self.report
                .failed_scripts
                .get_or_insert_with(|| (0, error.to_string()))
                .0 += 1;
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Answers one command of a script.
    fn answer(&mut self, args: Args<'_>, mut reply: Encoder<'_>) -> Result<(), Refusal> {
        let handler = self.commands.find(args).map(|found| found.handler);
        let is = |name: &[u8]| args.at(0).eq_ignore_ascii_case(name);
        match handler {
            Err(error @ ErrorReply::WrongArity(_)) => return Err(Refusal::Reply(error)),
            Ok(_) if self.crosses_databases(args) || (self.chosen.is_some() && is(b"SELECT")) => {
                return Err(Refusal::BetweenDatabases);
            }
            Ok(Handler::Engine(command)) if !command.flags.contains(Flags::RUNS_SCRIPT) => {
                self.fetch(args)?;
                let mut context =
                    Context::new(&mut self.keyspace, reply, &mut self.effects, self.now);
                context.run(command, args).map_err(Refusal::Reply)?;
                if let Some(key) = args.get(1) {
                    self.set_aside_if_exceeded(key);
                }
            }
            Ok(_) if is(b"SELECT") => {
                let database = database_below(args.at(1), MAX_DATABASES).map_err(Refusal::Reply)?;
                self.keyspace.select(database);
                reply.ok();
            }
            Ok(_) if is(b"PUBLISH") || is(b"SPUBLISH") => reply.integer(0),
            Ok(_) if is(b"PING") => reply.simple("PONG"),
            Ok(_) if is(b"TIME") => {
                reply.array(2);
                reply.bulk_integer(self.now.unix.0 / 1000);
                reply.bulk_integer(self.now.unix.0 % 1000 * 1000);
            }
            // The command may have written at the source, so going on without it could lose data.
            Ok(_) | Err(_) => return Err(Refusal::InScript(args.at(0).escape_ascii().to_string())),
        }
        Ok(())
    }
}
