//! One member with a minimal host, whose keys, log and files are in memory. The fuzz target `move_scope_ingest` uses this file too.

use bytes::{Bytes, BytesMut};
use kevy_elect::Membership;
use kevy_elect::scope::{Duties, Handback, Mutation, ScopeTable, Timing, View};
use kevy_engine::keyspace::{Expiry, ForeignKeys};
use kevy_engine::{Effects, Keyspace};
use kevy_log::DiskAction;
use kevy_member::group::{Changed, Feeds, Host, Member, Recovered, Written};
use kevy_member::{Action, Durability, MemberConfig, Policy, Router, Stores};
use kevy_proto::domain::{Copies, History, NamedChange, Note, Position, Shape};
use kevy_proto::election::NodeId;
use kevy_proto::log::push_encoded_effects;
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The settings with which a member starts.
#[derive(Default)]
pub(crate) struct Settings {
    pub(crate) members: usize,
    pub(crate) scopes: String,
    pub(crate) follows_all: bool,
    pub(crate) handback: Handback,
    pub(crate) min_replicas: usize,
    /// `min_replicas_to_write` is unset, and replies wait for syncs.
    pub(crate) has_defaults: bool,
    pub(crate) max_staleness: Option<Duration>,
    /// How long each member believes its own syncs to take.
    pub(crate) sync_time: Duration,
    pub(crate) timing: Timing,
    pub(crate) mutation: Mutation,
}

/// A data directory.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Disk {
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    /// The part of the log that survives a power loss.
    pub(crate) log: Log,
}

/// What replaying a log yields. All keys have the same value.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Log {
    pub(crate) keys: BTreeSet<String>,
    pub(crate) copies: Option<Copies>,
    /// The history, if a group without scopes wrote the log last.
    pub(crate) elected: Option<History>,
}

pub(crate) struct Process {
    pub(crate) member: Member,
    pub(crate) router: Arc<Router>,
    pub(crate) store: Store,
    pub(crate) policy: Policy,
    pub(crate) view: Option<View>,
    /// The requested syncs of the log.
    syncs: Vec<(Durability, u64)>,
    /// The threads that serve clients get each view, but are too busy to confirm a barrier.
    pub(crate) is_lagging: bool,
}

pub(crate) struct Store {
    keyspace: Keyspace,
    effects: Effects,
    pub(crate) feeds: Arc<Feeds>,
    /// The positions that the logged notes add up to.
    copies: Option<Copies>,
    pub(crate) is_full: bool,
}

/// The name of a member: `a`, `b`, ...
pub(crate) fn id(index: usize) -> NodeId {
    NodeId::from_bytes(&[b'a' + index as u8]).expect("a letter")
}

fn clock(monotonic: Instant) -> Now {
    let unix = UnixMillis((monotonic.nanos / 1_000_000) as i64);
    Now { monotonic, unix }
}

impl Process {
    pub(crate) fn start(own: usize, settings: &Settings, disk: &Disk, now: Instant) -> Self {
        let ids: Vec<_> = (0..settings.members).map(id).collect();
        let peers: Vec<_> = ids
            .iter()
            .map(|id| format!("{id}@{id}:7000:6379"))
            .collect();
        let membership = Membership::parse(ids[own], &peers.join(",")).expect("members");
        let table = ScopeTable::parse(&settings.scopes, &ids).expect("a table");
        let router = Arc::new(Router::new(
            membership,
            table.unwrap_or_else(|| ScopeTable::of_prefixes([])),
        ));
        let follow = if settings.follows_all { "*" } else { "none" };
        let config = MemberConfig {
            duties: Duties {
                may_be_primary: true,
                ..Duties::parse(Some(follow), router.table(), &ids[own]).expect("duties")
            },
            timing: settings.timing,
            handback: settings.handback,
            has_disk: true,
            mutation: settings.mutation,
        };
        let policy = Policy {
            min_replicas: (!settings.has_defaults).then_some(settings.min_replicas),
            is_always: settings.has_defaults,
            sync_time: settings.sync_time,
            outside_replicas: 0,
            max_lag: Duration::from_secs(10),
            max_staleness: settings.max_staleness,
            backlog_bytes: 1 << 20,
        };
        let elected = disk.log.elected.clone();
        let recovered = Recovered {
            copies: disk.log.copies.clone(),
            elected_term: elected
                .as_ref()
                .map_or(0, |history| history.position().term),
            known_term: 0,
            was_intact: elected.is_some(),
            elected,
            has_backlog: false,
        };
        let store = Store::load(&disk.log, Feeds::new(router.table().clone()), now);
        let shared = (Arc::clone(&router), Arc::clone(&store.feeds));
        let entropy = now.nanos + own as u64;
        Self {
            member: Member::new(shared, (config, policy), recovered, entropy, now),
            router,
            store,
            policy,
            view: None,
            syncs: Vec::new(),
            is_lagging: false,
        }
    }

    /// Runs one iteration of a host's event loop. `disk` is `None` while it hangs. The actions that concern the network or clients are
    /// added to `actions`. Returns whether the member did anything.
    pub(crate) fn turn(
        &mut self,
        disk: Option<&mut Disk>,
        actions: &mut Vec<Action>,
        now: Instant,
    ) -> bool {
        let mut is_busy = self.member.has_work(true);
        if is_busy {
            self.member.work(&mut self.store, true, clock(now));
        }
        self.member.drive(self.policy, now);
        while let Some(action) = self.member.poll_action() {
            is_busy |= !matches!(action, Action::Notice(_));
            match action {
                Action::Publish(view) => self.view = Some(view),
                Action::Barrier(_) if self.is_lagging => {}
                Action::Barrier(number) => self.member.handle_barrier(number),
                // As under `appendfsync everysec`, a write may be acknowledged before it is synced.
                Action::Flush(kind @ Durability::Acknowledged, number) => {
                    self.member.handle_flushed(kind, number);
                }
                Action::Flush(kind, number) => self.syncs.push((kind, number)),
                Action::Connect(..)
                | Action::Close(_)
                | Action::MoveEnded(_)
                | Action::Notice(_) => actions.push(action),
                Action::Send(_) | Action::Acknowledged => {}
            }
        }
        is_busy |= disk.is_some_and(|disk| self.use_disk(disk, now));
        self.member.check();
        is_busy || self.member.has_work(true)
    }

    /// Completes the requested syncs and one file operation. Returns whether there was any.
    fn use_disk(&mut self, disk: &mut Disk, now: Instant) -> bool {
        let (has_synced, operation) = (!self.syncs.is_empty(), self.member.poll_disk(now, None));
        for (kind, number) in self.syncs.drain(..) {
            disk.log = self.store.log();
            self.member.handle_flushed(kind, number);
        }
        let Some(operation) = operation else {
            return has_synced;
        };
        let bytes = disk.perform(&operation.file, operation.action);
        self.member.handle_disk(&Ok(bytes), now);
        true
    }
}

impl Disk {
    fn perform(&mut self, name: &str, action: DiskAction) -> Bytes {
        let mut file = self.files.remove(name).unwrap_or_default();
        let mut read = Bytes::new();
        match action {
            DiskAction::Read { offset, length } => {
                let rest = file.iter().skip(offset as usize);
                read = rest.take(length).copied().collect();
            }
            DiskAction::Write { offset, bytes } => {
                let range = offset as usize..offset as usize + bytes.len();
                file.resize(file.len().max(range.end), 0);
                file[range].copy_from_slice(&bytes);
            }
            DiskAction::Replace(bytes) => file = bytes.into(),
            DiskAction::Remove => return read,
            DiskAction::Sync => {}
            DiskAction::Cut { length } => file.truncate(length as usize),
            DiskAction::Rename { .. } => panic!("unexpected: {action:?}"),
        }
        self.files.insert(name.into(), file);
        read
    }
}

impl Store {
    fn load(log: &Log, feeds: Feeds, now: Instant) -> Self {
        let mut keyspace = Keyspace::new(7);
        for key in &log.keys {
            let effects = &mut Effects::off();
            keyspace.set_string(key.as_bytes(), b"v", Expiry::Never, clock(now), effects);
        }
        Self {
            keyspace,
            effects: Effects::on(),
            feeds: Arc::new(feeds),
            copies: log.copies.clone(),
            is_full: false,
        }
    }

    /// The whole log, including the part that is not synced.
    pub(crate) fn log(&self) -> Log {
        let keys = self.keyspace.iter().map(|entry| entry.key().escape_ascii());
        Log {
            keys: keys.map(|key| key.to_string()).collect(),
            copies: self.copies.clone(),
            elected: None,
        }
    }

    /// Runs a client's `SET`, and returns the position that its reply waits for.
    pub(crate) fn set(&mut self, key: &[u8], now: Instant) -> Written {
        let effects = &mut Effects::off();
        self.keyspace
            .set_string(key, b"v", Expiry::Never, clock(now), effects);
        self.effects.emit(&[b"SET", key, b"v"]);
        self.log_effects()
    }

    fn log_effects(&mut self) -> Written {
        let (mut changed, mut entry) = (Changed::default(), BytesMut::new());
        self.feeds.note(self.effects.encoded(), &mut changed);
        changed.await_followers();
        push_encoded_effects(&mut entry, &self.effects.encoded());
        self.effects.clear();
        let (written, _) = Arc::clone(&self.feeds).log(changed, |note| {
            self.log_note(note);
            (entry.freeze(), None)
        });
        written
    }
}

impl Stores for Store {
    fn count(&self) -> usize {
        1
    }

    fn index_of(&self, _: &[u8]) -> usize {
        0
    }

    fn get(&mut self, _: usize) -> (&mut Keyspace, &mut Effects) {
        (&mut self.keyspace, &mut self.effects)
    }

    fn record(&mut self, _: usize) {}

    fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        self.keyspace.set_foreign_keys(foreign.clone());
    }

    fn commit(&mut self) {
        if !self.effects.is_empty() {
            self.log_effects();
        }
    }

    fn has_room(&mut self) -> bool {
        !self.is_full
    }
}

impl Host for Store {
    fn log_commits(&mut self) -> bool {
        true
    }

    fn log_note(&mut self, note: &Note) {
        self.copies.get_or_insert_default().apply(note);
    }

    fn log_records(&mut self, shape: Shape, records: &[(Position, Bytes)]) -> Option<u64> {
        let positions = records.iter().map(|(position, _)| (shape, *position));
        self.log_note(&Note::Records(positions.collect()));
        self.effects.clear();
        None
    }

    fn adopt_definition(&mut self, _: &NamedChange) -> bool {
        true
    }
}
