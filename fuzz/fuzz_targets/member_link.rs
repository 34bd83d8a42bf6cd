//! What a member with scopes reads from its connections, from `scopes.meta`, `changes.meta` and the notes in its log: never a panic, and a
//! writer's stream changes no key outside its scope.
//!
//! The first byte chooses whether frames come over an accepted connection or from the writer of a scope that the member follows, and
//! whether a state and notes precede them.

#![no_main]

mod wire;

use bytes::{Bytes, BytesMut};
use kevy_elect::Membership;
use kevy_elect::scope::{Duties, Handback, Mutation, ScopeTable, Timing};
use kevy_engine::keyspace::{Expiry, ForeignKeys};
use kevy_engine::{Effects, Keyspace};
use kevy_log::DiskAction;
use kevy_member::group::{Definitions, Feeds, Host, Member, Recovered};
use kevy_member::{Action, LinkId, MemberConfig, Policy, Router, Stores};
use kevy_proto::domain::{
    Ballot, CHANGES_FILE, Copies, Copy, Frame, Heartbeat, NamedChange, Note, PREAMBLE, Position,
    Preferences, Regions, Resignation, RoleName, Shape, State, Status,
};
use kevy_proto::election::NodeId;
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use kevy_proto::time::{Instant, Now, UnixMillis};
use libfuzzer_sys::fuzz_target;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NOW: Now = Now {
    monotonic: Instant::from_nanos(1),
    unix: UnixMillis(1_000_000),
};
const POLICY: Policy = Policy {
    min_replicas: None,
    is_always: true,
    sync_time: Duration::ZERO,
outside_replicas: 0,
    max_lag: Duration::from_secs(10),
    max_staleness: None,
    backlog_bytes: 1 << 20,
};
const TURNS: usize = 64;
const STEMS: [&str; 3] = ["", "p:", "q:"];

fuzz_target!(|data: &[u8]| {
    let Some((choice, bytes)) = data.split_first() else {
        return;
    };
    let (mut input, mut recovered) = (Bytes::copy_from_slice(bytes), Recovered::default());
    let file = state_file(*choice, &mut input, &mut recovered);
    let ((mut member, checksum), mut store) = (member(recovered), Store::new());
    // A sealed text of the input is offered as both files.
    let mut files =
        Files::from([CHANGES_FILE, SCOPE_MEMORY_FILE].map(|name| (name.into(), file.clone())));
    run(&mut member, &mut store, &mut files);
    let mut link = member.links_mut().accept("", NOW.monotonic);
    member.handle_bytes(link, &PREAMBLE, NOW.monotonic);
    if choice & 1 == 1 {
        member.handle_bytes(link, &encoded(&heartbeat(checksum)), NOW.monotonic);
        let links = run(&mut member, &mut store, &mut files);
        assert!(choice & 6 != 0 || !links.is_empty(), "it subscribes");
        link = links.last().copied().unwrap_or(link);
    }
    while let Some(mut frame) = wire::take::<Frame>(&mut input) {
        if let Frame::Heartbeat(heartbeat, _) = &mut frame {
            (heartbeat.from, heartbeat.to, heartbeat.table) = (id("a"), id("b"), checksum);
        }
        member.handle_bytes(link, &encoded(&frame), NOW.monotonic);
        run(&mut member, &mut store, &mut files);
    }
    member.handle_bytes(link, &input, NOW.monotonic);
    run(&mut member, &mut store, &mut files);
    let keys = store.0.iter().map(|entry| entry.key());
    assert!(choice & 7 != 1 || keys.filter(|key| !key.starts_with(b"p:")).eq([b"q:own"]));
});

type Files = BTreeMap<String, Vec<u8>>;

/// `scopes.meta`: the input as a sealed text of any format, the input as a state, or that of a follower.
fn state_file(choice: u8, input: &mut Bytes, recovered: &mut Recovered) -> Vec<u8> {
    if choice & 4 != 0 {
        let seal = format!("crc32c {:08x}\n", kevy_proto::log::checksum(input));
        return [&input[..], seal.as_bytes()].concat();
    }
    let mut state = State {
        node: id("b"),
        ballots: STEMS.map(ballot).into(),
        wanted_back: Vec::new(),
        misplaced: Vec::new(),
        origin: None,
        saved: Vec::new(),
    };
    if choice & 2 != 0
        && let Some((stored, notes)) = wire::take::<(State, Vec<Note>)>(input)
    {
        let copies = recovered.copies.insert(Copies::default());
        notes.iter().for_each(|note| copies.apply(note));
        state = stored;
    }
    let file = state.encode().into_bytes();
    assert_eq!(State::decode(&file), Some(state));
    file
}

fn ballot(stem: &str) -> Ballot {
    Ballot {
        term: 1,
        is_trusted: true,
        ..Ballot::lost(&stem.into())
    }
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).expect("a name")
}

fn encoded(frame: &Frame) -> BytesMut {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    out
}

/// The fallback `b`, and the checksum of its members.
fn member(recovered: Recovered) -> (Member, u32) {
    let members = Membership::parse(id("b"), "a@a:1:2,b@b:1:2,c@c:1:2").expect("members");
    let table = ScopeTable::parse("p:=a|b,q:=b", &["a", "b", "c"].map(id));
    let checksum = members.checksum();
    let router = Arc::new(Router::new(
        members,
        table.expect("a table").expect("scopes"),
    ));
    let feeds = Arc::new(Feeds::new(router.table().clone()));
    let config = MemberConfig {
        duties: Duties::default(),
        timing: Timing::default(),
        handback: Handback::Manual,
        has_disk: true,
        mutation: Mutation::None,
    };
    let member = Member::new(
        (router, feeds),
        (config, POLICY),
        recovered,
        7,
        NOW.monotonic,
    );
    (member, checksum)
}

/// `a` says that it writes `p:`.
fn heartbeat(table: u32) -> Frame {
    let position = Some(Position {
        term: 1,
        offset: 1,
        branch: 1,
    });
    let status = |stem| Status {
        ballot: ballot(stem),
        role: if stem == "p:" {
            RoleName::Writer
        } else {
            RoleName::Follower
        },
        promise: None,
        is_free: false,
        resignation: Resignation::default(),
        copies: Regions::uniform(
            &stem.into(),
            Copy {
                position,
                ..Copy::default()
            },
        ),
        preferences: Preferences::default(),
    };
    Frame::Heartbeat(
        Heartbeat {
            from: id("a"),
            to: id("b"),
            table,
            round: 1,
            echo: None,
            is_unhealthy: false,
            stream_port: None,
            domains: STEMS.map(status).into(),
        },
        Box::default(),
    )
}

/// Only what the member reads back has to be kept.
fn perform(file: &mut Vec<u8>, action: DiskAction) -> Bytes {
    match action {
        DiskAction::Read { offset, length } => {
            return file
                .iter()
                .skip(offset as usize)
                .take(length)
                .copied()
                .collect();
        }
        DiskAction::Replace(bytes) => *file = bytes.into(),
        DiskAction::Write { offset, bytes } => {
            let range = offset as usize..offset as usize + bytes.len();
            file.resize(file.len().max(range.end), 0);
            file[range].copy_from_slice(&bytes);
        }
        _ => {}
    }
    Bytes::new()
}

/// A host for which everything succeeds at once. Returns the connections that were asked for.
fn run(member: &mut Member, store: &mut Store, files: &mut Files) -> Vec<LinkId> {
    let mut links = Vec::new();
    for _ in 0..TURNS {
        member.drive(POLICY, NOW.monotonic);
        while let Some(action) = member.poll_action() {
            match action {
                Action::Connect(link, _) if member.links_mut().handle_connected(link) => {
                    links.push(link)
                }
                Action::Barrier(number) => member.handle_barrier(number),
                Action::Flush(kind, number) => member.handle_flushed(kind, number),
                _ => {}
            }
        }
        while let Some(operation) = member.poll_disk(NOW.monotonic, None) {
            let file = files.entry(operation.file.to_string()).or_default();
            member.handle_disk(&Ok(perform(file, operation.action)), NOW.monotonic);
        }
        member.work(store, true, NOW);
        member.check();
    }
    links
}

struct Store(Keyspace, Effects);

impl Store {
    fn new() -> Self {
        let mut keyspace = Keyspace::new(7);
        keyspace.set_longest_string(1 << 20);
        keyspace.limit_replayed_strings();
        for key in [&b"p:old"[..], b"q:own"] {
            keyspace.set_string(key, b"v", Expiry::Never, NOW, &mut Effects::off());
        }
        Self(keyspace, Effects::off())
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
        (&mut self.0, &mut self.1)
    }

    fn record(&mut self, _: usize) {}

    fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        self.0.set_foreign_keys(foreign.clone());
    }

    fn commit(&mut self) {}

    fn has_room(&mut self) -> bool {
        true
    }
}

impl Host for Store {
    fn log_commits(&mut self) -> bool {
        true
    }

    fn adopt_definition(&mut self, change: &NamedChange) -> bool {
        Definitions::default()
            .adopt(change, &mut |_| Ok(()))
            .is_ok()
    }

    fn log_note(&mut self, _: &Note) {}

    fn log_records(&mut self, _: Shape, _: &[(Position, Bytes)]) -> Option<u64> {
        None
    }
}
