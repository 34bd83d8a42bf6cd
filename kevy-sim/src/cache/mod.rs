//! A primary at `maxmemory` and its replica, with clients that cache keys, call functions and work off a stream. The primary is killed
//! now and then. `kevy-sim/README.md` lists the checks.

mod clients;
mod jobs;

use crate::checks::Violation;
use crate::client::{Client, Context, NODE};
use crate::faults::Threads;
use crate::history::History;
use crate::marks::Mark;
use crate::reply::{Reply, Request, request};
use crate::simulation::{Report, Run};
use crate::swarm::{Options, pick};
use crate::trace::Trace;
use crate::turmoil_host::{Crash, DiskFaults, Node, NodeClock, Seat, replication_port};
use crate::world::{TaskSet, World, WorldConfig, simulated_time, sleep, timeout};
use crate::{events, node_log};
use kevy_config::{Policy, ReplicationRole};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const REPLICA: &str = "replica";
const MAXMEMORY_BYTES: u64 = 48 * 1024;
/// The seeds before this one stay with the other scenes, whose tests use them.
const FIRST_SEED: u64 = 1000;
/// How long clients work.
const WORK: Duration = Duration::from_secs(3);
/// A crash may leave a connection that nobody ends.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Longer than a replica waits for a silent primary.
const SETTLES_WITHIN: Duration = Duration::from_secs(90);
/// Two runs of the periodic task.
const EVICTS_WITHIN: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(20);

/// The policies that a seed chooses from. A change here gives every seed another run.
const POLICIES: [Policy; 7] = [
    Policy::VolatileLru,
    Policy::VolatileLfu,
    Policy::VolatileRandom,
    Policy::VolatileTtl,
    Policy::AllKeysLru,
    Policy::AllKeysLfu,
    Policy::AllKeysRandom,
];

/// Whether a seed with replication runs this scene.
pub fn is_chosen(options: &Options) -> bool {
    options.replication.is_some() && options.seed >= FIRST_SEED && options.seed % 17 < 4
}

/// What all that take part in one simulation share.
struct Play {
    context: Context,
    policy: Policy,
    /// Nothing goes wrong any more, and clients end.
    is_over: Cell<bool>,
    /// The audit waits for a restart.
    wants_restart: Cell<bool>,
    /// The version of the library whose load was acknowledged last.
    library: Cell<i64>,
    jobs: RefCell<jobs::Jobs>,
    violation: RefCell<Option<Violation>>,
}

impl Play {
    /// Only then do keys without a deadline stay.
    fn is_volatile(&self) -> bool {
        self.policy.name().starts_with("volatile")
    }

    fn accuse(&self, check: &'static str, what: String) {
        (self.violation.borrow_mut()).get_or_insert(Violation::new(check, what));
    }
}

pub(crate) fn simulate(mut options: Options, run: &Run) -> Report {
    let disks = options.replication.expect("it is chosen").disks;
    options.disk = Some(disks[0]);
    // Byte by byte, the clients would not fill the cache.
    (options.chunk_bytes, options.socket_bytes) = (options.chunk_bytes.max(400), 1 << 16);
    let mut rng = Rng::from_seed(options.seed ^ 0xcac4e);
    let policy = pick(&mut rng, &POLICIES);
    let context = Context {
        clock: NodeClock::new(options.drift_ppm, options.unix_offset_millis),
        options: Rc::new(options),
        trace: Rc::new(Trace::new(run.keep_text)),
        marks: Rc::default(),
        history: Rc::new(History::of_unanswered()),
        node: NODE,
    };
    let _events = events::subscribe(&context.marks, |_, _| {});
    let _log = run.keep_text.then(|| node_log::capture(&context.trace));
    let play = Rc::new(Play {
        context: context.clone(),
        policy,
        is_over: Cell::new(false),
        wants_restart: Cell::new(false),
        library: Cell::new(0),
        jobs: RefCell::default(),
        violation: RefCell::default(),
    });
    let config = WorldConfig {
        tick: Duration::from_millis(2),
        duration_max: SETTLES_WITHIN * 4,
        window_segments: 256,
    };
    let mut sim = World::new(&context.options, config);
    let nodes = [NODE, REPLICA].map(|name| {
        let number = usize::from(name == REPLICA);
        let mut options = (*context.options).clone();
        options.become_node(number);
        options.disk = Some(disks[number]);
        let make_shard = Rc::new(move |seat| start(seat, name, policy));
        let trace = Rc::new(context.trace.of_node(number as u8 + 1));
        let node = Node::new(&context, Rc::new(options), trace, run.mutant, make_shard);
        Threads::of(&node).host(&mut sim, name, &node);
        node
    });
    sim.client("clients", work(Rc::clone(&play)));
    let ended = trouble(&mut sim, &play, &nodes, &mut rng).err();
    let failed = ended.map(|error| Violation::new("node", error.to_string()));
    let simulated = sim.elapsed();
    drop(sim);
    Report::new(&context, play.violation.take().or(failed), simulated)
}

fn start(seat: Seat, name: &'static str, policy: Policy) -> crate::turmoil_host::Running {
    let mut settings = seat.options.settings();
    (settings.server.maxmemory, settings.server.maxmemory_policy) = (MAXMEMORY_BYTES, policy);
    settings.replication.role = ReplicationRole::Primary;
    if name == REPLICA {
        settings.replication.role = ReplicationRole::Replica;
        settings.replication.upstream = Some(format!("{NODE}:{}", replication_port(ShardId(0))));
    }
    seat.run(settings, |config| {
        config.replication.replica_id = name.into();
    })
}

/// Kills the primary's process a few times, which loses nothing that was acknowledged.
fn trouble(sim: &mut World, play: &Play, nodes: &[Node; 2], rng: &mut Rng) -> turmoil::Result {
    let mut kills: Vec<_> = (0..rng.below(3))
        .map(|_| WORK.mul_f64(rng.unit_f64()))
        .collect();
    while !sim.step()? && play.violation.borrow().is_none() {
        let is_due = kills.extract_if(.., |at| *at <= sim.elapsed()).count() > 0;
        if is_due || play.wants_restart.take() {
            sim.crash(NODE);
            play.context.marks.meet(Mark::PrimaryCrashed);
            nodes[0]
                .disk
                .iter()
                .for_each(|disk| disk.crash(Crash::Process));
            sim.restart(NODE);
        }
        if sim.elapsed() > WORK && !play.is_over.replace(true) {
            let disks = nodes.iter().flat_map(|node| &node.disk);
            disks.for_each(|disk| disk.set_faults(DiskFaults::default()));
        }
    }
    Ok(())
}

async fn work(play: Rc<Play>) {
    let mut user = User::new(&play, 0, NODE);
    let lasting = clients::prepare(&mut user).await;
    let mut tasks = TaskSet::default();
    let next = |number| User::new(&play, number, NODE);
    tasks.spawn(clients::fill(next(1)));
    tasks.spawn(clients::fill(next(2)));
    tasks.spawn(clients::track(next(3)));
    tasks.spawn(clients::load_libraries(next(4)));
    tasks.spawn(clients::call_functions(next(5)));
    tasks.spawn(clients::write_twins(next(6)));
    tasks.spawn(clients::track_twins(next(7)));
    if play.is_volatile() {
        tasks.spawn(jobs::run(Rc::clone(&play)));
    }
    tasks.join_all().await;
    // Eviction waits while the log fails, which it may do until its next retry.
    user.insist(vec![request(["SET", "healed", "1"])]).await;
    sleep(EVICTS_WITHIN).await;
    clients::audit(&mut user, lasting).await;
    audit_copies(&mut user).await;
}

async fn audit_copies(user: &mut User) {
    let play = Rc::clone(&user.play);
    let state = || {
        vec![
            request(["DEBUG", "DIGEST"]),
            request(["FCALL_RO", "version", "0"]),
        ]
    };
    let expected = user.insist(state()).await;
    for node in [REPLICA, NODE] {
        play.wants_restart.set(node == NODE);
        let (mut user, until) = (User::new(&play, 0, node), simulated_time() + SETTLES_WITHIN);
        loop {
            sleep(PAUSE * 5).await;
            // A replica that has not synced yet has no function to call.
            let mut found = user.ask(state()[..1].to_vec()).await;
            if found.as_deref() == Some(&expected[..1]) {
                found = user.ask(state()).await;
            }
            if found.as_ref() == Some(&expected) {
                break;
            } else if simulated_time() > until {
                return play.accuse(
                    "copies_are_equal",
                    format!("{node} has {found:?}, not {expected:?}"),
                );
            }
        }
    }
}

/// A client that connects again after a failure.
struct User {
    play: Rc<Play>,
    number: u32,
    node: &'static str,
    rng: Rng,
    client: Option<Client>,
    /// What the connection has got beside replies, each with the number of the pipeline's replies before it.
    pushes: Vec<(usize, Reply)>,
}

impl User {
    fn new(play: &Rc<Play>, number: u32, node: &'static str) -> Self {
        Self {
            play: Rc::clone(play),
            number,
            node,
            rng: Rng::from_seed(play.context.options.seed ^ (u64::from(number) + 1) << 40),
            client: None,
            pushes: Vec::new(),
        }
    }

    /// None if the connection has failed, or a request was refused.
    async fn ask(&mut self, requests: Vec<Request>) -> Option<Vec<Reply>> {
        let replies = timeout(ANSWER_WITHIN, self.exchange(requests))
            .await
            .ok()
            .flatten();
        let is_refused = |reply: &Reply| matches!(reply, Reply::Error(_));
        let replies = replies.filter(|all| !all.iter().any(is_refused));
        if replies.is_none() {
            self.client = None;
            sleep(PAUSE).await;
        }
        replies
    }

    async fn exchange(&mut self, requests: Vec<Request>) -> Option<Vec<Reply>> {
        if self.client.is_none() {
            let mut context = self.play.context.clone();
            context.node = self.node;
            self.client = Client::connect_to_database(context, self.number, &mut self.rng)
                .await
                .ok();
        }
        let (client, count) = (self.client.as_mut()?, requests.len());
        client.send(requests);
        self.pushes.clear();
        let mut replies = Vec::new();
        for at in 0..count {
            let pushed = |push| self.pushes.push((at, push));
            replies.push(client.receive_after_pushes(pushed).await.ok()?);
        }
        Some(replies)
    }

    /// The simulation's own time limit ends this.
    async fn insist(&mut self, requests: Vec<Request>) -> Vec<Reply> {
        loop {
            if let Some(replies) = self.ask(requests.clone()).await {
                return replies;
            }
        }
    }

    /// Waits a little. False once the work is over.
    async fn goes_on(&mut self, longest_millis: u64) -> bool {
        sleep(Duration::from_millis(self.rng.below(longest_millis + 1))).await;
        !self.play.is_over.get()
    }
}
