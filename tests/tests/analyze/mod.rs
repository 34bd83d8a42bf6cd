//! `kevy analyze` on kevy and on Redis. Put another `redis-server` first in `PATH` to test with it.

mod page;
mod services;

use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::ports::free_ports;
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Ended, Redis, Spec, run_kevy};
use serde_json::{Value, json};

/// Keys that would be markup in a page, or commands to a terminal, with the text that shows each.
const HOSTILE_KEYS: [(&[u8], &str); 4] = [
    (
        b"</script><img src=x onerror=document.title='run'>",
        "</script><img src=x onerror=document.title='run'>",
    ),
    (
        b"<!--<script>{{report}}&amp;",
        "<!--<script>{{report}}&amp;",
    ),
    (b"\x1b[2J\r\n\x00\xff", r"\x1b[2J\r\n\x00\xff"),
    (
        "键\u{202e}\u{9b}\u{2028}".as_bytes(),
        r"键\u{202e}\u{9b}\u{2028}",
    ),
];

fn analyze(port: u16, flags: &[&str]) -> Ended {
    run_kevy(
        &[&["analyze", "--port", &port.to_string()], flags].concat(),
        &[],
    )
}

fn report(port: u16, flags: &[&str]) -> Value {
    let ended = analyze(port, &[&["--json"], flags].concat());
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    serde_json::from_str(&ended.stdout).expect("it is JSON")
}

/// Runs a command for each number below `count`, and returns the memory of the keys that they have written.
fn fill(client: &mut Connection, count: usize, words: impl Fn(usize) -> Vec<String>) -> u64 {
    let mut bytes = 0;
    for commands in (0..count).map(words).collect::<Vec<_>>().chunks(500) {
        let both = |words: &Vec<String>| {
            [request(words), request(&["MEMORY", "USAGE", &words[1]])].concat()
        };
        client
            .send(&commands.iter().flat_map(both).collect::<Vec<_>>())
            .expect("the server reads");
        for _ in commands {
            assert!(!matches!(client.read().expect("a reply"), Reply::Error(_)));
            bytes += client.read().expect("a reply").integer().unsigned_abs();
        }
    }
    bytes
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

/// A JSON text of about 1 KB without spaces, which has much in common with those of other numbers.
fn order(number: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(number as u64);
    let mut item = || json!({"article": rng.u32(..100_000), "state": "shipped", "warehouse": "north", "currency": "EUR", "gift_wrapped": false});
    json!({"order": number, "items": (0..10).map(|_| item()).collect::<Vec<_>>()}).to_string()
}

/// Writes keys of three patterns and types, and returns the memory of each pattern, which is the largest first.
fn fill_shop(client: &mut Connection) -> [u64; 3] {
    let uuid = |number: usize| {
        format!(
            "{:08x}-cafe-4bad-beef-{number:012x}",
            number * 2_654_435_761 % (1 << 32)
        )
    };
    [
        fill(client, 300, |at| {
            words(&format!("SET order:{at}:body {}", order(at)))
        }),
        fill(client, 200, |at| {
            words(&format!("SET session_{} token EX 5000", uuid(at)))
        }),
        fill(client, 1, |_| {
            words(&format!("RPUSH queue:mail {}", "x".repeat(5000)))
        }),
    ]
}

/// The name, the keys and the bytes of each row.
fn rows<'a>(rows: &'a Value, name: &str) -> Vec<(&'a str, u64, u64)> {
    let row = |row: &'a Value| {
        (
            row[name].as_str().unwrap_or_default(),
            number(&row["keys"]),
            number(&row["bytes"]),
        )
    };
    rows.as_array().expect("an array").iter().map(row).collect()
}

fn number(value: &Value) -> u64 {
    value
        .as_u64()
        .unwrap_or_else(|| panic!("{value} is no number"))
}

fn assert_shop(report: &Value, [orders, sessions, queue]: [u64; 3]) {
    let prefixes = [
        ("order:*:body", 300, orders),
        ("session_*", 200, sessions),
        ("queue:mail", 1, queue),
    ];
    assert_eq!(rows(&report["prefixes"], "pattern"), prefixes);
    assert_eq!(
        rows(&report["types"], "name"),
        [("string", 500, orders + sessions), ("list", 1, queue)]
    );
    assert_eq!(
        rows(&report["deadlines"], "name"),
        [("without", 301, orders + queue), ("with", 200, sessions)]
    );
    let largest = json!({"bytes": queue, "database": 0, "key": "queue:mail", "type": "list", "has_deadline": false});
    assert_eq!(report["largest_keys"][0], largest);
    assert_eq!(
        [
            &report["keys"],
            &report["measured_keys"],
            &report["margin_bytes"]
        ],
        [501, 501, 0]
    );
}

#[test]
fn the_sizes_are_those_that_kevy_and_redis_report() {
    let (one, many, redis) = (
        Spec::threads(1).start(),
        Spec::threads(8).start(),
        Redis::start(),
    );
    for (mut client, port) in [
        (one.connect(), one.port()),
        (many.connect(), many.port()),
        (redis.connect(), redis.port()),
    ] {
        assert_eq!(report(port, &[])["prefixes"], json!([]));
        let sizes = fill_shop(&mut client);
        assert_shop(&report(port, &[]), sizes);
        assert_shop(&report(port, &["--all"]), sizes);
    }
}

#[test]
fn any_port_of_kevy_in_cluster_mode_gives_all_keys() {
    for is_node_local in ["no", "yes"] {
        let server = Spec::threads(3)
            .cluster()
            .arg("--cluster-node-local")
            .arg(is_node_local)
            .start();
        let sizes = fill_shop(&mut server.connect());
        for port in server.every_port() {
            assert_shop(&report(port, &[]), sizes);
        }
    }
}

#[test]
fn a_node_of_a_redis_cluster_is_reported_as_such() {
    let bus = free_ports(1);
    let arguments = [
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus.first().to_string(),
    ];
    let redis = Redis::start_in(tempfile::tempdir().expect("a directory"), &arguments);
    let mut client = redis.connect();
    run(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
    poll(|| (client.run("GET a") == Reply::Null).then_some(())).expect("the cluster comes up");
    let sizes = fill_shop(&mut client);
    let report = report(redis.port(), &[]);
    assert_shop(&report, sizes);
    assert!(
        report["notes"]
            .to_string()
            .contains("covers only its own keys")
    );
}

#[test]
fn each_database_has_its_own_prefixes() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    let [small, large] = [("3", 10), ("11", 20)].map(|(database, count)| {
        client.ask(&["SELECT", database]);
        fill(&mut client, count, |at| {
            words(&format!("SET order:{at} {}", order(at)))
        })
    });
    let report = report(server.port(), &[]);
    assert_eq!(
        rows(&report["databases"], "name"),
        [("11", 20, large), ("3", 10, small)]
    );
    assert_eq!(
        rows(&report["prefixes"], "pattern"),
        [("order:*", 10, small), ("order:*", 20, large)]
    );
    assert_eq!(report["compression"]["tried_values"], 30);
}

#[test]
fn a_sample_counts_all_keys_and_finds_a_huge_one_with_a_name_of_its_own() {
    let server = Spec::threads(4).start();
    let mut client = server.connect();
    let even = fill(&mut client, 20_000, |at| {
        words(&format!("SET {{even}}:{at:05} value"))
    });
    let uneven = fill(&mut client, 20_000, |at| {
        words(&format!("SETRANGE uneven:{at} {} x", at % 100))
    });
    let huge = fill(&mut client, 1, |_| words("SETRANGE leaderboard 9000000 x"));
    let report = report(server.port(), &["--samples", "1000"]);
    let prefixes = rows(&report["prefixes"], "pattern");
    assert_eq!(
        [prefixes[0], prefixes[2]],
        [("leaderboard", 1, huge), ("{even}:*", 20_000, even)]
    );
    assert_eq!((prefixes[1].0, prefixes[1].1), ("uneven:*", 20_000));
    // The order of the scan differs from run to run, so the bounds are six standard deviations.
    let margin = number(&report["margin_bytes"]);
    assert!(
        prefixes[1].2.abs_diff(uneven) <= 3 * margin && margin < uneven / 10,
        "{report}"
    );
    assert!(
        (850..1250).contains(&number(&report["measured_keys"])),
        "{report}"
    );
}

#[test]
fn no_key_counts_as_used_unless_that_is_allowed() {
    let (kevy, redis) = (Spec::threads(2).start(), Redis::start());
    for (mut client, port) in [
        (kevy.connect(), kevy.port()),
        (redis.connect(), redis.port()),
    ] {
        run(
            &mut client,
            "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0",
        );
        client.ask(&["SET", "string", &order(1)]);
        client.ask(&["SADD", "", "member"]);
        run(
            &mut client,
            &format!("HSET hash a {0} b {0} c {0}", "x".repeat(60)),
        );
        let has_no_touch = client.run("CLIENT NO-TOUCH OFF") == Reply::ok();
        let mut uses =
            || ["string", "hash", ""].map(|key| client.ask(&["OBJECT", "FREQ", key]).integer() - 5);
        let careful = report(port, &[]);
        assert_eq!(
            (uses(), !careful["compression"].is_null()),
            ([0; 3], has_no_touch)
        );
        assert_eq!(
            careful["notes"].to_string().contains("--touch"),
            !has_no_touch
        );
        assert_eq!(report(port, &["--touch"])["compression"]["tried_values"], 2);
        assert_eq!(uses(), if has_no_touch { [0; 3] } else { [1, 1, 0] });
    }
}

#[test]
fn large_values_are_not_read() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    run(&mut client, "SETRANGE string 5000000 x");
    fill(&mut client, 500, |at| {
        words(&format!("HSET hash {at} {}", order(at)))
    });
    client.ask(&[
        "JSON.SET",
        "document",
        "$",
        &json!(vec![order(1); 500]).to_string(),
    ]);
    let report = report(server.port(), &["--all"]);
    assert_eq!(
        report["compression"],
        json!({"saving_bytes": 0, "margin_bytes": 0, "tried_values": 0})
    );
    let calls = client.run("INFO commandstats").text();
    assert!(
        ["getrange", "hscan", "json.get"]
            .iter()
            .all(|name| !calls.contains(name)),
        "{calls}"
    );
}

#[test]
fn only_values_that_the_server_would_compress_show_a_saving() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    let hash = |key: String| {
        words(&format!(
            "HSET {key} a {0} b {0} c {0} d {0} e {0} f {0}",
            "a-field-value-".repeat(4)
        ))
    };
    fill(&mut client, 400, |at| {
        words(&format!("SET text:{at} {}", order(at)))
    });
    fill(&mut client, 400, |at| {
        words(&format!("JSON.SET document:{at} $ {}", order(at)))
    });
    fill(&mut client, 400, |at| hash(format!("hash:{at}")));
    fill(&mut client, 50, |at| {
        words(&format!("RPUSH list:{at} {}", order(at)))
    });
    fill(&mut client, 50, |at| {
        words(&format!("SET short:{at} {}", "x".repeat(120)))
    });
    fill(&mut client, 400, |at| {
        words(&format!("HSET long:{at} body {}", order(at)))
    });
    fill(&mut client, 50, |at| hash(format!("expiring:{at}")));
    for at in 0..50 {
        run(
            &mut client,
            &format!("HEXPIRE expiring:{at} 5000 FIELDS 1 a"),
        );
        let mut rng = fastrand::Rng::with_seed(at);
        let noise: Vec<u8> = (0..1000).map(|_| rng.u8(..)).collect();
        client.ask(&[b"SET", format!("noise:{at}").as_bytes(), &noise]);
    }
    let report = report(server.port(), &[]);
    let prefixes = report["prefixes"].as_array().expect("an array");
    assert_eq!(prefixes.len(), 8);
    for prefix in prefixes {
        let saving = number(&prefix["saving_bytes"]);
        if prefix["keys"] == 400 {
            assert!(saving > number(&prefix["bytes"]) / 2, "{prefix}");
        } else {
            assert_eq!(saving, 0, "{prefix}");
        }
    }
}

#[test]
fn the_saving_is_near_what_the_server_then_saves_and_is_not_counted_twice() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    for command in ["SET text:# ", "HSET hash:# body ", "JSON.SET document:# $ "] {
        fill(&mut client, 1000, |at| {
            words(&(command.replace('#', &at.to_string()) + &order(at)))
        });
    }
    let before = report(server.port(), &["--all"]);
    run(&mut client, "CONFIG SET value-compression yes");
    let is_done = || {
        let info = client.run("INFO memory").text();
        let has = |line| info.lines().any(|of| of == line);
        (has("compressed_values:3000") && has("compression_running:0")).then_some(())
    };
    poll(is_done).expect("all values are compressed");
    let after = report(server.port(), &["--all"]);
    let predicted = number(&before["compression"]["saving_bytes"]);
    let saved = number(&before["bytes"]) - number(&after["bytes"]);
    // The server trains on other samples, in an order that differs from run to run.
    assert!(
        predicted.abs_diff(saved) < saved / 10,
        "{predicted} {saved}"
    );
    assert_eq!(after["compression"]["saving_bytes"], 0, "{after}");
    assert!(
        client
            .run("INFO memory")
            .text()
            .contains("compressed_values:3000")
    );
}

#[test]
fn the_table_shows_hostile_keys_as_text() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    fill_shop(&mut client);
    for (key, _) in HOSTILE_KEYS {
        client.ask(&[b"SETRANGE", key, b"9000", b"x"]);
    }
    let table = analyze(server.port(), &[]).stdout;
    assert!(
        !table.contains(|of: char| of.is_control() && of != '\n'),
        "{table}"
    );
    for (_, text) in HOSTILE_KEYS {
        assert!(
            table.contains(&format!("string   0  {text}\n")),
            "{text} in {table}"
        );
    }
    let row = table
        .lines()
        .find(|line| line.ends_with("session_*"))
        .expect("a row");
    let cells: Vec<_> = row.split_whitespace().skip(3).collect();
    assert_eq!(cells, ["200", "100.0%", "0B", "string", "0", "session_*"]);
    let table = analyze(server.port(), &["--top", "1"]).stdout;
    assert!(
        table.contains("order:*:body\n")
            && table.contains("(others)\n")
            && !table.contains("session"),
        "{table}"
    );
}

#[test]
fn a_failure_says_what_is_wrong() {
    let (redis, unused) = (Redis::start(), free_ports(1));
    let mut client = redis.connect();
    run(&mut client, "SET k v");
    run(&mut client, "ACL SETUSER default -scan");
    for (port, flags, code, expected) in [
        (unused.first(), &[][..], 1, "Name a running server"),
        (redis.port(), &[], 1, "SCAN: the server replied: NOPERM"),
        (
            redis.port(),
            &["--html", "no/page.html"],
            1,
            "cannot write no/page.html: its directory does not exist",
        ),
        (redis.port(), &["--html", "."], 1, "it is a directory"),
        (redis.port(), &["--samples", "0"], 2, "--samples"),
        (
            redis.port(),
            &["--all", "--samples", "9"],
            2,
            "cannot be used with",
        ),
    ] {
        let ended = analyze(port, flags);
        assert_eq!(
            (ended.code, &ended.stdout[..]),
            (Some(code), ""),
            "{flags:?}"
        );
        assert!(ended.stderr.contains(expected), "{}", ended.stderr);
    }
}

#[test]
fn the_parts_add_up_to_the_used_memory_and_name_search_indexes() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    run(&mut client, "FT.CREATE notes SCHEMA text TEXT");
    fill(&mut client, 2000, |at| {
        ["HSET", &format!("n:{at}"), "text", &format!("word{at}")]
            .map(String::from)
            .into()
    });
    client.ask(&[&b"SET"[..], b"id:\x00\x01", b"v"]);
    client.ask(&[&b"SET"[..], b"id:\x00\x02", b"v"]);
    let report = report(server.port(), &[]);
    let parts = report["parts"].as_array().unwrap();
    assert!(
        parts
            .iter()
            .any(|part| part["name"] == "search index notes"),
        "{parts:?}"
    );
    let sum: u64 = parts
        .iter()
        .map(|part| part["bytes"].as_u64().unwrap())
        .sum();
    assert_eq!(Some(sum), report["used_memory_bytes"].as_u64(), "{parts:?}");
    assert!(
        analyze(server.port(), &[])
            .stdout
            .contains(r"id:*  (such as id:\x00\x0")
    );
}
