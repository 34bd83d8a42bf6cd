//! A node that follows a Redis, under crashes, failing disks and cut links.
//!
//! Whatever it shows must be a whole state of the primary. In the end it cuts over: either with everything, or with the primary
//! gone in the middle of anything and after a restart. [`simulate_way_back`] has the other direction.

mod primary;
mod way_back;

use crate::checks::Violation;
use crate::client::{Client, Context, NODE};
use crate::faults::Threads;
use crate::history::History;
use crate::reply::{Reply, Request, elements, number, request};
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::trace::Trace;
use crate::turmoil_host::{Crash, DiskFaults, Node, NodeClock, Seat};
use crate::world::{World, WorldConfig, simulated_time, sleep, timeout};
use crate::{events, node_log};
use kevy_config::ReplicationRole;
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
pub use way_back::simulate_way_back;

const PRIMARY: &str = "redis";
const PRIMARY_PORT: u16 = 6379;
/// Keys of several shards.
const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];
const BALLAST_KEYS: usize = 40;
const CRASHES: u32 = 4;
/// A crash may leave a connection that nobody ends.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Simulated time within which a healed node has cut over. A link that nobody has ended times out within it.
const CUT_OVER_WITHIN: Duration = Duration::from_mins(2);

/// What all that take part in one simulation share.
struct Play {
    context: Context,
    /// The primary's state.
    steps: Cell<u64>,
    /// Nothing goes wrong any more, and the primary writes no more.
    healed: Cell<bool>,
    /// The primary is gone for good.
    is_orphaned: Cell<bool>,
    /// The node's last answer was that it replaces a copy that it had shown.
    is_replacing: Cell<bool>,
    violation: RefCell<Option<Violation>>,
}

/// Runs one simulation. `options` are those [of replication](Options::with_replication), whose first replica's disk is the node's.
pub fn simulate(options: Options, run: &Run) -> Report {
    let upstream = format!("redis://{PRIMARY}:{PRIMARY_PORT}");
    play(options, run, Some(upstream), |sim, play| {
        let (served, read) = (Rc::clone(play), Rc::clone(play));
        sim.host(PRIMARY, move || primary::serve(Rc::clone(&served)));
        sim.client("reader", async move {
            *read.violation.borrow_mut() = Reader::new(&read).run().await.err();
        });
    })
}

/// Runs the node, as a replica if it has an `upstream`, beside the hosts that `add_hosts` adds.
fn play(
    mut options: Options,
    run: &Run,
    upstream: Option<String>,
    add_hosts: impl FnOnce(&mut World, &Rc<Play>),
) -> Report {
    options.disk = options.replication.map(|drawn| drawn.disks[1]);
    let has_primary = upstream.is_some();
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
        steps: Cell::new(0),
        healed: Cell::new(false),
        is_orphaned: Cell::new(false),
        is_replacing: Cell::new(false),
        violation: RefCell::default(),
    });
    let make_shard = Rc::new(move |seat: Seat| {
        let mut settings = seat.options.settings();
        if has_primary {
            settings.replication.role = ReplicationRole::Replica;
            settings.replication.upstream.clone_from(&upstream);
        }
        seat.run(settings, |config| {
            config.replication.replica_id = NODE.into();
        })
    });
    let (options, trace) = (Rc::clone(&context.options), Rc::clone(&context.trace));
    let node = Node::new(&context, options, trace, run.mutant, make_shard);
    let config = WorldConfig {
        tick: Duration::from_millis(5),
        duration_max: CUT_OVER_WITHIN * 2,
        window_segments: 256,
    };
    let mut sim = World::new(&context.options, config);
    Threads::of(&node).host(&mut sim, NODE, &node);
    add_hosts(&mut sim, &play);
    let ended = trouble(&mut sim, &play, &node, has_primary).and_then(|()| sim.run());
    let failed = ended
        .err()
        .map(|error| Violation::new("node", error.to_string()));
    let simulated = sim.elapsed();
    drop(sim);
    Report::new(&context, play.violation.take().or(failed), simulated)
}

/// Crashes the node a few times, and heals it.
fn trouble(sim: &mut World, play: &Play, node: &Node, has_primary: bool) -> turmoil::Result {
    let mut rng = Rng::from_seed(play.context.options.seed ^ 0x7205);
    for left in (0..CRASHES).rev() {
        let until = sim.elapsed() + Duration::from_millis(rng.below(3000));
        while sim.elapsed() < until {
            sim.step()?;
        }
        // A snapshot is loaded from the local disk, so a random moment seldom meets that.
        let until = until + Duration::from_secs(3 * rng.below(2));
        play.is_replacing.set(false);
        while has_primary && sim.elapsed() < until && !play.is_replacing.get() {
            sim.step()?;
        }
        for _ in 0..rng.below(12) * u64::from(play.is_replacing.get()) {
            sim.step()?;
        }
        sim.crash(NODE);
        if left == 0 && has_primary && rng.below(2) == 0 {
            sim.crash(PRIMARY);
            play.is_orphaned.set(true);
        }
        if let Some(disk) = &node.disk {
            disk.crash([Crash::Process, Crash::Power][rng.below(2) as usize]);
        }
        sim.restart(NODE);
    }
    if let Some(disk) = &node.disk {
        disk.set_faults(DiskFaults::default());
    }
    play.healed.set(true);
    Ok(())
}

struct Reader<'a> {
    play: &'a Play,
    client: Option<Client>,
    rng: Rng,
    /// The node has shown a copy, so it must never be empty again.
    has_seen_copy: bool,
}

impl<'a> Reader<'a> {
    fn new(play: &'a Play) -> Self {
        Self {
            play,
            client: None,
            rng: Rng::from_seed(play.context.options.seed ^ 0x4ead),
            has_seen_copy: false,
        }
    }

    async fn run(mut self) -> Result<(), Violation> {
        let play = self.play;
        while !play.healed.get() {
            self.look().await?;
        }
        let until = simulated_time() + CUT_OVER_WITHIN;
        while simulated_time() < until {
            sleep(Duration::from_millis(100)).await;
            let Some(state) = self.look().await? else {
                continue;
            };
            if state == play.steps.get() || play.is_orphaned.get() {
                let promoted = self.ask(vec![request(["REPLICAOF", "NO", "ONE"])]).await;
                if !matches!(promoted.as_deref(), Some([Reply::Simple(_)])) {
                    continue;
                }
                match self.ask(vec![request(["INCR", "a"])]).await.as_deref() {
                    Some([sum]) if number(sum) == Some(state as i64 + 1) => return Ok(()),
                    Some([sum @ Reply::Integer(_)]) => {
                        return Err(Violation::new("cut-over", format!("{sum:?} after {state}")));
                    }
                    Some(_) | None => {}
                }
            }
        }
        let report = self.ask(vec![request(["INFO", "replication"])]).await;
        Err(Violation::new("cut-over", format!("never: {report:?}")))
    }

    /// The state that the node shows, if it shows one. 0 is the empty one.
    async fn look(&mut self) -> Result<Option<u64>, Violation> {
        sleep(Duration::from_millis(10 + self.rng.below(30))).await;
        let read = request(["MGET"].into_iter().chain(COUNTERS));
        let requests = vec![
            request(["MULTI"]),
            read,
            request(["DBSIZE"]),
            request(["EXEC"]),
        ];
        let replies = self.ask(requests).await;
        let is_loading =
            |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with(b"LOADING"));
        let is_loading = replies.iter().flatten().any(is_loading);
        self.play.is_replacing.set(is_loading && self.has_seen_copy);
        let seen = replies
            .as_ref()
            .and_then(|replies| elements(replies.last()?));
        let Some([Reply::Array(counters), Reply::Integer(keys)]) = seen else {
            return Ok(None);
        };
        if *keys == 0 && !self.has_seen_copy {
            return Ok(Some(0));
        }
        self.has_seen_copy = true;
        let state = number(&counters[0]).unwrap_or(0) as u64;
        let is_whole = *keys as usize == COUNTERS.len() + BALLAST_KEYS
            && counters.iter().all(|counter| *counter == counters[0])
            && (1..=self.play.steps.get()).contains(&state);
        if !is_whole {
            return Err(Violation::new(
                "whole copy",
                format!("{keys} keys, {counters:?}"),
            ));
        }
        Ok(Some(state))
    }

    async fn ask(&mut self, requests: Vec<Request>) -> Option<Vec<Reply>> {
        let asking = async {
            let mut client = match self.client.take() {
                Some(client) => client,
                None => Client::connect(self.play.context.clone(), 0, &mut self.rng)
                    .await
                    .ok()?,
            };
            let replies = client.call_all(requests).await.ok()?;
            self.client = Some(client);
            Some(replies)
        };
        timeout(ANSWER_WITHIN, asking).await.ok()?
    }
}
