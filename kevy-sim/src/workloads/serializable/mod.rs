//! Short rounds in which pipelining clients race on a few keys, with transactions, scripts, blocking pops and pub/sub.
//!
//! A coordinator resets the keys before each round and reads them afterwards, so that each round can be checked alone.

mod commands;
mod timed;

pub use commands::{EVENTS, Generator, Role};
pub use timed::time_of;

use crate::checks::serializable::blocked_clients;
use crate::client::{ANSWER_WITHIN, Client, Failure, Player};
use crate::reply::{Request, request};
use crate::swarm::pick;
use crate::world::{TaskSet, simulated_time, sleep};
use kevy_proto::rng::Rng;
use std::time::Duration;

/// Commands, scripts and transactions of all clients in one round. The search for an order is exponential in it.
const ACTIONS_PER_ROUND: u32 = 18;
/// How many clients block in a known order before a round of lists.
const WAITERS: u32 = 2;
/// How many rounds with simple pipelines every second seed adds.
const PIPELINE_ROUNDS: u32 = 8;
/// How many such rounds follow with a subscriber to keyspace events, and how many requests that sends in each.
const EVENT_ROUNDS: u32 = 6;
const LISTENER_ACTIONS: u32 = 4;
/// How many rounds on streams and deadlines a seed with jobs adds.
const CLOCK_ROUNDS: u32 = 4;
/// How many clients send a simple pipeline in a round, at most.
const PIPELINES_MAX: u64 = 3;

type Tasks = TaskSet<Result<(), Failure>>;

/// What a client does once it has sent its last pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Read,
    HalfClose,
    Vanish,
}

/// The first player is the coordinator and starts the clients of each round; the others have nothing to do.
pub(super) async fn play(mut player: Player) -> Result<(), Failure> {
    if player.number != 0 {
        return Ok(());
    }
    let mut coordinator = connect(&mut player, 0).await?;
    for left in (0..player.context.options.batches).rev() {
        if left == 0 && player.context.options.seed.is_multiple_of(2) {
            pipeline_rounds(&mut player, &mut coordinator).await?;
        }
        if left == 0 && crate::jobs::has_jobs() {
            clock_rounds(&mut player, &mut coordinator).await?;
        }
        round(&mut player, &mut coordinator, (0, false), left == 0).await?;
    }
    Ok(())
}

/// They have their own random numbers, so that the requests of the other rounds do not depend on them.
async fn pipeline_rounds(player: &mut Player, coordinator: &mut Client) -> Result<(), Failure> {
    let own = Rng::from_seed(player.context.options.seed ^ 0x919e);
    let saved = std::mem::replace(&mut player.rng, own);
    for number in 0..PIPELINE_ROUNDS + EVENT_ROUNDS {
        let pipelines = 1 + player.rng.below(PIPELINES_MAX) as u32;
        round(
            player,
            coordinator,
            (pipelines, number >= PIPELINE_ROUNDS),
            false,
        )
        .await?;
    }
    player.rng = saved;
    Ok(())
}

/// These have their own random numbers too.
async fn clock_rounds(player: &mut Player, coordinator: &mut Client) -> Result<(), Failure> {
    let own = Rng::from_seed(player.context.options.seed ^ 0xc10c);
    let saved = std::mem::replace(&mut player.rng, own);
    for _ in 0..CLOCK_ROUNDS {
        let mut generator = Generator::for_clocks(player.rng.next_u64(), true);
        coordinator.call(request(["FLUSHALL"])).await?;
        exchange(coordinator, generator.initial_writes(false)).await?;
        race(player, &mut generator, (0, false), false).await?;
        exchange(coordinator, generator.final_reads()).await?;
    }
    player.rng = saved;
    Ok(())
}

/// The first `pipelines` clients send simple requests only.
async fn round(
    player: &mut Player,
    coordinator: &mut Client,
    (pipelines, has_events): (u32, bool),
    is_last: bool,
) -> Result<(), Failure> {
    let options = player.context.options.clone();
    let mut generator = match pipelines {
        0 if options.has_module_types() && player.rng.below(3) == 0 => {
            Generator::for_module_types(player.rng.next_u64(), options.keys)
        }
        0 => Generator::new(player.rng.next_u64(), options.keys),
        _ => Generator::for_pipelines(player.rng.next_u64(), options.keys),
    };
    coordinator.call(request(["FLUSHALL"])).await?;
    if has_events {
        coordinator
            .call(request(["CONFIG", "SET", "notify-keyspace-events", "KA"]))
            .await?;
    }
    let (mut waiters, mut releases) = (Tasks::default(), Vec::new());
    if generator.has_lists() && player.rng.below(3) == 0 {
        for count in 1..=WAITERS {
            let mut waiter = connect(player, options.clients + count).await?;
            let (pop, release) = generator.endless_pop(WAITERS);
            releases.push(release);
            waiters.spawn(async move { waiter.call(pop).await.map(drop) });
            await_blocked(coordinator, count as usize).await?;
        }
    }
    exchange(coordinator, generator.initial_writes(releases.is_empty())).await?;
    // What a vanished client sent may run at any later time, so no round may follow.
    let may_vanish = is_last && options.faults.vanish_permille > 0;
    race(player, &mut generator, (pipelines, has_events), may_vanish).await?;
    exchange(coordinator, releases).await?;
    join(waiters).await?;
    exchange(coordinator, generator.final_reads()).await
}

/// Connects all clients, and then lets them start together.
async fn race(
    player: &mut Player,
    generator: &mut Generator,
    (pipelines, has_events): (u32, bool),
    may_vanish: bool,
) -> Result<(), Failure> {
    let options = player.context.options.clone();
    let mut clients = Vec::new();
    if has_events {
        let mut client = connect(player, options.clients + WAITERS + 1).await?;
        let role = pick(&mut player.rng, &[Role::Subscriber, Role::Mixed]);
        if role == Role::Mixed {
            client.call(request(["HELLO", "3"])).await?;
        }
        client.call(request(["PSUBSCRIBE", EVENTS])).await?;
        let (requests, rng) = (
            generator.event_listener(role, LISTENER_ACTIONS),
            Rng::from_seed(player.rng.next_u64()),
        );
        clients.push(converse(client, requests, 1, Ending::Read, rng));
    }
    for number in 1..=options.clients {
        let mut client = connect(player, number).await?;
        let role = generator.role();
        if role == Role::Mixed {
            client.call(request(["HELLO", "3"])).await?;
        }
        let ending = match player.rng.below(8) {
            0 => Ending::HalfClose,
            1..=3 if may_vanish && role == Role::Commands => Ending::Vanish,
            _ => Ending::Read,
        };
        // Redis drops a blocked client at the end of its input.
        let may_block = ending != Ending::HalfClose;
        let requests = if number <= pipelines {
            generator.simple_pipeline(2 + player.rng.below(11))
        } else {
            generator.session(role, ACTIONS_PER_ROUND / options.clients, may_block)
        };
        let mut rng = Rng::from_seed(player.rng.next_u64());
        let depth = match role {
            Role::Commands if number <= pipelines => usize::MAX,
            Role::Commands => pick(&mut rng, &[options.pipeline as usize, 4, usize::MAX]),
            // A subscription that ends within its own pipeline sees few messages.
            Role::Subscriber | Role::Mixed => pick(&mut rng, &[1, 2, 4]),
        };
        clients.push(converse(client, requests, depth, ending, rng));
    }
    let mut tasks = Tasks::default();
    clients.into_iter().for_each(|client| tasks.spawn(client));
    join(tasks).await
}

async fn converse(
    mut client: Client,
    requests: Vec<Request>,
    depth: usize,
    ending: Ending,
    mut rng: Rng,
) -> Result<(), Failure> {
    let mut pipelines = requests.chunks(depth).peekable();
    while let Some(pipeline) = pipelines.next() {
        sleep(Duration::from_millis(pick(&mut rng, &[0, 0, 1, 4]))).await;
        client.send(pipeline.to_vec());
        match (pipelines.peek(), ending) {
            (None, Ending::HalfClose) => client.half_close(),
            (None, Ending::Vanish) => {
                sleep(Duration::from_millis(rng.below(10))).await;
                client.vanish();
                break;
            }
            _ => {}
        }
        client.receive_all().await?;
    }
    Ok(())
}

async fn await_blocked(coordinator: &mut Client, count: usize) -> Result<(), Failure> {
    let deadline = simulated_time() + ANSWER_WITHIN;
    while simulated_time() < deadline {
        sleep(Duration::from_millis(10)).await;
        let info = coordinator.call(request(["INFO", "clients"])).await?;
        if blocked_clients(&info) == Some(count) {
            return Ok(());
        }
    }
    let request = format!("INFO clients, until it shows blocked_clients:{count}");
    Err(Failure::Unanswered { request })
}

async fn connect(player: &mut Player, number: u32) -> Result<Client, Failure> {
    Client::connect(player.context.clone(), number, &mut player.rng).await
}

async fn exchange(client: &mut Client, requests: Vec<Request>) -> Result<(), Failure> {
    client.send(requests);
    client.receive_all().await
}

async fn join(mut tasks: Tasks) -> Result<(), Failure> {
    while let Some(outcome) = tasks.join_next().await {
        outcome?;
    }
    Ok(())
}
