//! Persistence commands: saving, log rewriting, and reading files for backups.

use super::{ALWAYS, Answered, NodeCommand, Outcome, ROW, is};
use crate::clients::Session;
use crate::durability::{FileRead, SaveKind};
use crate::exec::control::ControlRequest;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_log::PIECE_BYTES;
use kevy_log::history::Name;
use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const SAVING: NodeCommand = NodeCommand {
    arity: 1,
    flags: Flags::ADMIN
        .with(Flags::NOSCRIPT)
        .with(Flags::NO_ASYNC_LOADING)
        .with(Flags::NO_MULTI),
    group: "server",
    complexity: "O(N) for a server with N keys",
    ..ROW
};

/// The command table entries for the persistence commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "save",
        summary: "Writes a snapshot of the log, and the RDB file if that exists or there is no log. Replies once they are complete; others are served meanwhile.",
        run: save,
        ..SAVING
    },
    NodeCommand {
        name: "bgsave",
        arity: -1,
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::NO_ASYNC_LOADING),
        complexity: "O(1)",
        summary: "Begins what SAVE does.",
        syntax: "[SCHEDULE]",
        run: background_save,
        ..SAVING
    },
    NodeCommand {
        name: "bgrewriteaof",
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::NO_ASYNC_LOADING),
        complexity: "O(1)",
        summary: "Begins to replace the log by a snapshot.",
        run: rewrite,
        ..SAVING
    },
    NodeCommand {
        name: "lastsave",
        flags: ALWAYS.with(Flags::FAST),
        complexity: "O(1)",
        summary: "Returns when the last save was complete, in Unix seconds.",
        tips: &[Tip::RandomOutput],
        run: last_save,
        ..SAVING
    }
    .of(Kind::Status),
    NodeCommand {
        name: "backup.head",
        flags: SAVING.flags.with(Flags::STALE),
        complexity: "O(1)",
        summary: "An internal command with which `kevy backup --follow` asks how far the log is durable.",
        run: |shard, session, _, _| ask_for_bytes(shard, session, ControlRequest::Head),
        ..SAVING
    },
    NodeCommand {
        name: "backup.sync",
        flags: SAVING.flags.with(Flags::STALE),
        complexity: "O(1)",
        summary: "An internal command with which `kevy undo` starts a sync of the log, and asks where that ends.",
        run: |shard, session, _, _| ask_for_bytes(shard, session, ControlRequest::Sync),
        ..SAVING
    },
    NodeCommand {
        name: "backup.read",
        arity: 4,
        flags: SAVING.flags.with(Flags::STALE),
        complexity: "O(N) for N bytes",
        summary: "An internal command with which `kevy backup --follow` reads a piece of a snapshot or a segment.",
        syntax: "name #offset #length",
        run: read_file,
        ..SAVING
    },
];

const OFF: ErrorReply = ErrorReply::text(
    "ERR this server has no log: between saves its data is in memory only ([persistence] aof = false)",
);

impl Shard {
    pub(super) fn must_be_durable(&self) -> Result<(), ErrorReply> {
        if self.durability.has_log() || self.durability.is_starting() {
            Ok(())
        } else {
            Err(OFF)
        }
    }

    pub(super) fn must_be_able_to_save(&self) -> Result<(), ErrorReply> {
        if self.durability.saving().directory.get().is_some() {
            return Ok(());
        }
        self.must_be_durable()
    }
}

fn save(shard: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    shard.must_be_able_to_save()?;
    if shard.is_saving() {
        return Err(ErrorReply::text("ERR Background save already in progress"));
    }
    let finish = Finish::new(|_, _, answers, reply| {
        let failed = (Answer::total(&answers) > 0).then_some(ErrorReply::text("ERR"));
        match answers.into_iter().find_map(Answer::failure).or(failed) {
            Some(error) => reply.error(&error),
            None => reply.ok(),
        }
    });
    Ok(Outcome::Ask(Query::Save(SaveKind::Save, true), finish))
}

fn background_save(
    shard: &mut Shard,
    _: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let schedules = match args.get(1) {
        None => false,
        Some(word) if is(word, "schedule") && args.len() == 2 => true,
        Some(_) => return Err(ErrorReply::Syntax),
    };
    shard.must_be_able_to_save()?;
    if shard.is_saving() && !schedules {
        return Err(ErrorReply::text("ERR Background save already in progress"));
    }
    let text = if shard.is_saving() {
        "Background saving scheduled"
    } else {
        "Background saving started"
    };
    let finish = Finish::new(move |_, _, answers, reply| {
        match answers.into_iter().find_map(Answer::failure) {
            Some(error) => reply.error(&error),
            None => reply.simple(text),
        }
    });
    Ok(Outcome::Ask(Query::Save(SaveKind::Save, false), finish))
}

fn rewrite(shard: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    shard.must_be_durable()?;
    if shard.is_saving() {
        return Err(ErrorReply::text(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    let finish = Finish::new(|_, _, _, reply| {
        reply.simple("Background append only file rewriting started");
    });
    Ok(Outcome::Ask(Query::Save(SaveKind::Rewrite, false), finish))
}

fn last_save(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let durability = &shard.durability;
    let of_log = durability
        .last_snapshot_seconds()
        .filter(|_| !durability.keeps_dump());
    let seconds = of_log.unwrap_or_else(|| durability.dump_report(&shard.env, 0).last_save_seconds);
    Encoder::new(reply, session.client.version).integer(seconds);
    Ok(Outcome::Replied)
}

/// `BACKUP.READ name offset length`. The reply is null if there is no such file.
fn read_file(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let text = |at| str::from_utf8(args.at(at)).unwrap_or_default();
    let read = FileRead {
        name: Name::parse(text(1)).ok_or(ErrorReply::text(
            "ERR that is not the name of a snapshot or a segment",
        ))?,
        offset: text(2)
            .parse()
            .ok()
            .filter(|offset| *offset <= u64::MAX / 4)
            .ok_or(ErrorReply::NotInteger)?,
        length: text(3)
            .parse()
            .ok()
            .filter(|length| (1..=PIECE_BYTES).contains(length))
            .ok_or(ErrorReply::NotInteger)?,
    };
    ask_for_bytes(shard, session, ControlRequest::Read(read))
}

fn ask_for_bytes(shard: &mut Shard, session: &mut Session, request: ControlRequest) -> Answered {
    shard.must_be_durable()?;
    let finish = Finish::new(|_, _, answers, reply| match answers.first() {
        Some(Answer::Keys(words)) => reply.bulk(&words[0]),
        Some(Answer::Failed(error)) => reply.error(error),
        Some(_) | None => reply.null(),
    });
    shard.ask_control(session, request, finish);
    Ok(Outcome::Later)
}
