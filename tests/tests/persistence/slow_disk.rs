//! A disk whose syncs of the log hang until the test lets them go.

use kevy_tests::connection::{Connection, request};
use kevy_tests::process::{Signal, compile_library, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec, run_kevy};
use kevy_tests::slots::key_on_each_shard;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

/// Other files, and a new segment while it is empty, are synced as usual.
const LIBRARY: &str = r#"
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int fd) {
    char link[32], name[4096] = {0};
    struct stat file;
    sprintf(link, "/proc/self/fd/%d", fd);
    if (readlink(link, name, sizeof name - 1) > 0 && strstr(name, ".log") && !fstat(fd, &file) && file.st_size > 0)
        while (!access(FLAG, F_OK)) usleep(1000);
    return syscall(SYS_fdatasync, fd);
}
"#;

struct Disk(TempDir, PathBuf);

impl Disk {
    fn new() -> Self {
        let folder = TempDir::new().expect("a temporary directory");
        let source = format!(
            "#define FLAG \"{}/hangs\"{LIBRARY}",
            folder.path().display()
        );
        let library = compile_library(&source, folder.path());
        Self(folder, library)
    }

    fn start(&self, threads: u16, policy: &str) -> Server {
        let spec = Spec::spread(threads).durable();
        let spec = spec.preload(self.1.clone());
        spec.arg("--appendfsync").arg(policy).start()
    }

    fn hang(&self) {
        fs::write(self.0.path().join("hangs"), "").expect("a file");
    }

    fn recover(&self) {
        fs::remove_file(self.0.path().join("hangs")).expect("it hangs");
    }
}

fn field(client: &mut Connection, name: &str) -> String {
    let info = client.run("INFO persistence").text();
    let mut values = info.lines().filter_map(|line| line.split_once(':'));
    let found = values.find(|(field, _)| *field == name);
    found.expect("a field").1.to_owned()
}

fn await_field(client: &mut Connection, name: &str, is_wanted: impl Fn(&str) -> bool) {
    poll(|| is_wanted(&field(client, name)).then_some(())).expect(name);
}

#[test]
fn a_read_waits_only_for_writes_to_its_own_keys() {
    for threads in [1, 4] {
        let disk = Disk::new();
        let server = disk.start(threads, "always");
        let [mut writer, mut reader, mut client] = [(); 3].map(|()| server.connect());
        assert_eq!(client.run("MSET {a}new 1 {a}old 2 b 3"), Reply::ok());
        assert_eq!(client.run("RPUSH {a}list x"), Reply::Integer(1));
        disk.hang();
        writer.send(b"SET {a}new 9\r\n").expect("it is sent");
        await_field(&mut client, "aof_buffer_length", |bytes| bytes != "0");
        let script = "return redis.call('GET', KEYS[1])";
        reader.send(b"GET {a}new\r\n").expect("it is sent");

        assert_eq!(client.run("GET {a}old"), Reply::bulk("2"));
        assert_eq!(client.run("MGET {a}old b").items().len(), 2);
        assert_eq!(client.run("LRANGE {a}list 0 -1").items().len(), 1);
        assert_eq!(
            client.ask(&["EVAL", script, "1", "{a}old"]),
            Reply::bulk("2")
        );
        let pipeline = b"GET {a}old\r\nEXISTS b\r\nMULTI\r\nGET b\r\nEXEC\r\n".repeat(100);
        client.send(&pipeline).expect("it is sent");
        let pipeline = [request(&["GET", "{a}old"]), request(&["GET", "b"])].concat();
        client.send(&pipeline.repeat(100)).expect("it is sent");
        for _ in 0..700 {
            assert!(!matches!(client.read(), Err(_) | Ok(Reply::Error(_))));
        }

        // Neither the write nor the read of it has been answered when the server dies.
        server.stop(Signal::KILL);
        for mut held in [writer, reader] {
            assert_eq!(held.read_to_end().unwrap_or_default(), b"");
        }
    }
}

#[test]
fn no_read_waits_for_the_deletion_of_an_expired_key() {
    for (threads, is_active) in [(1, 0), (4, 0), (4, 1)] {
        let disk = Disk::new();
        let server = disk.start(threads, "always");
        let mut client = server.connect();
        assert_eq!(
            client.run(&format!("DEBUG SET-ACTIVE-EXPIRE {is_active}")),
            Reply::ok()
        );
        assert_eq!(client.run("SET kept 1"), Reply::ok());
        assert_eq!(client.run("SET brief 1 PX 500"), Reply::ok());
        disk.hang();
        let read = if is_active == 1 {
            "DBSIZE"
        } else {
            "EXISTS brief"
        };
        poll(|| (client.run(read) == Reply::Integer(is_active)).then_some(())).expect("it expires");
        assert_eq!(client.run("GET brief"), Reply::Null);
        assert_eq!(client.run("KEYS *").items(), [Reply::bulk("kept")]);
        server.stop(Signal::KILL);
    }
}

#[test]
fn scans_and_searches_wait_only_for_writes_that_they_show() {
    let unaffected = [
        "SCAN 0 MATCH other:* COUNT 1000",
        "SCAN 0 MATCH other:* TYPE hash COUNT 1000",
        "KEYS other:*",
        "FT.SEARCH others * NOCONTENT",
        "FT.AGGREGATE others * LOAD 1 @__key",
    ];
    for (threads, write) in [
        (1, "HSET doc:2 n 2"),
        (4, "HSET doc:2 n 2"),
        (4, "DEL doc:1"),
    ] {
        let disk = Disk::new();
        let server = disk.start(threads, "always");
        let [mut writer, mut client] = [(); 2].map(|()| server.connect());
        for name in ["doc", "other"] {
            let create = format!("FT.CREATE {name}s PREFIX 1 {name}: SCHEMA n NUMERIC");
            assert_eq!(client.run(&create), Reply::ok());
            assert_eq!(client.run(&format!("HSET {name}:1 n 1")), Reply::Integer(1));
        }
        let before = unaffected.map(|line| client.run(line));
        disk.hang();
        writer
            .send(format!("{write}\r\n").as_bytes())
            .expect("it is sent");
        await_field(&mut client, "aof_buffer_length", |bytes| bytes != "0");
        assert_eq!(unaffected.map(|line| client.run(line)), before);

        let affected = ["SCAN 0 COUNT 1000", "KEYS doc:*", "FT.SEARCH docs *"];
        assert_eq!(client.run("CONFIG RESETSTAT"), Reply::ok());
        let calls = ["scan:calls=1", "keys:calls=1", "search:calls=1"];
        assert_held_until_a_kill(server, &affected, &calls);
    }
}

#[test]
fn a_scan_does_not_wait_for_a_write_to_a_key_that_it_has_not_reached() {
    let disk = Disk::new();
    let server = disk.start(1, "always");
    let [mut writer, mut client] = [(); 2].map(|()| server.connect());
    let pairs: Vec<_> = (0..10_000).map(|number| format!("k{number} 1")).collect();
    for pairs in pairs.chunks(1000) {
        assert_eq!(
            client.run(&format!("MSET {}", pairs.join(" "))),
            Reply::ok()
        );
    }
    let first = client.run("SCAN 0");
    let is_returned = |key: &String| first.items()[1].items().contains(&Reply::bulk(key));
    let other = (0..10_000)
        .map(|number| format!("k{number}"))
        .find(|key| !is_returned(key));
    disk.hang();
    let write = request(&["SET", &other.expect("a key"), "2"]);
    writer.send(&write).expect("it is sent");
    await_field(&mut client, "aof_buffer_length", |bytes| bytes != "0");
    assert_eq!(client.run("SCAN 0"), first);
    server.stop(Signal::KILL);
}

#[test]
fn no_read_across_shards_waits_for_the_deletion_of_an_expired_key() {
    for (write, read) in [("SET {} 1", "MGET"), ("SADD {} 1", "SUNION")] {
        let disk = Disk::new();
        let server = disk.start(4, "always");
        let (mut client, keys) = (server.connect(), key_on_each_shard("brief:", 4));
        assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
        for key in &keys {
            client.run(&write.replace("{}", key));
            assert_eq!(client.run(&format!("PEXPIRE {key} 1")), Reply::Integer(1));
        }
        disk.hang();
        let read = format!("{read} {}", keys.join(" "));
        let mut have_expired = || {
            client
                .run(&read)
                .items()
                .iter()
                .all(|it| *it == Reply::Null)
        };
        poll(|| have_expired().then_some(())).expect("they expire");
        assert_eq!(client.run("DBSIZE"), Reply::Integer(0));
        server.stop(Signal::KILL);
    }
}

/// Sends each of `lines` on a connection of its own, and waits until `INFO commandstats` has all `calls`. Then asserts that none is
/// answered before the server is killed.
fn assert_held_until_a_kill(server: Server, lines: &[&str], calls: &[&str]) {
    let send = |line: &&str| {
        let mut reader = server.connect();
        let request = format!("{line}\r\n");
        reader.send(request.as_bytes()).expect("it is sent");
        reader
    };
    let (readers, mut client): (Vec<_>, _) = (lines.iter().map(send).collect(), server.connect());
    let have_run = poll(|| {
        let stats = client.run("INFO commandstats").text().to_lowercase();
        calls.iter().all(|call| stats.contains(call)).then_some(())
    });
    have_run.expect("the reads run");

    server.stop(Signal::KILL);
    for (mut held, line) in readers.into_iter().zip(lines) {
        assert_eq!(held.read_to_end().unwrap_or_default(), b"", "{line}");
    }
}

#[test]
fn a_library_is_not_shown_before_it_is_durable() {
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    for threads in [1, 4] {
        let disk = Disk::new();
        let server = disk.start(threads, "always");
        let [mut writer, mut client] = [(); 2].map(|()| server.connect());
        disk.hang();
        let load = request(&["FUNCTION", "LOAD", library]);
        writer.send(&load).expect("it is sent");
        await_field(&mut client, "aof_buffer_length", |bytes| bytes != "0");
        let lines = ["FCALL f 0", "FCALL f 1 k", "FUNCTION LIST", "FUNCTION DUMP"];
        let calls = ["fcall:calls=2", "list:calls=1", "dump:calls=1"];
        assert_held_until_a_kill(server, &lines, &calls);
    }
}

#[test]
fn a_slow_sync_shows_in_info_latency_the_log_and_the_status() {
    let disk = Disk::new();
    let mut server = disk.start(2, "everysec");
    let (mut writer, mut client) = (server.connect(), server.connect());
    assert_eq!(
        client.run("CONFIG SET latency-monitor-threshold 1000"),
        Reply::ok()
    );
    assert_eq!(client.run("SET old 1"), Reply::ok());
    disk.hang();
    let mut sent = 0;
    let is_delayed = poll(|| {
        writer.send(b"INCR counter\r\n").expect("it is sent");
        sent += 1;
        (field(&mut client, "aof_delayed_fsync") != "0").then_some(())
    });
    is_delayed.expect("writes wait");
    await_field(&mut client, "aof_fsync_status", |status| status == "slow");
    assert_eq!(client.run("GET old"), Reply::bulk("1"));
    assert!(server.process().words().contains("The disk is slow"));
    let status = run_kevy(&["status", &format!("127.0.0.1:{}", server.port())], &[]);
    assert!(
        status.code == Some(1) && status.stdout.contains("slow disk"),
        "{status:?}"
    );

    disk.recover();
    for count in 1..=sent {
        assert_eq!(writer.read().expect("a reply"), Reply::Integer(count));
    }
    poll(|| (!client.run("LATENCY HISTORY aof-fsync").items().is_empty()).then_some(()))
        .expect("a sample");
    assert_eq!(client.run("LATENCY RESET aof-fsync"), Reply::Integer(1));
    assert!(!field(&mut client, "aof_fsync_usec").starts_with("count=0"));
}

#[test]
fn no_job_is_taken_for_a_worker_that_leaves_while_a_sync_is_overdue() {
    for policy in ["always", "everysec"] {
        let disk = Disk::new();
        let server = disk.start(2, policy);
        let (mut writer, mut client) = (server.connect(), server.connect());
        assert_eq!(client.run("RPUSH jobs a b c"), Reply::Integer(3));
        assert_eq!(client.run("WAITAOF 1 0 0").items()[0], Reply::Integer(1));
        disk.hang();
        writer.send(b"SET other 1\r\n").expect("it is sent");
        await_field(&mut client, "aof_writes_held", |flag| flag == "1");
        let mut worker = server.connect();
        worker.limit(Duration::from_millis(500));
        assert!(worker.try_ask(&["BRPOP", "jobs", "1"]).is_err(), "{policy}");
        drop(worker);
        let is_alone = || {
            client
                .run("INFO clients")
                .text()
                .contains("connected_clients:2\r")
                .then_some(())
        };
        poll(is_alone).expect("the worker's connection is closed");

        disk.recover();
        assert_eq!(writer.read().expect("a reply"), Reply::ok());
        assert_eq!(client.run("RPUSH jobs d"), Reply::Integer(4), "{policy}");
    }
}

#[test]
fn writes_go_on_in_a_new_segment_while_a_sync_hangs_and_survive_a_kill() {
    let disk = Disk::new();
    let server = disk.start(2, "no");
    let mut client = server.connect();
    assert_eq!(client.run("SET before 1"), Reply::ok());
    disk.hang();
    client.run("BGSAVE");
    let segment = server.directory().join("1.shard-0.3.log");
    poll(|| segment.metadata().ok().filter(|file| file.len() > 0)).expect("the next segment");
    assert_eq!(client.run("SET after 2"), Reply::ok());
    let (_, directory) = server.stop(Signal::KILL);
    let manifest = fs::read_to_string(directory.path().join("1.shard-0.manifest"));
    assert!(
        manifest
            .expect("a manifest")
            .contains("segments 1 to 2\nnext 3\n")
    );
    let check = run_kevy(&["check".as_ref(), directory.path().as_os_str()], &[]);
    assert_eq!(check.code, Some(0), "{check:?}");
    let server = Spec::threads(1).durable().start_in(directory);
    assert_eq!(
        server.connect().run("EXISTS before after"),
        Reply::Integer(2)
    );
}

#[test]
fn only_writers_wait_while_the_log_holds_too_much() {
    const LIMIT_BYTES: usize = 256 << 20;
    let disk = Disk::new();
    let server = disk.start(2, "no");
    let (mut writer, mut client) = (server.connect(), server.connect());
    assert_eq!(client.run("SET old 1"), Reply::ok());
    disk.hang();
    let value = "v".repeat(3 << 20);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..100 {
                assert_eq!(writer.ask(&["SET", "large", &value]), Reply::ok());
            }
        });
        let bytes = |text: &str| text.parse::<usize>().expect("a number");
        await_field(&mut client, "aof_buffer_length", |held| {
            bytes(held) > LIMIT_BYTES
        });
        for _ in 0..100 {
            assert_eq!(server.connect().run("GET old"), Reply::bulk("1"));
        }
        let held = bytes(&field(&mut client, "aof_buffer_length"));
        disk.recover();
        assert!(held < LIMIT_BYTES + 3 * value.len(), "{held}");
    });
    let server = Spec::threads(1)
        .durable()
        .start_in(server.stop(Signal::KILL).1);
    assert_eq!(server.connect().run("GET large"), Reply::bulk(&value));
}
