//! Commands that wait for replicas: `WAIT`, `WAITAOF`, and on a replica `REPL.WAIT`.
//!
//! Each shard waits for its own stream, from where it is when it is asked; the reply is the least of what they answer.

use super::{Replication, Role};
use crate::message::Message;
use crate::query::Answer;
use crate::shard::Shard;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::HistoryId;
use kevy_proto::time::Instant;
use std::fmt;

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaQuestion {
    /// So many replicas have applied everything up to now (`WAIT`).
    Applied(usize),
    /// It is durable (`WAITAOF`).
    Durable {
        /// Whether here.
        here: bool,
        /// On how many replicas.
        replicas: usize,
    },
    /// This node has applied what a token tells (`REPL.WAIT`).
    Reached(Token),
}

/// Where a primary was: `REPL.TOKEN` tells it, `REPL.WAIT` takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The branch that it wrote.
    pub branch: HistoryId,
    /// For each shard the last entry.
    pub offsets: Vec<u64>,
}

impl Token {
    /// Reads what `Display` writes.
    pub fn parse(text: &[u8]) -> Option<Self> {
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
    /// The branch, a colon, the offsets with commas between.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.branch)?;
        for (at, offset) in self.offsets.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{offset}")?;
        }
        Ok(())
    }
}

/// What is waited for on one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// So many replicas have applied everything up to an entry.
    Applied {
        /// How many.
        replicas: usize,
        /// The entry.
        offset: u64,
    },
    /// It is durable here, if that is wanted, and on so many replicas.
    Durable {
        /// Whether here.
        here: bool,
        /// On how many replicas.
        replicas: usize,
        /// The entry.
        offset: u64,
        /// Where the log ended.
        position: u64,
    },
    /// This replica has applied everything up to an entry of a branch.
    Reached {
        /// The branch.
        branch: HistoryId,
        /// The entry.
        offset: u64,
    },
}

/// Somebody who waits.
#[derive(Debug)]
pub struct ReplicaWait {
    asker: (ShardId, TransactionId),
    awaited: Awaited,
    until: Option<Instant>,
}

impl ReplicaWait {
    /// When it is over at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.until
    }
}

impl Shard {
    /// What a token tells each shard here; nothing if it is of a node with another number of streams.
    pub(crate) fn token_of_all(&self, token: Token) -> Option<Token> {
        let shards = usize::from(self.shards());
        match (token.offsets.as_slice(), self.share()) {
            // All of them count the entries of the one stream.
            ([offset], Some(_)) => Some(Token {
                offsets: vec![*offset; shards],
                ..token
            }),
            (offsets, _) => (offsets.len() == shards).then_some(token),
        }
    }

    /// Somebody waits for replicas; `until` at the latest.
    pub(crate) fn await_replicas(
        &mut self,
        asker: (ShardId, TransactionId),
        awaited: Awaited,
        until: Option<Instant>,
    ) {
        let wait = ReplicaWait {
            asker,
            awaited,
            until,
        };
        match &mut self.replication {
            Some(replication) => {
                replication.waits.push(wait);
                self.end_waits();
            }
            None => self.tell_waiter(&wait),
        }
    }

    /// Who asked has gone: what it waits for may never come, and nobody would be told.
    pub(crate) fn stop_waiting_for_replicas(&mut self, asker: (ShardId, TransactionId)) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let waits = replication.waits.iter();
        if let Some(at) = waits.into_iter().position(|wait| wait.asker == asker) {
            let wait = replication.waits.swap_remove(at);
            self.tell_waiter(&wait);
        }
    }

    /// What a question comes to on this shard, as far as it is now.
    pub(crate) fn awaited(&mut self, question: &ReplicaQuestion) -> Awaited {
        match question {
            ReplicaQuestion::Applied(replicas) => Awaited::Applied {
                replicas: *replicas,
                offset: self.stream_offset(),
            },
            ReplicaQuestion::Durable { here, replicas } => self.awaited_durable(*here, *replicas),
            ReplicaQuestion::Reached(token) => Awaited::Reached {
                branch: token.branch,
                offset: token.offsets.get(self.id.index()).copied().unwrap_or(0),
            },
        }
    }

    fn stream_offset(&self) -> u64 {
        let replication = self.replication.as_ref();
        replication.map_or(0, |replication| replication.source.last_offset())
    }

    fn awaited_durable(&mut self, here: bool, replicas: usize) -> Awaited {
        let offset = self.stream_offset();
        let mut position = 0;
        if let Some(durability) = &mut self.durability {
            position = durability.journal.end();
            if here {
                durability.journal.request_sync();
            }
        }
        Awaited::Durable {
            here,
            replicas,
            offset,
            position,
        }
    }

    /// Ends waits that are over.
    pub(super) fn end_waits(&mut self) {
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        if replication.waits.is_empty() {
            return;
        }
        let waits = std::mem::take(&mut replication.waits);
        let (over, left): (Vec<_>, Vec<_>) = waits.into_iter().partition(|wait| {
            wait.until.is_some_and(|until| until <= now) || self.is_reached(&wait.awaited)
        });
        if let Some(replication) = &mut self.replication {
            replication.waits = left;
        }
        over.iter().for_each(|wait| self.tell_waiter(wait));
    }

    fn is_reached(&self, awaited: &Awaited) -> bool {
        let Some(replication) = &self.replication else {
            return true;
        };
        match awaited {
            Awaited::Applied { replicas, offset } => {
                replication.source.acknowledged_by(*offset) >= *replicas
            }
            Awaited::Durable {
                here,
                replicas,
                offset,
                position,
            } => {
                let is_here = !here || self.synced_position() >= *position;
                is_here && replication.source.durable_on(*offset) >= *replicas
            }
            // Of another branch it is no use to wait.
            Awaited::Reached { branch, offset } => {
                replication.has_reached(*branch, *offset) != Some(false)
            }
        }
    }

    fn synced_position(&self) -> u64 {
        let durability = self.durability.as_ref();
        durability.map_or(0, |durability| durability.stable())
    }

    fn tell_waiter(&mut self, wait: &ReplicaWait) {
        let (shard, id) = wait.asker;
        let counts = match &wait.awaited {
            Awaited::Applied { offset, .. } => {
                let source = self.replication.as_ref().map(|r| &r.source);
                let names = source.into_iter().flat_map(|s| s.acknowledging(*offset));
                let names = names.map(|name| name.as_bytes().to_vec()).collect();
                let answer = Message::Told(id, Box::new(Answer::Keys(names)));
                return self.send(shard, answer);
            }
            Awaited::Durable {
                offset, position, ..
            } => {
                let is_durable = self.durability.is_some() && self.synced_position() >= *position;
                let replicas = self.count_replicas(|source| source.durable_on(*offset));
                vec![usize::from(is_durable), replicas]
            }
            Awaited::Reached { branch, offset } => {
                let replication = self.replication.as_ref();
                let reached = replication.and_then(|r| r.has_reached(*branch, *offset));
                vec![usize::from(reached == Some(true))]
            }
        };
        self.send(shard, Message::Told(id, Box::new(Answer::Counts(counts))));
    }

    fn count_replicas(&self, count: impl FnOnce(&kevy_replicate::Source) -> usize) -> usize {
        let replication = self.replication.as_ref();
        replication.map_or(0, |replication| count(&replication.source))
    }
}

impl Replication {
    /// Whether an entry of a branch is applied here; nothing if that branch is not known here.
    pub(super) fn has_reached(&self, branch: HistoryId, offset: u64) -> Option<bool> {
        let position = match &self.role {
            Role::Primary => self.position(),
            Role::Replica(following) => following.sink.position().cloned(),
        }?;
        let branches = position.history.branches();
        let at = branches.iter().position(|known| known.id == branch)?;
        // What the branch had beyond where it was left is lost.
        let end = branches.get(at + 1).map_or(u64::MAX, |next| next.start);
        (offset <= end).then_some(position.offset >= offset && self.is_shown)
    }
}
