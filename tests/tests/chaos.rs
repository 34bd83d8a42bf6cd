//! Three real members under cross-shard load and random faults lose no acknowledged write, keep writes in order, and recover by themselves.
//!
//! `KEVY_CHAOS_SECONDS` (60) sets for how long faults are injected. `KEVY_CHAOS_SEED` repeats the faults of a run, though not
//! the timing of its processes.
//!
//! With scopes there are four members, and a round has each of its faults once. Only one round runs unless `KEVY_CHAOS_SECONDS` is set.

use fastrand::Rng;
use kevy_tests::chaos::{Cluster, OrderAudit, ScopedCluster, Workload, audit};
use kevy_tests::members::{ASYNCHRONOUS, Members};
use kevy_tests::reply::Reply;
use std::time::{Duration, Instant};

/// After this long the data is audited and flushed, so that a long run stays small.
const ROUND: Duration = Duration::from_mins(1);
/// About 400 writes fit into the backlog.
const BACKLOG: &str = "replication_buffer_size = 100000\n";
const EVERYSEC: &str = "[persistence]\nappendfsync = \"everysec\"\n";
const ONE_FOLLOWER: &str = "min_replicas_to_write = 1\n";

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")),
    )
}

/// Shows that a short absence overruns the backlog.
fn force_a_full_sync(members: &mut Members, workload: &Workload) {
    workload.await_more(100);
    let primary = members.primary();
    let full_syncs = |members: &Members| {
        let stats = members.connect(primary).run("INFO stats").text();
        stats
            .lines()
            .find(|line| line.starts_with("sync_full:"))
            .map(str::to_owned)
    };
    let (follower, before) = ((primary + 1) % 3, full_syncs(members));
    members.kill(follower);
    workload.await_more(1500);
    members.start_again(follower);
    members.await_following(follower);
    assert_ne!(full_syncs(members), before);
}

fn seeded() -> Rng {
    let seed = variable("KEVY_CHAOS_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("KEVY_CHAOS_SEED={seed}");
    Rng::with_seed(seed)
}

fn survives_chaos(config: &str) {
    let mut rng = seeded();
    let mut cluster = Cluster::start(config, rng.fork());
    cluster.members.primary();
    let end = Instant::now() + Duration::from_secs(variable("KEVY_CHAOS_SECONDS").unwrap_or(60));
    for round in (0..).take_while(|round| *round == 0 || Instant::now() < end) {
        let round_end = end.min(Instant::now() + ROUND);
        let workload = Workload::start(&cluster.members.ports(), round, &mut rng);
        let order = OrderAudit::start("", &cluster.members.ports(), round);
        if round == 0 {
            force_a_full_sync(&mut cluster.members, &workload);
        }
        while Instant::now() < round_end {
            cluster.disturb();
            workload.await_more(rng.usize(20..600));
        }
        order.end();
        let acknowledged = workload.acknowledged();
        let histories = workload.end();
        let members = &cluster.members;
        members.write_everywhere("SET audited 1");
        members.await_same();
        // Otherwise a failover may lose the last writes.
        if !config.contains(ASYNCHRONOUS) {
            for index in 0..members.count() {
                let mut connection = members.connect(index);
                histories
                    .iter()
                    .for_each(|history| audit(&mut connection, history));
            }
            println!("round {round}: {acknowledged} acknowledged writes are on every member");
        }
        members.await_reply(members.primary(), "FLUSHALL", |reply| *reply == Reply::ok());
    }
}

fn scopes_survive_chaos(config: &str) {
    let mut cluster = ScopedCluster::start(&format!("{BACKLOG}{config}"), seeded());
    let end = Instant::now() + Duration::from_secs(variable("KEVY_CHAOS_SECONDS").unwrap_or(0));
    for round in (0..).take_while(|round| *round == 0 || Instant::now() < end) {
        let loads = cluster.load(round);
        let order = cluster.watch_order(round);
        cluster.disturb(&loads);
        order.into_iter().for_each(OrderAudit::end);
        cluster.audit(loads);
    }
}

#[test]
#[ignore = "long; .ci/full chaos runs it"]
fn with_the_defaults() {
    survives_chaos(BACKLOG);
}

#[test]
#[ignore = "long; .ci/full chaos runs it"]
fn with_asynchronous_replication() {
    survives_chaos(&format!("{BACKLOG}{ASYNCHRONOUS}{EVERYSEC}"));
}

#[test]
#[ignore = "long; .ci/full chaos runs it"]
fn with_everysec() {
    survives_chaos(&format!("{BACKLOG}{EVERYSEC}"));
}

#[test]
#[ignore = "long; .ci/full chaos runs it"]
fn scopes_with_the_defaults() {
    scopes_survive_chaos("");
}

#[test]
#[ignore = "long; .ci/full chaos runs it"]
fn scopes_with_everysec_and_a_minimum() {
    scopes_survive_chaos(&format!("{ONE_FOLLOWER}{EVERYSEC}"));
}
