//! `--handover`: how long writes pause while the primary of three members hands over.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::control::{Control, Value};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::Running;
use crate::measure::Setup;
use crate::options::Options;
use crate::stats::median;
use crate::table::aligned;
use crate::{group, interrupt, scope_move};

/// How long the group may be without a primary, or a member without its link, before the run fails.
const STEP_TIMEOUT: Duration = Duration::from_mins(1);
/// After each reply, so that the client leaves the cores to the members.
const PAUSE: Duration = Duration::from_millis(1);
const KEY: &str = "handover:count";

/// The options of `--handover`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HandoverOptions {
    /// Measure instead: how long writes pause during a FAILOVER among three members, once in each round
    #[arg(id = "handover", long = "handover", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// Exit 1 when any hand-over pauses writes for longer, in milliseconds
    #[arg(long, value_name = "MS", requires = "handover")]
    max_write_pause_ms: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct HandoverResult {
    kevy_threads: usize,
    /// For each hand-over, the longest time between two acknowledged writes.
    pauses_ms: Vec<f64>,
    acknowledged: i64,
    /// The counter in the end.
    counted: i64,
}

impl HandoverResult {
    fn longest_ms(&self) -> f64 {
        self.pauses_ms.iter().copied().fold(0.0, f64::max)
    }
}

pub(crate) fn run(harness: &Harness<'_>, limits: &HandoverOptions) -> Result<Findings, Error> {
    let result = measure(harness.options, &harness.setup)?;
    harness.publish(&table(&result), &result)?;
    Ok(findings(&result, limits))
}

fn measure(options: &Options, setup: &Setup) -> Result<HandoverResult, Error> {
    let kevy = group::kevy_args(options, "--handover")?;
    let members = group::start(&kevy, options.server_cores.as_ref(), None)?;
    let addresses = members.each_ref().map(|member: &Running| member.addr);
    for addr in addresses {
        Control::connect(addr)?.call(&["CONFIG", "SET", "min-replicas-to-write", "1"])?;
    }
    let mut result = HandoverResult {
        kevy_threads: kevy.threads,
        pauses_ms: Vec::new(),
        acknowledged: 0,
        counted: 0,
    };
    for _ in 0..options.rounds() {
        let primary = await_group(addresses)?;
        let is_over = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_over);
        let client = thread::spawn(move || write_until(addresses, primary, &flag));
        let handed = hand_over(addresses[primary], setup);
        is_over.store(true, Ordering::Relaxed);
        let (writes, counted, pause) = scope_move::join(client)?;
        handed?;
        (result.acknowledged, result.counted) = (result.acknowledged + writes, counted);
        result.pauses_ms.push(pause.as_secs_f64() * 1000.0);
    }
    Ok(result)
}

fn hand_over(primary: SocketAddr, setup: &Setup) -> Result<(), Error> {
    interrupt::pause(setup.warm_up)?;
    let reply = Control::connect(primary)?.call(&["FAILOVER"])?;
    if reply != Value::Text(b"OK".into()) {
        return Err(Error::Reply(format!("FAILOVER: {reply}")));
    }
    interrupt::pause(setup.window)
}

/// Returns the primary's place, once both others follow it.
fn await_group(addresses: [SocketAddr; 3]) -> Result<usize, Error> {
    let begun = Instant::now();
    while begun.elapsed() < STEP_TIMEOUT {
        let has = |at: usize, name: &str, value: &str| {
            let info = Control::connect(addresses[at]).and_then(|mut of| of.info("replication"));
            info.is_ok_and(|info| info.get(name).is_some_and(|found| found == value))
        };
        let mut others = (0..3).filter(|at| !has(*at, "master_link_status", "up"));
        if let (Some(primary), None) = (others.next(), others.next())
            && has(primary, "election_lease", "1")
        {
            return Ok(primary);
        }
        interrupt::pause(Duration::from_millis(100))?;
    }
    Err(Error::Reply("the members elect no primary".into()))
}

/// Increments [`KEY`], and goes to the next member after `-READONLY` or a closed connection. Returns how many writes were
/// acknowledged, the last reply, and the longest time between two of them.
fn write_until(
    addresses: [SocketAddr; 3],
    mut at: usize,
    is_over: &AtomicBool,
) -> Result<(i64, i64, Duration), Error> {
    let mut control = Control::connect(addresses[at])?;
    let (mut writes, mut longest, mut acknowledged) = (0, Duration::ZERO, Instant::now());
    while acknowledged.elapsed() < STEP_TIMEOUT {
        match control.call(&["INCR", KEY]) {
            Ok(Value::Integer(count)) => {
                (writes, longest) = (writes + 1, longest.max(acknowledged.elapsed()));
                acknowledged = Instant::now();
                if is_over.load(Ordering::Relaxed) {
                    return Ok((writes, count, longest));
                }
            }
            Ok(reply) if !matches!(&reply, Value::Error(text) if text.starts_with("READONLY")) => {
                return Err(Error::Reply(format!("INCR: {reply}")));
            }
            Ok(_) | Err(_) => {
                at = (at + 1) % addresses.len();
                control = Control::connect(addresses[at])?;
            }
        }
        thread::sleep(PAUSE);
    }
    Err(Error::Reply("no member accepts writes".into()))
}

fn table(result: &HandoverResult) -> String {
    let median = median(&result.pauses_ms).unwrap_or_default();
    let rows = [
        [
            "hand-overs",
            "median pause ms",
            "longest pause ms",
            "writes",
        ]
        .map(String::from),
        [
            result.pauses_ms.len().to_string(),
            format!("{median:.1}"),
            format!("{:.1}", result.longest_ms()),
            result.acknowledged.to_string(),
        ],
    ];
    aligned(&rows.map(Vec::from), 1)
}

fn findings(result: &HandoverResult, options: &HandoverOptions) -> Vec<String> {
    let (longest, mut findings) = (result.longest_ms(), Vec::new());
    if result.counted != result.acknowledged {
        findings.push(format!(
            "the counter is {} after {} acknowledged writes",
            result.counted, result.acknowledged
        ));
    }
    if let Some(limit) = options.max_write_pause_ms.filter(|limit| longest > *limit) {
        findings.push(format!("writes paused for {longest:.1} ms, above {limit}"));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_long_pause_or_a_wrong_count_shuts_the_gate() {
        let judged = |counted, limit| {
            let result = HandoverResult {
                kevy_threads: 1,
                pauses_ms: vec![5.0, 250.0, 7.0],
                acknowledged: 10,
                counted,
            };
            let options = HandoverOptions {
                is_on: true,
                max_write_pause_ms: Some(limit),
            };
            findings(&result, &options)
        };
        assert!(judged(10, 250.0).is_empty());
        assert_eq!(judged(10, 200.0), ["writes paused for 250.0 ms, above 200"]);
        assert_eq!(
            judged(9, 250.0),
            ["the counter is 9 after 10 acknowledged writes"]
        );
    }
}
