//! The real server is strictly serializable: the simulator's workload and checker, with threads that really run at once.
//!
//! A seed decides the requests of a round, but not their interleaving, so a failure prints the whole round.

use kevy_proto::resp::ReplyDecoder;
use kevy_sim::checks::serializable::{blocked_clients, check};
use kevy_sim::client::is_message;
use kevy_sim::history::{History, Operation};
use kevy_sim::reply::{Reply, Request, bulk, request};
use kevy_sim::workloads::serializable::{EVENTS, Generator, Role};
use kevy_tests::connection::{self, Connection};
use kevy_tests::server::{Server, Spec, while_connections_move};
use std::sync::{Barrier, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

/// For each server, unless `KEVY_SERIALIZABLE_ROUNDS` is set.
const ROUNDS: u64 = 200;
const CLIENTS: u32 = 4;
/// Of a client that sends any command. The search for an order is exponential in it.
const ACTIONS: u32 = 5;
/// Enough that each of four shards gets a part that is worth handing to its thread.
const PADDING_KEYS: usize = 400;
const BLOCKED_WITHIN: Duration = Duration::from_secs(30);

#[test]
fn two_shards_are_strictly_serializable() {
    hold(&Spec::spread(2).durable().start(), 0);
}

#[test]
fn four_shards_are_strictly_serializable() {
    hold(&Spec::spread(4).durable().start(), 1 << 32);
}

#[test]
fn compute_only_shards_are_strictly_serializable() {
    hold(&Spec::spread(4).accept_shards(1).durable().start(), 2 << 32);
}

#[test]
fn connections_that_move_are_strictly_serializable() {
    let server = Spec::threads(4).durable().start();
    assert!(while_connections_move(&server, || hold(&server, 3 << 32)) > 0);
}

#[test]
fn jobs_are_strictly_serializable() {
    let spec = Spec::spread(4).arg("--job-slower-than").arg("0");
    hold(&spec.durable().start(), 4 << 32);
}

#[test]
fn a_read_of_a_later_write_of_the_same_connection_is_caught() {
    let mut history = round(&Spec::spread(2).start(), 3);
    assert_eq!(check(&history), Ok(()));
    let mut swaps = history.iter_mut().filter(|o| {
        let is_queued = matches!(o.reply(), Some(Reply::Simple(_)));
        o.client == 1 && o.name() == "SET" && o.text(3) == "GET" && !is_queued
    });
    let (later, earlier) = (swaps.next_back().unwrap(), swaps.next_back().unwrap());
    earlier.outcome.as_mut().unwrap().reply = bulk(later.text(2));
    assert_eq!(check(&history).unwrap_err().check, "serializability");
}

fn hold(server: &Server, first_seed: u64) {
    let rounds = std::env::var("KEVY_SERIALIZABLE_ROUNDS").map_or(ROUNDS, |text| {
        text.parse().expect("KEVY_SERIALIZABLE_ROUNDS is a number")
    });
    for seed in first_seed..first_seed + rounds {
        if let Err(violation) = check(&round(server, seed)) {
            panic!("seed {seed}: {violation}");
        }
    }
}

fn round(server: &Server, seed: u64) -> Vec<Operation> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let simple_clients = (seed % u64::from(CLIENTS)) as u32;
    let mut generator = match simple_clients {
        0 if seed.is_multiple_of(7) && !kevy_tests::server::redis_stands_in() => {
            Generator::for_module_types(seed, rng.u32(2..=4))
        }
        0 if seed.is_multiple_of(3) && !kevy_tests::server::redis_stands_in() => {
            Generator::for_clocks(seed, false)
        }
        0 => Generator::new(seed, rng.u32(2..=4)),
        _ => Generator::for_pipelines(seed, rng.u32(2..=4)),
    };
    let history = Mutex::default();
    let connect = |number| Client::connect(server, &history, number);
    let mut coordinator = connect(0);
    coordinator.exchange(&[request(["FLUSHALL"])]);
    let waiter = (generator.has_lists() && rng.u8(..3) == 0).then(|| {
        let (mut waiter, (pop, release)) = (connect(CLIENTS + 1), generator.endless_pop(1));
        waiter.invoke(&[pop]);
        waiter.flush();
        coordinator.await_blocked_client();
        (waiter, release)
    });
    coordinator.exchange(&generator.initial_writes(waiter.is_none()));
    let clients = (1..=CLIENTS).map(|number| {
        let mut client = connect(number);
        if number <= simple_clients {
            return (client, simple_pipelines(&mut generator, &mut rng));
        }
        let role = generator.role();
        if role == Role::Mixed {
            client.exchange(&[request(["HELLO", "3"])]);
        }
        let requests = generator.session(role, ACTIONS, true);
        let depth = [1, 1, 4, usize::MAX][rng.usize(..4)];
        (client, requests.chunks(depth).map(<[_]>::to_vec).collect())
    });
    let mut clients: Vec<_> = clients.collect();
    if simple_clients > 0 && seed.is_multiple_of(5) {
        coordinator.exchange(&[request(["CONFIG", "SET", "notify-keyspace-events", "KA"])]);
        let mut listener = connect(CLIENTS + 2);
        listener.exchange(&[request(["PSUBSCRIBE", EVENTS])]);
        let requests = generator.event_listener(Role::Subscriber, 4 * ACTIONS);
        clients.push((listener, requests.chunks(1).map(<[_]>::to_vec).collect()));
    }
    race(clients);
    if let Some((mut waiter, release)) = waiter {
        coordinator.exchange(&[release]);
        waiter.receive_all();
    }
    coordinator.exchange(&generator.final_reads());
    coordinator.history().operations()
}

/// One long pipeline, or several short ones, of which some are padded to as many keys.
fn simple_pipelines(generator: &mut Generator, rng: &mut fastrand::Rng) -> Vec<Vec<Request>> {
    if rng.u8(..3) == 0 {
        return vec![generator.simple_pipeline(rng.u64(24..=300))];
    }
    let short = |_| {
        let mut pipeline = generator.simple_pipeline(rng.u64(8..24));
        if rng.bool() {
            pipeline.insert(rng.usize(..pipeline.len()), generator.padding(PADDING_KEYS));
        }
        pipeline
    };
    (0..3).map(short).collect()
}

fn race(clients: Vec<(Client<'_>, Vec<Vec<Request>>)>) {
    let start = &Barrier::new(clients.len());
    thread::scope(|scope| {
        for (mut client, pipelines) in clients {
            // Encoding takes longer than the server does, and would spread the starts.
            client.invoke(&pipelines[0]);
            scope.spawn(move || {
                start.wait();
                client.flush();
                client.receive_all();
                for pipeline in &pipelines[1..] {
                    client.exchange(pipeline);
                }
            });
        }
    });
}

/// Records a request before it is written and a reply after it is read, so the recorded interval contains the true one.
///
/// Only their order counts. The recorded times allow any timeout to have expired.
struct Client<'a> {
    connection: Connection,
    history: &'a Mutex<History>,
    number: u32,
    unsent: Vec<u8>,
    pending: Vec<usize>,
}

impl<'a> Client<'a> {
    fn connect(server: &Server, history: &'a Mutex<History>, number: u32) -> Self {
        let mut connection = server.connect();
        // So that it has reached its shard when the race starts.
        connection.run("PING");
        Self {
            connection,
            history,
            number,
            unsent: Vec::new(),
            pending: Vec::new(),
        }
    }

    fn exchange(&mut self, pipeline: &[Request]) {
        self.invoke(pipeline);
        self.flush();
        self.receive_all();
    }

    fn invoke(&mut self, pipeline: &[Request]) {
        for request in pipeline {
            self.unsent.extend(connection::request(request));
        }
        let (history, number) = (self.history(), self.number);
        let invoke = |request| history.invoke(number, number, request, Duration::ZERO);
        self.pending.extend(pipeline.iter().cloned().map(invoke));
    }

    fn flush(&mut self) {
        let bytes = std::mem::take(&mut self.unsent);
        self.connection.send(&bytes).expect("the server reads");
    }

    fn receive_all(&mut self) {
        for operation in std::mem::take(&mut self.pending) {
            let mut frame = self.read_frame();
            while is_message(&frame) {
                self.history()
                    .deliver(self.number, self.number, frame, Duration::MAX);
                frame = self.read_frame();
            }
            self.history().complete(operation, frame, Duration::MAX);
        }
    }

    fn read_frame(&mut self) -> Reply {
        let bytes = self.connection.read_bytes().expect("the server answers");
        let decoded = ReplyDecoder::new().decode(&bytes).ok().flatten();
        decoded.expect("a whole frame").0
    }

    fn await_blocked_client(&mut self) {
        let deadline = Instant::now() + BLOCKED_WITHIN;
        loop {
            self.exchange(&[request(["INFO", "clients"])]);
            let info = self.history().operations().pop();
            if info.and_then(|info| blocked_clients(info.reply()?)) == Some(1) {
                return;
            }
            assert!(Instant::now() < deadline, "the pop does not block");
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn history(&self) -> MutexGuard<'a, History> {
        self.history.lock().expect("no thread has failed")
    }
}
