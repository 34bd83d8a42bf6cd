//! The configuration of scope ownership.

use crate::scope::{ScopeIndex, ScopeTable};
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;

/// A member's roles for the scopes of which it is neither the writer nor the fallback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duties {
    /// The scopes that the member replicates in order to serve reads.
    pub reads: Vec<ScopeIndex>,
    /// The member replicates the keys outside any scope, and may be elected as their writer.
    pub may_be_primary: bool,
}

impl Duties {
    /// Parses the `follow` setting: comma-separated prefixes, `*` for all scopes, or `none`. If it is unset, a member
    /// follows all scopes unless it is the writer of one. `may_be_primary` is left false.
    ///
    /// # Errors
    /// The first entry that is not the prefix of a scope.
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
    /// How long a writer may acknowledge writes after sending a heartbeat that a majority answered.
    pub lease: Duration,
    /// How long a member refuses to grant a scope's lease to anyone else after hearing from its writer.
    pub down_after: Duration,
    /// How long a candidate waits for a majority before it retries in a new term.
    pub claim_retry: Duration,
    /// How long a scope move may block writes, or its data transfer may stall, before it is aborted.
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// No bug.
    #[default]
    None,
    /// A writer accepts writes without a lease.
    SkipLease,
    /// The lease starts when heartbeat replies arrive, instead of when the heartbeat was sent.
    LeaseFromArrival,
    /// A member grants a lease to a fallback within `down_after` of hearing from the current writer.
    ForgetDownAfter,
    /// Injected bug: a member relies on a lease grant without having stored it on disk.
    ForgetGrant,
    /// The source of a scope move commits it when it has sent everything, before the target has said `+OK`.
    CommitBeforeOk,
    /// Injected bug: a fallback takes over a scope without having replicated it.
    TakeOverEmpty,
    /// A member with outdated data may take over.
    TakeOverStale,
    /// Injected bug: a write is acknowledged once any `min_replicas_to_write` followers have it, without also waiting for the followers
    /// that may take over as the writer.
    SkipStandbys,
    /// A resync overwrites a former writer's unreplicated keys without saving them to a file.
    DiscardTail,
    /// A full sync omits the writes to keys that it has sent already.
    SkipRecordsInSync,
    /// Injected bug: a full sync omits the last chunk of a large collection.
    SkipLastPiece,
    /// A full sync does not cancel a running `RENAME` of a large value, although the follower lacks its first chunks.
    KeepStagingsInSync,
    /// Injected bug: members vote for each other although their `scopes` settings assign different keys to the scope.
    IgnorePrefixes,
    /// A scope accepts writes without first fetching the keys of a nested prefix that was removed from `scopes`.
    SkipMerge,
    /// A full sync overwrites the old keys as it arrives, instead of being buffered in a file first.
    SkipSpool,
    /// A scope is served from the remaining copies although a majority has started on empty disks.
    IgnoreLostMajority,
    /// A member discards the in-sync sets in another member's directory.
    ForgetForeignSets,
    /// A member deletes its copy of a scope that it no longer follows, although the scope's followers lack acknowledged writes.
    DeleteFormerCopy,
    /// Under `appendfsync always`, a writer counts a follower that has a write in its log, but has not synced it.
    SkipFollowerSync,
}
