//! Replays one command of an append-only file.

use super::{Loader, Refusal, newer};
use kevy_engine::commands::copy_database;
use kevy_log::Effect;
use kevy_node::Handler;
use kevy_proto::resp::Args;

/// AOF commands that are skipped, because they affect no state that kevy stores.
const NOT_KEPT: [&[u8]; 3] = [b"SCRIPT", b"PUBLISH", b"SPUBLISH"];

impl Loader {
    /// Whether the command moves keys between databases, of which `--database` imports only one.
    pub(super) fn crosses_databases(&self, args: Args<'_>) -> bool {
        let is = |name: &[u8]| args.at(0).eq_ignore_ascii_case(name);
        self.chosen.is_some()
            && (is(b"MOVE") || is(b"SWAPDB") || is(b"COPY") && copy_database(args).is_some())
    }

    pub(super) fn carry_out(&mut self, args: Args<'_>) -> Result<(), Refusal> {
        let is = |name: &[u8]| args.at(0).eq_ignore_ascii_case(name);
        if self.crosses_databases(args) {
            return Err(Refusal::BetweenDatabases);
        }
        if is(b"SCRIPT") && args.len() == 3 && args.at(1).eq_ignore_ascii_case(b"LOAD") {
            _ = self.libraries.load_script(args.at(2));
        }
        if is(b"EVAL") && args.len() > 1 && !self.is_wanted() {
            _ = self.libraries.load_script(args.at(1));
        }
        if let Some(name) = NOT_KEPT.iter().find(|name| is(name)) {
            self.report.not_kept(&String::from_utf8_lossy(name));
            return Ok(());
        }
        if is(b"FUNCTION") {
            self.report.requests += 1;
            return self.libraries.apply(args).map_err(Refusal::Reply);
        }
        if let Some(request) = kevy_engine::search::from_redis(args) {
            self.define_index(&request);
            return Ok(());
        }
        // With `--database`, skip the commands of other databases. `FLUSHALL` is the exception, since it empties the imported one
        // too.
        if !self.is_wanted() && !is(b"FLUSHALL") {
            let elsewhere = self.report.elsewhere.entry(self.current).or_default();
            elsewhere.requests += 1;
            return Ok(());
        }
        if is(b"EVAL") || is(b"EVALSHA") {
            return self.evaluate(args);
        }
        if let Some(kind) = newer::unsupported_type(args) {
            let Some(skipped) = &mut self.skipped else {
                return Err(Refusal::Unsupported(kind));
            };
            skipped.add(self.keyspace.database(), args.at(1), kind);
            if is(b"RESTORE") {
                self.keyspace.take(args.at(1));
            }
            return Ok(());
        }
        self.fetch_if_inspected(args)?;
        if newer::is_delivery(args) {
            newer::count_delivery(&mut self.keyspace, self.now, args, &mut self.effects);
        }
        match newer::with_entries_read_limited(&self.keyspace, args) {
            Some(limited) if self.limits_entries_read => self.run(limited.args()),
            Some(_) | None => self.run(args),
        }
    }

    pub(super) fn run(&mut self, args: Args<'_>) -> Result<(), Refusal> {
        let found = self.commands.find(args).map_err(Refusal::Reply)?;
        let Handler::Engine(command) = found.handler else {
            return Err(Refusal::Misplaced);
        };
        if let Some(skipped) = &mut self.skipped
            && skipped.follow(command, args, &mut self.keyspace)
        {
            return Ok(());
        }
        self.report.requests += 1;
        if self.defer(args)? {
            return Ok(());
        }
        let effect = Effect {
            database: self.keyspace.database(),
            command,
            args,
        };
        let result =
            self.replayer
                .apply_effect(&mut self.keyspace, &mut self.effects, effect, self.now);
        let is_ambiguous = self.effects.take_ambiguity();
        // A JSON command can fail because an earlier one had another result here, or because its path has the syntax of a later Redis.
        if is_ambiguous || (result.is_err() && command.group == "json") {
            if command.group == "json" && self.skipped.is_none() {
                return Err(Refusal::Ambiguous);
            }
            let first = || {
                (
                    0,
                    format!(
                        "{} \"{}\"",
                        command.name.to_ascii_uppercase(),
                        args.at(1).escape_ascii()
                    ),
                )
            };
            self.report.ambiguous.get_or_insert_with(first).0 += 1;
            return Ok(());
        }
        result.map_err(Refusal::Reply)
    }
}
