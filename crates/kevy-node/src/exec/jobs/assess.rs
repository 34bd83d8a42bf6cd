//! Predicts whether a request is long enough to run as a job.

use crate::exec::Unit;
use crate::exec::parse::command_table::Found;
use crate::scripting::Confinement;
use crate::shard::Shard;
use foldhash::fast::FixedState;
use kevy_engine::commands::cost::{self, Extent};
use kevy_engine::commands::scan_count;
use kevy_engine::executor::follows_patterns;
use kevy_engine::{Command, may_block};
use kevy_proto::command::{Cost, Placement};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;
use smallvec::SmallVec;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

/// The time that `KEYS` takes for a key, and `SCAN`, which also sorts them by their hashes.
const LISTED_KEY: Duration = Duration::from_nanos(50);
const SCANNED_KEY: Duration = Duration::from_nanos(200);
/// A request is a job only if it takes at least this fraction of the time for going through all its values. A write to one of them copies
/// the whole value while the job runs, and that must not hold up others for longer than the request itself would have.
const SMALLEST_PART: u32 = 4;
/// How much of each end of an argument identifies a request in the history.
const HASHED_BYTES: usize = 96;
const SHA1_DIGITS: usize = 40;

/// How a command can run as a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) enum JobKind {
    Never,
    Read,
    Query,
    Write,
    Script,
}

impl JobKind {
    pub(in crate::exec) fn of(command: &Command) -> Self {
        match command.cost {
            Cost::Script if command.kind.is_script() => Self::Script,
            Cost::Query => Self::Query,
            Cost::Unstated | Cost::Request | Cost::InPlace | Cost::Script => Self::Never,
            _ if command.is_write() => Self::Write,
            Cost::Values | Cost::Smallest | Cost::Product | Cost::Part(_) | Cost::Keyspace => {
                Self::Read
            }
        }
    }
}

/// The prediction for a request. A number is the hash under which the history must learn its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) enum Length {
    Short,
    /// The request has a large value, and nothing shows that it is long.
    Unknown(u64),
    Long(Option<u64>),
}

/// Identifies a request of the command with this table index by some of its arguments.
pub(super) fn hash_of(index: usize, args: Args<'_>) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    hasher.write_usize(index);
    for arg in args.iter() {
        let part = arg.len().min(HASHED_BYTES);
        hasher.write_usize(arg.len());
        hasher.write(&arg[..part]);
        hasher.write(&arg[arg.len() - part..]);
    }
    hasher.finish()
}

/// A script is known by its code, whatever its keys and arguments.
#[inline]
fn hash_of_script(args: Args<'_>) -> u64 {
    match args
        .at(1)
        .first_chunk()
        .filter(|_| args.at(1).len() == SHA1_DIGITS)
    {
        // The digits of `EVALSHA` are a hash already, and only need to be mixed.
        Some(digits) => FixedState::default().hash_one(u128::from_le_bytes(*digits)),
        None => hash_of(0, args.skip(1).first(1)),
    }
}

pub(super) fn hash_in_history(found: Found, args: Args<'_>) -> u64 {
    if found.handler.kind().is_script() {
        hash_of_script(args)
    } else {
        hash_of(found.index, args)
    }
}

impl Shard {
    /// Predicts the length of a command on keys that may be a job. Its stores must be latched; `only` is their one store, if known.
    #[inline]
    pub(in crate::exec) fn assess(
        &mut self,
        unit: &mut Unit,
        found: Found,
        args: Args<'_>,
        only: Option<ShardId>,
    ) -> Length {
        let cost = self.commands.cost(found.index);
        match self.jobs.threshold(&self.env) {
            Some(threshold) if threshold.is_zero() || !cost::is_short(cost, args) => {
                self.assess_values(unit, (found, cost), args, only, threshold)
            }
            Some(_) | None => Length::Short,
        }
    }

    /// As [`Shard::assess`], for the command that the unit has planned.
    #[inline]
    pub(super) fn assess_planned(
        &mut self,
        unit: &mut Unit,
        found: Found,
        args: Args<'_>,
    ) -> Length {
        let cost = self.commands.cost(found.index);
        let is_short = self.jobs.threshold(&self.env).is_none_or(|threshold| {
            (!threshold.is_zero() && cost::is_short(cost, args))
                || (self.largest_value_bytes(unit, args))
                    .and_then(|bytes| cost::at_most(cost, args, unit.plan.keys().len(), bytes))
                    .is_some_and(|most| most < threshold / SMALLEST_PART)
        });
        if is_short {
            Length::Short
        } else {
            self.assess(unit, found, args, None)
        }
    }

    #[inline(never)]
    fn assess_values(
        &mut self,
        unit: &mut Unit,
        (found, cost): (Found, Cost),
        args: Args<'_>,
        only: Option<ShardId>,
        threshold: Duration,
    ) -> Length {
        let (command, database) = (found.on_keys(), unit.selection.database);
        if matches!(cost, Cost::Keyspace) {
            let is_long = self.time_to_list(unit, command, args) >= threshold;
            return if is_long {
                Length::Long(None)
            } else {
                Length::Short
            };
        }
        let positions = &mut unit.key_positions;
        positions.clear();
        command.keys.positions(args, positions);
        let mut extents = SmallVec::<[Extent; 4]>::new();
        for at in positions.iter().copied() {
            let id = only.unwrap_or_else(|| self.env.map().owner_of_key(args.at(at)));
            let entry = self.stores.get(id).database(database).held(args.at(at));
            extents.push(
                entry
                    .map(|entry| Extent::of(entry, cost, args, at))
                    .unwrap_or_default(),
            );
        }
        let estimate = cost::estimate(cost, command, args, &extents);
        let is_script = matches!(cost, Cost::Script);
        let is_small = estimate.least < threshold && estimate.of_values < threshold / SMALLEST_PART;
        if (is_small && !is_script)
            || extents.is_empty()
            || follows_patterns(command, args)
            || may_block(command, args)
        {
            return Length::Short;
        }
        let hash = estimate
            .least
            .is_zero()
            .then(|| hash_in_history(found, args));
        let expected = hash.map_or(estimate.least, |hash| self.jobs.history().expected(hash));
        if threshold.is_zero() || expected >= threshold.max(estimate.of_values / SMALLEST_PART) {
            Length::Long(hash)
        } else {
            hash.map_or(Length::Short, Length::Unknown)
        }
    }

    fn time_to_list(&mut self, unit: &Unit, command: &Command, args: Args<'_>) -> Duration {
        let is_scan = matches!(command.placement, Placement::Cursor(_));
        let (each, most) = if is_scan {
            (SCANNED_KEY, scan_count(args).unwrap_or(0))
        } else {
            (LISTED_KEY, usize::MAX)
        };
        let lens = self.listed_stores(unit).map(|id| {
            self.stores
                .get(id)
                .database(unit.selection.database)
                .database_len()
        });
        each * u32::try_from(lens.sum::<usize>().min(most)).unwrap_or(u32::MAX)
    }

    /// Whether a script is confined to its keys and was slow in its earlier runs, so that it may become a job.
    #[inline]
    pub(in crate::exec) fn is_slow_script(&mut self, command: &Command, args: Args<'_>) -> bool {
        self.jobs.threshold(&self.env).is_some_and(|threshold| {
            let history = self.jobs.history();
            (threshold.is_zero()
                || (!history.is_empty() && history.expected(hash_of_script(args)) >= threshold))
                && self.scripts.analysis(command, args).confinement != Confinement::None
        })
    }

    /// Lets the history learn the time of a script that has run on this shard since `began`.
    #[inline]
    pub(in crate::exec) fn note_script_time(&self, args: Args<'_>, began: Instant) {
        if let Some(threshold) = self.jobs.threshold(&self.env)
            && let took = self.env.clock().saturating_since(began)
            && (took >= threshold || !self.jobs.history().is_empty())
        {
            self.jobs
                .history()
                .note(hash_of_script(args), took, threshold);
        }
    }

    /// Lets the history learn the time of a request, if it has a hash.
    pub(super) fn note_time(&self, hash: Option<u64>, took: Duration) {
        if let Some((hash, threshold)) = hash.zip(self.jobs.threshold(&self.env)) {
            self.jobs.history().note(hash, took, threshold);
        }
    }

    /// Runs a request of `length` on this shard, and measures it if its length is unknown.
    #[inline]
    pub(in crate::exec) fn run_timed<T>(
        &mut self,
        length: Length,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let timed = match length {
            Length::Short | Length::Long(None) => None,
            Length::Unknown(hash) | Length::Long(Some(hash)) => Some((hash, self.env.clock())),
        };
        let result = run(self);
        if let Some((hash, began)) = timed {
            self.note_time(Some(hash), self.env.clock().saturating_since(began));
        }
        result
    }
}
