//! Tests of the cluster client during a failover among three fake servers with two shards each. Member 0 is the first primary.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kevy_client::{Address, ClusterClient, ClusterOptions, KevyError, Options, Reply};

use crate::fake::{Fake, Step, line, replicated_slots};

/// A key of each shard.
const KEYS: [&[u8]; 2] = [b"bar", b"foo"];

#[derive(Default)]
struct World {
    addresses: Vec<Vec<Address>>,
    /// For each member, the index of the member that it believes to be the primary.
    views: [usize; 3],
    /// A countdown of the `CLUSTER SLOTS` requests to members 1 and 2. When it runs out, they report member 1 as the primary.
    election: Option<usize>,
    /// For each member, an error to reply with instead of running commands, and how many more times to do so.
    refusals: [Option<(&'static str, usize)>; 3],
    silent: Option<usize>,
    /// Whether the replicas are down, so that `CLUSTER SLOTS` omits them.
    is_alone: bool,
    /// The member that closes the connection after it has run a write.
    cutting: Option<usize>,
    /// The writes that ran, each prefixed with the index of the member that ran it.
    writes: Vec<String>,
}

impl World {
    fn answer(&mut self, member: usize, shard: usize, request: &str) -> Step {
        if self.silent == Some(member) {
            return Step::Silence;
        }
        if request == "CLUSTER SLOTS" {
            return self.topology(member);
        }
        if let Some((refusal, left @ 1..)) = &mut self.refusals[member] {
            *left -= 1;
            return line(format!("-{refusal}"));
        }
        let primary = self.views[member];
        match request.split(' ').next() {
            Some("GET") => line(format!("+{member}")),
            Some("SET") if primary != member => {
                let slot = [5061, 12182][shard];
                line(format!("-MOVED {slot} {}", self.addresses[primary][shard]))
            }
            Some("SET") => {
                self.writes.push(format!("{member} {request}"));
                if self.cutting == Some(member) {
                    Step::Cut
                } else {
                    line("+OK")
                }
            }
            _ => line("+OK"),
        }
    }

    fn topology(&mut self, member: usize) -> Step {
        match &mut self.election {
            Some(0) => (self.views[1], self.views[2], self.election) = (1, 1, None),
            Some(left) if member != 0 => *left -= 1,
            Some(_) | None => {}
        }
        let mut members = self.addresses.clone();
        members.swap(0, self.views[member]);
        replicated_slots(&members[..if self.is_alone { 1 } else { 3 }])
    }
}

struct Cluster {
    world: Arc<Mutex<World>>,
    members: Vec<[Fake; 2]>,
}

/// Returns the default retry limits, with negligible delays.
fn options() -> ClusterOptions {
    let mut options = ClusterOptions::default();
    options.pause = Duration::from_millis(1);
    options.max_backoff = Duration::from_millis(1);
    options
}

impl Cluster {
    fn start() -> Self {
        let world = Arc::new(Mutex::new(World::default()));
        let node = |member, shard| {
            let world = Arc::clone(&world);
            Fake::start(move |request| world.lock().unwrap().answer(member, shard, request))
        };
        let members: Vec<_> = (0..3).map(|m| [node(m, 0), node(m, 1)]).collect();
        let addresses = |member: &[Fake; 2]| member.iter().map(Fake::address).collect();
        world.lock().unwrap().addresses = members.iter().map(addresses).collect();
        Self { world, members }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    fn seed(&self) -> u16 {
        self.members[0][0].port()
    }

    fn connect(&self) -> ClusterClient {
        ClusterClient::connect_with("127.0.0.1", self.seed(), options()).unwrap()
    }

    /// Connects a client whose reply timeout is 500 ms.
    fn connect_impatient(&self) -> ClusterClient {
        let connection = Options::default().with_timeout(Some(Duration::from_millis(500)));
        let options = options().with_connection(connection);
        ClusterClient::connect_with("127.0.0.1", self.seed(), options).unwrap()
    }

    fn kill(&self, member: usize) {
        self.members[member].iter().for_each(Fake::kill);
    }

    fn commands(&self, member: usize) -> Vec<String> {
        self.members[member].iter().flat_map(Fake::seen).collect()
    }
}

#[test]
fn a_write_waits_for_a_new_primary_after_the_seed_node_dies() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    client.set(b"foo", b"1").unwrap();
    cluster.kill(0);
    cluster.world().election = Some(60);
    KEYS.iter().for_each(|key| client.set(key, b"2").unwrap());
    let world = cluster.world();
    assert_eq!(world.writes, ["0 SET foo 1", "1 SET bar 2", "1 SET foo 2"]);
    assert_eq!(client.nodes(), world.addresses[1]);
}

#[test]
fn a_periodic_refresh_discovers_replicas_and_remembers_them_while_they_are_down() {
    let cluster = Cluster::start();
    cluster.world().is_alone = true;
    let options = options().with_refresh_interval(Some(Duration::ZERO));
    let mut client = ClusterClient::connect_with("127.0.0.1", cluster.seed(), options).unwrap();
    for is_alone in [false, true] {
        cluster.world().is_alone = is_alone;
        client.get(b"foo").unwrap();
    }
    assert_eq!(cluster.members[0][0].topologies(), 3);
    cluster.kill(0);
    cluster.world().election = Some(20);
    client.set(b"foo", b"1").unwrap();
    assert_eq!(cluster.world().writes, ["1 SET foo 1"]);
}

#[test]
fn a_write_fails_after_bounded_retries_if_no_primary_is_elected() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.kill(0);
    assert!(matches!(client.set(b"foo", b"1"), Err(KevyError::Io(_))));
    let asked: usize = cluster.members[1..]
        .iter()
        .flatten()
        .map(Fake::topologies)
        .sum();
    assert_eq!(
        asked,
        1 + 8 + 100,
        "at the start, after failures, after pauses"
    );
    (1..3).for_each(|member| cluster.kill(member));
    assert!(matches!(client.set(b"foo", b"1"), Err(KevyError::Io(_))));
}

#[test]
fn a_write_whose_outcome_is_unknown_fails_and_the_next_one_works() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.world().cutting = Some(0);
    assert!(matches!(client.set(b"foo", b"1"), Err(KevyError::Closed)));
    cluster.kill(0);
    cluster.world().election = Some(3);
    KEYS.iter().for_each(|key| client.set(key, b"2").unwrap());
    let writes = ["0 SET foo 1", "1 SET bar 2", "1 SET foo 2"];
    assert_eq!(cluster.world().writes, writes);
}

#[test]
fn a_refused_write_reaches_the_new_primary_even_if_the_old_one_reports_a_stale_topology() {
    for refusal in [
        "READONLY You can't write against a read only replica.",
        "NOREPLICAS primary lost quorum; writes fenced",
        "CLUSTERDOWN The cluster is down",
        "QUIESCED migrating to 127.0.0.1:1",
    ] {
        let cluster = Cluster::start();
        let mut client = cluster.connect();
        cluster.world().refusals[0] = Some((refusal, usize::MAX));
        cluster.world().election = Some(20);
        client.set(b"foo", b"1").unwrap();
        assert_eq!(cluster.world().writes, ["1 SET foo 1"], "{refusal}");
    }
}

#[test]
fn one_moved_redirect_reassigns_all_slots_to_the_new_primary() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.world().views = [2; 3];
    KEYS.iter().for_each(|key| client.set(key, b"1").unwrap());
    assert_eq!(cluster.commands(0), ["SET bar 1"]);
    assert_eq!(cluster.world().writes, ["2 SET bar 1", "2 SET foo 1"]);
}

#[test]
fn reads_move_to_the_new_primary_when_the_old_one_closes_its_connections() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    KEYS.iter().for_each(|key| _ = client.get(key).unwrap());
    cluster.world().views = [1; 3];
    cluster.members[0].iter().for_each(Fake::hang_up);
    assert_eq!(client.get(b"foo").unwrap(), Some(b"1".to_vec()));
}

#[test]
fn only_one_write_is_sent_to_a_silent_primary() {
    let cluster = Cluster::start();
    let mut client = cluster.connect_impatient();
    cluster.world().silent = Some(0);
    assert!(matches!(client.set(b"foo", b"1"), Err(KevyError::TimedOut)));
    cluster.world().election = Some(2);
    client.set(b"bar", b"2").unwrap();
    assert_eq!(cluster.commands(0), ["PING", "PING", "SET foo 1"]);
    assert_eq!(cluster.world().writes, ["1 SET bar 2"]);
}

#[test]
fn a_read_that_timed_out_is_retried_on_the_new_primary() {
    let cluster = Cluster::start();
    let mut client = cluster.connect_impatient();
    cluster.world().silent = Some(0);
    cluster.world().election = Some(0);
    assert_eq!(client.get(b"foo").unwrap(), Some(b"1".to_vec()));
}

#[test]
fn an_unresponsive_replica_is_skipped_even_by_a_client_without_timeout() {
    let cluster = Cluster::start();
    let connection = Options::default().with_timeout(None).with_resp3();
    let options = options().with_connection(connection);
    let mut client = ClusterClient::connect_with("127.0.0.1", cluster.seed(), options).unwrap();
    cluster.kill(0);
    cluster.world().silent = Some(2);
    cluster.world().election = Some(12);
    client.set(b"foo", b"1").unwrap();
    assert_eq!(cluster.commands(2), ["HELLO 3"; 2], "each shard once");
    assert_eq!(cluster.world().writes, ["1 SET foo 1"]);
}

#[test]
fn noreplicas_is_retried_only_on_a_new_primary() {
    let lack = "NOREPLICAS Not enough good replicas to write.";
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.world().views = [1; 3];
    cluster.world().refusals[1] = Some((lack, 3));
    client.set(b"foo", b"1").unwrap();
    cluster.world().refusals[1] = Some((lack, 1));
    assert_eq!(client.set(b"foo", b"2").unwrap_err().to_string(), lack);
    assert_eq!(cluster.world().writes, ["1 SET foo 1"]);
}

#[test]
fn a_refused_pipeline_refreshes_the_topology_once_and_is_resent_in_order() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.world().refusals[0] = Some(("CLUSTERDOWN The cluster is down", 3));
    cluster.world().views = [1; 3];
    let replies = client.pipeline(|p| {
        ["1", "2", "3"]
            .iter()
            .for_each(|n| _ = p.cmd(&["SET", "foo", n]));
    });
    assert_eq!(replies.unwrap(), [Reply::OK; 3]);
    let writes = ["1 SET foo 1", "1 SET foo 2", "1 SET foo 3"];
    assert_eq!(cluster.world().writes, writes);
    let asked: usize = cluster.members.iter().flatten().map(Fake::topologies).sum();
    assert_eq!(asked, 2, "at the start, and once for all three");
}

#[test]
fn a_client_that_starts_during_the_election_waits_for_it() {
    let cluster = Cluster::start();
    cluster.kill(0);
    cluster.world().election = Some(20);
    let seed = cluster.members[2][0].port();
    let mut client = ClusterClient::connect_with("127.0.0.1", seed, options()).unwrap();
    let replies = client.pipeline(|p| _ = p.cmd(&["SET", "foo", "1"]).cmd(&["SET", "bar", "1"]));
    assert_eq!(replies.unwrap(), [Reply::OK; 2]);
    assert_eq!(cluster.world().writes, ["1 SET foo 1", "1 SET bar 1"]);
}

#[test]
fn transactions_follow_a_failover_and_a_lost_watch_is_reported() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    client.shard_of(b"foo").unwrap().watch(&[b"foo"]).unwrap();
    cluster.kill(0);
    cluster.world().election = Some(20);
    assert!(matches!(client.shard_of(b"foo"), Err(KevyError::Closed)));
    client.shard_of(b"foo").unwrap().set(b"foo", b"1").unwrap();
    cluster.world().views = [2; 3];
    let moved = client.shard_of(b"foo").unwrap().set(b"foo", b"2");
    assert!(matches!(moved, Err(KevyError::Protocol(text)) if text.starts_with("MOVED")));
    client.shard_of(b"foo").unwrap().set(b"foo", b"3").unwrap();
    assert_eq!(cluster.world().writes, ["1 SET foo 1", "2 SET foo 3"]);
}

#[cfg(feature = "tokio")]
#[test]
fn the_tokio_client_survives_the_death_of_the_seed() {
    let cluster = Cluster::start();
    crate::tokio_twins::run(async {
        let connecting =
            kevy_client::AsyncClusterClient::connect_with("127.0.0.1", cluster.seed(), options());
        let mut client = connecting.await.unwrap();
        client.set(b"foo", b"1").await.unwrap();
        cluster.kill(0);
        cluster.world().election = Some(60);
        client.set(b"foo", b"2").await.unwrap();
    });
    assert_eq!(cluster.world().writes, ["0 SET foo 1", "1 SET foo 2"]);
}
