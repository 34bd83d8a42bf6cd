//! Reports metrics and health to the host. Each shard pushes its reports, so a scrape needs no work from the shard and
//! no client connection, and succeeds even while the shard is stuck.

use super::Shard;
use crate::exec::Intent;
use crate::metrics::Histogram;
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
    /// The node has been a primary or has followed one. It stays ready through a failover, since it
    /// still answers reads.
    has_joined: bool,
}

impl Shard {
    /// Has the shard report to `receiver` from now on.
    #[doc(hidden)]
    pub fn report_to(&mut self, receiver: Box<dyn Receiver>) {
        self.lifecycle.reporting = Some(Reporting {
            receiver,
            figures_due: Instant::default(),
            has_joined: false,
        });
    }

    /// Reports to the receiver. The cron calls this with the shard's own store latched.
    pub(super) fn report(&mut self) {
        let Some(mut reporting) = self.lifecycle.reporting.take() else {
            return;
        };
        let (id, now) = (self.env.id(), self.env.now().monotonic);
        self.stores.refresh_admission();
        let health = self.health(&mut reporting.has_joined);
        reporting.receiver.health(id, health);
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

    fn health(&self, has_joined: &mut bool) -> Health {
        let is_stopping = self.is_shutting_down() || self.lifecycle.pending_shutdown.is_some();
        if is_stopping || self.is_loading() {
            let state = if is_stopping { "stopping" } else { "loading" };
            return Health {
                not_ready: Some(state.into()),
                not_primary: Some(state.into()),
            };
        }
        let view = self.shared.group.as_ref().map(crate::group::Group::view);
        let primary = view.as_ref().map(|view| {
            let primary = view.primary();
            primary.map(|member| (member.id, member.id == view.own().id))
        });
        let role = self.role();
        let has_synced = if role.streams() {
            !(role.is_link_down() || role.is_hidden())
        } else {
            !self.env.starts_as_replica()
        };
        // While the members have different `scopes` settings, report ready even without a primary. Otherwise the rolling restart that
        // spreads the new setting could not proceed.
        let is_editing = view.as_ref().is_some_and(|view| view.is_editing());
        *has_joined |= has_synced && (primary != Some(None) || is_editing);
        let not_primary = match primary {
            Some(None) => Some("no primary is elected".to_owned()),
            Some(Some((id, false))) => Some(format!("the primary is {id}")),
            Some(Some((_, true))) | None => self
                .admit_primary_writes()
                .err()
                .map(|error| error.to_string()),
        };
        let not_ready = self.refusal(Intent::Read).map(|error| error.to_string());
        let not_ready = not_ready.or_else(|| {
            let fault = self.follower_fault()?;
            Some(format!("this follower cannot apply writes: {fault}"))
        });
        let lacks_scopes = *has_joined
            && !is_editing
            && self
                .control()
                .is_some_and(|control| !control.state().is_ready());
        let not_ready = not_ready.or_else(|| {
            lacks_scopes.then(|| "this member has not caught up with its scopes".into())
        });
        Health {
            not_ready: not_ready.or_else(|| (!*has_joined).then(|| "waiting for a primary".into())),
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
