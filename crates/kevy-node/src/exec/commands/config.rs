//! The `CONFIG` subcommands. They use the same settings table as the parser of `kevy.toml`.

use super::{ADMIN, Answered, HELP, NodeCommand, Outcome, ROW, help, ok};
use crate::base::Env;
use crate::clients::{Session, State};
use crate::exec::Message;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::exec::control::{ControlRequest, DirectoryRequest};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_config::Settings;
use kevy_config::live::failed;
use kevy_proto::command::{Kind, Tip};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// The command table entry for `CONFIG`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "config",
    group: "server",
    since: "2.0.0",
    summary: "Reads and changes settings.",
    subcommands: &[
        NodeCommand {
            name: "get",
            arity: -3,
            flags: ADMIN,
            group: "server",
            since: "2.0.0",
            summary: "Returns settings.",
            syntax: "parameter+",
            run: get,
            ..ROW
        },
        NodeCommand {
            name: "set",
            arity: -4,
            flags: ADMIN,
            group: "server",
            since: "2.0.0",
            summary: "Changes settings while the server runs.",
            syntax: "(parameter value)+",
            tips: &[Tip::AllNodes, Tip::AllSucceeded],
            run: set,
            ..ROW
        },
        NodeCommand {
            name: "rewrite",
            arity: 2,
            flags: ADMIN,
            group: "server",
            since: "2.8.0",
            summary: "Saves the present settings in the file that the server started with.",
            tips: &[Tip::AllNodes, Tip::AllSucceeded],
            run: rewrite,
            ..ROW
        },
        NodeCommand {
            name: "resetstat",
            arity: 2,
            flags: ADMIN,
            group: "server",
            since: "2.0.0",
            summary: "Sets counters back to zero.",
            tips: &[Tip::AllNodes, Tip::AllSucceeded],
            run: reset_stat,
            ..ROW
        }
        .of(Kind::Exclusive),
        NodeCommand {
            group: "server",
            run: |_, session, _, reply| help(session, reply, CONFIG_HELP),
            ..HELP
        },
    ],
    ..ROW
}];

fn get(shard: &mut Shard, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    let patterns: Vec<&[u8]> = args.skip(2).iter().collect();
    let resolve = |all: &mut Settings| {
        all.replication.replica_priority = Some(all.replication.priority(shard.may_follow_redis()));
        // With scopes no number stands for the default, which waits for the in-sync set. A client that wrote 0 back would turn that off.
        if !shard.env.has_scopes() {
            all.replication.min_replicas_to_write = Some(shard.env.min_replicas() as u32);
        }
        if let Some(directory) = shard.durability.saving().directory.get() {
            all.server.dir = directory.absolute_path();
        }
    };
    let found = (shard.env.settings()).config_get_resolved(
        &patterns,
        &kevy_engine::glob::matches,
        &resolve,
    );
    let mut reply = Encoder::new(reply, session.client.version);
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        reply.bulk(&value);
    }
    Ok(Outcome::Replied)
}

pub(super) fn set(
    shard: &mut Shard,
    _: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let arguments: Vec<&[u8]> = args.skip(2).iter().collect();
    // The lock is held to the end, so that a concurrent change on another shard is not overwritten.
    let mut current = shard.env.shared_settings().lock();
    let (mut wanted, own) = (current.clone(), shard.env.settings());
    // Shards update `aof` and `upstream` only in their own settings, so the shared values may be stale.
    wanted.persistence.aof = own.persistence.aof;
    (wanted.replication.upstream).clone_from(&own.replication.upstream);
    let finish = if wanted.config_set(&arguments)?.contains(&"appendonly") {
        switch_log(shard, current.clone(), wanted.clone())?
    } else {
        Finish::ok()
    };
    make_room_for_clients(shard, &wanted)?;
    *current = wanted;
    Ok(Outcome::Ask(Query::Configure, finish))
}

/// Has shard 0 switch the log on or off once the other settings are applied. If that fails, those settings are reverted.
fn switch_log(shard: &Shard, before: Settings, after: Settings) -> Result<Finish, ErrorReply> {
    let is_on = after.persistence.aof;
    let hindrance = if shard.durability.saving().directory.get().is_none() {
        Some("this server's host has no data directory to switch it in")
    } else {
        shard
            .durability
            .is_starting()
            .then_some("the log is not loaded and open yet")
    };
    match hindrance {
        Some(_) if is_on == shard.env.settings().persistence.aof => return Ok(Finish::ok()),
        Some(reason) => return Err(failed("appendonly", reason)),
        None => {}
    }
    let finish = Finish::new(move |shard, _, answers, reply| {
        let Some(error) = answers.into_iter().find_map(Answer::failure) else {
            return reply.ok();
        };
        let id = shard.env.new_transaction_id();
        shard.env.shared_settings().lock().revert(&before, &after);
        shard.broadcast(|| Message::Ask(id, Query::Configure));
        reply.error(&error);
    });
    let request = ControlRequest::Keep(DirectoryRequest::Log(is_on));
    Ok(Finish::new(move |shard, _, _, _| {
        shard.exec.follow_up = Some((request, finish));
    }))
}

fn make_room_for_clients(shard: &Shard, settings: &Settings) -> Result<(), ErrorReply> {
    let wanted = settings.server.maxclients;
    if wanted <= shard.env.settings().server.maxclients {
        return Ok(());
    }
    match shard.env.fit_clients(settings) {
        Some(fitting) if fitting < wanted => Err(failed(
            "maxclients",
            &format!(
                "The operating system is not able to handle the specified number of clients, try with {fitting}"
            ),
        )),
        Some(_) | None => Ok(()),
    }
}

fn rewrite(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if session.state != State::Blocked {
        rewrite_file(shard)?;
        return ok(session, reply);
    }
    // Within `EXEC`, queue a dummy query to the shards, so that the rewrite runs after the earlier commands that wait for them. It then
    // saves the role that a preceding `REPLICAOF` sets.
    let finish = Finish::new(|shard, _, _, reply| match rewrite_file(shard) {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(&error),
    });
    Ok(Outcome::Ask(Query::Summary { in_detail: false }, finish))
}

fn rewrite_file(shard: &Shard) -> Result<(), ErrorReply> {
    let process = &shard.env.config().process;
    let (Some(rewrite), false) = (process.rewrite_config, process.config_file.is_empty()) else {
        return Err(ErrorReply::text(
            "ERR The server is running without a config file",
        ));
    };
    let all = shard.settings_with_role();
    let has_password = !all.replication.credentials.password().is_empty();
    rewrite(&process.config_file, has_password, &|text| {
        all.rewritten(text)
    })
    .map_err(|error| {
        tracing::error!("CONFIG REWRITE failed: {error}");
        ErrorReply::Other(format!("ERR Rewriting config file: {error}").into())
    })
}

fn reset_stat(shard: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    shard.metrics.reset_stats(&shard.env);
    shard.stores.lazy_free().reset_stats();
    shard.scripts.reset_stats();
    shard.jobs.reset_stats();
    shard.clients.reset_applications();
    shard.stores.dictionaries().reset_stats();
    shard.metrics.slow_log().counts = [0; 2];
    for id in (0..shard.shards()).map(ShardId) {
        shard.stores.get(id).keyspace.reset_stats();
    }
    std::mem::take(&mut shard.durability.sync_stats().counts);
    Ok(Outcome::Ask(Query::ResetStats, Finish::ok()))
}

impl Shard {
    /// Reloads this shard's settings after a `CONFIG SET`, whichever shard ran it. Keyspace settings, such as the
    /// eviction policy and encoding limits, are applied separately by `Store::configure`.
    pub(crate) fn configure(&mut self) {
        let mut settings = self.env.shared_settings().lock().clone();
        // Keep the current `appendonly` value. It is updated later, when the log has actually been
        // opened or closed.
        settings.persistence.aof = self.env.settings().persistence.aof;
        let log_level = settings.server.loglevel;
        if log_level != self.env.settings().server.loglevel
            && let Some(set) = self.env.config().process.set_log_level
        {
            set(log_level);
        }
        let limits = |env: &Env| {
            (
                env.settings().server.proto_max_bulk_len,
                env.client_memory_bytes(),
            )
        };
        let (before, promised) = (limits(&self.env), self.env.guarantee());
        self.env.set_settings(settings);
        if self.env.id().index() == 0 && self.env.guarantee() != promised {
            tracing::info!("{}", self.env.guarantee());
        }
        if limits(&self.env) != before {
            self.clients.bound_requests(&self.env);
            self.clients.count_all_memory(&self.env);
        }
        if let Some(mut log) = self.durability.own_log() {
            log.apply_settings(self.env.settings());
        }
        if let Some(replication) = &mut self.replication {
            replication.apply_settings(&self.env);
        }
    }
}

const CONFIG_HELP: &[&str] = &[
    "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET <pattern>",
    "    Reads the settings whose names fit a glob.",
    "SET <directive> <value>",
    "    Changes settings while the server runs.",
    "RESETSTAT",
    "    Sets the counters of INFO to zero.",
    "REWRITE",
    "    Saves the present settings in the file that the server started with.",
    "HELP",
    "    Lists the subcommands.",
];
