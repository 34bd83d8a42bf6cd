//! Clients that write across shards to whichever member accepts it, and record each outcome.

use crate::connection::{Connection, request};
use crate::process;
use crate::reply::Reply;
use fastrand::Rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const CLIENTS: usize = 4;
/// Fewer, because several prefixes are loaded at once.
const CLIENTS_PER_PREFIX: usize = 2;
/// After this long without a reply a client tries another member.
const PATIENCE: Duration = Duration::from_secs(2);
/// Errors that promise that nothing was applied.
const REFUSALS: [&str; 5] = [
    "NOREPLICAS",
    "READONLY",
    "QUIESCED",
    "LOADING",
    "The server is shutting down",
];
const SCRIPT: &str =
    "for i = 1, 3 do redis.call('SET', KEYS[i], ARGV[1]) end return redis.call('INCR', KEYS[4])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// One key of its own.
    Set,
    /// Three keys of its own.
    Mset,
    /// Three keys and the client's counter, in a transaction.
    Multi,
    /// The same in a script.
    Script,
    /// Pushes its number to the client's inbox.
    Push,
    /// Moves an element from the inbox to a list of its own.
    Move,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    Acknowledged(Reply),
    Refused,
    Unknown,
}

/// What one client did. An operation's index is its number.
#[derive(Debug)]
pub struct History {
    /// What its keys begin with; empty in a cluster without scopes.
    prefix: &'static str,
    pub(super) name: String,
    pub(super) operations: Vec<(Kind, Outcome)>,
}

impl History {
    pub(super) fn keys(&self, number: usize) -> [String; 3] {
        ["a", "b", "c"].map(|part| format!("{}{part}:{}:{number}", self.prefix, self.name))
    }

    pub(super) fn value(number: usize) -> String {
        format!("{number:0100}")
    }

    pub(super) fn counter(&self) -> String {
        format!("{}counter:{}", self.prefix, self.name)
    }

    pub(super) fn inbox(&self) -> String {
        format!("{}inbox:{}", self.prefix, self.name)
    }

    fn next_requests(&self, kind: Kind) -> Vec<Vec<u8>> {
        let number = self.operations.len();
        let ([a, b, c], value) = (&self.keys(number), &Self::value(number));
        let set = |key| request(&["SET", key, value]);
        match kind {
            Kind::Set => vec![set(a)],
            Kind::Mset => vec![request(&["MSET", a, value, b, value, c, value])],
            Kind::Multi => vec![
                request(&["MULTI"]),
                set(a),
                set(b),
                set(c),
                request(&["INCR", &self.counter()]),
                request(&["EXEC"]),
            ],
            Kind::Script => vec![request(&[
                "EVAL",
                SCRIPT,
                "4",
                a,
                b,
                c,
                &self.counter(),
                value,
            ])],
            Kind::Push => vec![request(&["RPUSH", &self.inbox(), &number.to_string()])],
            Kind::Move => vec![request(&["LMOVE", &self.inbox(), a, "LEFT", "RIGHT"])],
        }
    }
}

#[derive(Debug, Default)]
struct Progress {
    is_over: AtomicBool,
    acknowledged: AtomicUsize,
}

/// Running clients.
#[derive(Debug)]
pub struct Workload {
    progress: Arc<Progress>,
    clients: Vec<JoinHandle<History>>,
}

impl Workload {
    /// Starts clients of the members at `ports`. Each `round` has its own keys.
    pub fn start(ports: &[u16], round: usize, rng: &mut Rng) -> Self {
        Self::spawn("", CLIENTS, ports, round, rng)
    }

    /// As [`Workload::start`], in a cluster with scopes: all keys begin with `prefix`.
    pub fn start_under(prefix: &'static str, ports: &[u16], round: usize, rng: &mut Rng) -> Self {
        Self::spawn(prefix, CLIENTS_PER_PREFIX, ports, round, rng)
    }

    fn spawn(
        prefix: &'static str,
        count: usize,
        ports: &[u16],
        round: usize,
        rng: &mut Rng,
    ) -> Self {
        let progress = Arc::new(Progress::default());
        let clients = (0..count).map(|client| {
            let (ports, progress, rng) = (ports.to_vec(), Arc::clone(&progress), rng.fork());
            let history = History {
                prefix,
                name: format!("{prefix}{round}.{client}"),
                operations: Vec::new(),
            };
            thread::spawn(move || run_client(history, &ports, &progress, rng))
        });
        Self {
            clients: clients.collect(),
            progress,
        }
    }

    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> usize {
        self.progress.acknowledged.load(Relaxed)
    }

    /// Waits until so many more writes are acknowledged.
    pub fn await_more(&self, count: usize) {
        let goal = self.acknowledged() + count;
        process::poll(|| (self.acknowledged() >= goal).then_some(()))
            .expect("the cluster accepts writes again by itself");
    }

    /// Stops the clients.
    pub fn end(mut self) -> Vec<History> {
        self.progress.is_over.store(true, Relaxed);
        self.clients
            .drain(..)
            .map(|client| client.join().expect("a client got only known replies"))
            .collect()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.progress.is_over.store(true, Relaxed);
    }
}

fn run_client(mut history: History, ports: &[u16], progress: &Progress, mut rng: Rng) -> History {
    const KINDS: [Kind; 6] = [
        Kind::Set,
        Kind::Mset,
        Kind::Multi,
        Kind::Script,
        Kind::Push,
        Kind::Move,
    ];
    let has_scopes = !history.prefix.is_empty();
    while !progress.is_over.load(Relaxed) {
        thread::sleep(Duration::from_millis(20));
        let Ok(mut connection) = Connection::connect(ports[rng.usize(..ports.len())]) else {
            continue;
        };
        connection.limit(PATIENCE);
        while !progress.is_over.load(Relaxed) {
            let kind = KINDS[rng.usize(..KINDS.len())];
            let outcome = perform(&mut connection, &history.next_requests(kind), has_scopes)
                .unwrap_or(Outcome::Unknown);
            let is_acknowledged = matches!(outcome, Outcome::Acknowledged(_));
            history.operations.push((kind, outcome));
            if !is_acknowledged {
                break;
            }
            progress.acknowledged.fetch_add(1, Relaxed);
            // Keeps the data small enough for quick restarts.
            thread::sleep(Duration::from_millis(rng.u64(..3)));
        }
    }
    history
}

fn perform(
    connection: &mut Connection,
    requests: &[Vec<u8>],
    has_scopes: bool,
) -> std::io::Result<Outcome> {
    let mut outcome = Outcome::Unknown;
    for request in requests {
        connection.send(request)?;
        let reply = connection.read()?;
        if let Reply::Error(text) = &reply {
            let is_misdirected = has_scopes && text.starts_with("MISDIRECTED");
            assert!(
                is_misdirected || REFUSALS.iter().any(|known| text.contains(known)),
                "unexpected error: {text}"
            );
            return Ok(Outcome::Refused);
        }
        outcome = Outcome::Acknowledged(reply);
    }
    Ok(outcome)
}
