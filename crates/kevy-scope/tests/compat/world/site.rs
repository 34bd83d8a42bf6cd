//! One member's disk, and its process while it runs.

use super::clients::Write;
use super::network::Stream;
use kevy_engine::keyspace::{Expiry, ForeignKeys};
use kevy_engine::{Effects, Keyspace};
use kevy_member::{Feeds, LinkId, Member, MemberConfig, Policy, Recorder, Router, Stores, Written};
use kevy_proto::election::Rank;
use kevy_proto::scope::{ScopeRecord, ScopeState};
use kevy_proto::time::{Instant, Now};
use kevy_scope::{Memory, ScopeTable, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) type Key = Vec<u8>;

#[derive(Default)]
pub(crate) struct Site {
    /// `None` while the member is down.
    pub(super) process: Option<Process>,
    /// `scopes.meta`.
    pub(crate) file: Option<ScopeState>,
    /// The other small files.
    pub(super) files: BTreeMap<String, bytes::Bytes>,
    /// The contents of the files to which the member has dumped unreplicated keys.
    pub(crate) saved: Vec<u8>,
    /// The epoch and offset of the member's data, if a group without scopes wrote it.
    pub(crate) elected_copy: Option<Rank>,
    /// The member's next start will find that its log was closed cleanly.
    pub(super) is_log_intact: bool,
    /// The keys on disk, without the log of the running process.
    pub(crate) snapshot: BTreeSet<Key>,
}

pub(crate) struct Process {
    pub(crate) member: Member,
    /// The scope table that this process started with.
    pub(crate) table: ScopeTable,
    pub(super) store: Store,
    /// The routing state of the scopes that the member last published.
    pub(super) view: View,
    /// The link on which each peer's heartbeats arrive.
    pub(super) heartbeat_links: BTreeMap<usize, LinkId>,
    pub(super) streams: BTreeMap<LinkId, Stream>,
    pub(super) unacknowledged: Vec<Write>,
}

pub(super) struct Store {
    pub(super) keyspace: Keyspace,
    pub(super) feeds: Arc<Feeds>,
    effects: Effects,
    recorder: Recorder,
    /// Each changed key, and whether it exists afterwards.
    pub(super) log: Vec<(Key, bool)>,
    /// How many entries of the log survive a crash.
    pub(super) synced: usize,
    pub(super) is_full: bool,
}

impl Site {
    pub(super) fn start(
        &mut self,
        router: Router,
        config: (MemberConfig, Policy),
        entropy: u64,
        now: Instant,
    ) {
        let mut keyspace = Keyspace::new(entropy);
        for key in &self.snapshot {
            keyspace.set_string(
                key,
                b"v",
                Expiry::Never,
                Now::default(),
                &mut Effects::off(),
            );
        }
        keyspace.set_foreign_keys(router.foreign_keys(|_| false));
        let table = router.table().clone();
        let feeds = Arc::new(Feeds::new(table.clone()));
        let memory = self.file.clone().map_or(Memory::Lost, Memory::Stored);
        let shared = (Arc::new(router), Arc::clone(&feeds));
        let mut member = Member::new(shared, config, memory, entropy, now).with_group_id();
        if let Some(rank) = self.elected_copy {
            member = member.with_elected_copy(rank);
        }
        if std::mem::take(&mut self.is_log_intact) {
            member = member.with_intact_log();
        }
        self.process = Some(Process {
            view: member.ownership().view(now),
            member,
            table,
            store: Store {
                keyspace,
                feeds,
                effects: Effects::on(),
                recorder: Recorder::default(),
                log: Vec::new(),
                synced: 0,
                is_full: false,
            },
            heartbeat_links: BTreeMap::new(),
            streams: BTreeMap::new(),
            unacknowledged: Vec::new(),
        });
    }

    pub(super) fn crash(&mut self) {
        self.snapshot = self.durable_keys();
        self.process = None;
    }

    pub(super) fn durable_keys(&self) -> BTreeSet<Key> {
        let mut keys = self.snapshot.clone();
        let stores = self.process.iter().map(|process| &process.store);
        for (key, exists) in stores.flat_map(|store| &store.log[..store.synced]) {
            if *exists {
                keys.insert(key.clone());
            } else {
                keys.remove(key);
            }
        }
        keys
    }

    /// The records in `scopes.meta`.
    pub(crate) fn records(&self) -> impl Iterator<Item = &ScopeRecord> {
        self.file.iter().flat_map(|file| &file.memory.scopes)
    }

    pub(crate) fn recorded(&self, prefix: &str) -> Option<&ScopeRecord> {
        self.records()
            .find(|record| record.prefix.as_str() == prefix)
    }
}

impl Store {
    /// A client's write, which is durable at once.
    pub(super) fn write(&mut self, key: &[u8]) -> Written {
        self.keyspace.set_string(
            key,
            b"v",
            Expiry::Never,
            Now::default(),
            &mut Effects::off(),
        );
        self.effects.emit(&[b"SET", key, b"v"]);
        self.record(0);
        self.synced = self.log.len();
        let mut written = Written::default();
        self.recorder.commit(&self.feeds, &mut written);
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

    fn record(&mut self, _: usize) {
        for effect in self.effects.iter() {
            self.log
                .push((effect.at(1).to_vec(), effect.at(0) != b"DEL"));
            self.recorder.stage(&self.feeds, effect);
        }
        self.effects.clear();
    }

    fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        self.keyspace.set_foreign_keys(foreign.clone());
    }

    fn commit(&mut self) {
        self.recorder.commit(&self.feeds, &mut Written::default());
    }

    fn has_room(&mut self) -> bool {
        !self.is_full
    }
}
