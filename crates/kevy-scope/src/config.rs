//! The configuration of scope ownership.

use crate::{ScopeIndex, ScopeTable};
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;

/// The configuration of scope ownership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member.
    pub own: NodeId,
    /// All members, in the order of their names; this one is among them.
    pub members: Vec<NodeId>,
    /// A checksum of the table of members: that of the election.
    pub members_checksum: u32,
    /// The scopes.
    pub table: ScopeTable,
    /// The timeouts and intervals.
    pub timing: Timing,
    /// What happens to a scope that a fallback has written, when its writer returns.
    pub handback: Handback,
    /// For tests only.
    #[doc(hidden)]
    pub mutation: Mutation,
}

/// What a member does for scopes that it is neither writer nor fallback of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// The scopes that it follows as a reader.
    pub reads: Vec<ScopeIndex>,
    /// It follows the keys under no scope, and may be elected to write them.
    pub may_be_primary: bool,
}

impl Duties {
    /// Reads the setting `follow`: prefixes with commas between, `*` for all scopes, or `none`. Without it a member follows all
    /// scopes unless it is the writer of one. `may_be_primary` is left false.
    ///
    /// # Errors
    /// The entry that is no scope's prefix.
    pub fn parse<'a>(
        follow: Option<&'a str>,
        table: &ScopeTable,
        own: &NodeId,
    ) -> Result<Self, &'a str> {
        let all = || table.iter().map(|(scope, _)| scope);
        let reads = match follow.map(str::trim) {
            None if table.iter().any(|(_, row)| row.writer == *own) => Vec::new(),
            None | Some("*") => all().collect(),
            Some("none") if table.find(b"none").is_none() => Vec::new(),
            Some(list) => {
                let prefixes = list.split(',').map(str::trim);
                let scopes = prefixes.map(|prefix| table.find(prefix.as_bytes()).ok_or(prefix));
                scopes.collect::<Result<_, _>>()?
            }
        };
        Ok(Self {
            reads,
            may_be_primary: false,
        })
    }
}

/// What becomes of a scope whose fallback accepted writes, when the writer is back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Handback {
    /// The fallback stays the writer until somebody copies its data directory to the writer, or moves the scope.
    #[default]
    Manual,
    /// The fallback moves the scope back by itself.
    Auto,
}

/// The timeouts and intervals. In production, `lease` and `down_after` come from the election, which validates them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The interval between heartbeats.
    pub beat: Duration,
    /// For how long a holder may acknowledge after it sent a round that a majority answered.
    pub lease: Duration,
    /// How long after hearing a scope's holder a member grants its lease to nobody else.
    pub down_after: Duration,
    /// How long a claim waits for a majority before it is tried again in a new term.
    pub claim_retry: Duration,
    /// How long a move may block writes, or its copy may stall, before it is aborted.
    pub quiesce_limit: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            beat: Duration::from_millis(200),
            lease: Duration::from_secs(4),
            down_after: Duration::from_secs(5),
            claim_retry: Duration::from_secs(3),
            quiesce_limit: Duration::from_secs(30),
        }
    }
}

/// A deliberate bug, for tests only.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// No bug.
    #[default]
    None,
    /// A holder accepts writes without a lease.
    SkipLease,
    /// The lease counts from the arrival of answers.
    LeaseFromArrival,
    /// A member grants a lease to a fallback although its promise to the holder has not expired.
    ForgetDownAfter,
    /// A member treats a lease grant as durable, and never writes it.
    ForgetGrant,
    /// A fallback treats the record of its first write as durable, and never writes it.
    ForgetFirstWrite,
    /// A source treats the commit of a move as durable, and never writes it.
    ForgetCommit,
    /// A source commits when it has sent everything, before the target has said `+OK`.
    CommitBeforeOk,
    /// A returning writer gets the scope back although the fallback accepted writes.
    GiveAfterWrites,
    /// A target applies the staged keys once they are complete, before the source has committed.
    ApplyWhenSealed,
    /// A target drops the staged keys on any heartbeat of the source that does not name the move, however old.
    TrustOldWords,
    /// A fallback does not follow its scope, and takes over all the same.
    TakeOverEmpty,
    /// A copy of an older generation is good enough to take over.
    TakeOverStale,
    /// Under `min_replicas_to_write` the writer counts any follower, and does not wait for its standbys.
    SkipStandbys,
    /// A former writer's keys are replaced without being saved.
    DiscardTail,
    /// A full sync omits the writes to keys that it has sent already.
    SkipRecordsInSync,
    /// A full sync omits the last piece of a large collection.
    SkipLastPiece,
    /// A full sync lets a `RENAME` go on whose first pieces the follower lacks.
    KeepStagingsInSync,
    /// Members vote for each other although their tables give a scope different keys.
    IgnorePrefixes,
    /// A scope opens without the keys of a prefix that was removed from the table.
    SkipMerge,
    /// A full sync overwrites the old copy as it arrives.
    SkipSpool,
}
