//! Clients of members with scopes: they follow redirects to whoever writes a scope, and remember what they were told.
//!
//! Each client counts on a key of its own in every scope, and keeps values of all types beside it; each round is one transaction,
//! so that what it reads is what the writer has. Groups of keys over several shards (`a:g1`, ...) are shared: whoever reads them
//! anywhere sees them whole.

use super::observer::COUNT_FROM;
use super::takeovers::Wait;
use super::values::{Kind, Known};
use super::{Play, forwarding};
use crate::checks::Violation;
use crate::checks::durability::{Ack, Counter, Losses, PowerLosses};
use crate::marks::Mark;
use crate::members::{AWAY, Scene, Visitor, number_of};
use crate::reply::{Reply, Request, elements, request};
use crate::world::{simulated_time, sleep};
use kevy_proto::scope::StreamPosition;
use std::rc::Rc;
use std::time::Duration;

/// Keys of a group, on whatever shards.
pub(super) const GROUP: [&str; 4] = ["g1", "g2", "g3", "g4"];
/// The databases that are flushed and swapped.
pub(super) const DATABASES: [&str; 2] = ["11", "12"];
/// What a write may be refused with. Nothing of it was done then, but for the last, where nobody knows.
const REFUSALS: [&str; 11] = [
    "MISDIRECTED writer is ",
    "QUIESCED migrating to ",
    "CROSSSCOPE ",
    "EXECABORT ",
    "UNBLOCKED ",
    "LOADING ",
    "MISCONF ",
    "OOM ",
    "READONLY ",
    "MASTERDOWN ",
    FENCED,
];
const FENCED: &str = "NOREPLICAS ";

/// What a client was told of its keys in one scope.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    /// How often the scope had changed its writer when all of these keys were last read.
    audited: u64,
    counter: Counter,
    values: [Known; Kind::ALL.len()],
}

/// The writes of a scope that the transaction at the position `reader` may miss.
struct ScopeLosses<'a> {
    play: &'a Play,
    scope: usize,
    reader: StreamPosition,
}

fn wait_of(play: &Play, writer: usize) -> Wait {
    let options = play.options();
    Wait {
        in_sync_set: options.awaits_followers(),
        follower: options.min_replicas > 0,
        syncs: options.awaits_syncs(writer),
    }
}

impl Losses for ScopeLosses<'_> {
    fn may_lose(&self, ack: Ack) -> bool {
        let wait_of = |writer| wait_of(self.play, writer);
        let takeovers = self.play.observer.takeovers(self.scope);
        (ack.record).is_some_and(|write| takeovers.may_lose(write, self.reader, wait_of))
    }
}

/// A client that knows, or guesses, who writes what.
pub(super) struct Worker {
    pub(super) visitor: Visitor<Play>,
    /// By scope.
    writers: Vec<usize>,
}

/// Writes to a scope's former writer as soon as another has opened. Where commands are jobs, it also sends a script that writes to any
/// member. The observer sees to it that only the writer acknowledges these.
pub(super) async fn probe_former_writer(play: Rc<Play>, scope: usize) {
    const FIRST_NUMBER: u32 = 800;
    const SCRIPT: &str = "local count = redis.call('INCRBY', KEYS[1], ARGV[1]) redis.call('DEL', KEYS[1]) return count";
    let mut visitor = Worker::new(&play, FIRST_NUMBER + scope as u32).visitor;
    let (key, count) = (
        format!("{}probe", play.prefixes[scope]),
        (COUNT_FROM * (scope as i64 + 1)).to_string(),
    );
    let mut known = None;
    while !play.is_over() {
        sleep(AWAY).await;
        if let Some(writer) = play.observer.writer(scope)
            && let Some(former) = known.replace(writer)
            && former != writer
        {
            visitor.go_to(former);
            visitor
                .ask(vec![
                    request(["MULTI"]),
                    request(["INCRBY", &key, &count]),
                    request(["DEL", &key]),
                    request(["EXEC"]),
                ])
                .await;
        } else if crate::jobs::has_jobs() && visitor.rng.below(4) == 0 {
            visitor.go_elsewhere();
            visitor
                .ask(vec![request(["EVAL", SCRIPT, "1", &key, &count])])
                .await;
        }
    }
}

/// Overwrites a scope's group at each new writer, and then reads it from the former one, which may not know that it was replaced.
pub(super) async fn read_from_former_writer(play: Rc<Play>, scope: usize) {
    const FIRST_NUMBER: u32 = 850;
    /// A fallback refuses the first writes, until it has stored its take-over.
    const ATTEMPTS: usize = 4;
    let (mut worker, mut known) = (Worker::new(&play, FIRST_NUMBER + scope as u32), None);
    while !play.is_over() {
        sleep(AWAY).await;
        if let Some(writer) = play.observer.writer(scope)
            && let Some(former) = known.replace(writer)
            && former != writer
        {
            for _ in 0..ATTEMPTS {
                worker.guess(scope, writer);
                worker.write_group(scope).await;
            }
            worker.visitor.go_to(former);
            worker.read_group(scope).await;
        }
    }
}

/// One round of a client in one scope: it counts, reads a value, and perhaps replaces it.
struct Round {
    client: u32,
    scope: usize,
    kinds: Vec<Kind>,
    /// The new value of the first kind.
    new: Option<u64>,
}

impl Worker {
    pub(super) fn new(play: &Rc<Play>, number: u32) -> Self {
        let mut visitor = Visitor::new(play, number);
        // Its checks depend on which member has answered.
        visitor.greeting =
            forwarding::is_on(&play.context().options).then(|| request(["SCOPE", "NOFORWARD"]));
        Self {
            writers: vec![visitor.node; play.prefixes.len()],
            visitor,
        }
    }

    pub(super) fn guess(&mut self, scope: usize, writer: usize) {
        self.writers[scope] = writer;
    }

    /// Asks the writer of a scope, as far as it is known. What it says of itself is followed the next time.
    async fn ask_writer(&mut self, scope: usize, requests: Vec<Request>) -> Option<Vec<Reply>> {
        self.visitor.go_to(self.writers[scope]);
        let replies = self.visitor.ask(requests).await;
        let refused = replies.iter().flatten().find_map(|reply| {
            let Reply::Error(text) = reply else {
                return None;
            };
            Some(String::from_utf8_lossy(text).into_owned())
        });
        match (&replies, refused) {
            (Some(_), None) => {}
            (Some(_), Some(text)) => self.follow(scope, &text).await,
            (None, _) => self.look_elsewhere(scope),
        }
        replies
    }

    fn look_elsewhere(&mut self, scope: usize) {
        self.visitor.go_elsewhere();
        self.writers[scope] = self.visitor.node;
    }

    async fn follow(&mut self, scope: usize, refusal: &str) {
        if !REFUSALS.iter().any(|words| refusal.starts_with(words)) {
            let what = format!("n{} says {refusal}", self.writers[scope]);
            self.visitor.play.accuse(Violation::new("replies", what));
        }
        let address = refusal.rsplit(' ').next().unwrap_or_default();
        let named = address.split(':').next().and_then(number_of);
        if refusal.starts_with(REFUSALS[0])
            && let Some(named) = named
        {
            self.writers[scope] = named;
            return;
        }
        sleep(AWAY).await;
        // Some try again where they are, as they are told; some look around.
        match (self.visitor.rng.below(4), named) {
            (0, _) => self.look_elsewhere(scope),
            (1, Some(named)) => self.writers[scope] = named,
            _ => {}
        }
    }

    /// Counts and reads, in one transaction; whether it was acknowledged.
    async fn play_round(&mut self, round: &Round) -> bool {
        let play = Rc::clone(&self.visitor.play);
        let (client, scope) = (round.client, round.scope);
        let place = (client, scope);
        let changes = play.observer.takeovers(scope).changes();
        if let (Some(number), Some(kind)) = (round.new, round.kinds.first()) {
            play.with_ledger(place, |ledger| {
                ledger.values[*kind as usize].attempt(number);
            });
        }
        let replies = self
            .ask_writer(scope, round.requests(&play.prefixes[scope]))
            .await;
        let last = replies.as_ref().and_then(|replies| replies.last());
        let result = play.with_ledger(place, |ledger| {
            let is_done = round.conclude(&self.visitor, ledger, last)?;
            if is_done && round.kinds.len() == play.kinds().len() && ledger.audited < changes {
                ledger.audited = changes;
                play.context().marks.meet(Mark::TakeoverAudited);
            }
            Ok(is_done)
        });
        match result {
            Ok(is_done) => is_done,
            Err(Violation { check, what }) => {
                let at = simulated_time().as_secs_f64();
                let (prefix, node) = (&play.prefixes[scope], self.visitor.node);
                let what = format!("at {at:.3} s n{node} to client {client} in '{prefix}': {what}");
                play.accuse(Violation::new(check, what));
                false
            }
        }
    }

    /// Insists until the writer has answered for what a client keeps in a scope; whether it has in time.
    pub(super) async fn inspect(&mut self, client: u32, scope: usize, within: Duration) -> bool {
        let round = Round {
            client,
            scope,
            kinds: self.visitor.play.kinds().into(),
            new: None,
        };
        let until = simulated_time() + within;
        while !self.play_round(&round).await {
            if simulated_time() > until {
                return false;
            }
            sleep(AWAY).await;
        }
        true
    }

    async fn write_group(&mut self, scope: usize) {
        let play = Rc::clone(&self.visitor.play);
        let (prefix, value) = (&play.prefixes[scope], play.next_value().to_string());
        let keys = GROUP.map(|part| format!("{prefix}{part}"));
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        let write = request(["MSET"].into_iter().chain(pairs));
        let register = request(["SET", &format!("scope{scope}"), &value]);
        let operation = play.reads.invoke(self.visitor.number, register);
        let replies = self.ask_writer(scope, vec![write]).await;
        let is_open = |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with(FENCED.as_bytes()));
        if let Some(reply) = replies
            .and_then(|mut all| all.pop())
            .filter(|reply| !is_open(reply))
        {
            play.reads.complete(operation, reply);
        }
    }

    /// A member that answers a read shows a group whole, or nothing of it.
    async fn read_group(&mut self, scope: usize) {
        let play = Rc::clone(&self.visitor.play);
        let node = self.visitor.node;
        let prefix = &play.prefixes[scope];
        let keys = GROUP.map(|part| format!("{prefix}{part}"));
        let read = request(["MGET"].into_iter().chain(keys.iter().map(String::as_str)));
        let register = request(["GET", &format!("scope{scope}")]);
        let operation = play.reads.invoke(self.visitor.number, register);
        let tenure = play.reads.tenure(node, scope);
        let replies = self.visitor.ask(vec![read]).await;
        let values = replies.as_ref().and_then(|replies| elements(&replies[0]));
        let Some(values) = values else {
            return;
        };
        if tenure.is_some() && tenure == play.reads.tenure(node, scope) {
            play.reads.complete(operation, values[0].clone());
        }
        let there = values.iter().filter(|value| **value != Reply::Null);
        let there: Vec<_> = there.collect();
        let is_same = there.iter().all(|value| *value == there[0]);
        let is_whole = there.is_empty() || there.len() == values.len();
        let is_salvaged = || {
            let below = play.salvaged.borrow().get(&scope).copied().unwrap_or(0);
            (0..below).any(|value| *there[0] == Reply::Bulk(value.to_string().into()))
        };
        if !(is_same && (is_whole || is_salvaged())) {
            let what = format!("n{node} shows {values:?} of '{prefix}'");
            play.accuse(Violation::new("ingest_all_or_nothing", what));
        }
    }

    /// Things that are refused, that wait until the scope goes elsewhere, or that change all scopes of a member.
    async fn try_odd_things(&mut self, scope: usize) {
        let play = Rc::clone(&self.visitor.play);
        let prefix = &play.prefixes[scope];
        let other = self.visitor.rng.below(play.prefixes.len() as u64) as usize;
        let (one, two) = (
            format!("{prefix}odd"),
            format!("{}odd", play.prefixes[other]),
        );
        let ([first, second], value) = (DATABASES, play.next_value().to_string());
        let odd = match self.visitor.rng.below(8) {
            0 => vec![request(["MSET", &one, "1", &two, "2"])],
            1 => vec![request(["BLPOP", &format!("{prefix}queue"), "0.5"])],
            2 => vec![request(["DEL", &one, &two])],
            3 | 4 => in_database(&play, first, request(["SET", &one, &value])),
            5 => in_database(&play, second, request(["FLUSHDB", "LOCAL"])),
            _ => vec![request(["SWAPDB", first, second])],
        };
        self.ask_writer(scope, odd).await;
    }
}

pub(super) fn in_database(play: &Play, database: &str, command: Request) -> Vec<Request> {
    vec![
        request(["SELECT", database]),
        command,
        request(["SELECT", &play.context().options.database().to_string()]),
    ]
}

impl Round {
    fn counter(&self, prefix: &str) -> String {
        format!("{prefix}own{}", self.client)
    }

    fn requests(&self, prefix: &str) -> Vec<Request> {
        let own = self.counter(prefix);
        let base = (self.scope as i64 + 1) * COUNT_FROM;
        let mut all = vec![
            request(["MULTI"]),
            request(["SETNX", &own, &base.to_string()]),
            request(["INCR", &own]),
        ];
        let reads = self.kinds.iter();
        all.extend(reads.flat_map(|kind| kind.read(prefix, self.client)));
        if let (Some(number), Some(kind)) = (self.new, self.kinds.first()) {
            all.extend(kind.write(prefix, self.client, number));
        }
        all.push(request(["EXEC"]));
        all
    }

    /// What the last reply tells: whether everything was done.
    fn conclude(
        &self,
        visitor: &Visitor<Play>,
        ledger: &mut Ledger,
        last: Option<&Reply>,
    ) -> Result<bool, Violation> {
        let (play, scope) = (&*visitor.play, self.scope);
        let prefix = &play.prefixes[scope];
        let kind = self.kinds.first().map_or(0, |kind| *kind as usize);
        match last {
            Some(Reply::Array(replies)) => {
                let counted = match replies.get(1) {
                    Some(Reply::Integer(counted)) => *counted,
                    _ => return Err(Violation::new("replies", format!("{replies:?}"))),
                };
                let record =
                    (play.observer).record_of(visitor.node, &self.counter(prefix), counted);
                let Some(reader) = record else {
                    let what = format!("{counted} is acknowledged, but not in the scope's log");
                    return Err(Violation::new("no_lost_ack", what));
                };
                let (ack, losses) = (
                    Ack {
                        record,
                        ..visitor.ack
                    },
                    ScopeLosses {
                        play,
                        scope,
                        reader,
                    },
                );
                ledger.counter.count(counted, ack, &losses)?;
                if play.options().awaits_followers() {
                    play.observer.see_replicated_write(
                        visitor.node,
                        scope,
                        reader,
                        wait_of(play, visitor.node),
                    );
                }
                for (kind, seen) in self.kinds.iter().zip(replies[2..].chunks(2)) {
                    let known = &ledger.values[*kind as usize];
                    known.check(*kind, seen, &losses)?;
                    if known.check(*kind, seen, &PowerLosses::default()).is_err()
                        && let Some(write) = known.last_ack().and_then(|last| last.record)
                    {
                        let key = kind.key(prefix, self.client);
                        play.lost.borrow_mut().push((scope, key, write));
                    }
                }
                if let Some(number) = self.new {
                    ledger.values[kind].acknowledge(number, ack);
                }
                Ok(true)
            }
            Some(Reply::Error(text)) if !text.starts_with(FENCED.as_bytes()) => {
                if let Some(number) = self.new {
                    ledger.values[kind].refuse(number);
                }
                Ok(false)
            }
            _ => Ok(false),
        }
    }
}

/// Works until it is told to end.
pub(super) async fn work(play: Rc<Play>, number: u32) {
    let mut worker = Worker::new(&play, number);
    let kinds = if play.has_long_values() {
        play.kinds()
    } else {
        &play.kinds()[..play.kinds().len() - 1]
    };
    while !play.is_over() {
        let longest = play.options().pause_max.as_millis() as u64;
        let rng = &mut worker.visitor.rng;
        sleep(Duration::from_millis(rng.below(longest + 1))).await;
        let scope = rng.below(play.prefixes.len() as u64) as usize;
        let audited = play.with_ledger((number, scope), |ledger| ledger.audited);
        let is_audit_due = audited < play.observer.takeovers(scope).changes();
        match rng.below(20) {
            // After a take-over, a hand-back or a move, before any key is replaced.
            0..=12 if is_audit_due => _ = worker.inspect(number, scope, Duration::ZERO).await,
            0..=12 => {
                let kind = kinds[rng.below(kinds.len() as u64) as usize];
                let new = (rng.below(3) > 0).then(|| play.next_value());
                let round = Round {
                    client: number,
                    scope,
                    kinds: vec![kind],
                    new,
                };
                worker.play_round(&round).await;
            }
            13..=15 => worker.write_group(scope).await,
            16..=18 => {
                worker.visitor.go_elsewhere();
                worker.read_group(scope).await;
            }
            _ => worker.try_odd_things(scope).await,
        }
    }
}
