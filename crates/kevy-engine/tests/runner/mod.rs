//! Runs commands on a keyspace at a fixed time, and replays effects.

use bytes::BytesMut;
use kevy_engine::commands::{CommandIndex, SCOPED_EFFECT};
use kevy_engine::keyspace::{ExpiryMode, ForeignKeys};
use kevy_engine::spill::{SpillDirectory, SpillFile};
use kevy_engine::{Context, Effects, Keyspace};
use kevy_proto::log::{SCOPED, derived_request, split_effect};
use kevy_proto::resp::{Args, Encoder, RespVersion};
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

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

/// Temporary files in memory, which count what is written to them.
#[derive(Clone, Debug, Default)]
pub(crate) struct CountedFiles(Arc<AtomicUsize>);

#[derive(Debug)]
struct CountedFile(CountedFiles, Vec<u8>);

impl CountedFiles {
    pub(crate) fn of(keyspace: &mut Keyspace) -> Self {
        let files = Self::default();
        keyspace.set_spill_files(Some(Arc::new(files.clone())));
        files
    }

    pub(crate) fn written_bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl SpillDirectory for CountedFiles {
    fn create(&self) -> Box<dyn SpillFile> {
        Box::new(CountedFile(self.clone(), Vec::new()))
    }
}

impl SpillFile for CountedFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        assert_eq!(offset as usize, self.1.len());
        self.0.0.fetch_add(bytes.len(), Ordering::Relaxed);
        self.1.extend_from_slice(bytes);
        Ok(())
    }

    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> Result<(), String> {
        bytes.copy_from_slice(&self.1[offset as usize..][..bytes.len()]);
        Ok(())
    }
}
