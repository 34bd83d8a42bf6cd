//! `LATENCY DOCTOR`: a human-readable summary of the latency events.

use super::{Events, SYNC_EVENT};
use crate::metrics::{Sample, Series};
use kevy_config::Monitoring;
use std::fmt::Write;

const DISABLED: &str = "No delays are recorded, because latency-monitor-threshold is 0. Set it to a number of milliseconds.\n";
const NOTHING: &str = "No delay has reached latency-monitor-threshold.\n";

pub(super) fn write(latencies: &Events<'_>, monitoring: &Monitoring) -> String {
    let threshold_ms = monitoring.latency_monitor_threshold;
    if latencies.is_empty() {
        return if threshold_ms == 0 { DISABLED } else { NOTHING }.to_owned();
    }
    let mut text = "These delays have reached latency-monitor-threshold:\n\n".to_owned();
    for (number, (event, series)) in (1..).zip(latencies) {
        let _ = write!(text, "{number}. {event}: {}", figures(series));
    }
    if latencies.iter().any(|(event, _)| *event == SYNC_EVENT) {
        let _ = writeln!(
            text,
            "\n{SYNC_EVENT} is a sync of the log. Check the disk's load and its I/O limits."
        );
    }
    text.push_str("\nSLOWLOG GET names the commands that took long.\n");
    let slow = monitoring.slowlog_log_slower_than;
    if slow < 0 || slow as u64 > threshold_ms * 1000 {
        let _ = writeln!(
            text,
            "Set slowlog-log-slower-than to {} so that it has all of them.",
            threshold_ms * 1000
        );
    }
    text
}

fn figures(series: &Series) -> String {
    let count = series.samples.len().max(1) as u64;
    let sum: u64 = series.samples.iter().map(|sample| sample.millis).sum();
    let average = sum / count;
    let at = |sample: Option<&Sample>| sample.map_or(0, |sample| sample.at);
    let seconds = at(series.samples.back()) - at(series.samples.front());
    format!(
        "{count} samples in {seconds} s, {average} ms on average. The longest delay was {} ms.\n",
        series.max_millis,
    )
}
