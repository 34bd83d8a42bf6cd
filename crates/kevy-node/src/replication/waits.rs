//! Commands that wait for replicas: `WAIT`, `WAITAOF`, and on a replica `REPL.WAIT`.
//!
//! Shard 0 keeps the waiting clients. `WAIT` and `WAITAOF` wait for the stream offset at which they reach shard 0.

use super::{Replication, Role};
use crate::base::{Caller, Env, Reply};
use crate::durability::Log;
use crate::store::{ScopeSet, Stores};
use kevy_member::group::Written;
use kevy_proto::replication::HistoryId;
use kevy_proto::time::Instant;
use std::fmt;

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaQuestion {
    /// This many replicas have applied all writes so far (`WAIT`).
    Applied(usize),
    /// Everything up to now is durable (`WAITAOF`).
    Durable {
        /// Whether the local log must be durable.
        here: bool,
        /// The number of replicas that must have synced the writes.
        replicas: usize,
    },
    /// This node has applied the stream up to the token's position (`REPL.WAIT`).
    Reached(Token),
}

/// `WAIT` or `WAITAOF` on a member with scopes, where the followers of `scopes` count as replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerWait {
    replicas: usize,
    /// For `WAITAOF`: whether the local log must be durable too.
    here: Option<bool>,
    pub(crate) scopes: ScopeSet,
    pub(crate) until: Option<Instant>,
}

impl FollowerWait {
    pub(crate) fn new(
        question: &ReplicaQuestion,
        scopes: ScopeSet,
        until: Option<Instant>,
    ) -> Option<Self> {
        let (replicas, here) = match *question {
            ReplicaQuestion::Applied(replicas) => (replicas, None),
            ReplicaQuestion::Durable { here, replicas } => (replicas, Some(here)),
            ReplicaQuestion::Reached(_) => return None,
        };
        Some(Self {
            replicas,
            here,
            scopes,
            until,
        })
    }

    pub(crate) fn question(self) -> ReplicaQuestion {
        let replicas = self.replicas;
        self.here
            .map_or(ReplicaQuestion::Applied(replicas), |here| {
                ReplicaQuestion::Durable { here, replicas }
            })
    }
}

/// A position in a primary's stream, which `REPL.TOKEN` returns and `REPL.WAIT` accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The primary's replication id (history branch) when the token was made.
    pub branch: HistoryId,
    /// The replication offset to wait for, as the only element. It is a list because earlier releases had one stream per shard.
    pub offsets: Vec<u64>,
}

impl Token {
    /// Reads what `Display` writes.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let (branch, offsets) = text.split_once(':')?;
        let offsets = offsets.split(',').map(str::parse);
        Some(Self {
            branch: HistoryId::parse(branch.as_bytes())?,
            offsets: offsets.collect::<Result<_, _>>().ok()?,
        })
    }
}

impl fmt::Display for Token {
    /// Formats the token as `branch:offset,offset,...`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.branch)?;
        for (at, offset) in self.offsets.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{offset}")?;
        }
        Ok(())
    }
}

/// The condition that ends a client's wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// Enough replicas have applied all entries up to an offset.
    Applied {
        /// The number of replicas required.
        replicas: usize,
        /// The stream offset to wait for.
        offset: u64,
    },
    /// An entry is durable on enough replicas, and locally if that is required.
    Durable {
        /// Whether the local log must be durable.
        here: bool,
        /// The number of replicas required.
        replicas: usize,
        /// The stream offset to wait for.
        offset: u64,
        /// The end position of the local log when the wait began.
        position: u64,
    },
    /// This replica has applied everything up to an entry of a branch.
    Reached {
        /// The history branch that the offset refers to.
        branch: HistoryId,
        /// The stream offset to wait for.
        offset: u64,
    },
}

impl ReplicaQuestion {
    /// Turns the request into a condition on the current stream offset and log position.
    pub(crate) fn awaited(
        &self,
        replication: Option<&Replication>,
        log: Option<&mut Log>,
    ) -> Awaited {
        let offset = replication.map_or(0, Replication::last_offset);
        match *self {
            Self::Applied(replicas) => Awaited::Applied { replicas, offset },
            Self::Durable { here, replicas } => {
                let position = log.as_ref().map_or(0, |log| log.end());
                if here && let Some(log) = log {
                    log.request_sync();
                }
                Awaited::Durable {
                    here,
                    replicas,
                    offset,
                    position,
                }
            }
            Self::Reached(ref token) => Awaited::Reached {
                branch: token.branch,
                offset: token.offsets.first().copied().unwrap_or(0),
            },
        }
    }
}

impl ReplicaWait {
    fn followers(&self, progress: Progress<'_>, durably: bool) -> usize {
        let feeds = progress.stores.feeds();
        feeds.map_or(0, |feeds| feeds.followers_with(&self.written, durably))
    }

    /// The reply for the progress so far.
    fn reply(&self, progress: Progress<'_>) -> Reply {
        let (replication, log) = (progress.replication, progress.log);
        let source = replication.map(|replication| &replication.source);
        match self.awaited {
            Awaited::Applied { offset, .. } => {
                let names = source
                    .into_iter()
                    .flat_map(|source| source.acknowledging(offset));
                Reply::Counts(vec![names.count() + self.followers(progress, false)])
            }
            Awaited::Durable {
                offset, position, ..
            } => {
                let is_durable = log.is_some_and(|log| log.stable() >= position);
                Reply::Counts(vec![
                    is_durable.into(),
                    source.map_or(0, |source| source.durable_on(offset))
                        + self.followers(progress, true),
                ])
            }
            Awaited::Reached { branch, offset } => {
                let reached =
                    replication.and_then(|replication| replication.has_reached(branch, offset));
                if reached == Some(true) {
                    Reply::Done
                } else {
                    Reply::Failed((progress.misdirected)())
                }
            }
        }
    }
}

/// A client that waits for replicas or for the log.
#[derive(Debug)]
pub(crate) struct ReplicaWait {
    caller: Caller,
    awaited: Awaited,
    until: Option<Instant>,
    /// The scope positions that a follower must have reached to count as a replica.
    written: Written,
}

/// The waiting clients. A standalone server has them too: it syncs its log, and may get replicas
/// meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Waits(Vec<ReplicaWait>);

/// The progress of the log and the replicas, against which waits are checked.
#[derive(Clone, Copy)]
pub(crate) struct Progress<'a> {
    pub(crate) replication: Option<&'a Replication>,
    pub(crate) log: Option<&'a Log>,
    pub(crate) stores: &'a Stores,
    /// Builds the error that redirects a client to the primary.
    pub(crate) misdirected: &'a dyn Fn() -> kevy_proto::resp::ErrorReply,
}

impl Waits {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the earliest wait times out.
    #[inline]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.0.iter().filter_map(|wait| wait.until).min()
    }

    pub(crate) fn add(
        &mut self,
        caller: Caller,
        (awaited, written): (Awaited, Written),
        until: Option<Instant>,
    ) {
        self.0.push(ReplicaWait {
            caller,
            awaited,
            until,
            written,
        });
    }

    /// Gives the pending `WAIT`s an offset when a standalone server gets its first replica. The stream begins at `start`, which includes
    /// every write that they wait for.
    pub(crate) fn begin_stream(&mut self, start: u64) {
        for wait in &mut self.0 {
            if let Awaited::Applied { offset, .. } | Awaited::Durable { offset, .. } =
                &mut wait.awaited
            {
                *offset = start;
            }
        }
    }

    /// Ends a wait early, and returns its reply.
    pub(crate) fn stop(&mut self, caller: Caller, progress: Progress<'_>) -> Option<Reply> {
        let at = self.0.iter().position(|wait| wait.caller == caller)?;
        Some(self.0.swap_remove(at).reply(progress))
    }

    /// Ends the waits that are over, and returns their replies.
    pub(crate) fn take_ended(&mut self, env: &Env, progress: Progress<'_>) -> Vec<(Caller, Reply)> {
        let now = env.now().monotonic;
        let is_over = |wait: &mut ReplicaWait| {
            wait.until.is_some_and(|until| until <= now) || wait.is_reached(progress)
        };
        let over: Vec<_> = self.0.extract_if(.., is_over).collect();
        over.iter()
            .map(|wait| (wait.caller, wait.reply(progress)))
            .collect()
    }
}

impl ReplicaWait {
    fn is_reached(&self, progress: Progress<'_>) -> bool {
        let (replication, log) = (progress.replication, progress.log);
        let source = replication.map(|replication| &replication.source);
        let followers = |durably| self.followers(progress, durably);
        match self.awaited {
            Awaited::Applied { replicas, offset } => {
                source.map_or(0, |source| source.acknowledged_by(offset)) + followers(false)
                    >= replicas
            }
            Awaited::Durable {
                here,
                replicas,
                offset,
                position,
            } => {
                // If `appendonly` was turned off during the wait, no local fsync will ever come, so stop waiting for one.
                let is_here = !here || log.is_none_or(|log| log.stable() >= position);
                is_here
                    && source.map_or(0, |source| source.durable_on(offset)) + followers(true)
                        >= replicas
            }
            // If the token's replication id is not in this node's history, its offset will never be reached, so the wait ends at once.
            Awaited::Reached { branch, offset } => {
                replication.and_then(|replication| replication.has_reached(branch, offset))
                    != Some(false)
            }
        }
    }
}

impl Replication {
    /// Whether entry `offset` of `branch` is applied and readable. `None` if it is not in this node's history.
    fn has_reached(&self, branch: HistoryId, offset: u64) -> Option<bool> {
        let position = match &self.role {
            Role::Primary => self.position(),
            Role::Replica(following) => following.sink.position().cloned(),
        }?;
        let branches = position.history.branches();
        let at = branches.iter().position(|known| known.id == branch)?;
        // Entries after the point where the next branch forked off were lost in a failover.
        let end = branches.get(at + 1).map_or(u64::MAX, |next| next.start);
        (offset <= end).then_some(position.offset >= offset && self.reads.are_served())
    }
}
