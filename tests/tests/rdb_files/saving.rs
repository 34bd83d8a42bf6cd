//! A server without a log saves an RDB file as Redis does, and the log is switched on and off while it runs.

use super::backup::{assert_balanced, open_accounts, under_transfers};
use super::directory;
use kevy_tests::connection::Connection;
use kevy_tests::contents::{assert_same, fill, run, state};
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Server, Spec};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// No log, and a save point that is not reached.
fn saving() -> Spec {
    Spec::threads(3).arg("--save").arg("3600 1")
}

pub(super) fn info(client: &mut Connection, field: &str) -> String {
    let text = client.run("INFO persistence").text();
    let value = |line: &str| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned());
    text.lines().find_map(value).expect("there is such a field")
}

pub(super) fn await_info(client: &mut Connection, field: &str, value: &str) {
    poll(|| (info(client, field) == value).then_some(())).expect(field);
}

fn shut_down(server: Server, command: &str) -> TempDir {
    let words: Vec<_> = command.split(' ').collect();
    assert!(server.connect().try_ask(&words).is_err(), "{command}");
    let (status, data) = server.ended();
    assert!(status.success(), "{command}: {status}");
    data
}

/// The names in a directory, but for the output of the processes.
fn files(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().expect("it is there").flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<_> = names.filter(|name| !name.starts_with("server")).collect();
    names.sort();
    names
}

#[test]
fn a_shutdown_saves_what_redis_would_save() {
    let as_redis = Spec::threads(2).durable().arg("--appendonly").arg("no");
    for (spec, command, is_kept) in [
        (as_redis.clone(), "", true),
        (as_redis.arg("--save").arg(""), "", false),
        (saving(), "", true),
        (saving(), "SHUTDOWN", true),
        (saving(), "SHUTDOWN NOSAVE", false),
        (Spec::threads(2), "", false),
        (Spec::threads(2), "SHUTDOWN SAVE", true),
    ] {
        let server = spec.clone().start();
        run(&mut server.connect(), "SET k v");
        let data = match command {
            "" => server.stop(Signal::TERM).1,
            _ => shut_down(server, command),
        };
        let found = spec.start_in(data).connect().run("EXISTS k").integer();
        assert_eq!(found == 1, is_kept, "{command}");
    }
}

#[test]
fn each_signal_shuts_down_with_its_own_options() {
    for (spec, name, options, signal, is_kept) in [
        (
            Spec::threads(2),
            "--shutdown-on-sigterm",
            "save",
            Signal::TERM,
            true,
        ),
        (
            Spec::threads(2),
            "--shutdown-on-sigterm",
            "save",
            Signal::INT,
            false,
        ),
        (
            Spec::threads(2),
            "--shutdown-on-sigint",
            "save now",
            Signal::INT,
            true,
        ),
        (
            saving(),
            "--shutdown-on-sigint",
            "nosave",
            Signal::INT,
            false,
        ),
        (
            saving(),
            "--shutdown-on-sigint",
            "nosave",
            Signal::TERM,
            true,
        ),
    ] {
        let spec = spec.arg(name).arg(options);
        let server = spec.clone().start();
        run(&mut server.connect(), "SET k v");
        let (_, data) = server.stop(signal);
        let found = spec.start_in(data).connect().run("EXISTS k").integer();
        assert_eq!(found == 1, is_kept, "{name} {options} {signal:?}");
    }
}

#[test]
fn a_save_point_writes_a_file_that_redis_loads() {
    let server = Spec::threads(3).arg("--dbfilename").arg("a.rdb").start();
    let mut client = server.connect();
    fill(&mut client, "key:", 300);
    assert_eq!(files(server.directory()), [""; 0]);
    assert_eq!(
        client.run("CONFIG GET dbfilename").items()[1].text(),
        "a.rdb"
    );
    let started = client.run("LASTSAVE").integer();
    assert_ne!(info(&mut client, "rdb_changes_since_last_save"), "0");
    assert_eq!(client.ask(&["CONFIG", "SET", "save", "1 1"]), Reply::ok());
    await_info(&mut client, "rdb_saves", "1");
    assert_eq!(info(&mut client, "rdb_changes_since_last_save"), "0");
    assert_eq!(info(&mut client, "aof_enabled"), "0");
    assert!(client.run("LASTSAVE").integer() > started);
    assert_eq!(files(server.directory()), ["a.rdb", "kevy.lock"]);
    let expected = state(&mut client);
    let redis = Redis::start_in(server.stop(Signal::KILL).1, &["--dbfilename", "a.rdb"]);
    assert_same(&state(&mut redis.connect()), &expected);
}

#[test]
fn a_save_under_writes_is_of_one_moment() {
    let server = Spec::threads(3).start();
    let mut client = server.connect();
    open_accounts(&mut client);
    under_transfers(server.port(), || {
        assert_eq!(client.run("BGSAVE").text(), "Background saving started");
        await_info(&mut client, "rdb_saves", "1");
    });
    let server = Spec::threads(2).start_in(server.stop(Signal::KILL).1);
    assert_balanced(&mut server.connect());
}

#[test]
fn a_failed_save_is_reported_stops_writes_and_keeps_the_server_up() {
    let mut server = saving().start();
    let mut client = server.connect();
    run(&mut client, "SET k v");
    let obstacle = server.directory().join("dump.rdb");
    fs::create_dir(&obstacle).expect("the directory is writable");
    assert_eq!(client.run("SAVE").error(), "ERR");
    assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "err");
    assert_eq!(info(&mut client, "rdb_changes_since_last_save"), "1");
    assert_eq!(files(server.directory()), ["dump.rdb", "kevy.lock"]);
    for _ in 0..3 {
        assert!(
            server
                .connect()
                .run("SET k w")
                .error()
                .starts_with("MISCONF")
        );
    }
    run(&mut client, "CONFIG SET stop-writes-on-bgsave-error no");
    assert_eq!(
        client.run("SHUTDOWN").error(),
        "ERR Errors trying to SHUTDOWN. Check logs."
    );
    server.process().signal(Signal::TERM);
    let mut refusals = || {
        server
            .process()
            .stderr()
            .matches("Not shutting down")
            .count()
    };
    poll(|| (refusals() == 2).then_some(())).expect("the signal is refused too");
    assert_eq!(client.run("SET k w"), Reply::ok());
    fs::remove_dir(obstacle).expect("it is empty");
    let (status, data) = server.stop(Signal::TERM);
    assert!(status.success());
    assert_eq!(saving().start_in(data).connect().run("GET k").text(), "w");
}

/// Whatever the next start says about the log, it finds the newest data.
#[test]
fn a_log_that_is_switched_under_writes_loses_nothing() {
    let (plain, durable) = (Spec::threads(3), Spec::threads(3).durable());
    for (first, switches, signal, second) in [
        (&plain, "yes", Signal::KILL, &durable),
        (&plain, "yes", Signal::KILL, &plain),
        (&durable, "no yes no yes", Signal::KILL, &durable),
        (&saving().durable(), "no", Signal::TERM, &durable),
        (&durable, "no", Signal::TERM, &durable),
        (&saving(), "yes no", Signal::TERM, &saving()),
        (&saving(), "yes", Signal::TERM, &saving()),
    ] {
        let server = first.clone().start();
        let mut client = server.connect();
        open_accounts(&mut client);
        let ((), transfers) = under_transfers(server.port(), || {
            for value in switches.split(' ') {
                let reply = client.ask(&["CONFIG", "SET", "appendonly", value]);
                assert_eq!(reply, Reply::ok());
                assert_eq!(client.run("CONFIG GET appendonly").items()[1].text(), value);
                assert_eq!(info(&mut client, "aof_enabled") == "1", value == "yes");
                let before = client.run("GET transfers");
                poll(|| (client.run("GET transfers") != before).then_some(()))
                    .expect("writes go on");
            }
        });
        let server = second.clone().start_in(server.stop(signal).1);
        let found = server.connect().run("GET transfers").text();
        assert_eq!(found, transfers.to_string(), "{switches}");
        assert_balanced(&mut server.connect());
    }
}

#[test]
fn a_log_that_cannot_be_written_is_not_switched_on() {
    let server = Spec::threads(2).ulimit("-f 1000").start();
    let mut client = server.connect();
    run(&mut client, "SET k v");
    assert_eq!(client.run("SAVE"), Reply::ok());
    // Even compressed, this exceeds the limit.
    run(&mut client, "SETRANGE large 30000000 x");
    let reply = client.run("CONFIG SET appendonly yes maxmemory 1gb");
    assert!(reply.error().contains("Unable to turn on AOF"), "{reply:?}");
    assert_eq!(client.run("CONFIG GET appendonly").items()[1].text(), "no");
    assert_eq!(client.run("CONFIG GET maxmemory").items()[1].text(), "0");
    assert_eq!(files(server.directory()), ["dump.rdb", "kevy.lock"]);
    run(&mut client, "DEL large");
    assert_eq!(client.run("CONFIG SET appendonly yes"), Reply::ok());
}

#[test]
fn a_server_that_replicates_keeps_its_log() {
    let primary = Node::primary(1, "");
    let reply = primary.connect().run("CONFIG SET appendonly no");
    assert!(
        reply.error().contains("replication needs the log"),
        "{reply:?}"
    );
    assert_eq!(
        primary.connect().run("CONFIG SET appendonly yes"),
        Reply::ok()
    );
}

#[test]
fn a_server_with_save_points_switches_its_log_on_to_become_a_replica() {
    let (server, primary) = (saving().start(), Node::primary(3, ""));
    run(&mut primary.connect(), "SET k v");
    let mut client = server.connect();
    assert_eq!(client.run("REPLICAOF NO ONE"), Reply::ok());
    assert_eq!(info(&mut client, "aof_enabled"), "0");
    run(
        &mut client,
        &format!("REPLICAOF 127.0.0.1 {}", primary.port()),
    );
    assert_eq!(info(&mut client, "aof_enabled"), "1");
    poll(|| (client.run("GET k") == Reply::bulk("v")).then_some(())).expect("it follows");
}

#[test]
fn a_save_takes_the_place_of_a_log_that_was_loaded_and_keeps_any_other() {
    let logged = || {
        let server = Spec::threads(2).durable().start();
        run(&mut server.connect(), "SET old 1");
        server.stop(Signal::TERM).1
    };
    let server = saving().start_in(logged());
    assert_eq!(server.connect().run("EXISTS old"), Reply::Integer(1));
    assert_eq!(server.connect().run("SAVE"), Reply::ok());
    assert_eq!(files(server.directory()), ["dump.rdb", "kevy.lock"]);

    let server = Spec::threads(1).start_in(logged());
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(0));
    assert_eq!(server.connect().run("SAVE"), Reply::ok());
    let aside = server.directory().join(&files(server.directory())[2]);
    let back = directory();
    fs::rename(aside, back.path()).expect("the directory is empty");
    let server = Spec::threads(2).durable().start_in(back);
    assert_eq!(server.connect().run("EXISTS old"), Reply::Integer(1));
}

#[test]
fn a_saved_file_counts_before_an_older_log_of_redis() {
    let data = directory();
    let log = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\nold\r\n";
    fs::write(data.path().join("appendonly.aof"), log).expect("the directory is writable");
    let server = saving().start_in(data);
    assert_eq!(server.connect().run("SET k new GET").text(), "old");
    let server = Spec::threads(2)
        .durable()
        .start_in(server.stop(Signal::TERM).1);
    assert_eq!(server.connect().run("GET k").text(), "new");
}

#[test]
fn the_directory_is_free_when_the_connection_of_a_shutdown_ends() {
    let server = Spec::threads(4).durable().start();
    let mut client = server.connect();
    fill(&mut client, "", 300);
    client.send(b"SHUTDOWN\r\n").expect("sent");
    assert_eq!(client.read_to_end().expect("an end"), b"");
    let lock = fs::File::open(server.directory().join("kevy.lock")).expect("a lock file");
    lock.try_lock().expect("nobody has it");
}

#[test]
fn a_start_does_not_guess_between_a_copied_dump_and_a_copied_append_only_file() {
    let server = saving().start();
    run(&mut server.connect(), "SET k saved");
    let data = server.stop(Signal::TERM).1;
    let aof = data.path().join("appendonly.aof");
    fs::write(&aof, "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nw\r\n").expect("writable");
    let touch = |path: &Path, time| {
        let file = fs::File::options().write(true).open(path).expect("a file");
        file.set_modified(time).expect("it is ours");
    };
    let copied = std::time::SystemTime::now() + std::time::Duration::from_mins(1);
    touch(&aof, copied);
    touch(&data.path().join("dump.rdb"), copied);
    let spec = Spec::threads(2).durable();
    let refused = spec.end_in(data.path());
    assert!(
        refused.stderr.contains("move the older one away"),
        "{refused:?}"
    );
    touch(&aof, std::time::UNIX_EPOCH);
    assert_eq!(spec.start_in(data).connect().run("GET k").text(), "saved");
}

#[test]
fn a_failed_switch_of_the_log_reverts_only_the_settings_of_its_own_command() {
    let server = Node::primary(2, "");
    let mut client = server.connect();
    client.run("MULTI");
    client.run("CONFIG SET appendonly no hz 20 masterauth secret");
    client.run("CONFIG SET maxmemory 1000000000");
    let replies = client.run("EXEC");
    assert!(matches!(replies.items()[0], Reply::Error(_)), "{replies:?}");
    assert_eq!(replies.items()[1], Reply::ok());
    for (name, value) in [
        ("appendonly", "yes"),
        ("hz", "10"),
        ("masterauth", ""),
        ("maxmemory", "1000000000"),
    ] {
        assert_eq!(
            client.ask(&["CONFIG", "GET", name]).items()[1].text(),
            value,
            "{name}"
        );
    }
}
