//! The `sh` blocks of the manual, run as they stand but for their ports.

use kevy_tests::binary::{kevy, repository};
use kevy_tests::ports::free_ports;
use std::fs::{self, File};
use std::process::{Command, Stdio};

/// The ports of the manual. Each gets the free port at its place.
const PORTS: [&str; 13] = [
    "6004", "6005", "6006", "6204", "6205", "6206", "16004", "16005", "16006", "6379", "6380",
    "9121", "26379",
];

/// Ends what a script has started, and defines `await PORT`.
const PRELUDE: &str = "set -e
trap 'code=$?; set +e; jobs -p | xargs -r kill -9 2>/dev/null; wait; exit $code' EXIT
await() { until redis-cli -p $1 ping 2>/dev/null | grep -q PONG; do sleep 0.1; done; }
";

/// A Redis with a key and a library, in the directory `redis`, and with its files in the working directory too.
const REDIS: &str = r#"mkdir redis
printf 'port 6379\nbind 127.0.0.1\ndir redis\nappendonly yes\nrepl-diskless-sync-delay 0\n' > redis.conf
redis-server redis.conf > redis.log &
await 6379
redis-cli -p 6379 set moved "from redis"
redis-cli -p 6379 function load $'#!lua name=moved_library\nredis.register_function("f", function() return 1 end)'
redis-cli -p 6379 save
cp -r redis/dump.rdb redis/appendonlydir .
gzip -k dump.rdb
"#;

/// A group whose primary has the port 6004 and the directory `data`. Its keys were flushed, and a snapshot was taken since.
const FLUSHED_GROUP: &str = "member() { kevy --cluster-node-id $1 --port $2 --replication-listen-port-base $3 --threads 1 --dir $1 \\
    --cluster-peers data@127.0.0.1:6204:6004,m2@127.0.0.1:6205:6005,m3@127.0.0.1:6206:6006 2> $1.log & }
member data 6004 16004; member m2 6005 16005; member m3 6006 16006
until redis-cli -p 6004 mset user:1 old user:2 old 2>/dev/null | grep -qx OK; do
  for port in 6005 6006; do redis-cli -p $port failover to 127.0.0.1 6004 >/dev/null 2>&1 || true; done; sleep 0.5
done
redis-cli -p 6004 flushall; redis-cli -p 6004 save; redis-cli -p 6004 set user:2 new
";

/// Clients that the TLS proxy must refuse. Each tries to overwrite the key, which an admitted client then reads.
const REFUSED_CLIENTS: &str = "certificate stranger
overwrite() { redis-cli -p 6380 $@ set greeting changed; }
overwrite || echo refused plain text
overwrite --tls --cacert ca.crt || echo refused no certificate
overwrite --tls --cacert ca.crt --cert stranger.crt --key stranger.key || echo refused unknown certificate
tls get greeting
";

/// What a script is made of.
enum Step {
    /// The block at this place in the section.
    Block(&'static str, usize),
    /// One line of it: they are alternatives.
    Line(&'static str, usize, usize),
    Shell(&'static str),
}

use Step::{Block, Line, Shell};

/// A page, the steps, and what they must print in this order.
type Walkthrough = (&'static str, &'static [Step], &'static [&'static str]);

const GET: Step = Shell("await 6004; redis-cli -p 6004 get moved");
const SERVE: Step = Shell("kevy --dir data --port 6004 &");
const AGAIN: Step = Shell("redis-cli -p 6004 shutdown; wait $!; rm -r data");

#[rustfmt::skip]
const WALKTHROUGHS: [Walkthrough; 12] = [
    ("CLUSTER", &[Block("Cluster mode", 0)], &["0-8191", "8192-16383", "MOVED 12182 127.0.0.1:6006", "OK\nOK\n"]),
    (
        "AVAILABILITY",
        &[Block("Example", 0), Block("When nobody can be elected", 0),
          Shell("for port in 6004 6005 6006; do start $port; done; echo rescued $(redis-cli -p $(primary) get k)")],
        &["OK\nv\n", " primary ", "rescued v"],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), Block("Move without downtime", 0), Block("Move without downtime", 1), Block("Move without downtime", 2),
          Shell("redis-cli -p 6004 role"), Block("Check the result", 0),
          Line("Back up and restore", 0, 0), Shell("rm backup.rdb"), Line("Back up and restore", 0, 1),
          Block("Back up and restore", 1), Shell("await 6005; redis-cli -p 6005 get moved"),
          Block("Go back without downtime", 0), Block("Go back without downtime", 1),
          Shell("redis-cli -p 6380 role; redis-cli -p 6380 fcall f 0; redis-cli -p 6380 shutdown nosave; wait $!"),
          Block("Go back from files", 0), Shell("await 6380; redis-cli -p 6380 get moved")],
        &["master\n", "1 function libraries\nequal", "from redis", "\nequal", "master\n", "\n1\n", "from redis"],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), Block("Start on a dump", 0), GET, AGAIN,
          Line("Import first", 0, 0), SERVE, GET, AGAIN, Line("Import first", 0, 1), SERVE, GET, AGAIN,
          Line("Import first", 0, 2), SERVE, GET],
        &["from redis"; 4],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), Block("Keep the configuration", 0), Shell("await 6379; redis-cli -p 6379 info server; redis-cli -p 6379 get moved")],
        &["port = 6379", "kevy_version", "from redis"],
    ),
    (
        "PERSISTENCE",
        &[Shell(REDIS), Line("Coming from Redis and going back", 0, 4), SERVE, GET, Line("Backup", 0, 0), Shell("rm backup.rdb"),
          Line("Backup", 0, 1), Line("Backup", 0, 2), Shell("grep -ac moved_library functions.rdb; redis-cli -p 6004 shutdown; wait $!"),
          Block("`kevy check`", 0), Shell("rm dump.rdb"), Block("Coming from Redis and going back", 1),
          Shell("await 6380; redis-cli -p 6380 get moved")],
        &["from redis", "1\n", "from redis"],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), Block("Move without downtime", 0), Block("Move without downtime", 1),
          Shell("printf 'port 26379\\nbind 127.0.0.1\\nsentinel monitor mymaster 127.0.0.1 6379 1\\n' > sentinel.conf"),
          Shell("redis-server sentinel.conf --sentinel > sentinel.log & await 26379"), Block("Beside Sentinel", 0),
          Shell("redis-cli -p 6004 set later 'from kevy'; until redis-cli -p 6379 get later | grep kevy; do sleep 0.1; done"), GET],
        &["from kevy", "from redis"],
    ),
    // The script reads the clock right after it has paused the Redis, and is interrupted there.
    ("MIGRATING", &[Shell(REDIS), Block("Move without downtime", 0), Block("Move without downtime", 1),
        Shell("set +e; date() { read -r _ _ _ script _ < /proc/$BASHPID/stat; kill -TERM $script; echo 0; }"), Block("Move without downtime", 2),
        Shell("redis-cli -p 6379 incrby unpaused 77; redis-cli -p 6004 role")],
        &["OK\nOK\nNot cut over", "77\n", "slave\n"]),
    ("RECOVERY", &[Shell(FLUSHED_GROUP), Block("Undo a mistake", 0), Shell("set +e; exec <<< y"), Block("Undo a mistake", 1),
        Shell("set -e; until redis-cli -p 6005 get user:1 | grep -q old; do sleep 0.1; done; redis-cli -p 6005 mget user:1 user:2"),
        Block("Keep the history on another machine", 0), Shell("until kevy log backup 2>/dev/null | grep -a 'SET user:2 new'; do sleep 0.2; done"),
        Shell("set +e"), Block("Carry a backup away", 0), Shell("set -e; ls copy")],
        &["db0 FLUSHALL", "Restored 1 key", "  db0 user:2\n", "old\nnew\n", "SET user:2 new", "kevy.backup"]),
    ("MONITORING", &[Block("Metrics and probes", 0)], &["ok\n", "kevy_shard_keys{shard=\"1\"}", "Shards of 127.0.0.1:6004"]),
    ("SCOPES", &[Block("Example", 0)], &["MISDIRECTED writer is 127.0.0.1:6004", "OK\n", "10\n"]),
    ("SECURITY", &[Block("A TLS proxy", 0), Block("A TLS proxy", 1), Shell(REFUSED_CLIENTS)],
        &["OK\n", "refused plain text", "refused no certificate", "refused unknown certificate", "hello\n"]),
];

/// The blocks that are not run, each with its reason.
const NOT_RUN: [(&str, &str, usize, &str); 2] = [
    ("MIGRATING", "Start on a dump", 1, "it needs Valkey"),
    ("EMBEDDED", "Performance", 0, "it is a benchmark"),
];

/// The heading of its section, and the text, of each block of a page.
fn blocks(page: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(repository().join(format!("docs/{page}.md"))).expect("a page");
    let (mut heading, mut blocks) = ("", Vec::new());
    for (index, part) in text.split("```").enumerate() {
        if index % 2 == 0 {
            let headings = part.lines().filter(|line| line.starts_with('#'));
            heading = headings
                .map(|of| of.trim_start_matches(['#', ' ']))
                .next_back()
                .unwrap_or(heading);
        } else if let Some(block) = part.strip_prefix("sh\n") {
            blocks.push((heading.to_owned(), block.to_owned()));
        }
    }
    blocks
}

fn script_of((page, steps, _): Walkthrough) -> String {
    let block = |section: &str, index: usize| {
        let found = blocks(page)
            .into_iter()
            .filter(|(of, _)| of == section)
            .nth(index);
        found
            .unwrap_or_else(|| panic!("{page} has no block {index} in {section}"))
            .1
    };
    let steps = steps.iter().map(|step| match *step {
        Block(section, index) => block(section, index),
        Line(section, index, line) => block(section, index)
            .lines()
            .nth(line)
            .expect("a line")
            .into(),
        Shell(text) => text.into(),
    });
    PRELUDE.to_owned()
        + &steps
            .collect::<Vec<_>>()
            .join("\n")
            .replace("/etc/redis/", "")
}

fn run(walkthrough: Walkthrough) {
    let (ports, directory) = (free_ports(16), tempfile::tempdir().expect("a directory"));
    let with_free_ports = |text: &str| -> String {
        let words = text.split_inclusive(|c: char| !c.is_ascii_digit());
        let words = words.map(|word| {
            let digits = word.trim_end_matches(|c: char| !c.is_ascii_digit());
            let place = PORTS.iter().position(|port| *port == digits);
            place.map_or(word.into(), |at| {
                word.replace(digits, &ports.at(at as u16).to_string())
            })
        });
        words.collect()
    };
    let path = |name| directory.path().join(name);
    fs::create_dir(path("bin")).expect("it is writable");
    std::os::unix::fs::symlink(kevy(), path("bin/kevy")).expect("it is writable");
    let search = std::env::var("PATH").expect("a PATH");
    // At its limit `timeout` kills the whole process group.
    let status = Command::new("timeout")
        .args([
            "-s",
            "KILL",
            "300",
            "bash",
            "-c",
            &with_free_ports(&script_of(walkthrough)),
        ])
        .env_clear()
        .env("PATH", format!("{}:{search}", path("bin").display()))
        .env("KEVY_THREADS", "2")
        .env(
            "KEVY_REPLICATION_LISTEN_PORT_BASE",
            ports.at(PORTS.len() as u16).to_string(),
        )
        .current_dir(directory.path())
        .stdin(Stdio::null())
        .stdout(File::create(path("stdout")).expect("it is writable"))
        .stderr(File::create(path("stderr")).expect("it is writable"))
        .status();
    let [output, errors] =
        ["stdout", "stderr"].map(|name| fs::read_to_string(path(name)).expect("text"));
    assert!(status.expect("bash runs").success(), "{output}\n{errors}");
    let mut rest = &output[..];
    for expected in walkthrough.2.iter().map(|text| with_free_ports(text)) {
        let found = rest.split_once(&expected);
        rest = found
            .unwrap_or_else(|| panic!("no {expected:?} in {output}\n{errors}"))
            .1;
    }
}

#[test]
fn the_commands_of_the_manual_do_what_it_says() {
    std::thread::scope(|scope| {
        for part in WALKTHROUGHS.chunks(3) {
            scope.spawn(|| part.iter().copied().for_each(run));
        }
    });
}

#[test]
fn every_block_of_the_manual_is_run_or_has_a_reason() {
    for file in fs::read_dir(repository().join("docs")).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let Some(page) = name.strip_suffix(".md") else {
            continue;
        };
        let blocks = blocks(page);
        for (at, (section, _)) in blocks.iter().enumerate() {
            let index = blocks[..at].iter().filter(|(of, _)| of == section).count();
            let of_page = WALKTHROUGHS.iter().filter(|(of, ..)| *of == page);
            let is_run = of_page.flat_map(|(_, steps, _)| *steps).any(|step| {
                matches!(*step, Block(of, number) | Line(of, number, _) if of == section && number == index)
            });
            let is_excused = NOT_RUN
                .iter()
                .any(|of| (of.0, of.1, of.2) == (page, section, index));
            assert!(is_run != is_excused, "block {index} of {section} in {name}");
        }
    }
}
