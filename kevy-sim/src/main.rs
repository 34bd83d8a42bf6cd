//! Runs simulations: one seed, or many, on as many cores as there are. Exit code 1 and the command that replays it if a promise was broken.

#![forbid(unsafe_code)]

use clap::Parser;
use clap::builder::PossibleValuesParser;
use kevy_elect::Mutation;
use kevy_sim::cluster::{Aim, MUTATIONS, OPERATOR_MUTATIONS, mutation_named, name_of_mutation};
use kevy_sim::marks::{Mark, Marks, Operation};
use kevy_sim::members::{Timeline, has_operator};
use kevy_sim::mutant::Mutant;
use kevy_sim::scopes;
use kevy_sim::simulation::{Report, Run, simulate};
use kevy_sim::swarm::{Options, replay_command};
use kevy_sim::workloads::Workload;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use strum::VariantNames;

/// A simulation makes and drops small objects all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How many seeds pass between two lines of progress.
const PROGRESS_SEEDS: u64 = 50;
/// How many of the seeds that reach a `mark!` statement are printed.
const SEEDS_NAMED: usize = 5;
/// Fewer seeds of a kind need not meet all of its marks.
const SEEDS_FOR_MARKS: usize = 200;

/// Simulates kevy nodes and checks what their clients were told.
#[derive(Debug, Parser)]
#[command(name = "kevy-sim")]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are flags of a command line"
)]
struct Arguments {
    /// Run this seed alone, with its options and its trace hash.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run this many seeds.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first of many seeds.
    #[arg(long, default_value_t = 0)]
    start: u64,
    /// How many seeds are simulated at once; as many as there are cores unless given.
    #[arg(long, short)]
    jobs: Option<usize>,
    /// Go on after a broken promise, and name every seed that breaks one.
    #[arg(long, conflicts_with = "seed")]
    keep_going: bool,
    /// One node in memory, with the workload that the seed draws. Without this, a workload, or one of the next three, the seed decides.
    #[arg(long, conflicts_with_all = ["disk", "replication", "cluster", "scopes"])]
    memory: bool,
    /// Only this workload: strings, pairs, transfers, moves, registers, expiry, scan, queues, vanish or serializable.
    #[arg(long, value_parser = workload)]
    workload: Option<Workload>,
    /// Give the node a disk and let it crash.
    #[arg(long)]
    disk: bool,
    /// A primary with one to three replicas, disks, crashes and cut links.
    #[arg(long, conflicts_with_all = ["disk", "workload"])]
    replication: bool,
    /// Three to seven members that elect their primary, with crashes, cut links, stopped processes, lost disks and clocks that drift.
    #[arg(long, conflicts_with_all = ["disk", "workload", "replication"])]
    cluster: bool,
    /// Three to five members that share out who writes what, with moves of scopes, fallbacks, and whatever can go wrong meanwhile.
    #[arg(long, conflicts_with_all = ["disk", "workload", "replication", "cluster"])]
    scopes: bool,
    /// Let members with scopes do something wrong on purpose: then a violation is what should come.
    #[arg(long, requires = "scopes", value_parser = scope_mutation)]
    scope_mutation: Option<kevy_elect::scope::Mutation>,
    /// Let the elections of a cluster do something wrong on purpose: then a violation is what should come.
    #[arg(long, requires = "cluster", value_parser = mutation)]
    mutation: Option<Mutation>,
    /// Of many seeds, only those whose troubles aim at this: anything, scattered, restarted, forgotten, slow-votes, late-words, late-answers,
    /// mid-vote, torn, mid-sync, mid-catch-up, resized or abandoned.
    #[arg(long, requires = "cluster", value_parser = aim)]
    aim: Option<Aim>,
    /// Of many seeds, only those with an operator. The first thousand have none.
    #[arg(long)]
    operator: bool,
    /// Of many seeds, only those with old images, swapped directories and restarts in any order. The first thousand have none.
    #[arg(long, conflicts_with = "operator")]
    mishaps: bool,
    /// Of many seeds, only those with an orchestrator that trusts the members' readiness. The first thousand have none.
    #[arg(long, conflicts_with_all = ["operator", "mishaps"])]
    orchestrator: bool,
    /// Of many seeds, only the clusters with readers of the change feed. They begin at seed 2300000000.
    #[arg(long, requires = "cluster")]
    feed: bool,
    /// Of many seeds, only those with a cache: eviction, tracking, functions and consumer groups. The first thousand have none.
    #[arg(long, requires = "replication")]
    cache: bool,
    /// Nobody listens to what members of a cluster tell each other: only disks, acknowledgements and clients show what is wrong.
    #[arg(long, requires = "cluster")]
    deaf: bool,
    /// Write the timeline of a cluster that broke a promise to this file, with the endings txt and svg.
    #[arg(long, default_value = "timeline")]
    timeline: PathBuf,
    /// Write the trace of a single seed to this file.
    #[arg(long, requires = "seed")]
    trace: Option<PathBuf>,
    /// Break the node on purpose: then a violation is what should come.
    #[arg(long, value_parser = PossibleValuesParser::new(Mutant::VARIANTS))]
    sabotage: Option<String>,
}

/// What is simulated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// One node in memory.
    Memory,
    /// One node with a disk.
    Disk,
    /// A primary with replicas.
    Replication,
    /// Members that elect their primary.
    Cluster,
    /// Members that share out who writes what.
    Scopes,
}

impl Kind {
    const ALL: [Self; 5] = [
        Self::Memory,
        Self::Disk,
        Self::Replication,
        Self::Cluster,
        Self::Scopes,
    ];

    /// What a seed is for when nobody says it: most of them for clusters. Every third one has no faults, of each kind.
    fn of_seed(seed: u64) -> Self {
        match seed % 8 {
            0 => Self::Memory,
            1 => Self::Disk,
            2 => Self::Replication,
            4 => Self::Scopes,
            _ => Self::Cluster,
        }
    }

    fn marks(self) -> &'static [Mark] {
        match self {
            Self::Memory => Mark::IN_MEMORY,
            Self::Disk => Mark::ON_DISK,
            Self::Replication => Mark::REPLICATED,
            Self::Cluster => Mark::ELECTED,
            Self::Scopes => Mark::SCOPED,
        }
    }
}

impl Arguments {
    /// What all seeds are for, if they are all for the same.
    fn kind(&self) -> Option<Kind> {
        if self.scopes {
            Some(Kind::Scopes)
        } else if self.cluster {
            Some(Kind::Cluster)
        } else if self.replication {
            Some(Kind::Replication)
        } else if self.disk {
            Some(Kind::Disk)
        } else if self.memory || self.workload.is_some() {
            Some(Kind::Memory)
        } else {
            None
        }
    }

    fn kind_of(&self, seed: u64) -> Kind {
        self.kind().unwrap_or(Kind::of_seed(seed))
    }

    fn options(&self, seed: u64) -> Options {
        let options = Options::from_seed(seed, self.workload);
        match self.kind_of(seed) {
            Kind::Memory => options,
            Kind::Disk => options.with_disk(),
            Kind::Replication => options.with_replication(),
            Kind::Cluster => options.with_cluster(),
            Kind::Scopes => options.with_scopes(),
        }
    }

    fn is_wanted(&self, options: &Options) -> bool {
        let aim = options.cluster.map(|cluster| cluster.aim);
        (self.aim.is_none() || self.aim == aim)
            && (!self.operator || has_operator(options))
            && (!self.mishaps || kevy_sim::mishaps::is_chosen(options))
            && (!self.orchestrator || kevy_sim::members::has_orchestrator(options))
            && (!self.feed || options.cluster.is_some_and(|cluster| cluster.has_feed))
            && (!self.cache || kevy_sim::cache::is_chosen(options))
    }

    fn run(&self) -> Run {
        Run {
            keep_text: self.trace.is_some(),
            mutant: self.sabotage.as_ref().and_then(|name| name.parse().ok()),
            mutation: self.mutation.unwrap_or_default(),
            scope_mutation: self.scope_mutation.unwrap_or_default(),
            deaf: self.deaf,
        }
    }

    /// The situations that many seeds must have met and did not. Only kinds count that had enough seeds of their own.
    fn missing(&self, marks: &Marks) -> Vec<Mark> {
        if self.workload.is_some()
            || self.aim.is_some()
            || self.operator
            || self.mishaps
            || self.orchestrator
            || self.feed
            || self.cache
        {
            return Vec::new();
        }
        let kinds = Kind::ALL.iter();
        let kinds = kinds.filter(|kind| {
            let seeds = self.start..self.start + self.seeds;
            seeds.filter(|seed| self.kind_of(*seed) == **kind).count() >= SEEDS_FOR_MARKS
        });
        kinds.flat_map(|kind| marks.missing(kind.marks())).collect()
    }

    fn jobs(&self) -> usize {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        self.jobs.unwrap_or_else(cores).max(1)
    }
}

fn workload(name: &str) -> Result<Workload, String> {
    Workload::from_name(name).ok_or_else(|| format!("there is no workload {name}"))
}

fn mutation(name: &str) -> Result<Mutation, String> {
    mutation_named(name).ok_or_else(|| {
        let names: Vec<_> = MUTATIONS
            .iter()
            .chain(&OPERATOR_MUTATIONS)
            .chain(kevy_sim::mishaps::MUTATIONS)
            .map(|(_, name)| *name)
            .collect();
        format!("there is no mutation {name}, but {}", names.join(", "))
    })
}

fn scope_mutation(name: &str) -> Result<kevy_elect::scope::Mutation, String> {
    scopes::mutation_named(name).ok_or_else(|| {
        let names: Vec<_> = scopes::mutations().map(|(_, name)| name).collect();
        format!("there is no mutation {name}, but {}", names.join(", "))
    })
}

fn aim(name: &str) -> Result<Aim, String> {
    Aim::from_name(name).ok_or_else(|| format!("there is no aim {name}"))
}

thread_local! {
    /// The simulation at work, for the report of a panic: release builds abort.
    static REPLAY: RefCell<String> = const { RefCell::new(String::new()) };
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (standard, flags) = (std::panic::take_hook(), mutant_flags(&arguments));
    std::panic::set_hook(Box::new(move |panic| {
        standard(panic);
        REPLAY.with_borrow(|replay| eprintln!("replay: {replay}{flags}"));
    }));
    match arguments.seed {
        Some(seed) => run_one(&arguments, seed),
        None => run_many(&arguments),
    }
}

fn run_one(arguments: &Arguments, seed: u64) -> ExitCode {
    let options = arguments.options(seed);
    println!("{options}");
    let started = Instant::now();
    let report = announced(&options, arguments);
    if let (Some(path), Some(text)) = (&arguments.trace, &report.text)
        && let Err(error) = std::fs::write(path, text)
    {
        eprintln!("cannot write the trace: {error}");
        return ExitCode::FAILURE;
    }
    println!("hash {:016x}", report.hash);
    let mut total = Total::default();
    total.add(&options, &report);
    total.print(started.elapsed());
    total.print_reached();
    verdict(arguments, &options, &report)
}

fn run_many(arguments: &Arguments) -> ExitCode {
    let (first, end) = (arguments.start, arguments.start + arguments.seeds);
    println!("seeds {first}..{end}, {} at once", arguments.jobs());
    let started = Instant::now();
    let mut total = Total::default();
    let mut broken: Option<(Options, Report)> = None;
    simulate_all(arguments, first..end, |options, report| {
        total.add(&options, &report);
        if let Some(violation) = &report.violation {
            println!("seed {}: {violation}\n  {options}", options.seed);
        }
        let is_first = broken
            .as_ref()
            .is_none_or(|(other, _)| options.seed < other.seed);
        if report.violation.is_some() && is_first {
            broken = Some((options, report));
        }
        if total.seeds.is_multiple_of(PROGRESS_SEEDS) {
            total.print(started.elapsed());
        }
        broken.is_none() || arguments.keep_going
    });
    total.print(started.elapsed());
    total.print_reached();
    if let Some((options, report)) = broken {
        println!("{options}");
        return verdict(arguments, &options, &report);
    }
    total.print_marks();
    let missing = arguments.missing(&total.marks);
    if !missing.is_empty() {
        let names: Vec<_> = missing.iter().map(|mark| mark.name()).collect();
        eprintln!("never met: {}", names.join(", "));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Simulates seeds, several at once, and hands each report to `take` as it comes. When `take` says so no more are begun; those
/// under way are finished.
fn simulate_all(
    arguments: &Arguments,
    seeds: Range<u64>,
    mut take: impl FnMut(Options, Report) -> bool,
) {
    let next = AtomicU64::new(seeds.start);
    let goes_on = AtomicBool::new(true);
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        for _ in 0..arguments.jobs() {
            let (sender, next, goes_on) = (sender.clone(), &next, &goes_on);
            scope.spawn(move || {
                while goes_on.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let options = arguments.options(seed);
                    if !arguments.is_wanted(&options) {
                        continue;
                    }
                    let report = announced(&options, arguments);
                    // Who receives goes last.
                    let _ = sender.send((options, report));
                }
            });
        }
        drop(sender);
        for (options, report) in receiver {
            if !take(options, report) {
                goes_on.store(false, Ordering::Relaxed);
            }
        }
    });
}

fn announced(options: &Options, arguments: &Arguments) -> Report {
    REPLAY.set(replay_command(options));
    simulate(options.clone(), &arguments.run())
}

fn verdict(arguments: &Arguments, options: &Options, report: &Report) -> ExitCode {
    if let Some(timeline) = &report.timeline {
        write_timeline(&arguments.timeline, timeline);
    }
    let Some(violation) = &report.violation else {
        return ExitCode::SUCCESS;
    };
    eprintln!("{violation}");
    let flags = mutant_flags(arguments);
    eprintln!("replay: {}{flags}", replay_command(options));
    ExitCode::FAILURE
}

/// The flags that break the node on purpose, which a replay needs too.
fn mutant_flags(arguments: &Arguments) -> String {
    let sabotage = arguments
        .sabotage
        .as_ref()
        .map_or(String::new(), |sabotage| format!(" --sabotage {sabotage}"));
    let mutation = arguments.mutation.map_or(String::new(), |mutation| {
        format!(" --mutation {}", name_of_mutation(mutation))
    });
    let scope_mutation = arguments.scope_mutation.map_or(String::new(), |mutation| {
        format!(" --scope-mutation {}", scopes::name_of_mutation(mutation))
    });
    let deaf = if arguments.deaf { " --deaf" } else { "" };
    format!("{sabotage}{mutation}{scope_mutation}{deaf}")
}

fn write_timeline(path: &Path, timeline: &Timeline) {
    for (ending, content) in [("txt", &timeline.text), ("svg", &timeline.svg)] {
        let path = path.with_extension(ending);
        match std::fs::write(&path, content) {
            Ok(()) => eprintln!("timeline: {}", path.display()),
            Err(error) => eprintln!("cannot write the timeline: {error}"),
        }
    }
}

/// Sums over all seeds of a run.
#[derive(Default)]
struct Total {
    seeds: u64,
    simulated: Duration,
    /// As much time of the service: elections of some clusters are hasty.
    in_service: Duration,
    events: u64,
    requests: usize,
    faults: u64,
    marks: Marks,
    /// The seeds that have reached each `mark!` statement.
    reached: BTreeMap<&'static str, BTreeSet<u64>>,
}

impl Total {
    fn add(&mut self, options: &Options, report: &Report) {
        self.seeds += 1;
        self.simulated += report.simulated;
        let haste = options
            .cluster
            .map(|cluster| cluster.in_service(report.simulated));
        self.in_service += haste.unwrap_or(report.simulated);
        self.events += report.events;
        self.requests += report.requests;
        self.faults += report.faults;
        self.marks.add(&report.marks);
        for name in report.marks.reached() {
            self.reached.entry(name).or_default().insert(options.seed);
        }
    }

    fn print(&self, elapsed: Duration) {
        let seconds = elapsed.as_secs_f64().max(1e-9);
        println!(
            "{:>6} seeds, {:.1} simulated s ({:.2} h) in {seconds:.1} s ({:.0} times as fast, {:.0} times with haste), {} events ({:.0}/s), {} requests, {} faults",
            self.seeds,
            self.simulated.as_secs_f64(),
            self.simulated.as_secs_f64() / 3600.0,
            self.simulated.as_secs_f64() / seconds,
            self.in_service.as_secs_f64() / seconds,
            self.events,
            self.events as f64 / seconds,
            self.requests,
            self.faults,
        );
    }

    /// Names seeds that can replace a pinned seed.
    fn print_reached(&self) {
        for (name, seeds) in &self.reached {
            let first: Vec<_> = seeds.iter().take(SEEDS_NAMED).collect();
            println!("{name}: {} seeds, first {first:?}", seeds.len());
        }
    }

    fn print_marks(&self) {
        for mark in Mark::ALL {
            println!("{:>24} {}", mark.name(), self.marks.count(mark));
        }
        println!("{:>24} {}", "connection-moved", self.marks.moves());
        let (reads, failed) = self.marks.backlog_reads();
        println!("{:>24} {reads}", "backlog-read");
        println!("{:>24} {failed}", "backlog-read-failed");
        for operation in Operation::ALL {
            println!(
                "{:>24} {}",
                operation.name(),
                self.marks.performed(*operation)
            );
        }
    }
}
