//! What a machine is configured with.

use crate::{ScopeIndex, ScopeTable};
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;

/// What a machine is configured with.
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
    /// The constants.
    pub timing: Timing,
    /// What becomes of what a fallback accepted.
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

/// The constants. In service, `lease` and `down_after` are those of the election, which also checks them against each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// How often a member says what it knows of scopes.
    pub beat: Duration,
    /// For how long a holder may acknowledge after it sent a round that a majority answered.
    pub lease: Duration,
    /// For how long a member upholds nobody else after it heard a holder.
    pub down_after: Duration,
    /// How long a claim waits for a majority before it is tried again in a new term.
    pub claim_retry: Duration,
    /// How long writes wait for a move before it is off: from the quiesce to the commit. Also how long a copy may stand still.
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

/// What a machine can be made to do wrong. For tests only.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// Nothing.
    #[default]
    None,
    /// A holder accepts writes without a lease.
    SkipLease,
    /// The lease counts from the arrival of answers.
    LeaseFromArrival,
    /// A member upholds another although it is bound: a fallback's own suspicion is enough.
    ForgetDownAfter,
    /// What is to be remembered is taken for durable at once, and never written, if it is whom a member upholds.
    ForgetGrant,
    /// The same, if it is that a fallback has accepted a write.
    ForgetFirstWrite,
    /// The same, if it is that a scope was given away by a move.
    ForgetCommit,
    /// A source commits when it has sent everything, before the target has said `+OK`.
    CommitBeforeOk,
    /// A returning writer gets the scope back although the fallback accepted writes.
    GiveAfterWrites,
    /// A target takes what is staged for its own when it is sealed, before the source has committed.
    ApplyWhenSealed,
    /// A target forgets what is staged upon any word of the source that does not name the move, however old.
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
