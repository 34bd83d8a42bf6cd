//! Three members fail over under a cluster's client that was told of the first primary only.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use kevy_client::{AsyncClusterClient, ClusterClient, KevyError, Reply};
use kevy_tests::members::Members;
use kevy_tests::process::{self, Signal};

use crate::rust_client::on_tokio::runtime;

const SHARDS: u16 = 2;

/// Writes before the fault, and after it.
const WRITES: usize = 100;

struct Cluster {
    members: Members,
    primary: usize,
}

impl Cluster {
    fn start() -> Self {
        let mut members = Members::new(3, SHARDS, "min_replicas_to_write = 1\n");
        members.open_all_ports();
        let members = members.start_all();
        members.write_everywhere("SET ready 1");
        members.await_all_offered();
        let primary = members.primary();
        Self { members, primary }
    }

    fn seed(&self) -> u16 {
        self.members.shard_port(self.primary, 0)
    }

    /// Increments one key after the other while `fault` strikes the primary. Returns how many calls failed.
    fn write_through(&mut self, fault: impl FnOnce(&mut Members, usize)) -> usize {
        let mut client = ClusterClient::connect("127.0.0.1", self.seed()).unwrap();
        let (count, goal) = (AtomicUsize::new(0), AtomicUsize::new(usize::MAX));
        let outcomes = thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut outcomes = Vec::new();
                // The second bound ends it if the test fails before it has set the first.
                while outcomes.len() < goal.load(Ordering::SeqCst).min(10_000 * WRITES) {
                    outcomes.push(client.incr(key(outcomes.len()).as_bytes()));
                    count.store(outcomes.len(), Ordering::SeqCst);
                }
                outcomes
            });
            process::poll(|| (count.load(Ordering::SeqCst) >= WRITES).then_some(())).unwrap();
            fault(&mut self.members, self.primary);
            goal.store(count.load(Ordering::SeqCst) + WRITES, Ordering::SeqCst);
            writer.join().unwrap()
        });
        let successor = self.members.primary_but(self.primary);
        let ports: Vec<_> = client
            .nodes()
            .iter()
            .map(kevy_client::Address::port)
            .collect();
        assert_eq!(
            ports,
            (0..self.members.threads(successor))
                .map(|shard| self.members.shard_port(successor, shard))
                .collect::<Vec<_>>()
        );
        let mut witness = self.members.connect(successor);
        for (number, outcome) in outcomes.iter().enumerate() {
            let value = witness.ask(&["INCRBY", &key(number), "0"]).integer();
            match outcome {
                Ok(told) => assert_eq!((*told, value), (1, 1), "write {number}"),
                Err(KevyError::Closed | KevyError::Io(_)) => assert!(value <= 1, "write {number}"),
                Err(error) => panic!("write {number}: {error}"),
            }
        }
        outcomes.iter().filter(|outcome| outcome.is_err()).count()
    }
}

fn key(number: usize) -> String {
    format!("key:{number}")
}

#[test]
fn a_killed_primary_costs_at_most_the_write_on_its_way() {
    let failed = Cluster::start().write_through(Members::kill);
    assert!(failed <= 1, "{failed} calls failed");
}

#[test]
fn a_stopped_primary_costs_at_most_the_write_on_its_way() {
    let failed = Cluster::start().write_through(|members, primary| {
        members.signal(primary, Signal::TERM);
        members.await_exit(primary);
    });
    assert!(failed <= 1, "{failed} calls failed");
}

#[test]
fn idle_clients_lose_no_call_to_a_killed_primary() {
    let mut cluster = Cluster::start();
    let runtime = runtime();
    let connecting = AsyncClusterClient::connect("127.0.0.1", cluster.seed());
    let mut on_tokio = runtime.block_on(connecting).unwrap();
    let mut blocking = ClusterClient::connect("127.0.0.1", cluster.seed()).unwrap();
    assert_eq!(runtime.block_on(on_tokio.incr(b"n")).unwrap(), 1);
    cluster.members.kill(cluster.primary);
    assert_eq!(runtime.block_on(on_tokio.incr(b"n")).unwrap(), 2);
    let mut transaction = blocking.shard_of(b"n").unwrap().multi().unwrap();
    transaction.incr(b"n");
    assert_eq!(transaction.exec().unwrap(), [Reply::Integer(3)]);
}

#[test]
fn a_script_follows_a_handover() {
    let cluster = Cluster::start();
    let mut client = ClusterClient::connect("127.0.0.1", cluster.seed()).unwrap();
    let script = ["EVAL", "return redis.call('INCR', KEYS[1])", "1", "n"];
    assert_eq!(
        client.request_keyed(b"n", &script).unwrap(),
        Reply::Integer(1)
    );
    cluster.members.write(cluster.primary, "FAILOVER");
    cluster.members.primary_but(cluster.primary);
    cluster.members.await_following(cluster.primary);
    assert_eq!(
        client.request_keyed(b"n", &script).unwrap(),
        Reply::Integer(2)
    );
}
