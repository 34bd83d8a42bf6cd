//! Decides whether a server is ready: clients may be sent to it, and an orchestrator may go on to stop the next one.
//!
//! The decision rests on replication positions, not on the state of links. It is the same for a static replica and for a member of a
//! group with or without scopes. The probes, `INFO`, the metrics and the replies to Sentinel and cluster clients all report it.
//!
//! These items are internal to kevy, and may change.

use std::fmt;

/// What a server holds of one set of keys that it writes or follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The state of the local copy.
    pub state: CopyState,
    /// Who writes the keys.
    pub writer: Writer,
    /// The copy has reached a position that the writer had after this server started.
    pub has_caught_up: bool,
}

/// The state of a local copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// The server is empty, or may lack writes that it has acknowledged.
    Missing,
    /// A full sync is under way.
    Syncing,
    /// The copy is whole, but may be old.
    Intact,
}

/// Who writes a set of keys, as far as a server knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// This server does.
    Own,
    /// Another server does, and this one can follow it.
    Other,
    /// A writer is about to be elected, or this server hears too few members to know.
    Expected,
    /// There is none that this server could follow, and only an operator or a rollout can change that.
    Absent,
}

/// The state of a server apart from its copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Server {
    /// It has begun to shut down.
    pub is_stopping: bool,
    /// It is loading its files.
    pub is_loading: bool,
    /// The search indexes that it had at its start are still being built.
    pub is_indexing: bool,
    /// It is a member, and hears no majority of its group.
    pub is_cut_off: bool,
    /// Why it cannot apply the writes of those that it follows, if it cannot.
    pub fault: Option<&'static str>,
    /// The error with which it refuses reads, if it does.
    pub refusal: Option<String>,
}

/// Whether a server is ready, or the first reason why it is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It is ready.
    Ready,
    /// See [`Server::is_stopping`].
    Stopping,
    /// See [`Server::is_loading`].
    Loading,
    /// See [`Server::fault`].
    Faulty(&'static str),
    /// See [`CopyState::Syncing`].
    FullSync,
    /// See [`CopyState::Missing`].
    NoCopy,
    /// Its copy has not reached a position that the writer had after this server started.
    CatchingUp,
    /// See [`Writer::Expected`].
    NoWriter,
    /// See [`Server::is_cut_off`].
    NoMajority,
    /// See [`Server::refusal`].
    Refusing(String),
    /// See [`Server::is_indexing`].
    Indexing,
}

/// The part of a set of keys that only one server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreplicated {
    /// No other server has a whole copy.
    Everything,
    /// The best other copy lacks this many entries of the log.
    Entries(u64),
}

impl Unreplicated {
    /// What the best other copy, at the offset `best`, lacks of a log that ends at `end`.
    pub fn after(best: Option<u64>, end: u64) -> Option<Self> {
        match best {
            Some(best) => (best < end).then(|| Self::Entries(end - best)),
            None => Some(Self::Everything),
        }
    }
}

/// Judges a server by its state, and by each set of keys that it writes or follows.
pub fn judge(server: Server, replicas: impl IntoIterator<Item = Replica>) -> Readiness {
    let replicas: Vec<_> = replicas.into_iter().collect();
    // Without a writer every copy becomes too stale for reads. That must not stop the rollout that brings a writer back.
    let can_be_fresh = replicas
        .iter()
        .all(|replica| replica.writer != Writer::Absent);
    let first_reason = (server.is_stopping.then_some(Readiness::Stopping))
        .or(server.is_loading.then_some(Readiness::Loading))
        .or(server.fault.map(Readiness::Faulty))
        .or_else(|| replicas.into_iter().find_map(Replica::shortfall))
        .or(server.is_cut_off.then_some(Readiness::NoMajority))
        .or(server
            .refusal
            .filter(|_| can_be_fresh)
            .map(Readiness::Refusing))
        .or(server.is_indexing.then_some(Readiness::Indexing));
    first_reason.unwrap_or(Readiness::Ready)
}

impl Replica {
    /// Why this copy keeps its server from being ready, if it does.
    pub fn shortfall(self) -> Option<Readiness> {
        match (self.state, self.writer) {
            (_, Writer::Own) => None,
            (CopyState::Syncing, _) => Some(Readiness::FullSync),
            // An empty server is never ready, or a rollout would go on to replace the members that have the keys.
            (CopyState::Missing, _) => Some(Readiness::NoCopy),
            // A server that has caught up stays ready through a failover, since it still answers reads.
            (CopyState::Intact, _) if self.has_caught_up => None,
            (CopyState::Intact, Writer::Other) => Some(Readiness::CatchingUp),
            (CopyState::Intact, Writer::Expected) => Some(Readiness::NoWriter),
            (CopyState::Intact, Writer::Absent) => None,
        }
    }
}

impl Readiness {
    /// The value of the `INFO` field `readiness`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Stopping => "stopping",
            Self::Loading => "loading",
            Self::Faulty(_) => "faulty",
            Self::FullSync => "full-sync",
            Self::NoCopy => "no-copy",
            Self::CatchingUp => "catching-up",
            Self::NoWriter => "no-writer",
            Self::NoMajority => "no-majority",
            Self::Refusing(_) => "refusing",
            Self::Indexing => "indexing",
        }
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ready | Self::Stopping | Self::Loading => self.name(),
            Self::Faulty(fault) => return write!(f, "this follower cannot apply writes: {fault}"),
            Self::FullSync => "a full sync is under way",
            Self::NoCopy => "this member has no whole copy of the keys yet",
            Self::CatchingUp => "this server has not caught up since its start",
            Self::NoWriter => "waiting for a primary",
            Self::NoMajority => "this member hears no majority of its group",
            Self::Refusing(error) => error,
            Self::Indexing => "search indexes are being built",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(state: CopyState, writer: Writer, has_caught_up: bool) -> Readiness {
        let own = Replica {
            state: CopyState::Intact,
            writer: Writer::Own,
            has_caught_up: false,
        };
        let followed = Replica {
            state,
            writer,
            has_caught_up,
        };
        judge(Server::default(), [own, followed])
    }

    #[test]
    fn a_follower_without_a_whole_copy_is_never_ready() {
        for writer in [Writer::Other, Writer::Expected, Writer::Absent] {
            for has_caught_up in [false, true] {
                assert_eq!(
                    of(CopyState::Missing, writer, has_caught_up),
                    Readiness::NoCopy
                );
                assert_eq!(
                    of(CopyState::Syncing, writer, has_caught_up),
                    Readiness::FullSync
                );
            }
        }
    }

    #[test]
    fn a_stale_copy_is_ready_only_while_it_has_no_writer_to_follow() {
        let stale = |writer| {
            let (state, refusal) = (CopyState::Intact, Some("STALE".into()));
            let server = Server {
                refusal,
                ..Server::default()
            };
            judge(
                server,
                [Replica {
                    state,
                    writer,
                    has_caught_up: true,
                }],
            )
        };
        assert_eq!(stale(Writer::Other), Readiness::Refusing("STALE".into()));
        assert_eq!(stale(Writer::Absent), Readiness::Ready);
    }

    #[test]
    fn an_intact_copy_must_catch_up_unless_it_has_no_writer_to_follow() {
        let writers = [Writer::Other, Writer::Expected, Writer::Absent];
        assert_eq!(
            writers.map(|writer| of(CopyState::Intact, writer, false)),
            [Readiness::CatchingUp, Readiness::NoWriter, Readiness::Ready]
        );
        for writer in writers {
            assert_eq!(of(CopyState::Intact, writer, true), Readiness::Ready);
        }
    }
}
