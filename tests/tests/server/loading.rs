//! A start on more data than `maxmemory` has room for. `perfgate --footprint` measures the memory.

use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::{State, run, state};
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use tempfile::TempDir;

const KEYS: usize = 600;
const EVICTS: &str = "some are evicted while they are loaded";

/// Commands for about 24 MB of keys, before and after a snapshot. A tenth of the keys end without a deadline.
fn commands() -> [Vec<Vec<String>>; 2] {
    let (mut rng, mut phases) = (fastrand::Rng::with_seed(1), [Vec::new(), Vec::new()]);
    let mut add = |phase: usize, line: String| {
        let word = |word| match word {
            "LONG" => (0..20_000).map(|_| rng.alphanumeric()).collect(),
            word => String::from(word),
        };
        phases[phase].push(line.split(' ').map(word).collect());
    };
    for number in 0..KEYS {
        let (key, write) = (
            format!("key:{number}"),
            ["APPEND", "RPUSH", "SADD"][number % 3],
        );
        add(0, format!("{write} {key} LONG"));
        add(0, format!("PEXPIREAT {key} 4102444800000"));
        add(1, format!("{write} {key} LONG"));
        match number % 20 {
            0 => add(1, format!("PERSIST {key}")),
            1 => add(1, format!("RENAME {key} renamed:{number}")),
            2 if write == "SADD" => add(1, format!("SUNIONSTORE union:{number} {key} none")),
            3 => add(1, format!("DEL {key}")),
            4 => add(1, format!("COPY {key} copy:{number}")),
            _ => {}
        }
    }
    phases
}

/// Writes the keys, and returns them.
fn fill(client: &mut Connection) -> State {
    for (phase, commands) in commands().iter().enumerate() {
        for command in commands {
            assert!(!matches!(client.ask(command), Reply::Error(_)));
        }
        if phase == 0 {
            run(client, "SAVE");
        }
    }
    state(client)
}

fn limited(spec: Spec, policy: &str) -> Spec {
    let flags = ["--maxmemory", "8mb", "--maxmemory-policy", policy];
    flags.into_iter().fold(spec, Spec::arg)
}

/// Checks that the keys are whole, and that only evictable ones are missing. Returns them once eviction has ended.
fn assert_evicted(server: &Server, all: &State, policy: &str) -> State {
    let mut client = server.connect();
    run(&mut client, "CONFIG SET maxmemory 0");
    run(&mut client, "DEL none");
    let kept = state(&mut client);
    assert!(
        (KEYS / 10..KEYS * 2 / 3).contains(&kept.len()),
        "{}",
        kept.len()
    );
    assert!(kept.iter().all(|(key, seen)| all.get(key) == Some(seen)));
    let mut persistent = all.iter().filter(|(_, seen)| seen[1] == "Integer(-1)");
    assert!(policy.starts_with("allkeys") || persistent.all(|(key, _)| kept.contains_key(key)));
    kept
}

#[test]
fn a_start_with_a_lower_limit_evicts_whole_keys_by_the_policy_and_logs_that() {
    for (shards, policy) in [(1, "volatile-lru"), (8, "volatile-ttl"), (3, "allkeys-lfu")] {
        let spec = Spec::threads(shards).durable();
        let server = spec.clone().start();
        let all = fill(&mut server.connect());
        let mut server = limited(spec.clone(), policy).start_in(server.stop(Signal::KILL).1);
        let kept = assert_evicted(&server, &all, policy);
        assert!(server.process().words().contains(EVICTS));
        let server = spec.start_in(server.stop(Signal::KILL).1);
        assert!(state(&mut server.connect()) == kept);
    }
}

#[test]
fn a_start_that_may_not_evict_loads_all_keys() {
    let spec = Spec::threads(2).durable();
    let server = spec.clone().start();
    let all = fill(&mut server.connect());
    let server = limited(spec, "noeviction").start_in(server.stop(Signal::KILL).1);
    assert!(state(&mut server.connect()) == all);
}

fn without_log() -> Spec {
    let spec = Spec::threads(2).durable();
    spec.arg("--appendonly").arg("no")
}

#[test]
fn a_server_without_a_log_evicts_while_it_loads_its_dump_or_a_former_log() {
    for spec in [without_log(), Spec::threads(2).durable()] {
        let server = spec.start();
        let all = fill(&mut server.connect());
        let spec = limited(without_log(), "volatile-lru");
        let mut server = spec.start_in(server.stop(Signal::TERM).1);
        assert_evicted(&server, &all, "volatile-lru");
        assert!(
            server
                .process()
                .words()
                .contains("had to wait in a temporary file")
        );
    }
}

#[test]
fn an_append_only_file_that_exceeds_the_limit_is_imported_whole_or_by_the_policy() {
    let all = fill(&mut Spec::threads(2).durable().start().connect());
    let file: Vec<u8> = commands()
        .concat()
        .iter()
        .flat_map(|it| request(it))
        .collect();
    for policy in ["noeviction", "volatile-lru"] {
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("appendonly.aof"), &file).unwrap();
        let server = limited(Spec::threads(2).durable(), policy).start_in(directory);
        if policy == "noeviction" {
            assert!(state(&mut server.connect()) == all);
        } else {
            assert_evicted(&server, &all, policy);
        }
    }
}
