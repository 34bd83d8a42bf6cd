//! What the control plane asks of every shard, and what they answer.

use crate::durability::{SaveKind, SaveReport};
use crate::host::Slot;
use crate::message::Message;
use crate::observation::{Observation, Observed};
use crate::pause::PauseMode;
use crate::replication::{ReplicaQuestion, ReplicationReport, RoleWish};
use crate::scopes::ScopeRequest;
use crate::session::Session;
use crate::settings::AppendFsync;
use crate::settings::Settings;
use crate::shard::Shard;
use crate::stats::Summary;
use crate::subscriptions::{Publication, Topic};
use bytes::Bytes;
use kevy_proto::ids::{ConnectionId, ShardId, TransactionId};
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer};
use kevy_proto::time::Instant;

/// A question to a shard, or something it is to do.
#[derive(Clone, Debug)]
pub enum Query {
    /// Its counters (`INFO`), with the histograms of its commands or without.
    Summary {
        /// Whether with histograms.
        histograms: bool,
    },
    /// Its sessions (`CLIENT LIST`).
    Clients(ClientFilter),
    /// Close its sessions that suit (`CLIENT KILL`).
    Kill(ClientFilter),
    /// Unblock this session, with an error or as if its time were over (`CLIENT UNBLOCK`).
    Unblock(ConnectionId, bool),
    /// Take these settings (`CONFIG SET`).
    Configure(Box<Settings>),
    /// How it fares, or something that `DEBUG` has it do.
    Observe(Observation),
    /// Set counters back (`CONFIG RESETSTAT`).
    ResetStats,
    /// Remove expired keys that nobody asks for, or leave them (`DEBUG SET-ACTIVE-EXPIRE`).
    SetActiveExpire(bool),
    /// How many keys a slot has.
    CountKeys(u16),
    /// At most so many keys of a slot.
    Keys(u16, usize),
    /// Note that a connection watches these keys (`WATCH`).
    Watch(ConnectionId, RequestBuffer),
    /// Deliver this message (`PUBLISH`, `SPUBLISH`).
    Publish(Publication),
    /// What its sessions listen to, of what matches a pattern if there is one (`PUBSUB CHANNELS`).
    Topics(Topic, Option<Vec<u8>>),
    /// How many of its sessions listen to each of these (`PUBSUB NUMSUB`).
    Subscribers(Topic, Vec<Bytes>),
    /// Note that a connection listens for changes of keys with these prefixes; count whether a session of this shard can
    /// be told in its place (`CLIENT TRACKING`).
    Track {
        /// Who listens.
        connection: ConnectionId,
        /// For what.
        prefixes: Vec<Bytes>,
        /// Who is to be told.
        redirect: Option<ConnectionId>,
    },
    /// A shard has one more monitor (`MONITOR`).
    MonitorJoined(ShardId),
    /// Let requests wait (`CLIENT PAUSE`).
    Pause(PauseMode, Instant),
    /// Let them go on (`CLIENT UNPAUSE`).
    Unpause,
    /// Keep this script, which compiles (`SCRIPT LOAD`).
    LoadScript(Bytes),
    /// Forget all scripts (`SCRIPT FLUSH`).
    FlushScripts,
    /// Take a snapshot; answer when it has ended (with 1 if it failed), or at once.
    Save(SaveKind, bool),
    /// Read all keys back from disk, after a snapshot or as it is; answer (with 1 if that failed) when it has been done.
    Reload {
        /// Whether after a snapshot.
        saves: bool,
    },
    /// Become something to other nodes; shard 0 answers when it is done.
    ChangeRole(RoleWish),
    /// Do something about scopes; shard 0 answers when it is done.
    Scopes(ScopeRequest),
    /// Wait for replicas, until then at the latest; what has come of it.
    AwaitReplicas(Box<ReplicaQuestion>, Option<Instant>),
}

/// A shard's answer.
#[derive(Debug)]
pub enum Answer {
    /// Its counters.
    Summary(Box<Summary>),
    /// Its sessions: id and line.
    Clients(Vec<(u64, String)>),
    /// How many it did something to.
    Count(usize),
    /// How many, for each of what was asked about.
    Counts(Vec<usize>),
    /// Keys, or names of channels.
    Keys(Vec<Vec<u8>>),
    /// How it fares.
    Observed(Box<Observed>),
    /// It could not be done.
    Failed(ErrorReply),
    /// It was done.
    Done,
}

impl Answer {
    /// The keys it names.
    pub fn keys(self) -> Vec<Vec<u8>> {
        match self {
            Self::Keys(keys) => keys,
            Self::Summary(_)
            | Self::Clients(_)
            | Self::Count(_)
            | Self::Counts(_)
            | Self::Observed(_)
            | Self::Failed(_)
            | Self::Done => Vec::new(),
        }
    }

    /// The counts for each of what was asked about.
    pub fn counts(self) -> Vec<usize> {
        match self {
            Self::Counts(counts) => counts,
            Self::Summary(_)
            | Self::Clients(_)
            | Self::Count(_)
            | Self::Keys(_)
            | Self::Observed(_)
            | Self::Failed(_)
            | Self::Done => Vec::new(),
        }
    }

    /// What it tells about snapshots and the log.
    pub(crate) fn save_report(self) -> Option<SaveReport> {
        match self {
            Self::Summary(summary) => summary.persistence,
            Self::Clients(_)
            | Self::Count(_)
            | Self::Counts(_)
            | Self::Keys(_)
            | Self::Observed(_)
            | Self::Failed(_)
            | Self::Done => None,
        }
    }

    /// What it tells about replication.
    pub(crate) fn replication_report(self) -> Option<ReplicationReport> {
        match self {
            Self::Summary(summary) => Some(summary.replication),
            Self::Clients(_)
            | Self::Count(_)
            | Self::Counts(_)
            | Self::Keys(_)
            | Self::Observed(_)
            | Self::Failed(_)
            | Self::Done => None,
        }
    }

    /// Why it could not be done.
    pub(crate) fn failure(self) -> Option<ErrorReply> {
        match self {
            Self::Failed(error) => Some(error),
            Self::Summary(_)
            | Self::Clients(_)
            | Self::Count(_)
            | Self::Counts(_)
            | Self::Keys(_)
            | Self::Observed(_)
            | Self::Done => None,
        }
    }

    /// The counts of all answers, added up.
    pub fn total(answers: &[Self]) -> usize {
        let count = |answer: &Self| match answer {
            Self::Count(count) => *count,
            Self::Summary(_)
            | Self::Clients(_)
            | Self::Counts(_)
            | Self::Keys(_)
            | Self::Observed(_)
            | Self::Failed(_)
            | Self::Done => 0,
        };
        answers.iter().map(count).sum()
    }
}

/// Which sessions are meant.
#[derive(Clone, Debug, Default)]
pub struct ClientFilter {
    /// These ids; all if empty.
    pub ids: Vec<u64>,
    /// This address.
    pub address: Option<String>,
    /// This address of ours.
    pub local_address: Option<String>,
    /// Not this one.
    pub except: Option<ConnectionId>,
    /// Only those that subscribed to something, or only those that did not.
    pub subscribed: Option<bool>,
    /// A type of client that kevy has none of.
    pub none: bool,
}

impl ClientFilter {
    /// Narrows the filter to a client type as Redis names them.
    ///
    /// # Errors
    /// If Redis has no such type.
    pub fn set_type(&mut self, name: &[u8]) -> Result<(), ErrorReply> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => self.subscribed = Some(false),
            b"pubsub" => self.subscribed = Some(true),
            b"master" | b"replica" | b"slave" => self.none = true,
            _ => {
                return Err(ErrorReply::quoting("ERR Unknown client type '", name, "'"));
            }
        }
        Ok(())
    }

    fn suits(&self, session: &Session) -> bool {
        !self.none
            && self
                .subscribed
                .is_none_or(|subscribed| subscribed == session.subscribed.any())
            && (self.ids.is_empty() || self.ids.contains(&session.id.0))
            && self
                .address
                .as_ref()
                .is_none_or(|address| *address == session.peer.address)
            && self
                .local_address
                .as_ref()
                .is_none_or(|address| *address == session.peer.local_address)
            && self.except != Some(session.id)
    }
}

type FinishFn = dyn FnOnce(&mut Shard, Slot, Vec<Answer>, &mut Encoder<'_>);

/// Makes the reply of the answers of all shards, in the order of their numbers. Gets the slot of the session that asked.
pub struct Finish(Box<FinishFn>);

impl Finish {
    /// Wraps the function.
    pub fn new(
        finish: impl FnOnce(&mut Shard, Slot, Vec<Answer>, &mut Encoder<'_>) + 'static,
    ) -> Self {
        Self(Box::new(finish))
    }

    /// Replies `OK` once every shard has done it.
    pub fn ok() -> Self {
        Self::new(|_, _, _, reply| reply.ok())
    }

    /// Calls the function.
    pub fn call(
        self,
        shard: &mut Shard,
        slot: Slot,
        answers: Vec<Answer>,
        reply: &mut Encoder<'_>,
    ) {
        (self.0)(shard, slot, answers, reply);
    }
}

impl std::fmt::Debug for Finish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Finish")
    }
}

impl Shard {
    /// Answers a question about this shard, or does what was asked.
    pub(crate) fn answer(&mut self, from: ShardId, id: TransactionId, query: Query) {
        // The answer covers all that the asking client has written.
        self.sync_libraries();
        self.own_store();
        if !matches!(query, Query::Summary { .. }) {
            self.latches.release();
        }
        let answer = match query {
            Query::Summary { histograms } => Answer::Summary(self.summary_with(histograms)),
            Query::Clients(filter) => Answer::Clients(self.clients(&filter)),
            Query::Kill(filter) => Answer::Count(self.kill(&filter)),
            Query::Unblock(connection, with_error) => {
                Answer::Count(self.unblock_client(connection, with_error))
            }
            Query::Configure(settings) => return self.take_settings(from, id, *settings),
            Query::Observe(observation) => Answer::Observed(Box::new(self.observe(observation))),
            // The asking shard has done it at the place of the command, for the stores, too.
            Query::ResetStats if from == self.id => Answer::Done,
            Query::ResetStats => {
                self.reset_stats();
                Answer::Done
            }
            Query::SetActiveExpire(active) => {
                self.own_store().keyspace.set_active_expire(active);
                Answer::Done
            }
            Query::CountKeys(slot) => Answer::Count(self.own_store().keyspace.count_in_slot(slot)),
            Query::Keys(slot, limit) => {
                self.own_store();
                self.keys_in_slot(self.id, slot, limit)
            }
            Query::Track {
                connection,
                prefixes,
                redirect,
            } => Answer::Count(self.begin_listening(connection, &prefixes, redirect)),
            Query::MonitorJoined(shard) => {
                self.count_monitor(shard);
                Answer::Done
            }
            Query::Pause(mode, until) => {
                self.pause(mode, until);
                Answer::Done
            }
            Query::Unpause => {
                self.unpause();
                Answer::Done
            }
            Query::Save(kind, true) => return self.want_snapshot(kind, Some((from, id))),
            Query::Reload { saves } => return self.want_reload(saves, (from, id)),
            Query::Save(kind, false) => {
                self.want_snapshot(kind, None);
                Answer::Done
            }
            Query::ChangeRole(wish) => return self.wish_for_role(from, id, &wish),
            Query::Scopes(request) => return self.request_of_scopes(from, id, request),
            Query::AwaitReplicas(question, until) => {
                let awaited = self.awaited(&question);
                return self.await_replicas((from, id), awaited, until);
            }
            // No command asks these. They are kept for programs written against release 0.1.0.
            Query::Watch(..)
            | Query::Publish(_)
            | Query::Topics(..)
            | Query::Subscribers(..)
            | Query::LoadScript(_)
            | Query::FlushScripts => Answer::Done,
        };
        self.send(from, Message::Told(id, Box::new(answer)));
    }

    /// Notes that a connection listens for changes of keys; 1 if who is to be told in its place is here.
    fn begin_listening(
        &mut self,
        connection: ConnectionId,
        prefixes: &[Bytes],
        redirect: Option<ConnectionId>,
    ) -> usize {
        if !prefixes.is_empty() {
            self.own_store().tracking.add_listener(connection, prefixes);
        }
        usize::from(redirect.is_some_and(|to| self.connections.contains_key(&to)))
    }

    fn summary_with(&self, histograms: bool) -> Box<Summary> {
        Box::new(Summary {
            histograms: histograms.then(|| self.histograms.clone()),
            ..self.summary()
        })
    }

    fn take_settings(&mut self, from: ShardId, id: TransactionId, settings: Settings) {
        let done = Message::Told(id, Box::new(Answer::Done));
        let was_always = self.settings.persistence.appendfsync == AppendFsync::Always;
        self.configure(settings);
        self.own_store();
        self.configure_store(self.id);
        self.note_replicated();
        self.publish_admission();
        if !was_always && self.settings.persistence.appendfsync == AppendFsync::Always {
            // From the reply on nothing that anybody has seen may be lost.
            self.tell_once_stable(from, done);
        } else {
            self.send(from, done);
        }
    }

    pub(crate) fn keys_in_slot(&mut self, store: ShardId, slot: u16, limit: usize) -> Answer {
        let entries = self
            .latches
            .get(store)
            .keyspace
            .keys_in_slot(slot, limit)
            .into_iter();
        Answer::Keys(entries.map(|entry| entry.key().to_vec()).collect())
    }

    fn clients(&self, filter: &ClientFilter) -> Vec<(u64, String)> {
        let sessions = self
            .sessions
            .iter()
            .flatten()
            .filter(|session| filter.suits(session));
        sessions
            .map(|session| (session.id.0, self.client_line(session)))
            .collect()
    }

    /// Closes the sessions that suit, the asking one (which waits for the answer) only after its reply.
    fn kill(&mut self, filter: &ClientFilter) -> usize {
        let victims: Vec<Slot> = self
            .sessions
            .iter()
            .flatten()
            .filter(|session| filter.suits(session))
            .map(|session| session.slot)
            .collect();
        for &slot in &victims {
            if self.session(slot).is_some_and(Session::waits_for_shards) {
                self.drain_when_answered(slot);
            } else {
                self.close(slot);
            }
        }
        victims.len()
    }

    fn drain_when_answered(&mut self, slot: Slot) {
        if let Some(session) = self.session_mut(slot) {
            session.drain();
        }
    }
}
