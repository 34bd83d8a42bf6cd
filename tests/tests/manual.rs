//! The `sh` blocks of the manual, run as they stand but for their ports.

mod programs;

use kevy_tests::binary::{examples_directory, kevy, repository};
use kevy_tests::clients::python;
use kevy_tests::ports::free_ports;
use std::fs::{self, File};
use std::process::{Command, Stdio};

/// The ports of the manual. Each gets the free port at its place.
const PORTS: [&str; 16] = [
    "6004", "6005", "6006", "6007", "6204", "6205", "6206", "6207", "16004", "16005", "16006",
    "16007", "6379", "6380", "9121", "26379",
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
cp dump.rdb appendonly.aof
gzip -k dump.rdb
"#;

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
    /// All blocks of the page, except those in `NOT_RUN`.
    Whole,
    /// All blocks of these sections of a page.
    Sections(&'static str, &'static [&'static str]),
    /// Saves the page's first block in this language under this path.
    Save(&'static str, &'static str),
    /// The block at this place in the section.
    Block(&'static str, usize),
    /// One line of it: they are alternatives.
    Line(&'static str, usize, usize),
    Shell(&'static str),
}

use Step::{Block, Line, Save, Sections, Shell, Whole};

/// A page, the steps, and what they must print in this order.
type Walkthrough = (&'static str, &'static [Step], &'static [&'static str]);

const GET: Step = Shell("await 6004; redis-cli -p 6004 get moved");
const SERVE: Step = Shell("kevy --dir data --port 6004 &");
const AGAIN: Step = Shell("redis-cli -p 6004 shutdown; wait $!; rm -r data");

/// The members of the guides have their ports and their threads in files, which the environment would override.
const OWN_SETTINGS: Step = Shell("unset KEVY_THREADS KEVY_REPLICATION_LISTEN_PORT_BASE");
/// The group of the guide, with the key `greeting`.
#[rustfmt::skip]
const GROUP: Step = Sections("guides/group", &["Configure the members", "Start the group", "Write to the primary"]);
/// A kevy that follows the Redis.
const FOLLOW: Step = Sections("guides/move-from-redis", &["Copy the data"]);
const SAVE_PYTHON: Step = Save("python", "example.py");
const RUN_PYTHON: Step = Shell("$PYTHON example.py");

#[rustfmt::skip]
const GUIDES: [Walkthrough; 11] = [
    ("guides/changes", &[OWN_SETTINGS, GROUP, Shell("PATH=$(dirname $PYTHON):$PATH"), Save("python", "mirror.py"), Whole],
        &["\"cause\":\"reset\"", "\"key\":\"user:", "\"key\":\"user:", "user:1 {\"name\": \"alice\", \"city\": \"paris\"}\nuser:2 {\"name\": \"bob\"}\n",
          "paris\"}\nuser:3 {\"name\": \"carol\"}\n", "paris\"}\nuser:4 {\"name\": \"carol\"}\n"]),
    ("guides/replace-member", &[OWN_SETTINGS, GROUP, Whole],
        &["OK\n", "No problems.\nhello\n", "group_members:a,b,c,d", "group_members:a,b,d", "\nd ", "No problems."]),
    ("guides/first-run", &[Whole], &["Ready to accept connections on 127.0.0.1:6004", "OK\nhello\nhello\n", "No problems.", "SHARD"]),
    ("guides/cache", &[Sections("guides/cache", &["Start the cache", "Fill it", "Find the large keys", "Find the hot keys"]),
        Shell("redis-cli -p 6004 info stats | grep -q 'evicted_keys:[1-9]'; grep 'maxmemory =' cache.toml"), Block("Stop the cache", 0)],
        &["maxmemory_human:32.00M", "OK\nOK\n", "largest keys", "report:annual", "by-cpu-time-us\npage:home\n", "by-net-bytes\npage:home\n", "64mb"]),
    ("guides/search", &[
        Sections("guides/search", &["What you need", "Create an index", "Add documents", "Search by words and filters", "Search by vector"]),
        SAVE_PYTHON, RUN_PYTHON, Block("Stop the server", 0)],
        &["num_docs\n3\n", "hash_indexing_failures\n0\n", "2\nproduct:1\nname\nGreen tea\nproduct:3\nname\nTea pot\n1\nproduct:1\nname\nGreen tea\n",
          "2\nproduct:1\ndistance\n0\nname\nGreen tea\nproduct:2\ndistance\n0.", "Black coffee\nGreen tea 0\nBlack coffee 0."]),
    // The undo exits with 4 when it leaves a key alone.
    ("guides/undo", &[Sections("guides/undo", &["What you need", "Find the client"]), Block("Undo it", 0),
        Shell("set +e"), Block("Undo it", 1), Shell("echo code $?"), Block("Undo it", 2), Sections("guides/undo", &["Recover the keys that were written again"]), Shell("set -e"),
        Sections("guides/undo", &["Undo a bad deployment", "Release the history"])],
        &["db0 FLUSHALL (FLUSHALL by addr=127.0.0.1:", " name=cleanup)", "Plan: restore 2 keys, and remove 0.\nWritten again since, and left as it is:\n  db0 jobs\n  db0 orders\n  db0 theme\nWith --merge", "Restored 2 keys, and removed 0 keys.",
          "code 4\nalice\nbob\n1\n", "first\nsecond\nthird\n42\n", "\nlight\n", "Restored 1 key, merged 0 keys, and removed 1 key.", "alice\n\ndave\nOK\n"]),
    ("guides/group", &[OWN_SETTINGS, GROUP, SAVE_PYTHON, RUN_PYTHON, Sections("guides/group", &["Test a failover", "Stop the group"])],
        &[" primary ", "No problems.\nOK\n", " primary ", "hello\nOK\n", "No problems."]),
    ("guides/move-from-redis", &[Whole], &["master_link_status:up", "\nequal\n", "alice\nOK\n", "master_link_status:up", "\nequal\n", "lag_bytes=0", "carol\n"]),
    ("guides/backups", &[Whole], &["\nequal\n", "SET user:2 bob", "FLUSHALL", "alice\nbob\n"]),
    ("guides/upgrade", &[OWN_SETTINGS, GROUP, Whole, Shell("ls before-upgrade.rdb; redis-cli -p 6005 get greeting")],
        &["kevy_version", "kevy_version", "kevy_version", "No problems.", "before-upgrade.rdb\nhello\n"]),
    ("guides/scopes", &[OWN_SETTINGS, Whole], &["auth:     b      c", "billing:  a      b", "OK\nOK\nCROSSSCOPE", "billing:  b ", "11\nOK\nbilling:  a ", "11\n"]),
];

/// This guide compiles the library in a project of its own, which takes minutes.
#[rustfmt::skip]
const EMBEDDING: Walkthrough = ("guides/embedding",
    &[Shell("ln -s \"$REPOSITORY\" kevy"), Block("Create the project", 0), Save("rust", "src/main.rs"),
      Sections("guides/embedding", &["Run it twice", "Look at the data with a server"])],
    &["This is visit 1.\nThis is visit 2.\nalice\n"]);

#[rustfmt::skip]
const REFERENCE: [Walkthrough; 13] = [
    ("ANALYZE", &[SERVE, Shell("await 6004; redis-cli -p 6004 mset order:1 a order:2 b"), Block("Where the memory goes", 0),
        Shell("grep -c order: memory.html; (while :; do redis-cli -p 6004 get order:1 > /dev/null; sleep 0.1; done) &"), Block("Which keys are busy", 0)],
        &["order:*", "1\n", "by-net-bytes\norder:1\n"]),
    ("CLUSTER", &[Block("Cluster mode", 0)], &["0-8191", "8192-16383", "MOVED 12182 127.0.0.1:6006", "OK\nOK\n"]),
    (
        "AVAILABILITY",
        &[OWN_SETTINGS, GROUP, Sections("guides/group", &["Stop the group"]), Block("No member is intact", 0),
          Sections("guides/group", &["Start the group"]), Shell("echo rescued $(redis-cli -p 6005 get greeting)")],
        &["rescued hello"],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), FOLLOW, Block("Cutting over from a script", 0), Shell("redis-cli -p 6004 role; kevy compare 127.0.0.1:6379 127.0.0.1:6004"),
          Block("Without downtime", 0), Block("Without downtime", 1),
          Shell("redis-cli -p 6380 role; redis-cli -p 6380 fcall f 0; redis-cli -p 6380 shutdown nosave; wait $!"),
          Block("`kevy export`", 0), Shell("await 6380; redis-cli -p 6380 get moved")],
        &["master\n", "1 function libraries\nequal", "\nequal", "master\n", "\n1\n", "from redis"],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), Block("Start on a dump", 0), GET, AGAIN,
          Line("`kevy import`", 0, 0), SERVE, GET, AGAIN, Line("`kevy import`", 0, 1), SERVE, GET, AGAIN,
          Line("`kevy import`", 0, 2), SERVE, GET, AGAIN, Line("`kevy import`", 0, 3), SERVE, GET, AGAIN, Line("`kevy import`", 0, 4), SERVE, GET],
        &["from redis"; 6],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), Block("Keep the configuration", 0), Shell("await 6379; redis-cli -p 6379 info server; redis-cli -p 6379 get moved")],
        &["port = 6379", "kevy_version", "from redis"],
    ),
    (
        "BACKUP",
        &[Shell(REDIS), Shell("kevy import - --dir data < dump.rdb"), SERVE, GET, Line("A single file", 0, 0), Shell("rm backup.rdb"),
          Line("A single file", 0, 1), Line("A single file", 0, 2), Shell("grep -ac moved_library functions.rdb; redis-cli -p 6004 shutdown; wait $!"),
          Sections("PERSISTENCE", &["`kevy check`"]), Shell("rm -r data; mkdir data; cp backup.rdb data/dump.rdb"), SERVE, GET],
        &["from redis", "1\n", "from redis"],
    ),
    (
        "MIGRATING",
        &[Shell(REDIS), FOLLOW,
          Shell("printf 'port 26379\\nbind 127.0.0.1\\nsentinel monitor mymaster 127.0.0.1 6379 1\\n' > sentinel.conf"),
          Shell("redis-server sentinel.conf --sentinel > sentinel.log & await 26379"), Block("Beside Sentinel", 0),
          Shell("redis-cli -p 6004 set later 'from kevy'; until redis-cli -p 6379 get later | grep kevy; do sleep 0.1; done"), GET],
        &["from kevy", "from redis"],
    ),
    // The script reads the clock right after it has paused the Redis, and is interrupted there.
    ("MIGRATING", &[Shell(REDIS), FOLLOW,
        Shell("set +e; date() { read -r _ _ _ script _ < /proc/$BASHPID/stat; kill -TERM $script; echo 0; }"), Block("Cutting over from a script", 0),
        Shell("redis-cli -p 6379 incrby unpaused 77; redis-cli -p 6004 role")],
        &["OK\nOK\nNot cut over", "77\n", "slave\n"]),
    // The undo names a member of a group whose keys were flushed, and that has taken a snapshot since. It is confirmed at the prompt.
    ("guides/undo", &[OWN_SETTINGS, GROUP,
        Shell("for request in 'mset user:1 old user:2 old' flushall save 'set user:2 new'; do redis-cli -p $primary $request; done"),
        Shell("until redis-cli -p 6004 get user:2 | grep -q new; do sleep 0.1; done"), Block("Find the client", 0), Block("Undo it", 0),
        Shell("kevy undo $position --port 6004 <<< y || echo code $?"),
        Shell("until redis-cli -p 6005 get user:1 | grep -q old; do sleep 0.1; done; redis-cli -p 6005 mget user:1 user:2"),
        Sections("BACKUP", &["A continuous backup"]), Shell("until kevy log backup 2>/dev/null | grep -a 'SET user:2 new'; do sleep 0.2; done"),
        Shell("set +e"), Sections("BACKUP", &["Copying it elsewhere"]), Shell("set -e; ls copy")],
        &["db0 FLUSHALL", "Restored 2 keys", "  db0 user:2\n", "code 4\nold\nnew\n", "SET user:2 new", "kevy.backup"]),
    ("MONITORING", &[Block("Metrics and probes", 0)], &["ok\n", "kevy_shard_keys{shard=\"1\"}", "Shards of 127.0.0.1:6004"]),
    // Without `forward`, a member names the writer.
    ("guides/scopes", &[OWN_SETTINGS, Shell("export KEVY_CLUSTER_FORWARD=no"), Block("Configure and start the members", 0), Block("Write through any member", 0)],
        &["MISDIRECTED writer is 127.0.0.1:6004", "MISDIRECTED writer is 127.0.0.1:6005"]),
    ("SECURITY", &[Block("A TLS proxy", 0), Block("A TLS proxy", 1), Shell(REFUSED_CLIENTS)],
        &["OK\n", "refused plain text", "refused no certificate", "refused unknown certificate", "hello\n"]),
];

/// The blocks that are not run, each with its reason.
#[rustfmt::skip]
const NOT_RUN: [(&str, &str, usize, &str); 7] = [
    ("MIGRATING", "Start on a dump", 1, "it needs Valkey"),
    ("guides/first-run", "Install", 0, "it makes a release build, as `packaging/check` does"),
    ("guides/kubernetes", "Build the image", 0, "it needs Docker and a registry"),
    ("guides/kubernetes", "Deploy the group", 0, "it needs the image"),
    ("guides/kubernetes", "Deploy the group", 1, "it needs Kubernetes"),
    ("guides/kubernetes", "Check a failover", 0, "it needs Kubernetes"),
    ("guides/kubernetes", "Roll out a change", 0, "it needs Kubernetes"),
];

/// A block of code in the manual.
#[derive(PartialEq)]
struct Code {
    page: String,
    section: String,
    /// Its place among the blocks of its section and its language.
    index: usize,
    text: String,
}

impl Code {
    fn is_excused(&self) -> bool {
        let place = (&self.page[..], &self.section[..], self.index);
        NOT_RUN.iter().any(|of| (of.0, of.1, of.2) == place)
    }
}

fn blocks(page: &str, language: &str) -> Vec<Code> {
    let text = fs::read_to_string(repository().join(format!("docs/{page}.md"))).expect("a page");
    let (mut heading, mut blocks) = ("", Vec::<Code>::new());
    for (index, part) in text.split("```").enumerate() {
        if index % 2 == 0 {
            let headings = part.lines().filter(|line| line.starts_with('#'));
            heading = headings
                .map(|of| of.trim_start_matches(['#', ' ']))
                .next_back()
                .unwrap_or(heading);
        } else if let Some(block) = part.strip_prefix(&format!("{language}\n")) {
            blocks.push(Code {
                page: page.into(),
                section: heading.into(),
                index: blocks.iter().filter(|of| of.section == heading).count(),
                text: block.into(),
            });
        }
    }
    blocks
}

/// The `sh` blocks that a step of a walkthrough of `page` runs.
fn blocks_of(page: &str, step: &Step) -> Vec<Code> {
    let of_section = |page: &str, section: &str| {
        let mut found = blocks(page, "sh");
        found.retain(|of| of.section == section);
        assert!(!found.is_empty(), "{page} has no block in {section}");
        found
    };
    match *step {
        Whole => blocks(page, "sh")
            .into_iter()
            .filter(|of| !of.is_excused())
            .collect(),
        Sections(page, sections) => sections
            .iter()
            .flat_map(|of| of_section(page, of))
            .collect(),
        Block(section, index) | Line(section, index, _) => {
            vec![of_section(page, section).remove(index)]
        }
        Save(..) | Shell(_) => Vec::new(),
    }
}

fn script_of((page, steps, _): Walkthrough) -> String {
    let steps = steps.iter().map(|step| {
        let text: String = blocks_of(page, step)
            .into_iter()
            .map(|of| of.text)
            .collect();
        match *step {
            Whole | Sections(..) | Block(..) => text,
            Line(_, _, line) => text.lines().nth(line).expect("a line").into(),
            Save(language, path) => format!(
                "cat > {path} <<'END'\n{}END",
                blocks(page, language)[0].text
            ),
            Shell(text) => text.into(),
        }
    });
    PRELUDE.to_owned()
        + &steps
            .collect::<Vec<_>>()
            .join("\n")
            .replace("/etc/redis/", "")
}

fn run(walkthrough: Walkthrough) {
    let (ports, directory) = (free_ports(16), tempfile::tempdir().expect("a directory"));
    let replication_ports = free_ports(4);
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
    let is_for_cargo =
        |name: &str| name == "HOME" || name == "CARGO_HOME" || name.starts_with("RUSTUP_");
    let seconds = if walkthrough.0 == EMBEDDING.0 {
        "1800"
    } else {
        "300"
    };
    // At its limit `timeout` kills the whole process group.
    let status = Command::new("timeout")
        .args([
            "-s",
            "KILL",
            seconds,
            "bash",
            "-c",
            &with_free_ports(&script_of(walkthrough)),
        ])
        .env_clear()
        .env("PATH", format!("{}:{search}", path("bin").display()))
        .envs(std::env::vars().filter(|(name, _)| is_for_cargo(name)))
        .env("REPOSITORY", repository())
        .env("EXAMPLES", examples_directory())
        .env("PYTHON", python("").get_program())
        .env("KEVY_THREADS", "2")
        .env(
            "KEVY_REPLICATION_LISTEN_PORT_BASE",
            replication_ports.first().to_string(),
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

/// Runs four walkthroughs at a time, since they mostly wait.
fn run_all(walkthroughs: &[Walkthrough]) {
    std::thread::scope(|scope| {
        for first in 0..4 {
            scope.spawn(move || {
                walkthroughs[first..]
                    .iter()
                    .step_by(4)
                    .copied()
                    .for_each(run);
            });
        }
    });
}

#[test]
fn the_commands_of_the_guides_do_what_they_say() {
    run_all(&GUIDES);
}

#[test]
fn the_commands_of_the_reference_do_what_it_says() {
    run_all(&REFERENCE);
}

#[test]
#[ignore = "it compiles a project; `.ci/full guides` runs it"]
fn the_program_of_the_embedding_guide_counts_its_runs() {
    run(EMBEDDING);
}

#[test]
fn every_block_of_the_manual_is_run_or_has_a_reason() {
    let walkthroughs = GUIDES.iter().chain(&REFERENCE).chain([&EMBEDDING]);
    let run: Vec<Code> = walkthroughs
        .flat_map(|(page, steps, _)| steps.iter().flat_map(|step| blocks_of(page, step)))
        .collect();
    for folder in ["", "guides/"] {
        for file in fs::read_dir(repository().join("docs").join(folder)).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            let Some(page) = name.strip_suffix(".md") else {
                continue;
            };
            for block in blocks(&format!("{folder}{page}"), "sh") {
                let Code { index, section, .. } = &block;
                assert!(
                    run.contains(&block) != block.is_excused(),
                    "block {index} of {section} in {name}"
                );
            }
        }
    }
}
