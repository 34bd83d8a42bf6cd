//! Stock clients work unchanged, on the main port and as cluster clients, at 1, 2 and 4 shards.
//!
//! The scripts in `tests/clients/` check every reply themselves. With `KEVY_TEST_SERVER=redis` the plain
//! ones run against Redis, which shows that they expect what Redis does.

use std::process::Command;

use kevy_tests::clients::{node, python, succeed, tool};
use kevy_tests::process::{self, Process};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use kevy_tests::slots::key_on_each_shard;

const SHARDS: [u16; 3] = [1, 2, 4];

fn servers() -> impl Iterator<Item = (u16, Server)> {
    SHARDS
        .into_iter()
        .map(|shards| (shards, Spec::threads(shards).cluster().start()))
}

fn run(mut command: Command, args: &[&str]) -> String {
    command.args(args);
    succeed(command)
}

/// The client says that it got to its end, and in cluster mode that it saw every shard.
fn assert_passed(output: &str, nodes: Option<u16>) {
    assert!(output.ends_with("passed\n"), "{output}");
    if let Some(nodes) = nodes {
        assert!(output.contains(&format!("nodes {nodes}\n")), "{output}");
    }
}

#[test]
fn redis_py_on_the_main_port() {
    for (_, server) in servers() {
        for protocol in ["2", "3"] {
            let port = server.port().to_string();
            assert_passed(
                &run(python("redis_py.py"), &["plain", &port, protocol]),
                None,
            );
        }
    }
}

#[test]
fn redis_py_cluster() {
    for (shards, server) in servers() {
        for (protocol, port) in [("2", server.shard_port(shards - 1)), ("3", server.port())] {
            let port = port.to_string();
            let output = run(python("redis_py.py"), &["cluster", &port, protocol]);
            assert_passed(&output, Some(shards));
        }
    }
}

#[test]
fn redis_py_with_a_primary_and_a_replica() {
    for shards in SHARDS {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        for protocol in ["2", "3"] {
            let ports = [primary.port(), replica.port()].map(|port| port.to_string());
            let args = [ports[0].as_str(), &ports[1], protocol];
            assert_passed(&run(python("redis_py_replica.py"), &args), None);
        }
    }
}

#[test]
fn ioredis_on_the_main_port() {
    for (_, server) in servers() {
        assert_passed(
            &run(node("ioredis.mjs"), &["plain", &server.port().to_string()]),
            None,
        );
    }
}

#[test]
fn ioredis_cluster() {
    for (shards, server) in servers() {
        for port in [server.shard_port(shards - 1), server.port()] {
            let output = run(node("ioredis.mjs"), &["cluster", &port.to_string()]);
            assert_passed(&output, Some(shards));
        }
    }
}

/// At four shards, from a shard's port and from the main port.
fn cluster_of_four() -> (Server, [String; 2]) {
    let server = Spec::threads(4).cluster().start();
    let ports = [server.shard_port(1), server.port()].map(|port| port.to_string());
    (server, ports)
}

#[test]
fn node_redis_cluster() {
    let (_server, ports) = cluster_of_four();
    for port in &ports {
        for protocol in ["2", "3"] {
            let output = run(node("node_redis.mjs"), &[port, protocol]);
            assert_passed(&output, Some(4));
        }
    }
}

#[test]
fn valkey_glide_cluster() {
    let (_server, ports) = cluster_of_four();
    for port in &ports {
        assert_passed(&run(python("valkey_glide.py"), &[port]), None);
    }
}

fn redis_cli(port: u16, args: &[&str]) -> String {
    let mut command = Command::new(tool("redis-cli"));
    command
        .args(["-h", "127.0.0.1", "-p", &port.to_string()])
        .args(args);
    succeed(command)
}

#[test]
fn redis_cli_on_the_main_port() {
    for (_, server) in servers() {
        let cli = |args: &[&str]| redis_cli(server.port(), args);
        assert_eq!(cli(&["set", "foo", "bar"]), "OK\n");
        assert_eq!(cli(&["get", "foo"]), "bar\n");
        assert_eq!(cli(&["mset", "a", "1", "b", "2", "c", "3"]), "OK\n");
        assert_eq!(cli(&["mget", "a", "b", "c", "d"]), "1\n2\n3\n\n");
        assert_eq!(cli(&["incr", "a"]), "2\n");
        assert_eq!(cli(&["dbsize"]), "4\n");
        assert_eq!(cli(&["-3", "get", "absent"]), "\n");
        assert!(cli(&["get"]).starts_with("ERR wrong number of arguments for 'get' command"));
        assert_eq!(cli(&["--scan", "--pattern", "f*"]), "foo\n");
        let many: Vec<_> = (0..500).map(|n| format!("SET many:{n} {n}\r\n")).collect();
        let piped = redis_cli_reading(&server.port().to_string(), "--pipe", &many.concat());
        assert!(piped.ends_with("errors: 0, replies: 500\n"), "{piped}");
        assert_eq!(cli(&["dbsize"]), "504\n");
        assert_eq!(cli(&["flushall"]), "OK\n");
    }
}

/// `-c` follows `MOVED` by reading its text, so any port serves any key.
#[test]
fn redis_cli_follows_moved() {
    for (shards, server) in servers() {
        let keys = key_on_each_shard("cli:", shards);
        for port in server.every_port() {
            for key in &keys {
                assert_eq!(
                    redis_cli(port, &["-c", "set", key, "v"]),
                    "OK\n",
                    "{key} by {port}"
                );
                assert_eq!(
                    redis_cli(port, &["-c", "get", key]),
                    "v\n",
                    "{key} by {port}"
                );
            }
        }
        let mut main = server.connect();
        assert_eq!(main.run("DBSIZE"), Reply::Integer(i64::from(shards)));
    }
}

/// `redis-cli` with this text as its input.
fn redis_cli_reading(port: &str, option: &str, text: &str) -> String {
    let mut command = Command::new("sh");
    let pipe = r#"printf %s "$1" | "$2" -h 127.0.0.1 -p "$3" "$4""#;
    command.args(["-c", pipe, "sh", text]);
    command.arg(tool("redis-cli")).args([port, option]);
    succeed(command)
}

/// Lines of one session, and what is printed for each. `-c` stays where it was sent last: there the transaction is made.
const SESSION: &[(&str, &str)] = &[
    ("flushall", "OK"),
    ("set s v", "OK"),
    ("get s", "v"),
    ("incrby n 41", "41"),
    ("rpush l a b", "2"),
    ("lrange l 0 -1", "a\nb"),
    ("hset h f 1", "1"),
    ("hgetall h", "f\n1"),
    ("sadd m a", "1"),
    ("smembers m", "a"),
    ("zadd z 1.5 a", "1"),
    ("zrange z 0 -1 withscores", "a\n1.5"),
    ("xadd x 1-1 f v", "1-1"),
    ("xrange x - +", "1-1\nf\nv"),
    ("pfadd p a b", "1"),
    ("pfcount p", "2"),
    ("expire s 100", "1"),
    ("persist s", "1"),
    ("del s n l h m z x p", "8"),
    ("get {t}a", ""),
    ("multi", "OK"),
    ("set {t}a 1", "QUEUED"),
    ("incr {t}b", "QUEUED"),
    ("exec", "OK\n1"),
    ("del {t}a {t}b", "2"),
    ("mset a 1 b 2 c 3 d 4 e 5 f 6", "OK"),
    ("mget a b c d e f", "1\n2\n3\n4\n5\n6"),
];

#[test]
fn redis_cli_cluster() {
    let (server, ports) = cluster_of_four();
    for port in &ports {
        let (lines, printed): (Vec<_>, Vec<_>) = SESSION.iter().copied().unzip();
        let text = redis_cli_reading(port, "-c", &(lines.join("\n") + "\n"));
        let text = text
            .lines()
            .filter(|line| !line.starts_with("-> Redirected"));
        let text: Vec<_> = text.collect();
        assert_eq!(text.join("\n"), printed.join("\n"));
        let port = port.parse().expect("a port");
        let scanned = redis_cli(port, &["-c", "--scan"]);
        let mut keys: Vec<_> = scanned.lines().collect();
        keys.sort_unstable();
        assert_eq!(keys, ["a", "b", "c", "d", "e", "f"]);
        hears_what_is_published(port, server.port());
    }
}

fn hears_what_is_published(port: u16, elsewhere: u16) {
    let directory = tempfile::TempDir::new().expect("a temporary directory");
    let mut command = Command::new(tool("redis-cli"));
    let port = port.to_string();
    command.args(["-h", "127.0.0.1", "-p", &port, "-c", "subscribe", "news"]);
    let subscriber = Process::spawn("subscriber", command, directory.path());
    let heard = |text: &str| process::poll(|| (subscriber.stdout() == text).then_some(()));
    assert!(heard("subscribe\nnews\n1\n").is_some());
    let told = redis_cli(elsewhere, &["-c", "publish", "news", "hello"]);
    assert_eq!(told, "1\n");
    assert!(heard("subscribe\nnews\n1\nmessage\nnews\nhello\n").is_some());
}

fn redis_benchmark(port: u16, args: &[&str]) -> String {
    let mut command = Command::new(tool("redis-benchmark"));
    command
        .args(["-h", "127.0.0.1", "-p", &port.to_string()])
        .args(["-t", "set,get", "-n", "20000", "-r", "1000", "-q"])
        .args(args);
    succeed(command)
}

/// It reports a rate for each test, and errors in the same output.
fn assert_measured(output: &str) {
    for name in ["SET: ", "GET: "] {
        let rates = output.matches(name).count();
        assert!(
            rates >= 1 && output.contains("requests per second"),
            "{output}"
        );
    }
    assert!(!output.contains("rror"), "{output}");
}

#[test]
fn redis_benchmark_on_the_main_port() {
    for (_, server) in servers() {
        assert_measured(&redis_benchmark(server.port(), &["-P", "16"]));
        let keys = server.connect().run("DBSIZE").integer();
        assert!((900..=1_001).contains(&keys), "{keys} of about 1000 keys");
    }
}

/// Its tests of other types than strings.
const BENCHMARKS: [&str; 10] = [
    "INCR", "LPUSH", "RPUSH", "LPOP", "RPOP", "SADD", "HSET", "SPOP", "ZADD", "ZPOPMIN",
];

/// It calls a cluster of one node invalid.
#[test]
fn redis_benchmark_cluster() {
    for (shards, server) in servers().filter(|(shards, _)| *shards > 1) {
        for port in [server.shard_port(0), server.port()] {
            assert_measured(&redis_benchmark(port, &["--cluster", "-P", "4"]));
            // The last of each option counts.
            let names = BENCHMARKS.join(",").to_lowercase();
            let types = ["--cluster", "-P", "4", "-n", "2000", "-t", &names];
            let output = redis_benchmark(port, &types);
            for name in BENCHMARKS {
                assert!(output.contains(&format!("{name}: ")), "{name}: {output}");
            }
            assert!(!output.contains("rror"), "{output}");
        }
        let counts = (0..shards).map(|shard| {
            let mut main = server.connect_shard(shard);
            main.run("DBSIZE").integer()
        });
        // Every port speaks for the whole keyspace.
        let counts: Vec<_> = counts.collect();
        assert!(
            counts
                .iter()
                .all(|count| *count == counts[0] && *count > 900),
            "{counts:?}"
        );
    }
}

#[test]
fn socket_io_on_the_main_port_and_on_a_node_local_cluster() {
    let spec = Spec::threads(4).cluster().arg("--cluster-node-local");
    let server = spec.arg("yes").start();
    for (mode, port) in [("plain", server.port()), ("cluster", server.shard_port(1))] {
        let script = node("applications/socket_io.mjs");
        assert_passed(&run(script, &[mode, &port.to_string()]), None);
    }
}
