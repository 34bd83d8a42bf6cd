//! Applies logged write commands (*effects*) to a keyspace.

use crate::Spill;
use crate::block::Block;
use bytes::BytesMut;
use kevy_engine::commands::{CommandIndex, SCOPED_EFFECT};
use kevy_engine::keyspace::Access;
use kevy_engine::{Command, Context, Effects, Keyspace};
use kevy_proto::command::Flags;
use kevy_proto::log::{GRAPH, Requests, SCOPED, derived_request, is_label, split_effect};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use kevy_proto::time::Now;
use std::sync::{LazyLock, OnceLock};

/// The engine's commands by name. The index lives here because the engine is `no_std` and cannot use `LazyLock`.
pub static COMMANDS: LazyLock<CommandIndex> = LazyLock::new(CommandIndex::default);

/// The largest reply buffer that is kept for reuse.
const KEPT_REPLY_BYTES: usize = 1024;

/// A logged write whose command has been looked up.
#[derive(Clone, Copy, Debug)]
pub struct Effect<'a> {
    /// The database of its key.
    pub database: u32,
    /// The command's metadata.
    pub command: &'static Command,
    /// The request, without the database.
    pub args: Args<'a>,
}

impl<'a> Effect<'a> {
    /// Parses a write command from the log or the replication stream.
    ///
    /// # Errors
    /// If the effect is not a valid engine command.
    #[inline]
    pub fn parse(effect: Args<'a>) -> Result<Self, ErrorReply> {
        let (database, args) = split_effect(effect);
        let args = derived_request(args).unwrap_or(args);
        Ok(Self {
            database,
            command: match args.at(0) {
                SCOPED => SCOPED_EFFECT,
                _ => find_command(args)?,
            },
            args,
        })
    }
}

/// Looks up a logged command by name. The few names that dominate snapshots and logs are matched without hashing.
fn find_command(args: Args<'_>) -> Result<&'static Command, ErrorReply> {
    static FREQUENT: [OnceLock<&'static Command>; 7] = [const { OnceLock::new() }; 7];
    let cached = &FREQUENT[match args.at(0) {
        b"SET" => 0,
        b"DEL" => 1,
        b"HSET" => 2,
        b"SADD" => 3,
        b"ZADD" => 4,
        b"RPUSH" => 5,
        b"PEXPIREAT" => 6,
        _ => return COMMANDS.find(args),
    }];
    match cached.get() {
        Some(command) if command.accepts(args.len()) => Ok(command),
        Some(_) | None => COMMANDS
            .find(args)
            .inspect(|command| _ = cached.set(command)),
    }
}

/// Applies logged writes for recovery, import, replicas and followers of scopes.
#[derive(Debug, Default)]
pub struct Replayer {
    reply: BytesMut,
}

impl Replayer {
    /// Selects the logged command's database, and runs the command unless it only reads.
    ///
    /// # Errors
    /// If the command fails, which means that the keyspace differs from the one on which the effect was logged.
    #[inline]
    pub fn apply_effect(
        &mut self,
        keyspace: &mut Keyspace,
        effects: &mut Effects,
        effect: Effect<'_>,
        now: Now,
    ) -> Result<(), ErrorReply> {
        keyspace.select(effect.database);
        // No primary logs a read, but a faulty peer may send one. It would change nothing, and its reply could take gigabytes.
        let flags = effect.command.flags;
        if flags.contains(Flags::READONLY) && !flags.contains(Flags::MAY_REPLICATE) {
            return Ok(());
        }
        self.reply.clear();
        let reply = Encoder::new(&mut self.reply, RespVersion::V2);
        let applied = Context::new(keyspace, reply, effects, now).run(effect.command, effect.args);
        if self.reply.capacity() > KEPT_REPLY_BYTES {
            self.reply = BytesMut::new();
        }
        applied
    }

    /// Applies a logged command or another record of a snapshot in `database`. The error describes it.
    #[inline]
    pub(crate) fn apply_record(
        &mut self,
        keyspace: &mut Keyspace,
        effects: &mut Effects,
        (database, request): (u32, Args<'_>),
        now: Now,
    ) -> Result<(), String> {
        keyspace.select(database);
        // Snapshots also hold LRU/LFU data and the times of stream consumers, which are not commands.
        if let Some((key, access)) = Access::parse(request) {
            keyspace.restore_access(key, access, now.unix);
            return Ok(());
        } else if keyspace.restore_consumer(request, now) {
            return Ok(());
        }
        let apply =
            |effect| self.apply_effect(keyspace, effects, Effect { database, ..effect }, now);
        match Effect::parse(request).and_then(apply) {
            Ok(()) => {}
            // A snapshot may also hold the HNSW graph of a search index. That is rare, so it is checked only once the request has failed
            // as a command.
            Err(_) if request.at(0) == GRAPH => keyspace.restore_graphs(request),
            Err(_) => return Err(describe(request)),
        }
        Ok(())
    }
}

/// Applies the `requests` of a log entry to `keyspace`, skipping `FUNCTION` commands. The keyspace should not expire
/// keys by itself ([`Ignore`](kevy_engine::keyspace::ExpiryMode::Ignore)).
///
/// # Errors
/// A description of the first request that failed. It was logged by a faulty or a newer version.
pub fn replay(keyspace: &mut Keyspace, now: Now, requests: &Requests<'_>) -> Result<(), String> {
    replay_selected(keyspace, now, requests, None, |args| {
        !changes_libraries(args)
    })
}

/// As [`replay`], but sets aside in `spill` what would take the keyspace beyond its ceiling.
///
/// # Errors
/// As [`replay`], or if the file of `spill` cannot be read.
pub fn replay_spilling(
    keyspace: &mut Keyspace,
    now: Now,
    requests: &Requests<'_>,
    spill: &mut Spill,
) -> Result<(), String> {
    replay_selected(keyspace, now, requests, Some(spill), |args| {
        !changes_libraries(args)
    })
}

/// As [`replay`], for the requests that `selects` accepts, also within the blocks of a snapshot.
///
/// # Errors
/// As [`replay`].
pub fn replay_selected(
    keyspace: &mut Keyspace,
    now: Now,
    requests: &Requests<'_>,
    mut spill: Option<&mut Spill>,
    mut selects: impl FnMut(Args<'_>) -> bool,
) -> Result<(), String> {
    let is_applied = &mut |keyspace: &mut Keyspace, args: Args<'_>| match &mut spill {
        _ if !selects(args) => Ok(false),
        Some(spill) => Ok(!spill.intercept(keyspace, now, split_effect(args))?),
        None => Ok(true),
    };
    replay_within(keyspace, now, requests, is_applied, false)
}

/// Replays the commands in a compressed snapshot block. Blocks do not nest.
fn replay_block(
    keyspace: &mut Keyspace,
    now: Now,
    block: &Block<'_>,
    selects: &mut impl FnMut(&mut Keyspace, Args<'_>) -> Result<bool, String>,
) -> Result<(), String> {
    let replayed = block.expand(|requests| replay_within(keyspace, now, &requests, selects, true));
    replayed.map_err(|_| "BLOCK, whose compressed data is damaged")?
}

fn replay_within(
    keyspace: &mut Keyspace,
    now: Now,
    requests: &Requests<'_>,
    selects: &mut impl FnMut(&mut Keyspace, Args<'_>) -> Result<bool, String>,
    is_block: bool,
) -> Result<(), String> {
    let mut effects = Effects::off();
    let mut replayer = Replayer::default();
    let (mut failed, selected) = (None, keyspace.database());
    let mut prefetch = prefetcher(*requests);
    requests.for_each(|args| {
        prefetch(keyspace);
        if let Some(block) = Block::parse(args).filter(|_| !is_block) {
            failed = failed
                .take()
                .or(replay_block(keyspace, now, &block, selects).err());
            return;
        }
        if is_label(args) {
            return;
        }
        let applied = match selects(keyspace, args) {
            Ok(true) => replayer.apply_record(keyspace, &mut effects, split_effect(args), now),
            other => other.map(drop),
        };
        if let Err(what) = applied {
            failed.get_or_insert(what);
        }
    });
    keyspace.select(selected);
    failed.map_or(Ok(()), Err)
}

/// Returns a function to call before each of the `requests` is applied. It prefetches their keys, several at a time.
#[inline]
pub fn prefetcher(requests: Requests<'_>) -> impl FnMut(&Keyspace) {
    let (mut keys, mut count) = (requests.first_arguments(), 0_usize);
    move |keyspace| {
        if count.is_multiple_of(Keyspace::PREFETCHED_KEYS) && requests.len() > 1 {
            keyspace.prefetch_keys(&mut keys);
        }
        count += 1;
    }
}

/// Whether the request changes the function libraries, which are stored outside the keyspace.
pub fn changes_libraries(args: Args<'_>) -> bool {
    args.at(0) == b"FUNCTION"
}

/// Formats the first words of a request for an error message.
fn describe(args: Args<'_>) -> String {
    let words = args.iter().take(3).map(String::from_utf8_lossy);
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::resp::RequestBuffer;

    /// Applies each line, and returns the reply to the last.
    fn apply_all(keyspace: &mut Keyspace, lines: &[&str]) -> BytesMut {
        let mut reply = BytesMut::new();
        for line in lines {
            let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
            let (effect, mut replayer) = (Effect::parse(request.args()), Replayer::default());
            let effects = &mut Effects::off();
            let applied = replayer.apply_effect(keyspace, effects, effect.unwrap(), Now::default());
            assert!(applied.is_ok(), "{line}");
            reply = replayer.reply;
        }
        reply
    }

    #[test]
    fn a_read_in_a_log_or_a_stream_is_not_run() {
        let keyspace = &mut Keyspace::new(0);
        apply_all(keyspace, &["SADD s a", "HSET h f v", "ZADD z 1 a"]);
        for read in ["SRANDMEMBER s -9", "HRANDFIELD h -9", "ZRANDMEMBER z -9"] {
            assert_eq!(apply_all(keyspace, &[read]), "", "{read}");
        }
    }

    /// `PFCOUNT` counts as a read, but is logged because it caches its result in the value.
    #[test]
    fn a_logged_pfcount_is_run() {
        let reply = apply_all(&mut Keyspace::new(0), &["PFADD k a", "PFCOUNT k"]);
        assert_eq!(reply, ":1\r\n");
    }
}
