//! What a member with scopes reads from a connection to another member: never a panic, and no key outside the scope changes.
//! The first byte chooses whether the rest comes from a stranger, or from the writer of a scope that the member follows.

#![no_main]

use bytes::{Bytes, BytesMut};
use kevy_elect::Membership;
use kevy_engine::keyspace::{Expiry, ForeignKeys};
use kevy_engine::{Effects, Keyspace};
use kevy_member::{Action, Feeds, LinkId, Member, MemberConfig, Policy, Router, Stores};
use kevy_proto::election::NodeId;
use kevy_proto::scope::{
    Beat, BeatEnvelope, CopyStatus, Heartbeat, LINK_PREAMBLE, LinkFrame, Prefix, ScopeMemory,
    ScopeState, Standing, Term, Word, decode_link_frame,
};
use kevy_proto::time::{Instant, Now, UnixMillis};
use kevy_scope::{Duties, Handback, Memory, Mutation, ScopeTable, Timing};
use libfuzzer_sys::fuzz_target;
use std::sync::Arc;
use std::time::Duration;

const NOW: Now = Now {
    monotonic: Instant::from_nanos(1),
    unix: UnixMillis(1_000_000),
};
const POLICY: Policy = Policy {
    min_replicas: 0,
    outside_replicas: 0,
    max_lag: Duration::from_secs(10),
    max_staleness: None,
    backlog_bytes: 1 << 20,
};
const TURNS: usize = 64;

fuzz_target!(|data: &[u8]| {
    if let Ok(state) = ScopeState::decode(data)
        && !state.copies.is_empty()
    {
        assert_eq!(ScopeState::decode(state.encode().as_bytes()), Ok(state));
    }
    let Some((choice, bytes)) = data.split_first() else {
        return;
    };
    let mut input = BytesMut::from(bytes);
    while let Ok(Some(frame)) = decode_link_frame(&mut input, true) {
        assert_eq!(
            decode_link_frame(&mut encoded(&frame), true),
            Ok(Some(frame))
        );
    }
    let (mut member, checksum) = member();
    let mut store = Store::new();
    let stranger = member.handle_accepted(NOW.monotonic);
    member.handle_bytes(stranger, &LINK_PREAMBLE, NOW.monotonic);
    let link = if choice & 1 == 0 {
        stranger
    } else {
        member.handle_bytes(stranger, &encoded(&heartbeat(checksum)), NOW.monotonic);
        *run(&mut member, &mut store).last().expect("it subscribes")
    };
    member.handle_bytes(link, bytes, NOW.monotonic);
    run(&mut member, &mut store);
    let others = store
        .0
        .iter()
        .filter(|entry| !entry.key().starts_with(b"p:"));
    assert!(others.map(|entry| entry.key()).eq([b"q:own"]));
});

fn id(name: &str) -> NodeId {
    NodeId::new(name).expect("a name")
}

fn encoded(frame: &LinkFrame) -> BytesMut {
    let mut out = BytesMut::new();
    frame.encode(&mut out);
    out
}

/// The fallback `b`, and the checksum of its members.
fn member() -> (Member, u32) {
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
    let memory = Memory::Known(ScopeMemory::empty(id("b")));
    let member = Member::new((router, feeds), (config, POLICY), memory, 7, NOW.monotonic);
    let mut member = member.with_group_id();
    member.poll_disk(NOW.monotonic).expect("it reads its id");
    member.handle_disk(&Ok(Bytes::new()), NOW.monotonic);
    (member, checksum)
}

/// `a` says that it writes `p:`.
fn heartbeat(table: u32) -> LinkFrame {
    let word = Word {
        prefix: Prefix::new("p:").expect("a prefix"),
        term: Term(0),
        holder: id("a"),
        given: None,
        data: Some(Term(0)),
        standing: Standing::Won,
        moving: None,
    };
    let beat = Beat {
        round: 1,
        echo: None,
        blank: false,
        words: vec![word],
    };
    let (from, to) = (id("a"), id("b"));
    LinkFrame::Heartbeat(Heartbeat {
        envelope: BeatEnvelope {
            from,
            to,
            table,
            beat,
        },
        copies: vec![CopyStatus {
            is_serving: true,
            ..CopyStatus::default()
        }],
    })
}

/// A host for which everything succeeds at once. Returns the connections that were asked for.
fn run(member: &mut Member, store: &mut Store) -> Vec<LinkId> {
    let mut links = Vec::new();
    for _ in 0..TURNS {
        member.drive(POLICY, NOW.monotonic);
        while let Some(action) = member.poll_action() {
            match action {
                Action::Connect(link, _) if member.handle_connected(link) => links.push(link),
                Action::Barrier(number) => member.handle_barrier(number),
                Action::Flush(kind, number) => member.handle_flushed(kind, number),
                _ => {}
            }
        }
        while member.poll_disk(NOW.monotonic).is_some() {
            member.handle_disk(&Ok(Bytes::new()), NOW.monotonic);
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
