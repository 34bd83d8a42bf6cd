//! Unchanged clients and job queues go on by themselves after a failover. Their programs are in `tests/clients/failover/`.

use super::{SHARDS, start};
use kevy_tests::clients::{go_writer, interpreted, node, python};
use kevy_tests::members::Members;
use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::reply::Reply;
use redis::sentinel::{SentinelClient, SentinelServerType};
use redis::{Commands, RedisResult};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// Enough for keys of all shards.
const WRITES_TO_RESUME: usize = 20;
const MOST_WRITES: usize = 10_000;

/// A client that writes new keys until it is dropped.
enum Writer {
    Process(Process),
    Thread(Arc<Mutex<String>>),
}

impl Writer {
    fn acknowledged(&self) -> Vec<String> {
        let text = match self {
            Self::Process(process) => process.stdout(),
            Self::Thread(keys) => keys.lock().unwrap().clone(),
        };
        let lines = text.split_inclusive('\n');
        lines
            .filter_map(|line| Some(line.strip_suffix('\n')?.to_owned()))
            .collect()
    }

    fn in_thread(
        name: &'static str,
        mut write: impl FnMut(&str) -> RedisResult<()> + Send + 'static,
    ) -> Self {
        let keys = Arc::new(Mutex::new(String::new()));
        let shared = Arc::downgrade(&keys);
        std::thread::spawn(move || {
            for number in (0..MOST_WRITES).take_while(|_| shared.strong_count() > 0) {
                let key = format!("{name}:{number}");
                if let (Ok(()), Some(keys)) = (write(&key), shared.upgrade()) {
                    keys.lock().unwrap().extend([&key, "\n"]);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        Self::Thread(keys)
    }
}

fn urls(ports: &[u16]) -> Vec<String> {
    ports
        .iter()
        .map(|port| format!("redis://127.0.0.1:{port}"))
        .collect()
}

/// It checks that its Sentinels' role is `sentinel`, and leaves it to the program to ask for a new connection.
fn redis_rs_sentinel(ports: &[u16]) -> Writer {
    let mut client = SentinelClient::build(
        urls(ports),
        "mymaster".to_owned(),
        None,
        SentinelServerType::Master,
    )
    .unwrap();
    let mut kept = None;
    Writer::in_thread("redis-rs-sentinel", move |key| {
        let mut connection = kept.take().map_or_else(|| client.get_connection(), Ok)?;
        connection.set::<_, _, ()>(key, "v")?;
        kept = Some(connection);
        Ok(())
    })
}

/// On tokio. The blocking cluster connection asks for the slots only after a redirection, which a dead server cannot send.
fn redis_rs_cluster(ports: &[u16]) -> Writer {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let client = redis::cluster::ClusterClient::new(urls(ports)).unwrap();
    let mut connection = runtime.block_on(client.get_async_connection()).unwrap();
    Writer::in_thread("redis-rs-cluster", move |key| {
        runtime.block_on(redis::AsyncCommands::set(&mut connection, key, "v"))
    })
}

fn spawn(name: &str, mut command: Command, ports: &[u16], files: &TempDir) -> Process {
    command
        .args(ports.iter().map(u16::to_string))
        .current_dir(files);
    Process::spawn(name, command, files.path())
}

fn start_writers(members: &Members, files: &TempDir) -> Vec<(&'static str, Writer)> {
    let ports = |port: &dyn Fn(usize) -> u16| [0, 1, 2].map(port);
    let shard_ports = ports(&|index| members.shard_port(index, 0));
    let sentinel_ports = ports(&|index| members.sentinel_port(index));
    let mut writers = vec![
        ("redis-rs-sentinel", redis_rs_sentinel(&sentinel_ports)),
        ("redis-rs-cluster", redis_rs_cluster(&shard_ports)),
    ];
    for name in [
        "redis-py-sentinel",
        "redis-py-cluster",
        "glide-cluster",
        "ioredis-sentinel",
        "ioredis-cluster",
        "node-redis-sentinel",
        "node-redis5-sentinel",
        "node-redis-cluster",
        "phpredis-sentinel",
        "phpredis-cluster",
        "go-redis-sentinel",
        "go-redis-cluster",
    ] {
        let mut command = match name.split('-').next() {
            Some("redis" | "glide") => python("failover/writer.py"),
            Some("phpredis") => interpreted("php", "failover/writer.php"),
            Some("go") => go_writer(),
            _ => node("failover/writer.mjs"),
        };
        command.arg(name);
        let ports = if name.ends_with("cluster") {
            shard_ports.to_vec()
        } else {
            members.ports()
        };
        writers.push((name, Writer::Process(spawn(name, command, &ports, files))));
    }
    writers
}

fn await_progress(writers: &[(&str, Writer)], when: &str) {
    let goal = |(_, writer): &(&str, Writer)| writer.acknowledged().len() + WRITES_TO_RESUME;
    let goals: Vec<_> = writers.iter().map(goal).collect();
    let stuck = || {
        let behind = writers
            .iter()
            .zip(&goals)
            .filter(|((_, of), goal)| of.acknowledged().len() < **goal);
        behind.map(|((name, _), _)| *name).collect::<Vec<_>>()
    };
    let resumed = poll(|| stuck().is_empty().then_some(()));
    assert!(resumed.is_some(), "{:?} do not write {when}", stuck());
}

#[test]
fn sentinel_and_cluster_clients_resume_writing_and_lose_nothing() {
    let (mut members, first) = start("");
    let files = TempDir::new().unwrap();
    let writers = start_writers(&members, &files);
    await_progress(&writers, "at the start");

    members.kill(first);
    let second = members.primary();
    await_progress(&writers, "after kill -9");

    members.start_again(first);
    members.write_everywhere("SET back 1");
    members.signal(second, Signal::TERM);
    members.await_exit(second);
    let mut client = members.connect(members.primary());
    await_progress(&writers, "after SIGTERM");

    for key in writers.iter().flat_map(|(_, writer)| writer.acknowledged()) {
        assert_eq!(client.ask(&["GET", &key]), Reply::bulk("v"), "{key}");
    }
}

#[test]
fn bullmq_and_celery_lose_no_job_when_the_primary_is_killed() {
    let mut members = Members::start(3, SHARDS, "min_replicas_to_write = 1\n");
    members.write_everywhere("SET first 1");
    let files = TempDir::new().unwrap();
    let mut queues = [
        spawn(
            "bullmq",
            node("failover/bullmq.mjs"),
            &members.ports(),
            &files,
        ),
        spawn(
            "celery",
            python("failover/celery_app.py"),
            &members.ports(),
            &files,
        ),
    ];
    await_running(&queues);
    members.kill(members.primary());
    members.primary();
    assert_pass(&mut queues, &files);
}

fn await_running(queues: &[Process]) {
    let is_running = |queue: &Process| queue.stdout().contains("running");
    assert!(poll(|| queues.iter().all(is_running).then_some(())).is_some());
}

fn assert_pass(queues: &mut [Process], files: &TempDir) {
    std::fs::write(files.path().join("failed-over"), "").unwrap();
    for queue in queues {
        assert!(queue.wait().success(), "{}", queue.words());
        assert!(queue.stdout().ends_with("passed\n"));
        println!("{}", queue.stdout());
    }
}

#[test]
fn sidekiq_and_bullmq_lose_no_job_in_twenty_hand_overs() {
    let members = Members::start(3, SHARDS, "");
    members.write_everywhere("SET first 1");
    let files = TempDir::new().unwrap();
    let mut queues = [
        ("sidekiq", interpreted("ruby", "failover/sidekiq_app.rb")),
        ("bullmq", node("failover/bullmq.mjs")),
    ]
    .map(|(name, command)| spawn(name, command, &members.ports(), &files));
    await_running(&queues);
    for _ in 0..20 {
        let old = members.primary();
        assert_eq!(members.connect(old).run("FAILOVER"), Reply::ok());
        members.await_following(old);
        // Both have found the new primary before it hands over in turn.
        let mut client = members.connect(members.primary());
        client.run("CONFIG RESETSTAT");
        poll(|| {
            client
                .run("INFO commandstats")
                .text()
                .contains("cmdstat_evalsha")
                .then_some(())
        })
        .unwrap();
        // Each push of Sidekiq adds its queue to this set. The first find may be an old push, and the third shows that the second was answered.
        for _ in 0..3 {
            poll(|| (client.run("SREM queues default") == Reply::Integer(1)).then_some(()))
                .unwrap();
        }
    }
    assert_pass(&mut queues, &files);
    assert!(
        queues[1].stdout().contains(" 0 refused"),
        "{}",
        queues[1].words()
    );
}
