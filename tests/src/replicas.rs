//! Primaries and replicas: nodes whose replication ports and files outlive their processes, and how two of them are compared.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use tempfile::TempDir;

use crate::connection::Connection;
use crate::contents;
use crate::ports::{self, PortRange};
use crate::process::{self, LIMIT, Signal};
use crate::reply::Reply;
use crate::server::{Server, Spec};

/// The most that [`Node::set_threads`] takes.
const MOST_THREADS: u16 = 4;

/// A kevy that replicates. It may be down for a while: its replication ports stay its own, and so do its files.
#[derive(Debug)]
pub struct Node {
    threads: u16,
    config: String,
    ports: PortRange,
    preload: Option<PathBuf>,
    running: Option<Server>,
    resting: Option<TempDir>,
}

impl Node {
    /// Starts a primary; `config` is more TOML, beginning with more of `[replication]`.
    pub fn primary(threads: u16, config: &str) -> Self {
        Self::start(threads, format!("role = \"primary\"\n{config}"))
    }

    /// Starts a server without a role; `config` as for [`Node::primary`].
    pub fn standalone(threads: u16, config: &str) -> Self {
        Self::start(threads, config.into())
    }

    /// Starts a replica of `primary` with another number of shards; `config` as for [`Node::primary`].
    pub fn replica_of(primary: &Self, config: &str) -> Self {
        Self::replica(primary.threads % 3 + 1, primary.port_base(), config)
    }

    /// Starts a replica of whoever listens at `port_base`.
    pub fn replica(threads: u16, port_base: u16, config: &str) -> Self {
        let role = format!("role = \"replica\"\nupstream = \"127.0.0.1:{port_base}\"\n{config}");
        Self::start(threads, role)
    }

    fn start(threads: u16, config: String) -> Self {
        let mut node = Self {
            threads,
            config,
            ports: ports::free_ports(threads.max(MOST_THREADS)),
            preload: None,
            running: None,
            resting: Some(TempDir::new().expect("a temporary directory")),
        };
        node.start_again();
        node
    }

    /// Starts a node that is down on its files.
    ///
    /// # Panics
    /// When it is running.
    pub fn start_again(&mut self) {
        let directory = self.resting.take().expect("a node that is down");
        let path = directory.path().join("kevy.toml");
        let base = self.port_base();
        let config = format!("[replication]\nlisten_port_base = {base}\n{}", self.config);
        fs::write(&path, config).expect("the directory is writable");
        let spec = Spec::threads(self.threads).durable();
        let spec = self.preload.iter().cloned().fold(spec, Spec::preload);
        self.running = Some(spec.arg("--config").arg(path).start_in(directory));
    }

    /// Sets `threads` for its next start.
    pub fn set_threads(&mut self, threads: u16) {
        assert!(threads <= MOST_THREADS, "it has too few ports");
        self.threads = threads;
    }

    /// Sets the shared library that it preloads from its next start on.
    pub fn set_preload(&mut self, library: PathBuf) {
        self.preload = Some(library);
    }

    /// Kills it (`SIGKILL`) and waits for its end.
    pub fn kill(&mut self) {
        let server = self.running.take().expect("a running node");
        self.resting = Some(server.stop(Signal::KILL).1);
    }

    /// Lets it end in an orderly way (`SIGTERM`) and waits for that.
    pub fn stop(&mut self) {
        let server = self.running.take().expect("a running node");
        self.resting = Some(server.stop(Signal::TERM).1);
    }

    /// Sends it a signal.
    pub fn signal(&mut self, signal: Signal) {
        self.server().process().signal(signal);
    }

    /// Its process.
    pub fn server(&mut self) -> &mut Server {
        self.running.as_mut().expect("a running node")
    }

    /// A new connection of a client.
    pub fn connect(&self) -> Connection {
        self.running.as_ref().expect("a running node").connect()
    }

    /// Where its clients connect.
    pub fn port(&self) -> u16 {
        self.running.as_ref().expect("a running node").port()
    }

    /// Where its replicas connect. The views of its shards are at this port and the following ones.
    pub fn port_base(&self) -> u16 {
        self.ports.first()
    }

    /// How many shards it has.
    pub fn threads(&self) -> u16 {
        self.threads
    }

    /// All that it has logged since it was started.
    pub fn log(&mut self) -> String {
        let process = self.server().process();
        process.stdout() + &process.stderr()
    }

    /// Waits until its log contains `words` so many times.
    pub fn await_log(&mut self, words: &str, times: usize) {
        let found = process::poll(|| (self.log().matches(words).count() >= times).then_some(()));
        assert!(found.is_some(), "{words:?} is not in\n{}", self.log());
    }

    /// A number or word of `INFO`.
    ///
    /// # Panics
    /// When there is no such field.
    pub fn info(&self, field: &str) -> String {
        let text = self.connect().run("INFO").text();
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        line.unwrap_or_else(|| panic!("no {field} in {text}"))
            .to_owned()
    }

    /// A number of `INFO`.
    pub fn count(&self, field: &str) -> u64 {
        let text = self.info(field);
        text.parse()
            .unwrap_or_else(|_| panic!("{field} is {text}: no number"))
    }

    /// Waits until a field of `INFO` is `value`.
    pub fn await_info(&self, field: &str, value: &str) {
        let found = process::poll(|| (self.info(field) == value).then_some(()));
        assert!(found.is_some(), "{field} is {}", self.info(field));
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&mut self) -> u64 {
        let pid = self.server().process().pid();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
        let line = status.lines().find(|line| line.starts_with("VmRSS:"));
        let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
        kilobytes.expect("a size") * 1024
    }

    /// Where it is: what `REPL.WAIT` of a replica takes.
    pub fn token(&self) -> String {
        self.connect().run("REPL.TOKEN").text()
    }
}

/// Waits until `replica` has what `primary` has, which nobody writes to any more but its own expiry, and sees that they hold
/// the same.
///
/// Nothing is assumed about when: once the replica says that it has everything up to a place where the primary still is, a
/// difference is a fault.
///
/// # Panics
/// When they differ, or the replica does not come as far within [`LIMIT`].
pub fn await_same(primary: &Node, replica: &Node) {
    let (mut from, mut to) = (primary.connect(), replica.connect());
    let deadline = Instant::now() + LIMIT;
    loop {
        let token = from.run("REPL.TOKEN");
        let before = from.run("DEBUG DIGEST");
        let reached = to.run(&format!("REPL.WAIT {} TIMEOUT 1000", token.text()));
        if reached == Reply::ok() {
            let found = to.run("DEBUG DIGEST");
            let is_still = from.run("DEBUG DIGEST") == before && from.run("REPL.TOKEN") == token;
            if found == before {
                return;
            }
            if is_still && matches!(found, Reply::Simple(_)) {
                contents::assert_same(&contents::state(&mut to), &contents::state(&mut from));
                panic!("the digests differ: {before:?}, on the replica {found:?}");
            }
        }
        assert!(
            Instant::now() < deadline,
            "{reached:?} at {token:?}\n{}",
            to.run("INFO replication").text()
        );
    }
}

/// As [`await_same`], and waits until neither keeps keys whose time has come.
pub fn await_same_size(primary: &Node, replica: &Node) {
    await_same(primary, replica);
    let (mut from, mut to) = (primary.connect(), replica.connect());
    let sizes = || (from.run("DBSIZE"), to.run("DBSIZE"));
    let mut sizes = sizes;
    let same = process::poll(|| {
        let (from, to) = sizes();
        (from == to).then_some(())
    });
    assert!(same.is_some(), "{:?}", sizes());
}
