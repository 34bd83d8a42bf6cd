//! What a seed decides about scopes.

use crate::cluster::ClusterOptions;
use crate::swarm::pick;
use kevy_config::HandbackChoice;
use kevy_elect::scope::Timing;
use kevy_proto::rng::Rng;
use std::fmt;

/// Tables of scopes: with and without fallbacks, one prefix within another.
const TABLES: [&str; 3] = [
    "a:=n0|n1, b:=n1|n2, c:=n2, a:in:=n1",
    "a:=n0|n1, b:=n0|n2, c:=n0",
    "a:=n2|n0, b:=n1, b:in:=n1|n2",
];

/// Who writes what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScopesOptions {
    /// `[cluster] scopes`.
    pub table: &'static str,
    /// `[cluster] handback`.
    pub handback: HandbackChoice,
    /// Clients write long values, too, so that a move needs several frames.
    pub long_values: bool,
}

impl ScopesOptions {
    /// What these dice decide.
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        Self {
            table: pick(rng, &TABLES),
            handback: pick(rng, &[HandbackChoice::Manual, HandbackChoice::Auto]),
            long_values: pick(rng, &[false, false, false, true]),
        }
    }
}

/// The constants: their proportions are those of the service.
pub(crate) fn timing(cluster: &ClusterOptions) -> Timing {
    let service = Timing::default();
    Timing {
        beat: cluster.heartbeat,
        lease: service.lease / cluster.haste,
        down_after: service.down_after / cluster.haste,
        claim_retry: service.claim_retry / cluster.haste,
        quiesce_limit: service.quiesce_limit / cluster.haste,
    }
}

impl fmt::Display for ScopesOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (table, handback) = (self.table, self.handback.name());
        write!(f, "scopes '{table}' handback {handback}")?;
        write!(f, " long values {}", self.long_values)
    }
}
