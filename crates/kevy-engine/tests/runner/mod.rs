//! Runs commands on a keyspace at a fixed time, and replays effects.

use bytes::BytesMut;
use kevy_engine::commands::{CommandIndex, SCOPED_EFFECT};
use kevy_engine::keyspace::{ExpiryMode, ForeignKeys};
use kevy_engine::{Context, Effects, Keyspace};
use kevy_proto::log::{SCOPED, derived_request, split_effect};
use kevy_proto::resp::{Args, Encoder, RespVersion};
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::sync::LazyLock;

pub(crate) const NOW: Now = Now {
    monotonic: Instant::from_nanos(0),
    unix: UnixMillis(1_700_000_000_000),
};

static COMMANDS: LazyLock<CommandIndex> = LazyLock::new(CommandIndex::default);

/// Says whether the command succeeded.
pub(crate) fn run_args(keyspace: &mut Keyspace, effects: &mut Effects, args: Args<'_>) -> bool {
    run_at(keyspace, effects, args, NOW)
}

pub(crate) fn run_at(
    keyspace: &mut Keyspace,
    effects: &mut Effects,
    args: Args<'_>,
    now: Now,
) -> bool {
    let mut out = BytesMut::new();
    let mut context = Context {
        keyspace,
        reply: Encoder::new(&mut out, RespVersion::V2),
        effects,
        now,
        wait: None,
    };
    let command = match args.at(0) {
        SCOPED => SCOPED_EFFECT,
        _ => COMMANDS.find(args).expect("a command"),
    };
    context.run(command, args).is_ok()
}

pub(crate) fn replay(keyspace: &mut Keyspace, effects: &Effects) {
    for effect in effects.iter() {
        let (database, effect) = split_effect(effect);
        let effect = derived_request(effect).unwrap_or(effect);
        keyspace.select(database);
        let is_done = run_args(keyspace, &mut Effects::off(), effect);
        assert!(is_done, "{effect:?}");
    }
}

/// A keyspace to replay into.
pub(crate) fn empty() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    keyspace.set_expiry_mode(ExpiryMode::Ignore);
    keyspace
}

/// Gives each of `prefixes` tables of its own. All keys stay local.
pub(crate) fn divide(keyspace: &mut Keyspace, prefixes: &[&str]) {
    keyspace.allow_scoped_effects(true);
    let rules = prefixes.iter().map(|prefix| ((*prefix).into(), false));
    keyspace.set_foreign_keys(ForeignKeys::new(rules));
}
