//! What operators look at: settings that are written back, the slow log, latencies, counters.

use super::info;
use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec, redis_stands_in};
use tempfile::TempDir;

#[test]
fn a_rewritten_configuration_is_read_again() {
    if redis_stands_in() {
        return;
    }
    let directory = TempDir::new().expect("a temporary directory");
    let path = directory.path().join("kevy.toml");
    let before = "# mine\n[server]\nhz = 20 # often\n";
    std::fs::write(&path, before).expect("the test's directory is writable");
    let spec = Spec::spread(2).arg("--config").arg(&path);
    let server = spec.start_in(directory);
    let mut client = server.connect();
    assert_eq!(
        info(&mut client, "server", "config_file"),
        path.display().to_string()
    );
    for setting in [
        "hz 30",
        "maxmemory 10mb",
        "hash-max-ziplist-entries 7",
        "notify-keyspace-events KEA",
    ] {
        assert_eq!(client.run(&format!("CONFIG SET {setting}")), Reply::ok());
    }
    assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
    let after = std::fs::read_to_string(&path).expect("it is still there");
    for line in [
        "# mine",
        "hz = 30 # often",
        "maxmemory = \"10mb\"",
        "hash_max_listpack_entries = 7",
    ] {
        assert!(after.contains(line), "{line} is missing in {after}");
    }
    let ended =
        kevy_tests::server::run_kevy(&["check-config", "kevy.toml"], &[("kevy.toml", &after)]);
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    assert!(
        ended.stdout.contains("notify_keyspace_events = \"AKE\""),
        "{}",
        ended.stdout
    );
}

#[test]
fn without_a_configuration_file_nothing_is_rewritten() {
    let server = Spec::threads(1).start();
    let refused = server.connect().run("CONFIG REWRITE");
    assert_eq!(
        refused.error(),
        "ERR The server is running without a config file"
    );
}

#[test]
fn slow_requests_are_logged_with_their_clients() {
    let server = Spec::spread(2).start();
    let mut client = server.connect();
    assert_eq!(
        client.run("CONFIG SET slowlog-log-slower-than 0"),
        Reply::ok()
    );
    assert_eq!(client.run("SLOWLOG RESET"), Reply::ok());
    client.run("CLIENT SETNAME me");
    for number in 0..20 {
        client.run(&format!("SET key{number} value"));
    }
    let log = client.run("SLOWLOG GET -1");
    let log = log.items();
    let ids: Vec<i64> = log.iter().map(|entry| entry.items()[0].integer()).collect();
    assert!(ids.is_sorted_by(|newer, older| newer > older), "{ids:?}");
    for number in 0..20 {
        let key = Reply::bulk(&format!("key{number}"));
        let entries = log
            .iter()
            .filter(|entry| entry.items()[3].items().get(1) == Some(&key));
        let entries: Vec<_> = entries.collect();
        assert_eq!(entries.len(), 1, "{key:?}");
        assert_eq!(entries[0].items()[5], Reply::bulk("me"));
        assert!(entries[0].items()[4].text().starts_with("127.0.0.1:"));
    }
}

#[test]
fn what_takes_long_is_a_latency_event() {
    let server = Spec::threads(1).start();
    let mut client = server.connect();
    if redis_stands_in() {
        return;
    }
    assert_eq!(
        client.run("CONFIG SET latency-monitor-threshold 1"),
        Reply::ok()
    );
    assert_eq!(client.run("DEBUG SLEEP 0.02"), Reply::ok());
    let latest = client.run("LATENCY LATEST");
    let event = latest.items()[0].items();
    assert_eq!(event[0], Reply::bulk("command"));
    assert!(
        event[2].integer() >= 20 && event[3].integer() >= 20,
        "{event:?}"
    );
    assert_eq!(client.run("LATENCY HISTORY command").items().len(), 1);
    assert!(
        client
            .run("LATENCY DOCTOR")
            .text()
            .contains("1. command: 1 samples")
    );
    assert_eq!(client.run("LATENCY RESET"), Reply::Integer(1));
}

#[test]
fn durations_are_counted() {
    let server = Spec::spread(2).start();
    let mut client = server.connect();
    for _ in 0..100 {
        client.run("SET key value");
    }
    let counted = info(&mut client, "commandstats", "cmdstat_set");
    assert!(counted.starts_with("calls=100,usec="), "{counted}");
    assert!(!counted.contains("usec=0,"), "{counted}");
    let histogram = client.run("LATENCY HISTOGRAM set");
    let set = histogram.items()[1].items();
    assert_eq!(set[1], Reply::Integer(100), "{histogram:?}");
    let counts = set[3].items();
    assert_eq!(counts.last(), Some(&Reply::Integer(100)), "{histogram:?}");
    let percentiles = info(&mut client, "latencystats", "latency_percentiles_usec_set");
    assert!(percentiles.starts_with("p50="), "{percentiles}");
}

#[test]
fn client_kill_with_maxage_spares_younger_clients() {
    let server = Spec::spread(2).start();
    let (mut client, mut old) = (server.connect(), server.connect());
    assert_eq!(old.run("CLIENT CAPA redirect other"), Reply::ok());
    let id = old.run("CLIENT ID").integer();
    let mut kill = |age: &str| client.run(&format!("CLIENT KILL ID {id} MAXAGE {age}"));
    assert_eq!(kill("100000"), Reply::Integer(0));
    assert_eq!(kill("0").error(), "ERR maxage should be greater than 0");
    assert_eq!(
        kill("x").error(),
        "ERR maxage is not an integer or out of range"
    );
    poll(|| (kill("1") == Reply::Integer(1)).then_some(())).expect("it becomes a second old");
    assert_eq!(old.read_to_end().expect("it is closed"), b"");
}

#[test]
fn a_rewrite_keeps_the_thread_count_of_a_flag() -> std::io::Result<()> {
    if redis_stands_in() {
        return Ok(());
    }
    let threads = if std::thread::available_parallelism()?.get() == 3 {
        2
    } else {
        3
    };
    for (name, text) in [
        ("kevy.toml", "[server]\nhz = 20\n"),
        ("redis.conf", "hz 20\n"),
    ] {
        let directory = TempDir::new()?;
        let path = directory.path().join(name);
        std::fs::write(&path, text)?;
        let server = Spec::spread(threads)
            .arg("--config")
            .arg(&path)
            .start_in(directory);
        assert_eq!(server.connect().run("CONFIG REWRITE"), Reply::ok());
        let ended = kevy_tests::server::run_kevy(
            &["check-config", name],
            &[(name, &std::fs::read_to_string(&path)?)],
        );
        assert!(
            ended.stdout.contains(&format!("\nthreads = {threads}\n")),
            "{ended:?}"
        );
    }
    Ok(())
}

#[test]
fn version_7_4_is_reported_with_its_counts_of_watchers_and_subscribers() {
    let server = Spec::threads(2).start();
    let [mut client, mut watcher, mut subscriber] = [(); 3].map(|()| server.connect());
    assert_eq!(client.run("HELLO").at("version").text(), "7.4.0");
    let await_fields = |client: &mut kevy_tests::connection::Connection, fields: &str| {
        let has_all = |info: &String| {
            fields
                .split(' ')
                .all(|field| info.lines().any(|line| line == field))
        };
        let found = poll(|| Some(client.run("INFO").text()).filter(has_all));
        assert!(found.is_some(), "{fields}: {}", client.run("INFO").text());
    };
    await_fields(
        &mut client,
        "redis_version:7.4.0 evicted_scripts:0 total_forks:0",
    );
    assert_eq!(watcher.run("WATCH a b c"), Reply::ok());
    assert_eq!(client.run("WATCH a"), Reply::ok());
    subscriber.run("SUBSCRIBE news");
    assert!(
        watcher
            .run("CLIENT INFO")
            .text()
            .contains(" multi=-1 watch=3 qbuf=")
    );
    await_fields(
        &mut client,
        "pubsub_clients:1 watching_clients:2 total_watched_keys:3",
    );
    assert_eq!(watcher.run("UNWATCH"), Reply::ok());
    subscriber.run("UNSUBSCRIBE");
    await_fields(
        &mut client,
        "pubsub_clients:0 watching_clients:1 total_watched_keys:1",
    );
}

#[test]
fn info_is_exact_about_the_keys_and_clients_of_shards_that_it_does_not_wake() {
    let server = Spec::threads(8).start();
    let mut client = server.connect();
    let mut others = Vec::new();
    for number in 1..=100 {
        others.push(server.connect());
        others[number / 2 - usize::from(number % 2 == 0)].run(&format!("SET k{number} 1"));
        others[number - 1].run("GET nothing");
        let info = client.run("INFO").text();
        for field in [
            format!("db0:keys={number},"),
            format!("keyspace_misses:{number}\r"),
            format!("connected_clients:{}\r", number + 1),
        ] {
            assert!(info.contains(&field), "{field}: {info}");
        }
    }
}

#[test]
fn info_has_every_field_that_redis_has() {
    let redis = Redis::start_in(TempDir::new().unwrap(), &["--appendonly", "yes"]);
    let server = Spec::threads(2).durable().start();
    let ours = server.connect().run("INFO").text();
    let theirs = redis.connect().run("INFO").text();
    let names = theirs.lines().filter_map(|line| line.split_once(':'));
    let missing: Vec<_> = names
        .map(|(name, _)| name)
        .filter(|name| !ours.contains(&format!("\n{name}:")))
        .collect();
    assert_eq!(missing, [""; 0]);
}

#[test]
fn info_counts_reads_loaded_keys_and_the_time_above_maxmemory() {
    if redis_stands_in() {
        return;
    }
    let server = Spec::threads(2).durable().start();
    assert_eq!(server.connect().run("MSET a 1 b 2 c 3"), Reply::ok());
    let (_, directory) = server.stop(Signal::TERM);
    let server = Spec::threads(2).durable().start_in(directory);
    let mut client = server.connect();
    let mut number = |name: &str| info(&mut client, "all", name).parse::<u64>().unwrap();
    assert_eq!(number("rdb_last_load_keys_loaded"), 3);
    assert_eq!(number("total_eviction_exceeded_time"), 0);
    for name in ["total_reads_processed", "total_writes_processed"] {
        let before = number(name);
        assert_eq!(number(name), before + 1, "{name}");
    }
    assert_eq!(server.connect().run("CONFIG SET maxmemory 1"), Reply::ok());
    poll(|| (number("current_eviction_exceeded_time") > 0).then_some(())).unwrap();
    assert_eq!(server.connect().run("CONFIG SET maxmemory 0"), Reply::ok());
    poll(|| (number("current_eviction_exceeded_time") == 0).then_some(())).unwrap();
    assert!(number("total_eviction_exceeded_time") > 0);
}
