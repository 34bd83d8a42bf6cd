//! `kevy undo`, alone and in groups.

use super::*;
use kevy_tests::connection::Connection;
use kevy_tests::replicas::Node;

pub(super) fn undo(port: u16, flags: &[&str]) -> Ended {
    run_kevy(
        &[&["undo", "--port", &port.to_string()], flags].concat(),
        &[],
    )
}

/// Runs an undo without the question, and returns what it has printed.
pub(super) fn undone(port: u16, flags: &[&str], code: i32) -> String {
    let ended = undo(port, &[&["--yes"], flags].concat());
    assert_eq!(ended.code, Some(code), "{ended:?}");
    ended.stdout
}

pub(super) fn log_at(port: u16, flags: &[&str]) -> String {
    let ended = run_kevy(
        &[&["log", "--port", &port.to_string()], flags].concat(),
        &[],
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

/// Waits until the server has logged such a command, and returns the position of the first.
pub(super) fn position(port: u16, command: &str) -> String {
    let found = poll(|| {
        Some(
            log_at(port, &["--command", command])
                .split(' ')
                .nth(1)?
                .to_owned(),
        )
    });
    found.expect("it is logged")
}

pub(super) fn run_all(client: &mut Connection, lines: &[&str]) {
    for line in lines {
        assert!(!matches!(client.run(line), Reply::Error(_)), "{line}");
    }
}

pub(super) fn values(client: &mut Connection, keys: &str) -> String {
    let text = |value: &Reply| {
        if *value == Reply::Null {
            "-".into()
        } else {
            value.text()
        }
    };
    let values: Vec<_> = client
        .run(&format!("MGET {keys}"))
        .items()
        .iter()
        .map(text)
        .collect();
    values.join(" ")
}

pub(super) fn start() -> (Server, Connection, u16) {
    let server = Spec::threads(2).durable().start();
    let (client, port) = (server.connect(), server.port());
    (server, client, port)
}

#[test]
fn an_undo_asks_first_and_names_copies_or_replaces_what_was_written_again() {
    let ((server, mut client, port), parent) = (start(), TempDir::new().unwrap());
    run_all(
        &mut client,
        &[
            "MSET idle 1 busy 1 ended 1",
            "SAVE",
            "FLUSHALL",
            "INCR busy",
            "SET ended 2",
            "DEL ended",
            "FLUSHDB",
            "SET busy 1",
            "INCR busy",
        ],
    );
    let at = position(port, "flushall");
    assert_eq!(log_at(port, &[]), log(server.directory(), &[]));
    let (plan, unanswered) = (undo(port, &[&at, "--dry-run"]), undo(port, &[&at]));
    assert!(
        plan.code == Some(0)
            && plan.stdout.contains("db0 FLUSHALL")
            && plan.stdout.contains("restore 1 key,"),
        "{plan:?}"
    );
    assert!(
        unanswered.code == Some(1) && unanswered.stderr.contains("nothing was written"),
        "{unanswered:?}"
    );
    assert_eq!(values(&mut client, "idle busy ended"), "- 2 -");

    assert!(undone(port, &[&at], 4).contains("  db0 busy\n  db0 ended\n"));
    assert_eq!(values(&mut client, "idle busy ended"), "1 2 -");
    client.run("SET idle 2");
    let again = undone(port, &[&at, "--copy-to", "old:"], 4);
    assert!(
        again.contains("Already undone: 1 key") && !again.contains("idle"),
        "{again}"
    );
    assert_eq!(
        values(&mut client, "idle busy old:idle old:busy old:ended"),
        "2 2 - 1 1"
    );

    assert!(undone(port, &[&at, "--copy-to", "old:"], 4).contains("exists already: 2 keys"));

    let saved = parent.path().join("saved");
    undone(port, &[&at, "--replace", "--save", text(&saved)], 0);
    assert_eq!(values(&mut client, "idle busy ended"), "2 1 1");
    client.send(&fs::read(saved).unwrap()).unwrap();
    assert_eq!(
        [(); 2].map(|()| client.read().unwrap()),
        [Reply::ok(), Reply::ok()]
    );
    assert_eq!(values(&mut client, "busy"), "2");
}

#[test]
fn expiries_and_evictions_are_labelled_and_neither_are_chosen_nor_count_as_writes() {
    let (_server, mut client, port) = start();
    run_all(
        &mut client,
        &["MSET shortened 1 evicted 1", "SET brief 1 PX 1"],
    );
    let since = now();
    client.run("PEXPIRE shortened 2000");
    poll(|| (client.run("EXISTS shortened brief").integer() == 0).then_some(())).unwrap();
    run_all(
        &mut client,
        &[
            "CONFIG SET maxmemory-policy allkeys-random",
            "CONFIG SET maxmemory 1",
        ],
    );
    poll(|| (client.run("DBSIZE").integer() == 0).then_some(())).unwrap();
    client.run("CONFIG SET maxmemory 0");
    let removals = log_at(port, &["--command", "del"]);
    assert!(
        removals.contains("DEL shortened (expired)\n")
            && removals.contains("DEL evicted (evicted)\n"),
        "{removals}"
    );
    assert!(log_at(port, &["--command", "evicted", "--json"]).contains(r#""cause":"evicted""#));
    undone(port, &["--since", &since], 0);
    assert_eq!(values(&mut client, "shortened evicted brief"), "1 - -");
    undone(port, &["--since", &since, "--command", "evicted"], 0);
    assert_eq!(values(&mut client, "shortened evicted brief"), "1 1 -");

    // A restored key that is evicted comes back with the next run.
    client.run("CONFIG SET maxmemory 1");
    poll(|| (client.run("DBSIZE").integer() == 0).then_some(())).unwrap();
    let at = position(port, "pexpireat");
    assert!(
        undo(port, &[&at, "--dry-run"])
            .stdout
            .contains("may not fit into maxmemory")
    );
    client.run("CONFIG SET maxmemory 0");
    undone(port, &[&at], 0);
    assert_eq!(values(&mut client, "shortened"), "1");
}

#[test]
fn deadlines_that_have_passed_since_are_extended_only_on_request() {
    let (_server, mut client, port) = start();
    let lines = [
        "HSET h kept 1 brief 1",
        "MULTI",
        "SET brief 1 PX 3000",
        "HPEXPIRE h 3000 FIELDS 1 brief",
        "SET timer 1 PX 3000",
        "DEL brief h",
        "EXEC",
    ];
    run_all(&mut client, &lines);
    poll(|| (client.run("EXISTS timer").integer() == 0).then_some(())).unwrap();
    let at = position(port, "hpexpireat");
    let printed = undone(port, &[&at, "--command", "del"], 0);
    undone(port, &[&at, "--command", "del"], 0);
    assert!(
        printed.contains("would have expired by now: 1 key"),
        "{printed}"
    );
    assert_eq!(
        (
            client.run("EXISTS brief").integer(),
            client.run("HLEN h").integer()
        ),
        (0, 1)
    );
    undone(
        port,
        &[&at, "--command", "del", "--extend", "1h", "--replace"],
        0,
    );
    assert!(client.run("TTL brief").integer() > 3000);
    assert!(client.run("HTTL h FIELDS 1 brief").items()[0].integer() > 3000);
}

#[test]
fn indexes_aliases_and_libraries_get_their_old_form_unless_they_were_changed_again() {
    let (_server, mut client, port) = start();
    let load = |client: &mut Connection, name: &str, result: u8| {
        let code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
        );
        assert_eq!(
            client.ask(&["FUNCTION", "LOAD", "REPLACE", &code]),
            Reply::bulk(name)
        );
    };
    run_all(
        &mut client,
        &[
            "FT.CREATE i SCHEMA t TAG",
            "FT.ALIASADD alias i",
            "HSET d t x",
        ],
    );
    ["lost", "reloaded"]
        .into_iter()
        .for_each(|name| load(&mut client, name, 1));
    client.run("SAVE");
    let since = now();
    run_all(
        &mut client,
        &["FUNCTION FLUSH", "FLUSHALL", "FT.CREATE wrong SCHEMA t TAG"],
    );
    let until = now();
    load(&mut client, "reloaded", 2);
    assert!(
        undone(port, &["--since", &since, "--until", &until], 4)
            .contains("as it is:\n  library reloaded\n")
    );
    assert_eq!(
        ["lost", "reloaded"].map(|name| client.run(&format!("FCALL {name} 0")).integer()),
        [1, 2]
    );
    assert_eq!(client.run("FT._LIST").items().len(), 1);
    client.run("FT.ALTER i SCHEMA ADD more TAG");
    undone(port, &[&position(port, "ft.alter")], 0);
    assert_eq!(
        client.run("FT.SEARCH alias @t:{x} NOCONTENT").items()[1],
        Reply::bulk("d")
    );
    assert_eq!(client.run("FT.INFO i").at("attributes").items().len(), 1);
}

#[test]
fn an_undo_from_the_history_of_a_follower_writes_to_the_primary() {
    let members = Members::start(3, 2, "");
    let primary = members.primary();
    for line in [
        "MSET idle 1 busy 1",
        "SET brief 1 PX 1",
        "FLUSHALL",
        "SET busy 2",
    ] {
        members.write(primary, line);
        members.await_reply(primary, "EXISTS brief", |reply| reply.integer() == 0);
    }
    let port = members.port((primary + 1) % 3);
    let at = position(port, "flushall");
    assert!(log_at(port, &[]).contains("DEL brief (expired)"));
    assert!(undone(port, &[&at], 4).contains("db0 busy"));
    assert_eq!(values(&mut members.connect(primary), "idle busy"), "1 2");
}

#[test]
fn an_undo_finds_the_writer_of_each_scope() {
    let members = Members::start_with_scopes(3, 1, ("a:=a, b:=b", "forward = true"), "");
    let (keys, reader) = (["a:1", "b:1", "b:2", "other"], 2);
    for key in keys {
        members.write(reader, &format!("SET {key} 1"));
        assert_eq!(
            members.connect(reader).run(&format!("DEL {key}")).integer(),
            1
        );
    }
    let port = members.port(reader);
    poll(|| (log_at(port, &["--command", "del"]).lines().count() == keys.len()).then_some(()))
        .unwrap();
    members.write(reader, "SET b:2 2");
    undone(port, &["--since", "1h ago", "--command", "del"], 4);
    assert_eq!(
        keys.map(|key| values(&mut members.connect(reader), key)),
        ["1", "1", "2", "1"]
    );
}

#[test]
fn the_steps_of_a_move_are_not_undone_and_a_member_that_has_dropped_a_scope_revives_nothing() {
    let (members, (a, b)) = (
        Members::start_with_scopes(3, 1, ("a:=a, b:=b", ""), ""),
        (0, 1),
    );
    members.write(a, "MSET a:1 1 a:2 1");
    members.write(b, "SET b:1 1");
    let since = now();
    members.connect(a).run("DEL a:2");
    members.connect(b).run("DEL b:1");
    members.write(a, "MOVE-SCOPE a: from a to b");
    run_all(&mut members.connect(b), &["SET a:2 2", "DEL a:2"]);
    members.await_reply(a, "DBSIZE", |reply| reply.integer() == 0);
    undone(members.port(b), &["--since", &since], 0);
    let printed = undone(members.port(a), &["--since", &since], 4);
    assert!(
        printed.contains("Chosen: 1 effect") && printed.contains("  db0 a:2\n"),
        "{printed}"
    );
    assert_eq!(values(&mut members.connect(b), "a:1 a:2 b:1"), "1 - 1");
}

#[test]
fn the_history_of_a_replica_serves_after_its_full_sync_and_a_restart_of_its_primary() {
    let (mut primary, replica) = (Node::primary(1, ""), Node::standalone(2, ""));
    primary.connect().run("SET a 1");
    let line = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    run_all(&mut replica.connect(), &["SET unrelated 1", &line]);
    poll(|| (replica.connect().run("GET a") == Reply::bulk("1")).then_some(())).unwrap();
    primary.connect().run("DEL a");
    let at = position(replica.port(), "del");
    primary.stop();
    primary.start_again();
    replica
        .connect()
        .run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    undone(replica.port(), &[&at], 0);
    assert_eq!(values(&mut primary.connect(), "a"), "1");
}

#[test]
fn an_undo_that_cannot_be_made_says_why_and_can_be_finished_later() {
    let (_server, mut client, port) = start();
    run_all(
        &mut client,
        &["SETRANGE large 2000000 x", "SET small 1", "FLUSHALL"],
    );
    let at = position(port, "flushall");
    client.ask(&[
        "SET",
        "seed",
        &(0..400_000)
            .map(|number| number.to_string())
            .collect::<String>(),
    ]);
    for (flags, words) in [
        (&["99999999999"][..], "has logged no change there"),
        (&[&at, "--command", "del"], "no effect there is chosen"),
    ] {
        let ended = undo(port, flags);
        assert!(
            ended.code == Some(1) && ended.stderr.contains(words),
            "{ended:?}"
        );
    }
    client.run("CONFIG SET maxmemory 1");
    assert!(undone(port, &[&at], 1).contains("OOM"));
    run_all(
        &mut client,
        &[
            "CONFIG SET maxmemory 0",
            "RENAME seed large",
            "DEL large",
            "CONFIG SET proto-max-bulk-len 1mb",
        ],
    );
    let deletion = log_at(port, &["--command", "del", "--match", "large"]);
    let deletion = deletion.lines().last().unwrap().split(' ').nth(1).unwrap();
    assert!(undone(port, &[deletion], 1).contains("proto-max-bulk-len"));
    client.run("CONFIG SET proto-max-bulk-len 512mb");
    undone(port, &[deletion], 0);
    undone(port, &[&at], 4);
    assert_eq!(client.run("EXISTS small large").integer(), 2);

    run_all(&mut client, &["CONFIG SET history-max-size 1", "SAVE"]);
    await_status(
        port,
        &[],
        0,
        &["less than history-seconds, because it has reached history-max-size"],
    );
    assert!(undo(port, &[&at]).stderr.contains("begins later"));
}

#[test]
fn a_pinned_history_outlasts_its_size_limit() {
    let (_server, mut client, port) = start();
    run_all(
        &mut client,
        &[
            "SET a 1",
            "DEL a",
            "CONFIG SET history-pinned yes",
            "CONFIG SET history-max-size 1",
            "SAVE",
            "SAVE",
        ],
    );
    poll(|| {
        (!client
            .run("INFO persistence")
            .text()
            .contains("history_bytes:0\r"))
        .then_some(())
    })
    .unwrap();
    await_status(port, &[], 0, &["It is pinned"]);
    undone(port, &[&position(port, "del")], 0);
    assert_eq!(values(&mut client, "a"), "1");
}
