//! One node as one turmoil host: its shards are tasks of that host, and each gets a [`ShardHost`].
//!
//! Nothing here decides anything by itself: every choice (where bytes are cut, how long a message stays in the mesh, which
//! shard accepts, when a shard stands still) is drawn from generators that the seed started.

mod capture;
mod clock;
mod connecting;
mod connection;
mod disk;
mod ending;
mod file;
mod gray;
mod history;
mod listen;
mod mesh;
mod shard_host;
mod starting;
mod table;

pub use clock::SeededEntropy;
pub(crate) use clock::{NodeClock, UNIX_START_MILLIS};
pub(crate) use connection::segment_bytes;
pub(crate) use disk::Crash;
pub use disk::{DiskFaults, SimulatedDisk};
pub(crate) use gray::{Gray, Sickness, Slow};
pub use listen::replication_port;
pub(crate) use listen::{ELECTION_PORT, MAIN_PORT};
pub use shard_host::ShardHost;

use crate::client::Context;
use crate::marks::{Mark, Marks};
use crate::mutant::Mutant;
use crate::swarm::Options;
use crate::trace::Trace;
use crate::world::{Bell, Task, TaskSet, simulated_time, sleep, spawn};
use connection::{Connection, Inbox};
use kevy_config::Settings;
use kevy_elect::Memory;
use kevy_log::{JournalConfig, Opener, open_directory};
use kevy_node::election::{MemberConfig, is_of_election, read_ballot};
use kevy_node::host::{Clock, Entropy};
use kevy_node::replication::ReplicationConfig;
use kevy_node::scopes::{ScopesConfig, read_scopes};
use kevy_node::{GroupMemory, Restart, Shard, ShardConfig, Tuning};
use kevy_proto::domain::Heartbeat;
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use kevy_proto::time::Now;
use mesh::Queues;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// Unless it is empty, opening the directory rolls back to it.
const CHECKPOINT_FILE: &str = "kevy.checkpoint";

/// In bytes per second: the pause between two passes of the scrub is then about half a second.
const FAST_SCRUB_RATE: u64 = 128 << 20;

/// What a shard gets to run with.
pub struct Seat {
    /// Which shard it is.
    pub shard: ShardId,
    /// Its host.
    pub host: ShardHost,
    /// Its dice.
    pub entropy: SeededEntropy,
    /// What the seed decided.
    pub options: Rc<Options>,
    /// Its files, if the node has a disk.
    pub journal: Option<JournalConfig>,
    /// Random, anew at each start of the node, and the same for all its shards.
    pub branch: u128,
    /// What a member of a cluster remembers of elections.
    pub memory: Option<Memory>,
    /// The configuration of a member with scopes.
    pub scopes: Option<ScopesConfig>,
}

impl Seat {
    /// Runs one of kevy's shards, as in production but for its host. `configure` changes what a simulation wants otherwise.
    pub(crate) fn run(
        mut self,
        mut settings: Settings,
        configure: impl FnOnce(&mut ShardConfig),
    ) -> Running {
        if self.host.is_scrubbed() {
            settings.persistence.scrub_rate = FAST_SCRUB_RATE;
        }
        if crate::jobs::has_jobs() {
            settings.server.job_slower_than = 0;
        }
        crate::compression::configure(&mut settings, self.host.seed_of_process());
        let mut config = ShardConfig {
            id: self.shard,
            settings: Arc::new(settings),
            seed: self.entropy.next_u64(),
            process: kevy_node::Process::default(),
            now: self.host.now(),
            journal: self.journal,
            replication: ReplicationConfig {
                branch: self.branch,
                ..ReplicationConfig::default()
            },
            election: self.memory.map(MemberConfig::new),
            scopes: self.scopes,
            tuning: Tuning::SMALL,
        };
        configure(&mut config);
        let mut shard = Shard::create(config, self.host.group_memory());
        shard.set_container_bytes(self.options.container_bytes());
        if let Some(archive) = self.host.archive() {
            shard.set_archive(archive);
        }
        Box::pin(kevy_node::drive(shard, self.host, || {}))
    }
}

/// A shard at work: ready once it has shut down.
pub type Running = Pin<Box<dyn Future<Output = io::Result<()>>>>;

/// Makes a shard. Called once a shard, on the node's host.
pub type MakeShard = Rc<dyn Fn(Seat) -> Running>;

/// A node's connections to others that it made.
#[derive(Clone, Default)]
pub struct Upstream {
    lines: Rc<RefCell<Vec<Line>>>,
    /// The names that lead this node to another host than the one of that name.
    hosts: Rc<RefCell<BTreeMap<&'static str, &'static str>>>,
    pub(crate) gray: Rc<Gray>,
    /// Superseded files stay on its disk.
    pub(crate) keeps_history: Rc<Cell<bool>>,
    /// Is shown the heartbeats that the node sends.
    pub(crate) on_heartbeat: Rc<std::cell::OnceCell<capture::OnHeartbeat>>,
}

/// One of them.
struct Line {
    shard: ShardId,
    /// It is one of the election; else it streams the log.
    is_of_election: bool,
    connection: Weak<Connection>,
}

impl Upstream {
    fn add(&self, shard: ShardId, number: u64, connection: &Rc<Connection>) {
        self.lines.borrow_mut().push(Line {
            shard,
            is_of_election: is_of_election(number),
            connection: Rc::downgrade(connection),
        });
    }

    /// From now on `name` leads to `host`. All connections are made anew.
    pub(crate) fn resolve(&self, name: &'static str, host: &'static str) {
        self.hosts.borrow_mut().insert(name, host);
        self.sever(|| true);
    }

    fn resolved<'a>(&self, name: &'a str) -> &'a str {
        self.hosts.borrow().get(name).copied().unwrap_or(name)
    }

    /// Ends those that are there and for which `choose` says so.
    pub(crate) fn sever(&self, mut choose: impl FnMut() -> bool) {
        self.sever_lines(|_| choose());
    }

    /// Ends those of `shard` over which the log comes. Only shard 0 has any.
    pub(crate) fn sever_stream(&self, shard: ShardId) {
        self.sever_lines(|line| line.shard == shard && !line.is_of_election);
    }

    fn sever_lines(&self, mut choose: impl FnMut(&Line) -> bool) {
        self.lines.borrow_mut().retain(|line| {
            let Some(connection) = line.connection.upgrade() else {
                return false;
            };
            let is_chosen = choose(line);
            if is_chosen {
                connection.sever();
            }
            !is_chosen
        });
    }
}

/// Gets bytes that a node has just given to a connection of a client.
pub type OnReply = Rc<dyn Fn(&[u8])>;

/// Gets a heartbeat that a node has just sent, and whether it is the first on its connection that gives the receiver a vote.
pub type OnElection = Rc<dyn Fn(&Heartbeat, bool)>;

/// Gets the name of a file that a node has just replaced, and its disk.
pub type OnReplaced = Rc<dyn Fn(&str, &SimulatedDisk)>;

/// What a simulation does to a node that runs, and what it wants to see of it.
#[derive(Clone, Default)]
pub struct Hooks {
    /// Until when, in true time, no shard takes a turn: the process is stopped, its kernel is not.
    pub stopped_until: Rc<Cell<Duration>>,
    /// Of 1,000 segments that the node sends, how many are lost at present.
    pub loss_permille: Rc<Cell<u64>>,
    /// Is shown what the node has just given to a connection of a client.
    pub on_reply: Option<OnReply>,
    /// Is shown what the node has just said to another about elections.
    pub on_election: Option<OnElection>,
    /// Is shown what the node has just made durable as a whole file.
    pub on_replaced: Option<OnReplaced>,
}

/// What the shards of one node share.
pub(crate) struct Process {
    group_memory: GroupMemory,
    archive: Option<Arc<kevy_log::history::Archive>>,
    options: Rc<Options>,
    trace: Rc<Trace>,
    marks: Rc<Marks>,
    clock: NodeClock,
    mutant: Option<Mutant>,
    queues: Queues,
    inboxes: Vec<Rc<Inbox>>,
    disk: Option<SimulatedDisk>,
    connected: Cell<usize>,
    upstream: Upstream,
    hooks: Hooks,
    names: RefCell<kevy_replicate::names::Names>,
    acceptors: RefCell<Vec<Task>>,
}

/// A node to be: give it to [`World::host`](crate::world::World::host) and let it [`run`](Self::run).
#[derive(Clone)]
pub struct Node {
    /// What the seed decided.
    pub options: Rc<Options>,
    /// Where its events go.
    pub trace: Rc<Trace>,
    /// Where the situations it met are counted.
    pub marks: Rc<Marks>,
    /// What the mesh does wrong, to show that checks bite.
    pub mutant: Option<Mutant>,
    /// Asks the node to stop when it is rung.
    pub stop: Rc<Bell>,
    /// Its disk, if it has one.
    pub disk: Option<SimulatedDisk>,
    /// Its connections to its primary, if it has one.
    pub upstream: Upstream,
    /// What is done to it, and who looks.
    pub hooks: Hooks,
    /// How many times it was started.
    pub starts: Rc<Cell<u64>>,
    /// Makes its shards.
    pub make_shard: MakeShard,
}

impl Node {
    /// A node without hooks, with the disk that `options` describe.
    pub(crate) fn new(
        context: &Context,
        options: Rc<Options>,
        trace: Rc<Trace>,
        mutant: Option<Mutant>,
        make_shard: MakeShard,
    ) -> Self {
        // The first seeds keep none, like a program that hosts a node by itself.
        let keeps_history = context.options.seed >= crate::members::FIRST_OPERATOR_SEED;
        let disk = options
            .disk
            .map(|disk| SimulatedDisk::new(options.seed ^ 0xf11e, disk.faults));
        Self {
            options,
            trace,
            marks: Rc::clone(&context.marks),
            mutant,
            stop: Rc::default(),
            disk,
            upstream: Upstream {
                keeps_history: Rc::new(keeps_history.into()),
                ..Upstream::default()
            },
            hooks: Hooks::default(),
            starts: Rc::default(),
            make_shard,
        }
    }

    /// Runs all shards until each has shut down.
    ///
    /// # Errors
    /// The first error of a shard.
    pub async fn run(mut self) -> io::Result<()> {
        let mut settings = Settings::default();
        if self.elects() {
            settings.cluster.peers = Some(String::new());
        }
        self.resume_scopes(&mut settings).await?;
        loop {
            match self.run_shards().await {
                Ok(Some(restart)) => self.prepare_restart(&restart).await?,
                Ok(None) => return Ok(()),
                Err(error) => self.heal(error).await?,
            }
            // The aborted acceptors free their ports.
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn run_shards(&self) -> io::Result<Option<Restart>> {
        let mut process = self.process();
        if let Some(disk) = &self.disk {
            process.group_memory = GroupMemory::read(&mut disk.reliable()).await;
        }
        let is_due = process.begin_history().await;
        let process = Rc::new(process);
        self.starts.set(self.starts.get() + 1);
        let journal = self.open_data(process.now()).await?;
        let memory = self.remember().await?;
        let scopes = self.check_scopes().await?;
        let branch = self.draw_branch();
        listen::open(&process).await?;
        let mut shards = TaskSet::default();
        for index in 0..self.options.shards {
            let shard = ShardId(index);
            let seed = self.seed_for(0x5ea7 + u64::from(index)) ^ (self.starts.get() - 1) << 32;
            let seat = Seat {
                shard,
                host: ShardHost::new(Rc::clone(&process), shard, Rng::from_seed(seed)),
                entropy: SeededEntropy::from_seed(seed ^ 0xd1ce),
                options: Rc::clone(&self.options),
                journal: journal.clone(),
                branch,
                memory,
                scopes: scopes.clone(),
            };
            shards.spawn((self.make_shard)(seat));
        }
        let is_stopped = Rc::new(Cell::new(false));
        let stopper = spawn(ask_to_stop(
            Rc::clone(&self.stop),
            Rc::clone(&process),
            Rc::clone(&is_stopped),
        ));
        let keeper = is_due.map(|is_due| spawn(history::keep(Rc::clone(&process), is_due)));
        let mut restart = Ok(None);
        while restart.is_ok()
            && let Some(ended) = shards.join_next().await
        {
            if let Err(error) = ended {
                restart = Restart::of(&error).cloned().map(Some).ok_or(error);
            }
        }
        stopper.abort();
        if let Some(keeper) = keeper {
            keeper.abort();
        }
        process.stop_accepting();
        if restart.is_err() && is_stopped.get() {
            // The request still holds if the node starts again.
            self.stop.ring();
        }
        Ok(restart?.filter(|_| !is_stopped.get()))
    }

    /// Makes the node's files ready for its shards.
    async fn open_data(&self, now: Now) -> io::Result<Option<JournalConfig>> {
        let Some(disk) = &self.disk else {
            return Ok(None);
        };
        if disk.look(CHECKPOINT_FILE, |bytes| {
            bytes.is_some_and(|bytes| !bytes.is_empty())
        }) {
            self.marks.meet(Mark::RolledBack);
        }
        let seed = self.seed_for(0xd15c + self.starts.get());
        let opener = Opener {
            run: seed,
            seed,
            now,
        };
        let journal = open_directory(&mut disk.reliable(), &opener).await;
        journal.map(Some).map_err(io::Error::other)
    }

    /// What a member of a cluster finds on its disk about elections.
    async fn remember(&self) -> io::Result<Option<Memory>> {
        let (Some(disk), true) = (&self.disk, self.elects()) else {
            return Ok(None);
        };
        let memory = read_ballot(&mut disk.reliable()).await;
        // That has also made a ballot durable which the last run had only written.
        if let Some(look) = &self.hooks.on_replaced {
            look(kevy_proto::election::BALLOT_FILE, disk);
        }
        memory
            .map(Some)
            .map_err(|fault| io::Error::other(fault.to_string()))
    }

    fn elects(&self) -> bool {
        self.options.cluster.is_some() && self.options.scopes.is_none()
    }

    /// Checks the stored state of scopes, as a server does. Returns `None` if the node has no scopes.
    async fn check_scopes(&self) -> io::Result<Option<ScopesConfig>> {
        let (Some(disk), true) = (&self.disk, self.options.scopes.is_some()) else {
            return Ok(None);
        };
        read_scopes(&mut disk.reliable())
            .await
            .map(|_| Some(ScopesConfig::default()))
            .map_err(|fault| io::Error::other(fault.to_string()))
    }

    fn process(&self) -> Process {
        let options = Rc::clone(&self.options);
        let queues = Queues::new(&options, self.mutant, self.seed_for(0x3e54));
        let inboxes = (0..options.shards).map(|_| Rc::default()).collect();
        Process {
            group_memory: GroupMemory::default(),
            archive: None,
            clock: NodeClock::new(options.drift_ppm, options.unix_offset_millis),
            trace: Rc::clone(&self.trace),
            marks: Rc::clone(&self.marks),
            mutant: self.mutant,
            queues,
            inboxes,
            options,
            disk: self.disk.clone(),
            connected: Cell::new(0),
            upstream: self.upstream.clone(),
            hooks: self.hooks.clone(),
            names: RefCell::default(),
            acceptors: RefCell::default(),
        }
    }

    fn draw_branch(&self) -> u128 {
        let mut rng = Rng::from_seed(self.seed_for(0xb4a2 + self.starts.get()));
        u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64())
    }

    fn seed_for(&self, purpose: u64) -> u64 {
        Rng::from_seed(self.options.seed ^ purpose << 32).next_u64()
    }
}

impl Process {
    /// What the node's own clocks say.
    fn now(&self) -> Now {
        let mut now = self.clock.at(simulated_time());
        now.unix.0 += self.upstream.gray.clock_step_millis.get();
        now
    }

    fn stop_accepting(&self) {
        for acceptor in self.acceptors.borrow_mut().drain(..) {
            acceptor.abort();
        }
    }
}

async fn ask_to_stop(stop: Rc<Bell>, process: Rc<Process>, is_stopped: Rc<Cell<bool>>) {
    stop.rung().await;
    is_stopped.set(true);
    for inbox in &process.inboxes {
        inbox.request_shutdown();
    }
}
