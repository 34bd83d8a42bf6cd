//! Reports metrics and health to the host. Each shard pushes its reports, so a scrape needs no work from the shard and
//! no client connection, and succeeds even while the shard is stuck.

use super::Shard;
use crate::metrics::Histogram;
use kevy_member::health::Readiness;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::fmt::Debug;
use std::time::Duration;

/// How often metrics are reported.
const FIGURES_INTERVAL: Duration = Duration::from_secs(1);

/// Receives the reports of all shards, each on that shard's thread. It must not block.
pub trait Receiver: Debug + Send {
    /// Receives a shard's health. Called in every cron.
    fn health(&self, shard: ShardId, health: Health);

    /// How long the commands of a shard have taken.
    fn durations(&self, shard: ShardId, durations: Vec<Durations>);

    /// The text of `INFO` for the process, from shard 0.
    fn info(&self, text: String);
}

/// Whether clients can use a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// Why the node should get no clients, if it should not.
    pub not_ready: Option<String>,
    /// Why the node is not a primary that accepts writes, if it is not.
    pub not_primary: Option<String>,
}

/// How long the calls of one command took.
#[derive(Clone, Debug)]
pub struct Durations {
    /// The command's name, as in `INFO commandstats`.
    pub command: &'static str,
    /// The distribution of the durations.
    pub histogram: Histogram,
    /// The sum of the durations.
    pub total: Duration,
}

#[derive(Debug)]
pub(super) struct Reporting {
    receiver: Box<dyn Receiver>,
    figures_due: Instant,
}

impl Shard {
    /// Has the shard report to `receiver` from now on.
    pub fn report_to(&mut self, receiver: Box<dyn Receiver>) {
        self.lifecycle.reporting = Some(Reporting {
            receiver,
            figures_due: Instant::default(),
        });
    }

    /// Reports to the receiver. The cron calls this with the shard's own store latched.
    pub(super) fn report(&mut self) {
        let Some(mut reporting) = self.lifecycle.reporting.take() else {
            return;
        };
        let (id, now) = (self.env.id(), self.env.now().monotonic);
        reporting.receiver.health(id, self.health());
        if reporting.figures_due <= now && !self.is_loading() {
            reporting.figures_due = now + FIGURES_INTERVAL;
            reporting.receiver.durations(id, self.durations());
            if id == ShardId(0) {
                match self.published_info() {
                    Some(text) => reporting.receiver.info(text),
                    None => reporting.figures_due = now,
                }
            }
        }
        self.lifecycle.reporting = Some(reporting);
    }

    fn health(&self) -> Health {
        let readiness = self.readiness();
        let view = self.shared.group.as_ref().map(crate::group::Group::view);
        let primary = view.as_ref().map(|view| {
            let primary = view.primary();
            primary.map(|member| (member.id, member.id == view.own().id))
        });
        let not_primary = match primary {
            _ if matches!(readiness, Readiness::Stopping | Readiness::Loading) => {
                Some(readiness.to_string())
            }
            Some(None) => Some("no primary is elected".to_owned()),
            Some(Some((id, false))) => Some(format!("the primary is {id}")),
            Some(Some((_, true))) | None => self
                .admit_primary_writes()
                .err()
                .map(|error| error.to_string()),
        };
        Health {
            not_ready: (*readiness != Readiness::Ready).then(|| readiness.to_string()),
            not_primary,
        }
    }

    fn durations(&self) -> Vec<Durations> {
        let counted = self.metrics.read_stats().commands.iter();
        let commands = self.commands.all().iter().zip(counted).enumerate();
        let durations = commands.filter_map(|(index, (named, counted))| {
            Some(Durations {
                command: named.full_name,
                histogram: self.metrics.histograms().of(index)?.clone(),
                total: Duration::from_nanos(counted.nanos),
            })
        });
        durations.collect()
    }
}
