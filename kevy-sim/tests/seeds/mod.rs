//! One kind of run over many seeds, over the same seed twice, and with something done wrong.

use kevy_sim::marks::{Mark, Marks};
use kevy_sim::simulation::{Report, Run, simulate};
use kevy_sim::swarm::{Options, replay_command};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A simulation makes and drops small objects all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What is run: its options for a seed.
pub(crate) type Kind = fn(u64) -> Options;

/// The runs that have passed in any test. A simulation is deterministic, so they would pass again.
static PASSED: Mutex<Vec<Options>> = Mutex::new(Vec::new());

fn simulate_and_remember(options: Options) -> Report {
    let report = simulate(options.clone(), &Run::default());
    if report.violation.is_none() {
        PASSED.lock().expect("not poisoned").push(options);
    }
    report
}

/// Whether kevy passes this run without a mutant.
pub(crate) fn passes(options: Options) -> bool {
    let has_passed = PASSED.lock().expect("not poisoned").contains(&options);
    has_passed || simulate_and_remember(options).violation.is_none()
}

/// Asserts that a run passes every check.
pub(crate) fn run(options: &Options) -> Report {
    let report = simulate_and_remember(options.clone());
    if let Some(violation) = &report.violation {
        let timeline = report.timeline.as_ref();
        let timeline = timeline.map_or("", |timeline| timeline.text.as_str());
        let replay = replay_command(options);
        panic!("{options}\n{timeline}{violation}\nreplay: {replay}");
    }
    report
}

/// Runs so many seeds, or `KEVY_SIM_SEEDS`, on all cores. All of `marks` are met, but if there were fewer seeds than that.
/// Returns what enough seeds have met.
pub(crate) fn hold(kind: Kind, enough: u64, marks: &[Mark]) -> Option<Marks> {
    let asked = std::env::var("KEVY_SIM_SEEDS");
    let seeds = asked.map_or(enough, |text| {
        text.parse().expect("KEVY_SIM_SEEDS is a number")
    });
    let met = sweep(kind, seeds, if seeds < enough { &[] } else { marks });
    (seeds >= enough).then_some(met)
}

/// Runs exactly so many seeds, which together meet all of `marks`.
pub(crate) fn sweep(kind: impl Fn(u64) -> Options + Sync, seeds: u64, marks: &[Mark]) -> Marks {
    let (next, totals) = (AtomicU64::new(0), Mutex::<(Marks, Duration)>::default());
    let work = || {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in taken.take_while(|seed| *seed < seeds) {
            let report = run(&kind(seed));
            let (met, simulated) = &mut *totals.lock().expect("no thread has failed");
            met.add(&report.marks);
            *simulated += report.simulated;
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    let (met, simulated) = totals.into_inner().expect("no thread has failed");
    println!("{:.2} simulated hours", simulated.as_secs_f64() / 3600.0);
    let never = met.missing(marks);
    assert!(never.is_empty(), "never met: {never:?}");
    met
}

/// A seed gives the same trace every time.
pub(crate) fn repeat(kind: Kind) {
    for seed in [1, 2, 3] {
        let (first, second) = (run(&kind(seed)), run(&kind(seed)));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
    }
}
