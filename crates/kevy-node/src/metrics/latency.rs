//! The data of `LATENCY`: the operations that reached `latency-monitor-threshold`, by event
//! (<https://redis.io/docs/latest/operate/oss_and_stack/management/optimization/latency-monitor/>).

use super::Metrics;
use crate::base::Env;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Samples kept of each event, as in Redis.
pub(crate) const SAMPLES_PER_EVENT: usize = 160;

/// The kind of operation that caused a latency spike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    /// A command.
    Command,
    /// A command with the `fast` flag, which means constant or logarithmic time.
    FastCommand,
    /// Removing expired keys.
    ExpireCycle,
}

impl Event {
    /// Its name in Redis.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::FastCommand => "fast-command",
            Self::ExpireCycle => "expire-cycle",
        }
    }
}

/// One latency spike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Unix seconds.
    pub at: i64,
    /// How long it took.
    pub millis: u64,
}

impl Sample {
    /// The sample for an operation that has just ended, if its duration reaches `latency-monitor-threshold`.
    pub(crate) fn reaching_threshold(env: &Env, took: Duration) -> Option<Self> {
        let threshold = env.settings().monitoring.latency_monitor_threshold;
        let (at, millis) = (env.now().unix.0.div_euclid(1000), took.as_millis() as u64);
        (threshold > 0 && millis >= threshold).then_some(Self { at, millis })
    }
}

/// The latest samples of one event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Series {
    /// Oldest first; of the samples of one second only the longest is kept.
    pub samples: VecDeque<Sample>,
    /// The longest ever, in milliseconds.
    pub max_millis: u64,
}

impl Series {
    pub(crate) fn add(&mut self, sample: Sample) {
        self.max_millis = self.max_millis.max(sample.millis);
        // Another shard may already have added a sample of the next second.
        let mut latest = self.samples.iter_mut().rev().take(2);
        match latest.find(|other| other.at == sample.at) {
            Some(other) => other.millis = other.millis.max(sample.millis),
            None => self.samples.push_back(sample),
        }
        if self.samples.len() > SAMPLES_PER_EVENT {
            self.samples.pop_front();
        }
    }
}

/// The series of all events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Latencies(BTreeMap<Event, Series>);

impl Latencies {
    /// Records a latency spike.
    pub(crate) fn add(&mut self, event: Event, sample: Sample) {
        self.0.entry(event).or_default().add(sample);
    }

    /// Forgets the named events, or all if `names` is empty. Returns those that existed.
    pub(crate) fn reset(&mut self, names: &[Vec<u8>]) -> Vec<Event> {
        let is_meant = |event: &Event| {
            let is_named = |name: &Vec<u8>| name.eq_ignore_ascii_case(event.name().as_bytes());
            names.is_empty() || names.iter().any(is_named)
        };
        let meant: Vec<Event> = self.0.keys().copied().filter(is_meant).collect();
        for event in &meant {
            self.0.remove(event);
        }
        meant
    }

    /// The events with their series.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Event, &Series)> {
        self.0.iter().map(|(event, series)| (*event, series))
    }

    /// The series of the event `name`, ignoring case.
    #[cfg(test)]
    pub(crate) fn named(&self, name: &[u8]) -> Option<(Event, &Series)> {
        self.iter()
            .find(|(event, _)| name.eq_ignore_ascii_case(event.name().as_bytes()))
    }
}

impl Metrics {
    /// Records a latency sample if the duration reaches `latency-monitor-threshold`.
    pub(crate) fn note_latency(&self, env: &Env, event: Event, took: Duration) {
        if let Some(sample) = Sample::reaching_threshold(env, took) {
            self.latencies().add(event, sample);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: i64, millis: u64) -> Sample {
        Sample { at, millis }
    }

    #[test]
    fn the_longest_sample_of_each_second_is_kept_and_old_samples_are_dropped() {
        let mut latencies = Latencies::default();
        for (at, millis) in [(1, 5), (1, 9), (1, 7), (2, 3)] {
            latencies.add(Event::Command, sample(at, millis));
        }
        let (_, series) = latencies.named(b"COMMAND").unwrap();
        assert_eq!(series.samples, [sample(1, 9), sample(2, 3)]);
        for at in 3..1000 {
            latencies.add(Event::Command, sample(at, 1));
        }
        let (_, series) = latencies.named(b"command").unwrap();
        assert_eq!((series.samples.len(), series.max_millis), (160, 9));
    }

    #[test]
    fn a_late_sample_joins_its_second_and_resets_name_their_events() {
        let mut merged = Latencies::default();
        for (at, millis) in [(1, 5), (2, 4), (1, 6)] {
            merged.add(Event::Command, sample(at, millis));
        }
        merged.add(Event::ExpireCycle, sample(3, 6));
        let (_, series) = merged.named(b"command").unwrap();
        assert_eq!(series.samples, [sample(1, 6), sample(2, 4)]);
        assert_eq!(
            merged.reset(&[b"command".to_vec(), b"x".to_vec()]),
            [Event::Command]
        );
        assert_eq!(merged.reset(&[]), [Event::ExpireCycle]);
    }
}
