//! Carries out what a log says.

use bytes::BytesMut;
use kevy_engine::commands::CommandIndex;
use kevy_engine::{Context, Effects, Keyspace};
use kevy_proto::log::{Requests, is_label, split_effect};
use kevy_proto::resp::{Args, Encoder, RespVersion};
use kevy_proto::time::Now;
use std::sync::LazyLock;

/// The engine's commands by name. The engine has no standard library, and so no lazy static of its own.
#[doc(hidden)]
pub static COMMANDS: LazyLock<CommandIndex> = LazyLock::new(CommandIndex::default);

/// Carries out the `requests` of an entry on `keyspace`, but for those that concern no key. The keyspace should be one that removes nothing by itself
/// ([`Ignore`](kevy_engine::keyspace::ExpiryMode::Ignore)).
///
/// # Errors
/// The first request that cannot be carried out, for people: whoever wrote it was wrong, or newer.
pub fn replay(keyspace: &mut Keyspace, now: Now, requests: &Requests<'_>) -> Result<(), String> {
    replay_selected(keyspace, now, requests, |args| !changes_libraries(args))
}

/// As [`replay`], for the requests that `selects` accepts.
pub(super) fn replay_selected(
    keyspace: &mut Keyspace,
    now: Now,
    requests: &Requests<'_>,
    mut selects: impl FnMut(Args<'_>) -> bool,
) -> Result<(), String> {
    let mut effects = Effects::off();
    let mut reply = BytesMut::new();
    let (mut failed, selected) = (None, keyspace.database());
    requests.for_each(|args| {
        if is_label(args) || !selects(args) {
            return;
        }
        let (database, args) = split_effect(args);
        keyspace.select(database);
        reply.clear();
        let ran = COMMANDS.find(args).is_ok_and(|command| {
            let mut context = Context {
                keyspace,
                reply: Encoder::new(&mut reply, RespVersion::V2),
                effects: &mut effects,
                now,
                wait: None,
            };
            context.run(command, args).is_ok()
        });
        if !ran && failed.is_none() {
            failed = Some(describe(args));
        }
    });
    keyspace.select(selected);
    failed.map_or(Ok(()), Err)
}

/// Whether a request concerns no key but libraries of functions, which are not in the keyspace.
pub fn changes_libraries(args: Args<'_>) -> bool {
    args.at(0) == b"FUNCTION"
}

/// A request, for people: its first words.
fn describe(args: Args<'_>) -> String {
    let words = args.iter().take(3).map(String::from_utf8_lossy);
    words.collect::<Vec<_>>().join(" ")
}
