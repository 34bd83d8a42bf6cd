//! The combinations of options that are refused.

use super::Options;
use crate::error::Error;
use crate::measure::{CountAt, Generator};
use crate::workload::Command;

impl Options {
    /// Refuses options that contradict each other.
    ///
    /// # Errors
    /// [`Error::Usage`] saying which.
    pub fn check(&self) -> Result<(), Error> {
        let usage = |text: &str| Err(Error::Usage(text.to_owned()));
        if self.generator == Generator::RedisBenchmark {
            if self.count_at == CountAt::Client {
                return usage("redis-benchmark's replies are not counted: use --count-at server");
            }
            let foreign = |command: &Command| !matches!(command, Command::Set | Command::Get);
            if !self.hop.is_empty() || self.commands().iter().any(foreign) {
                return usage("redis-benchmark serves set and get without --hop only");
            }
            if self.p99_budget_us.is_some() {
                return usage("no latencies are known with redis-benchmark: no --p99-budget-us");
            }
        }
        if !self.hop.is_empty() {
            if !self.accept_shards.is_empty() {
                return usage("--hop implies --accept-shards 1: give only one of them");
            }
            if self.kevy_threads() < 2 {
                return usage("--hop needs --threads of at least 2");
            }
        }
        if !self.hop_floor.is_empty() && !self.hop.contains(&0) {
            return usage("--hop-floor compares with --hop 0: add it to the list");
        }
        Ok(())
    }
}
