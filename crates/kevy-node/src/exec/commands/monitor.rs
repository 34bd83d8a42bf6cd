//! `MONITOR`, `CLIENT PAUSE` and `CLIENT UNPAUSE`.

use super::{ALWAYS, Answered, NodeCommand, Outcome, ROW, is};
use crate::clients::{PauseMode, Session};
use crate::exec::control::query::{Finish, Query};
use crate::exec::parse::command_table::Found;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::number::parse_i64;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};
use std::time::Duration;

/// The command table entry for `MONITOR`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "monitor",
    arity: 1,
    flags: ALWAYS.with(Flags::NOSCRIPT).with(Flags::ADMIN),
    group: "server",
    summary: "Shows every command as it runs.",
    run: monitor,
    ..ROW
}
.of(Kind::Monitor)];

/// `MONITOR`. It replies only once all shards know of the monitor, so that no later command is missed.
fn monitor(shard: &mut Shard, session: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    if session.is_monitor {
        return Ok(Outcome::Silent);
    }
    shard.clients.add_monitor(session);
    let query = Query::MonitorJoined(shard.id());
    Ok(Outcome::Ask(query, Finish::ok()))
}

/// `CLIENT PAUSE timeout [WRITE|ALL]`, the timeout in milliseconds.
pub(super) fn pause(
    shard: &mut Shard,
    _: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    if args.len() > 4 {
        let error = format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try CLIENT HELP.",
            super::text(args.at(1))
        );
        return Err(ErrorReply::Other(error.into()));
    }
    let mode = match args.get(3) {
        None => PauseMode::All,
        Some(mode) if is(mode, "write") => PauseMode::Write,
        Some(mode) if is(mode, "all") => PauseMode::All,
        Some(_) => {
            return Err(ErrorReply::text(
                "ERR CLIENT PAUSE mode must be WRITE or ALL",
            ));
        }
    };
    let timeout_ms = parse_i64(args.at(2)).ok_or(ErrorReply::text(
        "ERR timeout is not an integer or out of range",
    ))?;
    let timeout_ms =
        u64::try_from(timeout_ms).map_err(|_| ErrorReply::text("ERR timeout is negative"))?;
    if timeout_ms > (i64::MAX - shard.env.now().unix.0) as u64 {
        return Err(ErrorReply::text("ERR timeout is out of range"));
    }
    let until = shard.env.clock() + Duration::from_millis(timeout_ms);
    Ok(Outcome::Ask(Query::Pause(mode, until), Finish::ok()))
}

/// `CLIENT UNPAUSE`.
pub(super) fn unpause(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    Ok(Outcome::Ask(Query::Unpause, Finish::ok()))
}

impl Shard {
    /// Sends an executed command to the monitors. `sender` is its database and its client's address.
    pub(crate) fn show(&mut self, sender: (u32, &str), found: Found, args: Args<'_>) {
        if self.clients.has_monitors() && !is_hidden(found) {
            self.clients.show_line(&self.env, sender, args);
        }
    }

    /// Sends a script's command to the monitors before it runs, so that it precedes the commands that the script calls.
    pub(crate) fn show_before(&mut self, sender: (u32, &str), found: Found, args: Args<'_>) {
        let flags = found.handler.flags();
        if self.clients.has_monitors() && flags.contains(Flags::RUNS_SCRIPT) && is_hidden(found) {
            self.clients.show_line(&self.env, sender, args);
        }
    }
}

/// Whether `MONITOR` omits a command, because it may reveal secrets or concerns the monitor itself.
fn is_hidden(found: Found) -> bool {
    let flags = found.handler.flags();
    flags.contains(Flags::ADMIN)
        || flags.contains(Flags::SKIP_MONITOR)
        || found.handler.kind() == Kind::Monitor
}
