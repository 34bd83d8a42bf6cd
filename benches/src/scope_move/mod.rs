//! `--scope-move`: how long clients wait while a large scope moves to a member that has no copy of it.

mod members;
mod writer;

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde::Serialize;

pub(crate) use self::members::Members;
use self::writer::Writer;
use crate::control::{Control, Value, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::measure::Setup;
use crate::options::Options;
use crate::reply::Reply;
use crate::stats::median;
use crate::table::aligned;
use crate::{group, interrupt, loader};

/// How long the move, a write, or the reader's catching up may take before the run fails.
const STEP_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a new cluster may take to accept writes.
const OPEN_TIMEOUT: Duration = Duration::from_mins(1);
/// Between two looks at something that is not measured.
const GLANCE: Duration = Duration::from_millis(250);
/// One key in each scope, written to see that the scope is open.
const PROBES: [&str; 2] = ["moving:probe", "other:probe"];

/// The options of `--scope-move`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ScopeMoveOptions {
    /// Measure instead: how long writes wait while a scope moves between two of three members
    #[arg(id = "scope_move", long = "scope-move", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// Size of the moving scope's values together, in MiB
    #[arg(long, default_value = "1024", value_name = "MIB", requires = "scope_move", value_parser = clap::value_parser!(u32).range(1..))]
    scope_mib: u32,
    /// Size of each value in the moving scope, at most 1 MiB
    #[arg(long, default_value = "1024", value_name = "BYTES", requires = "scope_move", value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    scope_value_bytes: u32,
    /// Exit 1 when the moving scope acknowledges no write for longer, in milliseconds
    #[arg(long, value_name = "MS", requires = "scope_move")]
    max_write_gap_ms: Option<f64>,
    /// Exit 1 when a write to the target's other scope takes longer, in milliseconds
    #[arg(long, value_name = "MS", requires = "scope_move")]
    max_other_latency_ms: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ScopeMoveResult {
    scope_mib: u32,
    value_bytes: u32,
    kevy_threads: usize,
    median: Times,
    rounds: Vec<Round>,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Round {
    #[serde(flatten)]
    times: Times,
    /// At the target, after the move.
    keys: u64,
    expected_keys: u64,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[allow(clippy::struct_field_names, reason = "names end with their unit")]
struct Times {
    move_ms: f64,
    write_gap_ms: f64,
    quiesced_ms: f64,
    other_latency_ms: f64,
}

impl Times {
    fn median(rounds: &[Round]) -> Self {
        let of = |figure: fn(&Self) -> f64| {
            let values: Vec<_> = rounds.iter().map(|round| figure(&round.times)).collect();
            median(&values).expect("at least one round")
        };
        Self {
            move_ms: of(|times| times.move_ms),
            write_gap_ms: of(|times| times.write_gap_ms),
            quiesced_ms: of(|times| times.quiesced_ms),
            other_latency_ms: of(|times| times.other_latency_ms),
        }
    }
}

pub(crate) fn run(harness: &Harness<'_>, moving: &ScopeMoveOptions) -> Result<Findings, Error> {
    let result = measure(harness.options, &harness.setup, moving)?;
    harness.publish(&table(&result), &result)?;
    Ok(findings(&result, moving))
}

fn measure(
    options: &Options,
    setup: &Setup,
    moving: &ScopeMoveOptions,
) -> Result<ScopeMoveResult, Error> {
    let kevy = group::kevy_args(options, "--scope-move")?;
    let cores = options.server_cores.as_ref();
    let mut rounds = Vec::new();
    for number in 1..=options.rounds() {
        let mut members = Members::start(&kevy, cores)?;
        let round = measure_round(&members, setup, moving);
        // A member's log says more than the broken connection that its end caused.
        members.check_alive()?;
        let round = round.map_err(|error| error.of_server("kevy"))?;
        let (all, move_ms) = (options.rounds(), round.times.move_ms);
        eprintln!("[{number}/{all}] moved in {move_ms:.0} ms");
        rounds.push(round);
    }
    Ok(ScopeMoveResult {
        scope_mib: moving.scope_mib,
        value_bytes: moving.scope_value_bytes,
        kevy_threads: kevy.threads,
        median: Times::median(&rounds),
        rounds,
    })
}

fn measure_round(
    members: &Members,
    setup: &Setup,
    options: &ScopeMoveOptions,
) -> Result<Round, Error> {
    let (source, target) = (members.source.addr, members.target.addr);
    await_scopes(members)?;
    let loaded = fill(source, options)?;
    await_steady(members.reader.addr)?;
    let moving = Writer::start(source, |number| format!("moving:new:{number}"))?;
    let other = Writer::start(target, |_| PROBES[1].to_owned())?;
    interrupt::pause(setup.warm_up)?;
    let took = join(thread::spawn(move || move_scope(source)))?;
    interrupt::pause(setup.window)?;
    let (moving, other) = (moving.finish()?, other.finish()?);
    let ms = |length: Duration| length.as_secs_f64() * 1000.0;
    Ok(Round {
        times: Times {
            move_ms: ms(took),
            write_gap_ms: ms(moving.longest_gap),
            quiesced_ms: quiesced_ms(source)?,
            other_latency_ms: ms(other.longest_latency),
        },
        keys: Control::connect(target)?.key_count()?,
        expected_keys: loaded + moving.writes + PROBES.len() as u64,
    })
}

/// Waits for a thread, unless interrupted. One that is left behind ends when the members do.
pub(crate) fn join<T>(thread: JoinHandle<Result<T, Error>>) -> Result<T, Error> {
    while !thread.is_finished() {
        interrupt::pause(Duration::from_millis(10))?;
    }
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Waits until both scopes accept writes.
pub(crate) fn await_scopes(members: &Members) -> Result<(), Error> {
    await_open(members.source.addr, PROBES[0])?;
    await_open(members.target.addr, PROBES[1])
}

fn await_open(addr: SocketAddr, key: &str) -> Result<(), Error> {
    let (mut control, begun) = (Control::connect(addr)?, Instant::now());
    loop {
        let reply = control.call(&["SET", key, "x"])?;
        if reply == Value::Text(b"OK".into()) {
            return Ok(());
        }
        if begun.elapsed() > OPEN_TIMEOUT {
            return Err(Error::Reply(format!("SET {key}: {reply}")));
        }
        interrupt::pause(GLANCE)?;
    }
}

/// Returns the number of keys. The values are random, so that compression cannot shrink the move.
fn fill(addr: SocketAddr, options: &ScopeMoveOptions) -> Result<u64, Error> {
    let keys = (u64::from(options.scope_mib) << 20) / u64::from(options.scope_value_bytes);
    let mut value = vec![0; options.scope_value_bytes as usize];
    let mut rng = fastrand::Rng::with_seed(0);
    let write = |id, out: &mut Vec<u8>| {
        rng.fill(&mut value);
        let key = format!("moving:{id:012}");
        out.extend(encode([b"SET", key.as_bytes(), &value].into_iter()));
    };
    loader::fill(addr, 0..keys, write, |reply| reply == Reply::Status(b"OK"))?;
    Ok(keys)
}

/// Waits until the reader has caught up, so that the move does not compete with the load before it.
fn await_steady(reader: SocketAddr) -> Result<(), Error> {
    let (mut control, begun) = (Control::connect(reader)?, Instant::now());
    let mut before = None;
    while begun.elapsed() < STEP_TIMEOUT {
        let scopes = texts(&mut control, &["SCOPE", "LIST"])?;
        let is_loading = scopes.iter().any(|line| line.contains("copy=loading"));
        let keys = Some(control.key_count()?);
        if keys == before && !is_loading {
            return Ok(());
        }
        before = keys;
        interrupt::pause(GLANCE)?;
    }
    Err(Error::Reply("the reader does not catch up".into()))
}

pub(crate) fn move_scope(source: SocketAddr) -> Result<Duration, Error> {
    let mut control = Control::connect_waiting(source, STEP_TIMEOUT)?;
    let begun = Instant::now();
    let reply = control.call(&["MOVE-SCOPE", "moving:", "from", "a", "to", "b"])?;
    if reply != Value::Text(b"OK".into()) {
        return Err(Error::Reply(format!("MOVE-SCOPE: {reply}")));
    }
    Ok(begun.elapsed())
}

fn quiesced_ms(source: SocketAddr) -> Result<f64, Error> {
    let mut control = Control::connect(source)?;
    let status = texts(&mut control, &["MOVE-SCOPE", "moving:", "STATUS"])?;
    let field = status.chunks_exact(2).find(|pair| pair[0] == "quiesced_ms");
    let number = field.and_then(|pair| pair[1].parse::<u32>().ok());
    number
        .map(f64::from)
        .ok_or_else(|| Error::Reply(format!("no quiesced_ms in {status:?}")))
}

/// The reply to a command that answers with an array of strings.
fn texts(control: &mut Control, words: &[&str]) -> Result<Vec<String>, Error> {
    let reply = control.call(words)?;
    let wrong = || Error::Reply(format!("{}: {reply}", words.join(" ")));
    let Value::Array(items) = &reply else {
        return Err(wrong());
    };
    let text = |item: &Value| {
        let Value::Text(text) = item else {
            return Err(wrong());
        };
        Ok(String::from_utf8_lossy(text).into_owned())
    };
    items.iter().map(text).collect()
}

fn table(result: &ScopeMoveResult) -> String {
    let row = |name: String, times: &Times, keys: String| {
        vec![
            name,
            format!("{:.0}", times.move_ms),
            format!("{:.1}", times.write_gap_ms),
            format!("{:.0}", times.quiesced_ms),
            format!("{:.1}", times.other_latency_ms),
            keys,
        ]
    };
    let title = format!("move {} MiB", result.scope_mib);
    let head = [
        &title,
        "move ms",
        "write gap ms",
        "quiesced ms",
        "other max ms",
        "keys",
    ];
    let mut rows = vec![head.map(String::from).to_vec()];
    for (number, round) in (1..).zip(&result.rounds) {
        rows.push(row(
            format!("round {number}"),
            &round.times,
            round.keys.to_string(),
        ));
    }
    rows.push(row("median".into(), &result.median, crate::table::dash()));
    aligned(&rows, 1)
}

fn findings(result: &ScopeMoveResult, options: &ScopeMoveOptions) -> Vec<String> {
    let mut findings = Vec::new();
    for (number, round) in (1..).zip(&result.rounds) {
        if round.keys != round.expected_keys {
            findings.push(format!(
                "round {number}: the target has {} keys, not {}",
                round.keys, round.expected_keys
            ));
        }
    }
    let mut hold = |what: &str, ms: f64, limit: Option<f64>| {
        if let Some(limit) = limit.filter(|limit| ms > *limit) {
            findings.push(format!("{what} {ms:.1} ms, above {limit}"));
        }
    };
    let times = &result.median;
    hold(
        "the moving scope took no write for",
        times.write_gap_ms,
        options.max_write_gap_ms,
    );
    hold(
        "a write to the other scope took",
        times.other_latency_ms,
        options.max_other_latency_ms,
    );
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Findings for rounds of write gap, other latency and keys, where 10 keys are expected.
    fn judged(rounds: [(f64, f64, u64); 3], limits: Option<(f64, f64)>) -> Vec<String> {
        let rounds = rounds.map(|(write_gap_ms, other_latency_ms, keys)| Round {
            times: Times {
                move_ms: 5000.0,
                write_gap_ms,
                quiesced_ms: 1.0,
                other_latency_ms,
            },
            keys,
            expected_keys: 10,
        });
        let result = ScopeMoveResult {
            scope_mib: 1,
            value_bytes: 1,
            kevy_threads: 1,
            median: Times::median(&rounds),
            rounds: rounds.to_vec(),
        };
        let options = ScopeMoveOptions {
            is_on: true,
            scope_mib: 1,
            scope_value_bytes: 1,
            max_write_gap_ms: limits.map(|(gap, _)| gap),
            max_other_latency_ms: limits.map(|(_, latency)| latency),
        };
        findings(&result, &options)
    }

    #[test]
    fn the_medians_are_held_to_the_limits() {
        let rounds = [(900.0, 500.0, 10), (3000.0, 90.0, 10), (20.0, 5.0, 10)];
        assert!(judged(rounds, None).is_empty());
        assert!(judged(rounds, Some((900.0, 90.0))).is_empty());
        assert_eq!(
            judged(rounds, Some((899.0, 89.0))),
            [
                "the moving scope took no write for 900.0 ms, above 899",
                "a write to the other scope took 90.0 ms, above 89"
            ]
        );
    }

    #[test]
    fn a_wrong_key_count_in_any_round_shuts_the_gate() {
        assert_eq!(
            judged([(1.0, 1.0, 10), (1.0, 1.0, 9), (1.0, 1.0, 10)], None),
            ["round 2: the target has 9 keys, not 10"]
        );
    }
}
