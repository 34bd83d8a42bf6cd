//! The log names the client and the command behind each write, and `kevy log` and `kevy undo` choose by them.

use super::undo::{log_at, position, run_all, start, undo, undone, values};
use super::*;
use kevy_tests::binary::repository;
use kevy_tests::connection::{Connection, request};
use kevy_tests::replicas::{Node, await_same};
use serde_json::Value;

pub(super) fn named(mut client: Connection, name: &str) -> Connection {
    assert_eq!(client.ask(&["CLIENT", "SETNAME", name]), Reply::ok());
    client
}

/// Sends all lines at once, and reads their replies.
fn pipeline(client: &mut Connection, lines: &[impl AsRef<str>]) {
    let words = |line: &str| request(&line.split(' ').collect::<Vec<_>>());
    let requests: Vec<_> = lines.iter().flat_map(|it| words(it.as_ref())).collect();
    client.send(&requests).expect("it is open");
    for line in lines {
        assert!(
            !matches!(client.read().expect("a reply"), Reply::Error(_)),
            "{}",
            line.as_ref()
        );
    }
}

/// For each position of a printed log: the client's name, the commands as they were sent, and the keys that have changed.
fn units(printed: &str) -> Vec<String> {
    let mut units = BTreeMap::<u64, std::collections::BTreeSet<String>>::new();
    for line in printed.lines() {
        let change: Value = serde_json::from_str(line).expect("an object");
        let position = change["position"]
            .as_str()
            .expect("a position")
            .rsplit(':')
            .next();
        let unit = units
            .entry(position.expect("a position").parse().expect("a number"))
            .or_default();
        let text = |value: &Value| value.as_str().unwrap_or("?").to_owned();
        unit.extend([
            format!("@{}", text(&change["client"]["name"])),
            text(&change["sent"]),
        ]);
        unit.extend(change["command"][1].as_str().map(str::to_lowercase));
    }
    let mut units: Vec<_> = units
        .into_values()
        .map(|unit| Vec::from_iter(unit).join(" "))
        .collect();
    units.sort();
    units
}

const SCRIPT: &str = "redis.call('set','s1',1);redis.call('incr','s2')";

/// Makes units of each kind, and returns what [`units`] gives for them.
fn write_units(connect: impl Fn() -> Connection) -> Vec<String> {
    let (mut one, mut waiter) = (named(connect(), "one"), named(connect(), "waiter"));
    waiter
        .send(&request(&["BLMOVE", "jobs", "active", "LEFT", "LEFT", "0"]))
        .expect("it is open");
    poll(|| {
        one.run("INFO clients")
            .text()
            .contains("blocked_clients:1")
            .then_some(())
    })
    .expect("it blocks");
    let mut lines: Vec<_> = (0..40).map(|at| format!("INCR k{at}")).collect();
    let mut expected: Vec<_> = (0..40).map(|at| format!("@one INCR k{at}")).collect();
    lines.extend(
        [
            "MSET a 1 b 1 c 1",
            "UNLINK a b",
            "MULTI",
            "SETEX d 9999 1",
            "GET c",
            "HINCRBY e f 1",
            "EXEC",
            "RPUSH jobs 1",
        ]
        .map(String::from),
    );
    lines.extend(
        [
            "CLIENT SETNAME two",
            &format!("EVAL {SCRIPT} 0"),
            "RENAME c z",
            "MULTI",
            "SET x 1",
            "SWAPDB 1 2",
            "FLUSHDB",
            "SET y 1",
            "EXEC",
        ]
        .map(String::from),
    );
    pipeline(&mut one, &lines);
    assert_eq!(waiter.read().expect("a reply"), Reply::bulk("1"));
    pipeline(
        &mut one,
        &[
            format!("SET large {}", "x".repeat(200_000)),
            "SET small 1".into(),
        ],
    );
    expected.extend(
        [
            "@one MSET a b c",
            "@one UNLINK a b",
            "@one HINCRBY SETEX d e",
            "@one RPUSH jobs",
            "@waiter BLMOVE active jobs",
            "@two EVAL s1 s2",
            "@two RENAME c z",
            "1 @two FLUSHDB SET SWAPDB x y",
            "@two SET large",
            "@two SET small",
        ]
        .map(String::from),
    );
    expected.sort();
    expected
}

#[test]
fn each_command_transaction_and_script_has_its_own_position_and_names_its_client() {
    for spec in [Spec::threads(1), Spec::threads(3), Spec::spread(4)] {
        let server = spec.durable().start();
        let expected = write_units(|| server.connect());
        assert_eq!(units(&log_at(server.port(), &["--json"])), expected);
        assert_eq!(units(&log(server.directory(), &["--json"])), expected);
    }
}

#[test]
fn a_replica_and_a_backup_have_the_units_of_the_primary() {
    let (primary, parent) = (Node::primary(2, ""), TempDir::new().unwrap());
    let (replica, backup) = (Node::replica_of(&primary, ""), parent.path().join("backup"));
    replica.await_info("master_link_status", "up");
    let _follower = follow(&backup, replica.port(), &[]);
    poll(|| (!files(&backup, "log").is_empty()).then_some(())).unwrap();
    let expected = write_units(|| primary.connect());
    await_same(&primary, &replica);
    assert_eq!(units(&log_at(replica.port(), &["--json"])), expected);
    let copied = || units(&run_kevy(&["log", text(&backup), "--json"], &[]).stdout);
    assert!(
        poll(|| (copied() == expected).then_some(())).is_some(),
        "{:?}",
        copied()
    );
}

#[test]
fn a_history_that_begins_later_still_names_a_client_that_has_written_before() {
    let primary = Node::primary(2, "");
    let mut client = named(primary.connect(), "old");
    client.run("SET before 1");
    let replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    client.run("SET synced 1");
    await_same(&primary, &replica);
    assert!(units(&log_at(replica.port(), &["--json"])).contains(&"@old SET synced".into()));
    for node in [&replica, &primary] {
        node.connect().run("SAVE");
        let since = now();
        client.run("SET saved 1");
        await_same(&primary, &replica);
        // Reading begins at the last snapshot before that time.
        let printed = log_at(node.port(), &["--since", &since, "--json"]);
        assert_eq!(units(&printed), ["@old SET saved"]);
    }
}

#[test]
fn the_follower_of_a_scope_gets_the_units_and_the_clients_of_that_scope() {
    let members = Members::start_with_scopes(3, 2, ("a:=a, a:b:=a", ""), "");
    members.write(0, "MSET a:0 0 a:b:0 0");
    let mut client = named(members.connect(0), "writer");
    pipeline(
        &mut client,
        &["SET a:1 1", "INCR a:b:1", "MSET a:2 1 a:b:2 1 a:3 1"],
    );
    let expected = [
        "@writer INCR a:b:1",
        "@writer MSET a:2 a:3",
        "@writer MSET a:b:2",
        "@writer SET a:1",
    ];
    let found = || units(&log_at(members.port(1), &["--client", "writer", "--json"]));
    assert!(
        poll(|| (found() == expected).then_some(())).is_some(),
        "{:?}",
        found()
    );
}

#[test]
fn a_forwarded_write_has_the_client_that_has_sent_it() {
    let members = Members::start_with_scopes(3, 1, ("a:=a", "forward = true"), "");
    members.write(0, "SET a:0 0");
    let mut client = named(members.connect(1), "first");
    let info = client.run("CLIENT INFO").text();
    let address = info.split(' ').find_map(|it| it.strip_prefix("addr="));
    poll(|| (client.run("SET a:1 1") == Reply::ok()).then_some(())).unwrap();
    pipeline(&mut client, &["CLIENT SETNAME second", "INCR a:2"]);
    assert_eq!(
        units(&log_at(
            members.port(0),
            &["--client", address.unwrap(), "--json"]
        )),
        ["@first SET a:1", "@second INCR a:2"]
    );
}

#[test]
fn log_and_undo_choose_by_client_database_and_sent_command() {
    let (server, _, port) = start();
    let [mut bad, mut good] = ["deploy-2", "deploy-1"].map(|name| named(server.connect(), name));
    run_all(
        &mut good,
        &[
            "CLIENT SETINFO LIB-NAME fine(py)",
            "MSET a 1 b 1 c 1 n 1",
            "SELECT 1",
            "SET a 1",
        ],
    );
    let since = now();
    run_all(
        &mut bad,
        &["UNLINK a", "DEL b", "INCR n", "SELECT 1", "FLUSHDB"],
    );
    run_all(&mut good, &["SELECT 0", "UNLINK c", "PFADD h x"]);
    for (flags, expected) in [
        ("--client deploy-2 --db 0", "a b n"),
        ("--client fine*", "c h"),
        ("--client 127.0.0.1 --command unlink", "a c"),
        ("--command del", "a b c"),
        ("--sent del,incr", "b n"),
        ("--db 1", "FLUSHDB"),
    ] {
        let flags: Vec<_> = ["--since", &since]
            .into_iter()
            .chain(flags.split(' '))
            .collect();
        let printed = log_at(port, &flags);
        let key = |line: &'_ str| {
            line.split(" (")
                .next()?
                .split(' ')
                .take(5)
                .last()
                .map(String::from)
        };
        assert_eq!(
            printed
                .lines()
                .filter_map(key)
                .collect::<Vec<_>>()
                .join(" "),
            expected
        );
        assert!(
            undo(port, &[&flags[..], &["--dry-run"]].concat())
                .stdout
                .starts_with(&printed)
        );
    }
    undone(
        port,
        &["--since", &since, "--client", "deploy-2", "--db", "0"],
        0,
    );
    assert_eq!(values(&mut good, "a b c n"), "1 1 - 1");
    assert_eq!(values(&mut bad, "a"), "-");
}

#[test]
fn the_undo_of_a_flush_of_all_databases_can_be_confined_to_one() {
    let (_server, mut client, port) = start();
    run_all(&mut client, &["SET a 0", "SELECT 1", "SET a 1", "FLUSHALL"]);
    undone(port, &[&position(port, "flushall"), "--db", "1"], 0);
    assert_eq!(values(&mut client, "a"), "1");
    client.run("SELECT 0");
    assert_eq!(values(&mut client, "a"), "-");
}

#[test]
fn a_restore_stops_before_the_entry_that_has_the_position() {
    let (server, mut client, port) = start();
    run_all(&mut client, &["SET kept 1"]);
    pipeline(
        &mut client,
        &[
            "SET {kept}1 1",
            "SET {kept}2 1",
            "DEL kept",
            "SET {kept}3 1",
        ],
    );
    let keys = keys(&restored(
        server.directory(),
        &["--before", &position(port, "del")],
    ));
    assert!(keys.starts_with("kept") && !keys.contains('3'), "{keys}");
}

#[test]
fn the_server_log_names_the_client_of_a_flush_or_a_swap_and_a_name_stays_text() {
    let mut server = Spec::threads(2).start();
    let mut client = named(server.connect(), "a\"b\\n{c}");
    run_all(
        &mut client,
        &[
            "SELECT 3",
            "SWAPDB 0 1",
            "EVAL redis.call('flushdb') 0",
            "MULTI",
            "FLUSHALL",
            "EXEC",
        ],
    );
    for name in ["SWAPDB", "FLUSHDB", "FLUSHALL"] {
        let start = format!("{name} in database 3 by the client addr=127.0.0.1:");
        let is_it = |line: &str| line.contains(&start) && line.contains(r#" name=a\"b\\n{c}"#);
        let found = poll(|| server.process().words().lines().any(is_it).then_some(()));
        assert!(found.is_some(), "{}", server.process().words());
    }
}

/// The sample has the writes of [`write_units`].
#[test]
fn the_units_of_format_1_are_read() {
    let server = Spec::threads(1).durable().start();
    let expected = write_units(|| server.connect());
    assert_eq!(
        units(&log(&repository().join("tests/data/units-1"), &["--json"])),
        expected
    );
}

#[test]
fn a_recent_log_fetches_little_and_names_a_client_whose_details_came_earlier() {
    let (server, mut observer, port) = start();
    let (mut client, value) = (named(server.connect(), "steady"), "x".repeat(1000));
    let mut times = Vec::new();
    for round in 0..2 {
        (0..200).for_each(|_| pipeline(&mut client, &vec![format!("SET old {value}"); 100]));
        // Times in the log may step back by a second, so reading begins that much earlier.
        std::thread::sleep(std::time::Duration::from_millis(1100));
        let since = now();
        client.run(&format!("SET new {round}"));
        times.push((since, now()));
        std::thread::sleep(std::time::Duration::from_millis(1100));
    }
    let mut sent = || {
        let info = observer.run("INFO stats").text();
        let line = info
            .lines()
            .find_map(|it| it.strip_prefix("total_net_output_bytes:"));
        line.unwrap().parse::<u64>().unwrap()
    };
    for (since, until) in times {
        let before = sent();
        let printed = log_at(port, &["--since", &since, "--until", &until, "--json"]);
        assert_eq!(units(&printed), ["@steady SET new"]);
        assert!(sent() - before < 10_000_000, "{}", sent() - before);
    }
}

#[test]
fn log_warns_of_a_time_before_the_history_and_refuses_a_position_as_a_time() {
    let (server, mut client, port) = start();
    let (since, port) = (now(), port.to_string());
    run_all(&mut client, &["SET a 1"]);
    let sources = [&["--port", &port][..], &[text(server.directory())]];
    let errors =
        || sources.map(|it| run_kevy(&[&["log", "--since", &since], it].concat(), &[]).stderr);
    assert_eq!(errors(), ["", ""]);
    run_all(&mut client, &["CONFIG SET history-seconds 0", "SAVE"]);
    let warns = || {
        errors()
            .iter()
            .all(|it| it.contains("the history begins at"))
    };
    assert!(poll(|| warns().then_some(())).is_some(), "{:?}", errors());
    let refused = run_kevy(&["log", "--port", &port, "--since", "4096"], &[]);
    assert!(
        refused.code == Some(2) && refused.stderr.contains("position"),
        "{refused:?}"
    );
}
