//! One kind of run over many seeds, over the same seed twice, and with something done wrong.

use crate::tiers::Tier;
use kevy_sim::marks::{Mark, Marks};
use kevy_sim::simulation::{Report, Run, simulate};
use kevy_sim::swarm::{Options, replay_command};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// A simulation makes and drops small objects all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What is run: its options for a seed.
pub(crate) type Kind = fn(u64) -> Options;

/// The runs that have passed in any test, and what they have met. A simulation is deterministic, so they would do so again.
static PASSED: Mutex<Vec<(Options, Marks)>> = Mutex::new(Vec::new());

/// A shorter sweep would pin its seeds without the mark that `pinned.rs` requires.
const FEWEST_SEEDS: u64 = 16;

fn simulate_and_remember(options: &Options) -> Report {
    let report = simulate(options.clone(), &Run::default());
    if report.violation.is_none() {
        let passed = (options.clone(), report.marks.clone());
        PASSED.lock().expect("not poisoned").push(passed);
    }
    report
}

fn recall(options: &Options) -> Option<Marks> {
    let passed = PASSED.lock().expect("not poisoned");
    let (_, marks) = passed.iter().find(|(known, _)| known == options)?;
    Some(marks.clone())
}

/// Whether kevy passes this run without a mutant.
pub(crate) fn passes(options: &Options) -> bool {
    recall(options).is_some() || simulate_and_remember(options).violation.is_none()
}

/// Asserts that a run passes every check.
pub(crate) fn run(options: &Options) -> Report {
    let report = simulate_and_remember(options);
    if let Some(violation) = &report.violation {
        let timeline = report.timeline.as_ref();
        let timeline = timeline.map_or("", |timeline| timeline.text.as_str());
        let replay = replay_command(options);
        panic!("{options}\n{timeline}{violation}\nreplay: {replay}");
    }
    report
}

/// Runs the tier's part of a sweep of `full` seeds. A sweep that is run in full must meet all of `marks`, and returns what it has met.
pub(crate) fn hold(
    tier: Tier,
    kind: impl Fn(u64) -> Options + Sync,
    full: u64,
    marks: &[Mark],
) -> Option<Marks> {
    let seeds = tier.seeds(full);
    let met = sweep(kind, (seeds, full), marks);
    (seeds >= full).then_some(met)
}

/// Runs the first `seeds` seeds of a sweep of `full` seeds, which together meet all of `marks`.
pub(crate) fn sweep(
    kind: impl Fn(u64) -> Options + Sync,
    (seeds, full): (u64, u64),
    marks: &[Mark],
) -> Marks {
    assert!(full >= FEWEST_SEEDS, "single seeds belong in pinned.rs");
    let met = Mutex::<Marks>::default();
    on_all_cores(0..seeds, |seed| {
        let options = kind(seed);
        let marks = recall(&options).unwrap_or_else(|| run(&options).marks);
        met.lock().expect("no thread has failed").add(&marks);
    });
    let met = met.into_inner().expect("no thread has failed");
    let never = met.missing(marks);
    assert!(seeds < full || never.is_empty(), "never met: {never:?}");
    met
}

pub(crate) fn on_all_cores(seeds: Range<u64>, test: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        taken.take_while(|seed| *seed < seeds.end).for_each(&test);
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
}

/// A seed gives the same trace every time.
pub(crate) fn repeat(kind: Kind) {
    for seed in [1, 2, 3] {
        let (first, second) = (run(&kind(seed)), run(&kind(seed)));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
    }
}
