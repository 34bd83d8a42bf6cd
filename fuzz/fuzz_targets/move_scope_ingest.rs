//! The target of a scope's move, from the bytes on its socket to its keys. Two real members form a group, and the source moves `p:` to the
//! target. The input disturbs the replication stream that carries the keys.
//!
//! No input may cause a panic, take more memory than its length accounts for, change a key outside the scope, or make the target serve a
//! part of the scope.
//!
//! In the first byte, bit 0 lets the target follow the scope before the move, and bit 1 makes the source send many small frames. The
//! steps follow. When they are over, the stream flows undisturbed.
//!
//! | step | what happens |
//! | --- | --- |
//! | `.` | The source's next frame arrives. |
//! | `-` | The source's next frame is lost. |
//! | `^`, an index and a mask | The source's next frame arrives with a damaged byte. |
//! | `x` | The connection breaks. |
//! | `t` | A heartbeat interval passes. |
//! | `w` | A client writes a new key on the source. |
//! | `K`, `C` or `R`, and a line | A forged `Keys`, `Changes` or `Records` frame arrives, with the line's commands, which `;` separates. |
//! | `S`, `E` | A forged start or end of a full sync arrives. |
//! | `F`, a length and a body | Any frame arrives, with the right checksum. |

#![no_main]

mod bounds;
#[path = "../../crates/kevy-member/tests/group/site.rs"]
mod site;

use bytes::{Buf, Bytes, BytesMut};
use kevy_elect::scope::{Answer, ScopeIndex, Timing};
use kevy_engine::Effects;
use kevy_member::{Action, LinkId, Notice, Stores};
use kevy_proto::domain::{Frame, History, PREAMBLE, Position, Wire};
use kevy_proto::log::{checksum, push_effects};
use kevy_proto::time::Instant;
use libfuzzer_sys::fuzz_target;
use site::{Disk, Process, Settings, id};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const SOURCE: usize = 0;
const TARGET: usize = 1;
/// The target writes a scope beside the one that moves, and a scope within it.
const SCOPES: &str = "p:=a,p:inner:=b,q:=b";
const TARGET_KEYS: [&[u8]; 2] = [b"p:inner:own", b"q:own"];
/// With this many keys in one frame, the source compresses it.
const SOURCE_KEYS: usize = 16;
/// All keys of the source have this word in their names, so a forged command without it leaves them alone.
const KEPT: &str = "kept";

/// Short timeouts let a group form in few heartbeats, which leaves more time for the move.
const TIMING: Timing = Timing {
    beat: Duration::from_millis(100),
    lease: Duration::from_millis(400),
    down_after: Duration::from_millis(500),
    claim_retry: Duration::from_millis(300),
    quiesce_limit: Duration::from_secs(10),
};
const MOST_STEPS: usize = 64;
/// The group must form, and an undisturbed move must end, within this many heartbeat intervals.
const MOST_BEATS: usize = 16;
/// Members that are still busy after this many turns at one instant are in an endless loop.
const MOST_TURNS: usize = 4096;

/// A short `SETRANGE` may create a string of this length. The member may hold a few copies of it.
const LONGEST_STRING_BYTES: usize = 1024;
const MEMORY_PER_INPUT_BYTE: u64 = 512;
/// This covers both members, and the expansion of a compressed frame.
const CONSTANT_MEMORY_BYTES: u64 = 4 << 20;
/// These commands name the size of a Bloom filter. A follower must create whatever its writer has accepted, up to the limit of 4 GiB.
const SIZED_BY_ARGUMENT: [&str; 3] = ["bf.reserve", "bf.insert", "bf.loadchunk"];

fuzz_target!(|data: &[u8]| {
    let Some((options, steps)) = data.split_first() else {
        return;
    };
    let text = String::from_utf8_lossy(data).to_ascii_lowercase();
    if SIZED_BY_ARGUMENT.iter().any(|name| text.contains(name)) {
        return;
    }
    let most_bytes = CONSTANT_MEMORY_BYTES + MEMORY_PER_INPUT_BYTE * data.len() as u64;
    bounds::check(most_bytes, || {
        let mut group = Group::form(options & 1 != 0, options & 2 != 0);
        group.move_scope(Bytes::copy_from_slice(steps));
    });
});

/// What the steps have done to the stream, from the least harm to the most. It decides what the target still has to achieve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    /// The move must succeed.
    None,
    /// The move may fail. If it succeeds, the target has exactly the source's keys.
    Interrupted,
    /// The target may have further keys, and a forged record may have taken the place of a client's write.
    Added,
    /// The stream no longer says which keys the source has.
    Rewritten,
}

/// The commands that rebuild each key, by its database and name.
type Keys = BTreeMap<(u32, Vec<u8>), BytesMut>;

struct Group {
    members: [(Process, Disk); 2],
    now: Instant,
    /// The source's and the target's end of each connection.
    links: Vec<[LinkId; 2]>,
    scope: ScopeIndex,
    stream: Stream,
    harm: Harm,
    /// The source's keys when the move began, and with the later writes of its clients.
    first_keys: Keys,
    latest_keys: Keys,
    /// The target's keys of other scopes. `None` until the move begins.
    other_keys: Option<Keys>,
    outcome: Option<Result<(), String>>,
}

/// The replication stream of the moving scope.
#[derive(Default)]
struct Stream {
    /// The target's end of the connection.
    link: Option<LinkId>,
    /// While this is set, the source's frames wait in `held` for a step to deliver them.
    is_held: bool,
    held: VecDeque<Frame>,
    /// The last position that the target was sent.
    position: Position,
    /// The target was sent the end of a full sync, and has not failed to apply a command since.
    is_complete: bool,
}

impl Group {
    fn form(follows_all: bool, has_small_frames: bool) -> Self {
        let settings = Settings {
            members: 2,
            scopes: SCOPES.into(),
            follows_all,
            timing: TIMING,
            ..Settings::default()
        };
        let members = [SOURCE, TARGET].map(|own| {
            let mut process = Process::start(own, &settings, &Disk::default(), Instant::default());
            let keyspace = process.store.get(0).0;
            keyspace.set_longest_string(LONGEST_STRING_BYTES);
            keyspace.limit_replayed_strings();
            if has_small_frames {
                process.policy.backlog_bytes = 1024;
            }
            (process, Disk::default())
        });
        let table = members[SOURCE].0.router.table();
        let mut group = Self {
            scope: table.find(b"p:").expect("a scope"),
            members,
            now: Instant::default(),
            links: Vec::new(),
            stream: Stream::default(),
            harm: Harm::None,
            first_keys: Keys::new(),
            latest_keys: Keys::new(),
            other_keys: None,
            outcome: None,
        };
        group.wait_until(Self::is_formed);
        assert!(group.is_formed(), "the group forms");
        for key in TARGET_KEYS {
            group.members[TARGET].0.store.set(key, group.now);
        }
        for number in 0..SOURCE_KEYS {
            let key = source_key(number);
            group.members[SOURCE].0.store.set(&key, group.now);
        }
        group.pass_beat();
        group
    }

    fn is_formed(&self) -> bool {
        self.accepts_write(SOURCE, b"p:")
            && (TARGET_KEYS.iter()).all(|key| self.accepts_write(TARGET, key))
    }

    fn accepts_write(&self, own: usize, key: &[u8]) -> bool {
        let Process { router, view, .. } = &self.members[own].0;
        let both = view.as_ref().zip(router.table().lookup(key));
        both.is_some_and(|(view, scope)| view.answer(scope, self.now) == Answer::Here)
    }

    fn move_scope(&mut self, mut steps: Bytes) {
        self.first_keys = self.keys(SOURCE).0;
        self.latest_keys = self.first_keys.clone();
        self.other_keys = Some(self.keys(TARGET).1);
        self.stream.is_held = true;
        // A target that follows the scope must have a write to catch up on, or the move would end before the first step.
        self.write();
        self.settle();
        let source = &mut self.members[SOURCE].0.member;
        let began = source.begin_move(b"p:", &id(SOURCE), &id(TARGET), self.now);
        assert_eq!(began, Ok(()));
        for _ in 0..MOST_STEPS {
            self.settle();
            if self.step(&mut steps).is_none() {
                break;
            }
        }
        self.stream.is_held = false;
        self.wait_until(|group| group.outcome.is_some());
        if self.harm == Harm::None {
            assert_eq!(self.outcome, Some(Ok(())));
            assert!(self.accepts_write(TARGET, b"p:"));
        }
    }

    /// Takes the next step off `steps`, and performs it. Returns `None` at their end.
    fn step(&mut self, steps: &mut Bytes) -> Option<()> {
        let (mut harm, position) = (Harm::None, self.stream.position);
        match steps.try_get_u8().ok()? {
            b'.' => self.deliver_next(),
            b'w' => self.write(),
            b't' => {
                self.pass_beat();
                harm = Harm::Interrupted;
            }
            b'x' => {
                if let Some(link) = self.stream.link {
                    self.close(TARGET, link);
                }
                harm = Harm::Interrupted;
            }
            b'^' => {
                let (index, mask) = (steps.try_get_u8().ok()?, steps.try_get_u8().ok()?);
                if let Some(frame) = self.stream.held.pop_front() {
                    let mut bytes = sealed(&body_of(&frame));
                    let index = usize::from(index) % bytes.len();
                    bytes[index] ^= mask.max(1);
                    self.deliver_bytes(&bytes);
                }
                harm = Harm::Interrupted;
            }
            b'-' => {
                self.stream.held.pop_front();
                harm = Harm::Rewritten;
            }
            kind @ (b'K' | b'C' | b'R') => {
                let end = steps.iter().position(|byte| *byte == b'\n');
                let line = steps.split_to(end.unwrap_or(steps.len()));
                self.deliver(&body_of(&forge(kind, &line, position)));
                // A `SCOPED` flush or swap changes keys without naming them.
                let text = String::from_utf8_lossy(&line).to_ascii_lowercase();
                let spares_keys = !text.contains(KEPT) && !text.contains("scoped");
                harm = if spares_keys {
                    Harm::Added
                } else {
                    Harm::Rewritten
                };
            }
            b'S' => {
                let history = History::new(position, Vec::new());
                self.deliver(&body_of(&Frame::FullSync(Some(history))));
                harm = Harm::Interrupted;
            }
            b'E' => {
                let history = History::new(position, Vec::new());
                self.deliver(&body_of(&Frame::Synced(Some(history))));
                harm = Harm::Rewritten;
            }
            b'F' => {
                self.deliver(&<Bytes as Wire>::take(steps).unwrap_or_default());
                harm = Harm::Rewritten;
            }
            _ => {}
        }
        self.harm = self.harm.max(harm);
        Some(())
    }

    /// Writes a new key on the source, unless the scope is quiesced or has moved.
    fn write(&mut self) {
        if self.accepts_write(SOURCE, b"p:") {
            let key = source_key(self.latest_keys.len());
            self.members[SOURCE].0.store.set(&key, self.now);
            self.latest_keys = self.keys(SOURCE).0;
        }
    }

    fn deliver_next(&mut self) {
        if let Some(frame) = self.stream.held.pop_front() {
            self.deliver(&body_of(&frame));
        }
    }

    fn deliver(&mut self, body: &Bytes) {
        let stream = &mut self.stream;
        match Frame::from_bytes(body.clone()) {
            Some(Frame::FullSync(Some(history))) => stream.position = history.position(),
            Some(Frame::Synced(Some(history))) => {
                (stream.position, stream.is_complete) = (history.position(), true);
            }
            Some(Frame::Records(records)) => {
                stream.position = records.last().map_or(stream.position, |last| last.0);
            }
            _ => {}
        }
        self.deliver_bytes(&sealed(body));
    }

    /// Delivers the bytes in two reads, as a socket may.
    fn deliver_bytes(&mut self, bytes: &[u8]) {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        if let Some(link) = self.stream.link {
            let target = &mut self.members[TARGET].0.member;
            target.handle_bytes(link, first, self.now);
            target.handle_bytes(link, second, self.now);
        }
    }

    fn wait_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        self.settle();
        for _ in 0..MOST_BEATS {
            if !is_done(self) {
                self.pass_beat();
            }
        }
    }

    fn pass_beat(&mut self) {
        self.now = self.now + TIMING.beat;
        self.settle();
    }

    /// Runs both members until they have nothing left to do at this instant.
    fn settle(&mut self) {
        for _ in 0..MOST_TURNS {
            if !(self.turn(SOURCE) | self.turn(TARGET)) {
                return;
            }
        }
        panic!("the members never come to rest");
    }

    /// Runs one iteration of a member's event loop, and sends its output. Returns whether anything happened.
    fn turn(&mut self, own: usize) -> bool {
        let ((process, disk), mut actions) = (&mut self.members[own], Vec::new());
        let mut is_busy = process.turn(Some(disk), &mut actions, self.now);
        for index in 0..self.links.len() {
            is_busy |= self.send(own, self.links[index]);
        }
        for action in actions {
            self.carry_out(own, action);
        }
        if own == TARGET && is_busy {
            self.check_target();
        }
        while !self.stream.is_held && !self.stream.held.is_empty() {
            self.deliver_next();
            is_busy = true;
        }
        is_busy
    }

    fn carry_out(&mut self, own: usize, action: Action) {
        match action {
            Action::Connect(link, _) => self.connect(own, link),
            Action::Close(link) => self.close(own, link),
            Action::MoveEnded(outcome) => self.outcome = Some(outcome),
            Action::Notice(Notice::Diverged(_)) if own == TARGET => self.stream.is_complete = false,
            _ => {}
        }
    }

    fn connect(&mut self, own: usize, link: LinkId) {
        let links = self.members[own].0.member.links_mut();
        if links.handle_connected(link) {
            let mut ends = [link; 2];
            let other = &mut self.members[1 - own].0.member;
            ends[1 - own] = other.links_mut().accept("", self.now);
            self.links.push(ends);
        }
    }

    /// Ends the connection that the member `own` calls `link`, and tells both members.
    fn close(&mut self, own: usize, link: LinkId) {
        if let Some(index) = self.links.iter().position(|ends| ends[own] == link) {
            for ((process, _), end) in self.members.iter_mut().zip(self.links.remove(index)) {
                process.member.links_mut().fail(end, "it was closed".into());
            }
        }
    }

    /// Passes a member's output on one connection to the other member, or to the held stream. Returns whether there was any.
    fn send(&mut self, from: usize, ends: [LinkId; 2]) -> bool {
        let sender = &mut self.members[from].0.member;
        let mut bytes = BytesMut::from(sender.links().output(ends[from]));
        if bytes.is_empty() {
            return false;
        }
        sender.handle_sent(ends[from], bytes.len());
        if from == SOURCE && self.stream.link == Some(ends[TARGET]) {
            while let Some(frame) = Frame::decode(&mut bytes, u64::MAX).expect("a valid frame") {
                // Keep-alives are left out of a held stream, so that the steps of a seed count only the frames that matter.
                if !(self.stream.is_held && matches!(frame, Frame::Credit(_))) {
                    self.stream.held.push_back(frame);
                }
            }
            return true;
        }
        if from == TARGET && subscribes_to_scope(&bytes) {
            self.stream.link = Some(ends[TARGET]);
            self.stream.held.clear();
        }
        let receiver = &mut self.members[1 - from].0.member;
        receiver.handle_bytes(ends[1 - from], &bytes, self.now);
        true
    }

    fn check_target(&mut self) {
        if self.other_keys.is_none() {
            return;
        }
        let (keys, other_keys) = self.keys(TARGET);
        assert_eq!(Some(other_keys), self.other_keys, "only the scope changes");
        let view = self.members[TARGET].0.view.as_ref().expect("a view");
        let accepts_writes = self.accepts_write(TARGET, b"p:");
        if !accepts_writes && view.answer_read(self.scope) != Answer::Here {
            return;
        }
        assert!(self.stream.is_complete, "an incomplete copy is not served");
        if self.harm <= Harm::Added {
            let has_all = (self.first_keys.iter()).all(|(key, value)| keys.get(key) == Some(value));
            assert!(has_all, "a served copy has all keys of the source");
        }
        if self.harm <= Harm::Interrupted && accepts_writes {
            assert_eq!(keys, self.latest_keys, "the new writer has every write");
        }
    }

    /// A member's keys in all databases: those of the moving scope, and the others.
    fn keys(&mut self, own: usize) -> (Keys, Keys) {
        let Process { router, store, .. } = &mut self.members[own].0;
        let (keyspace, mut next) = (store.get(0).0, Some(0));
        let (mut of_scope, mut others) = (Keys::new(), Keys::new());
        while let Some(database) = next {
            keyspace.select(database);
            for entry in keyspace.iter() {
                let (mut effects, mut value) = (Effects::on(), BytesMut::new());
                entry.emit_effects(&mut effects);
                push_effects(&mut value, effects.iter());
                let is_of_scope = router.table().lookup(entry.key()) == Some(self.scope);
                let keys = if is_of_scope {
                    &mut of_scope
                } else {
                    &mut others
                };
                keys.insert((database, entry.key().to_vec()), value);
            }
            next = keyspace.database_after(database);
        }
        keyspace.select(0);
        (of_scope, others)
    }
}

fn source_key(number: usize) -> Vec<u8> {
    format!("p:{KEPT}:{number}").into_bytes()
}

/// Whether `bytes` open a connection with a request for the moving scope.
fn subscribes_to_scope(bytes: &[u8]) -> bool {
    let frames = bytes.strip_prefix(&PREAMBLE).unwrap_or_default();
    let frame = Frame::decode(&mut frames.into(), u64::MAX);
    matches!(frame, Ok(Some(Frame::Subscribe(request))) if &**request.region.stem() == "p:")
}

/// The frame of the step `kind`, with the commands of `line` as one log entry. A record directly follows `last`.
fn forge(kind: u8, line: &[u8], last: Position) -> Frame {
    let (mut effects, mut entry) = (Effects::on(), BytesMut::new());
    for command in line.split(|byte| *byte == b';') {
        effects.emit(&Vec::from_iter(command.split(|byte| *byte == b' ')));
    }
    push_effects(&mut entry, effects.iter());
    let offset = last.offset + 1;
    match kind {
        b'K' => Frame::Keys(entry.freeze()),
        b'C' => Frame::Changes(entry.freeze()),
        _ => Frame::Records(vec![(Position { offset, ..last }, entry.freeze())]),
    }
}

fn body_of(frame: &Frame) -> Bytes {
    let mut body = BytesMut::new();
    frame.put(&mut body);
    body.freeze()
}

/// Puts the length and the checksum before the body of a frame.
fn sealed(body: &[u8]) -> Vec<u8> {
    let (length, sum) = (body.len() as u64, checksum(body));
    [&length.to_le_bytes()[..], &sum.to_le_bytes(), body].concat()
}
