//! `REPLCONF`, the subset of `SYNC` that backups by `redis-cli` and `kevy backup` use, and `PSYNC` for Redis replicas.

pub(super) mod psync;
mod stream;

use super::{Answered, NodeCommand, Outcome, ROW, integer, is, ok, text};
use crate::base::ConnectionKind;
use crate::clients::Session;
use crate::durability::{Dump, DumpOptions};
use crate::exec::Intent;
use crate::exec::Unit;
use crate::group::Group;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

const ONLY_BACKUPS: ErrorReply = ErrorReply::text(
    "ERR SYNC serves only backups here: send it without REPLCONF, or after REPLCONF rdb-only 1. Replicas use PSYNC",
);

const NO_COPY: ErrorReply =
    ErrorReply::text("NOMASTERLINK Can't SYNC while not connected with my master");

/// The command table entries for `REPLCONF`, `SYNC` and `PSYNC`.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "replconf",
        arity: -1,
        flags: super::ADMIN.with(Flags::ALLOW_BUSY),
        group: "server",
        since: "3.0.0",
        summary: "Says what SYNC or PSYNC is to send.",
        syntax: "[option value]+",
        run: configure,
        ..ROW
    },
    NodeCommand {
        name: "sync",
        arity: 1,
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::NO_ASYNC_LOADING)
            .with(Flags::NO_MULTI),
        group: "server",
        complexity: "O(N) for a server with N keys",
        summary: "Sends an RDB file of this moment and closes the connection; only for backups.",
        run: super::needs_unit,
        ..ROW
    }
    .of(Kind::Exclusive),
    NodeCommand {
        name: "psync",
        arity: -3,
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::NO_ASYNC_LOADING)
            .with(Flags::NO_MULTI),
        group: "server",
        since: "2.8.0",
        complexity: "O(N) for a server with N keys",
        summary: "Lets a Redis or a Valkey follow this server.",
        syntax: "replicationid #offset",
        run: super::needs_unit,
        ..ROW
    }
    .of(Kind::Exclusive),
];

fn configure(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    out: &mut BytesMut,
) -> Answered {
    if args.len() == 3 && is(args.at(1), "stream") {
        return stream::stream(shard, session, args.at(2));
    }
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::Syntax);
    }
    let role_request = &mut session.sync;
    for at in (1..args.len()).step_by(2) {
        let (option, value) = (args.at(at), args.at(at + 1));
        match &option.to_ascii_lowercase()[..] {
            // Redis does not announce its version. But only Redis 8 and later send this capability,
            // so the replica supports hash field expiry.
            b"capa" if is(value, "rdb-channel-repl") => {
                role_request.knows_field_deadlines = Some(true);
            }
            b"capa" => role_request.knows_mark |= is(value, "eof"),
            b"version" => {
                let major = text(value)
                    .split('.')
                    .next()
                    .and_then(|major| major.parse::<u32>().ok());
                role_request.knows_field_deadlines = Some(major.ok_or(ErrorReply::Syntax)? >= 9);
                role_request.is_for_valkey = true;
            }
            b"listening-port" => {
                role_request.port =
                    u16::try_from(integer(value)?).map_err(|_| ErrorReply::Syntax)?;
            }
            b"ip-address" => role_request.host = Some(announced_host(value)?),
            b"rdb-only" => {
                let number = integer(value)?;
                if !(0..=1).contains(&number) {
                    return Err(ErrorReply::text(
                        "ERR value is out of range, value must between 0 and 1",
                    ));
                }
                role_request.is_for_backup = number == 1;
            }
            b"rdb-filter-only" if is(value, "functions") => role_request.omits_keys = true,
            b"rdb-filter-only" => {
                let before = "ERR Unsupported rdb-filter-only option: ";
                return Err(ErrorReply::quoting(before, value, ""));
            }
            b"rdb-target" if is(value, "redis") || is(value, "valkey") => {
                role_request.is_for_valkey = is(value, "valkey");
            }
            b"rdb-scopes" if is(value, "listed") => role_request.selects_scopes = true,
            b"rdb-stale" if is(value, "allowed") => role_request.allows_stale = true,
            b"rdb-target" | b"rdb-scopes" | b"rdb-stale" => return Err(ErrorReply::Syntax),
            _ => {
                let before = "ERR Unrecognized REPLCONF option: ";
                return Err(ErrorReply::quoting(before, option, ""));
            }
        }
    }
    ok(session, out)
}

/// Validates the host of `REPLCONF ip-address`.
fn announced_host(value: &[u8]) -> Result<Box<str>, ErrorReply> {
    let is_host = kevy_proto::replication::is_announced_host(value);
    is_host.then(|| text(value).into()).ok_or(ErrorReply::text(
        "ERR REPLCONF ip-address takes an address or a host name of at most 255 bytes",
    ))
}

/// `SYNC`. It runs with all stores locked, so the dump contains no partial transaction, even on a replica.
pub(super) fn sync(shard: &mut Shard, unit: &mut Unit, session: &mut Session) -> Answered {
    let role_request = session.sync.clone();
    // A client that did a replica handshake expects a replication stream after the file, which `SYNC` does not provide.
    if !role_request.is_for_backup && (role_request.knows_mark || role_request.port != 0) {
        return Err(ONLY_BACKUPS);
    }
    if let Some(error) = refusal_of_listener(session)
        .or_else(|| shard.refusal_of_backup(role_request.selects_scopes))
        .or_else(|| {
            shard
                .refusal_of_stale_backup()
                .filter(|_| !role_request.allows_stale)
        })
    {
        return Err(error);
    }
    let scopes = shard
        .scopes
        .as_ref()
        .filter(|_| role_request.selects_scopes);
    let copies = scopes
        .map(|scoping| scoping.copies_for_backup())
        .transpose()?;
    // `redis-cli --cluster backup` sends a bare `SYNC` to each master, and expects the keys of its slots.
    let only_shard = shard
        .env
        .all_shards()
        .find(|id| !role_request.is_for_backup && session.peer.door == ConnectionKind::Shard(*id));
    let mut dump = shard.begin_dump_for(
        unit,
        session,
        DumpOptions {
            only_shard,
            ..DumpOptions::default()
        },
    );
    for (copy, prefix) in copies.into_iter().flatten() {
        dump.note(&format!("kevy-scope-{copy}"), &prefix);
    }
    shard.durability.begin_backup(&mut shard.env, session, dump);
    Ok(Outcome::Later)
}

fn refusal_of_listener(session: &Session) -> Option<ErrorReply> {
    let text = "ERR SYNC is not possible on a connection that gets messages";
    session.is_listening().then_some(ErrorReply::text(text))
}

impl Shard {
    fn begin_dump_for(&mut self, unit: &mut Unit, session: &Session, options: DumpOptions) -> Dump {
        let limits = self.env.settings().server.client_output_buffer_limit;
        let options = DumpOptions {
            omits_keys: session.sync.omits_keys,
            is_for_valkey: session.sync.is_for_valkey,
            backlog_bytes: limits.replica.hard_bytes,
            ..options
        };
        // Like any read, the dump waits until no crash or failover can undo what it shows.
        for id in self.env.all_shards() {
            self.depend_on(unit, id);
        }
        Dump::begin(&self.env, &mut self.stores, &mut self.scripts, options)
    }

    fn refusal_of_backup(&mut self, selects_scopes: bool) -> Option<ErrorReply> {
        let is_full = !self.durability.has_room_for_backup();
        let too_many = ErrorReply::text("ERR too many backups are under way; try again later");
        self.refusal_of_partial_backup(selects_scopes)
            .or(is_full.then_some(too_many))
    }

    /// Refuses a backup that would lack keys. All stores must be latched.
    pub(crate) fn refusal_of_partial_backup(&mut self, selects_scopes: bool) -> Option<ErrorReply> {
        self.refusal(Intent::Read)
            .or_else(|| {
                self.scopes
                    .as_ref()
                    .filter(|_| !selects_scopes)?
                    .refusal_of_backup()
            })
            .or_else(|| self.awaits_first_copy().then_some(NO_COPY))
    }

    /// Refuses a backup of stale data, since the file would not show that it lacks writes. `kevy backup` recognizes
    /// this error by the text `--allow-stale`.
    pub(crate) fn refusal_of_stale_backup(&self) -> Option<ErrorReply> {
        let is_link_down = self.role().is_link_down();
        let reason = self
            .follower_fault()
            .or(is_link_down.then_some("its link to the primary is down"))
            .or_else(|| {
                self.is_cut_off()
                    .then_some("it has no link to a majority of its group")
            })
            .or_else(|| {
                self.follows_absent_writer()
                    .then_some("it has no link to the writer of a scope")
            })?;
        let text = format!(
            "NOMASTERLINK this server's data may be stale: {reason}. Back up another server, or use kevy backup --allow-stale"
        );
        Some(ErrorReply::Other(text.into()))
    }

    fn follows_absent_writer(&self) -> bool {
        let (Some(group), Some(scopes)) = (&self.shared.group, &self.scopes) else {
            return false;
        };
        let (view, writers) = (group.view(), scopes.followed_writers());
        view.members()
            .iter()
            .any(|member| !member.is_up && writers.contains(&member.id))
    }

    /// Whether this member still considers itself a writer, although the others may have replaced it.
    fn is_cut_off(&self) -> bool {
        let Some(view) = self.shared.group.as_ref().map(Group::view) else {
            return false;
        };
        if self.env.has_scopes() {
            view.members().iter().filter(|member| member.is_up).count() < view.quorum()
        } else {
            !self.is_replica()
                && view
                    .primary()
                    .is_none_or(|primary| primary.id != view.own().id)
        }
    }

    /// Whether this replica has no data yet. A backup is refused then, since it would look like that of an empty primary.
    fn awaits_first_copy(&mut self) -> bool {
        self.role().was_never_current()
            && self
                .env
                .all_shards()
                .all(|id| self.stores.get(id).keyspace.is_empty())
    }
}
