//! `kevy changes`, the readers of `kevy-client` and stock Redis clients follow the feed, also through a failover.

use super::*;
use crate::rust_client::on_tokio::runtime;
use kevy_client::{AsyncChangeReader, ChangeOptions, ChangeReader};
use kevy_tests::clients::{node, python, succeed, tool};
use kevy_tests::members::Members;
use kevy_tests::process::{Process, Signal};
use kevy_tests::server::{bare_kevy, run_kevy};
use serde_json::{Value, json};
use std::process::Command;
use tempfile::TempDir;

fn lines(output: &str) -> Vec<Value> {
    output.lines().flat_map(serde_json::from_str).collect()
}

#[test]
fn the_command_prints_json_lines_and_resumes_from_its_file() {
    let (server, directory) = (server(), TempDir::new().unwrap());
    let (port, file) = (server.port().to_string(), directory.path().join("cursor"));
    let print = |more: &[&str]| {
        let words = [
            "changes",
            "--port",
            &port,
            "--no-follow",
            "--from",
            "0",
            "--cursor-file",
            file.to_str().unwrap(),
        ];
        let ended = run_kevy(&[&words, more].concat(), &[]);
        assert_eq!(ended.code, Some(0), "{ended:?}");
        lines(&ended.stdout)
    };
    let mut writer = server.connect();
    writer.ask(&[&b"SET"[..], b"a\xff", "\u{9b}\n".as_bytes()]);
    let first = print(&[]);
    assert_eq!(
        (&first[0]["cause"], &first[1]["effect"]),
        (
            &json!("reset"),
            &json!(["SET", {"hex": "61ff"}, "\u{9b}\n"])
        )
    );
    assert_eq!(print(&[]), [] as [Value; 0]);

    // An editor may have added a byte order mark and carriage returns.
    let stored = std::fs::read_to_string(&file).unwrap();
    assert_eq!(first[1]["cursor"], stored.trim());
    std::fs::write(&file, format!("\u{feff}{}", stored.replace('\n', "\r\n"))).unwrap();
    run_all(&mut writer, "HSET user:1 name alice; SET other 1");
    let next = print(&["--values", "--prefix", "user:"]);
    assert_eq!(
        (next.len(), &next[0]["type"], &next[0]["value"]),
        (1, &json!("hash"), &json!(["name", "alice"]))
    );
}

#[test]
fn the_command_says_what_is_wrong() {
    let (on, off) = (server(), Spec::threads(1).durable().start());
    let [on, off] = [&on, &off].map(|server| server.port().to_string());
    let foreign = format!("{:032x}-7", 1);
    let files = [("notes", "some text"), ("empty", ""), ("foreign", &foreign)];
    for (words, expected) in [
        (&["--port", &*off][..], "CONFIG SET changes yes"),
        (&["--unixsocket", "absent"], "Name a running server"),
        (&["--port", &on, "--from", "now"], "give $, 0 or the cursor"),
        (
            &["--port", &on, "--cursor-file", "notes"],
            "notes does not begin with a cursor",
        ),
        (
            &["--port", &on, "--cursor-file", "empty"],
            "empty does not begin with a cursor",
        ),
        (
            &["--port", &on, "--cursor-file", "foreign"],
            "remove foreign and give --from 0",
        ),
        (
            &["--port", &on, "--cursor-file", "absent/cursor"],
            "cannot write absent/cursor",
        ),
    ] {
        let ended = run_kevy(&[&["changes"], words].concat(), &files);
        assert!(
            ended.code != Some(0) && ended.stderr.contains(expected),
            "{ended:?}"
        );
    }
}

/// Starts the programs that follow the key `list` from the cursor `start`.
fn start_programs(start: &str, ports: [u16; 3], directory: &TempDir) -> [Process; 3] {
    let texts = ports.map(|port| port.to_string());
    let spawn = |name, mut command: Command, words: &[&str]| {
        command.args(words);
        Process::spawn(name, command, directory.path())
    };
    let stock = [start, &texts[0], &texts[1], &texts[2]];
    [
        spawn(
            "kevy",
            bare_kevy(),
            &[
                "changes", "--port", &texts[0], "--from", start, "--prefix", "list",
            ],
        ),
        spawn("redis-py", python("failover/changes.py"), &stock),
        spawn("ioredis", node("failover/changes.mjs"), &stock),
    ]
}

/// Waits until a program has printed the pushes of the numbers below `count`, each once.
fn assert_printed(program: &Process, count: usize) {
    let printed = poll(|| Some(lines(&program.stdout())).filter(|lines| lines.len() >= count));
    let numbers = printed.iter().flatten().map(|line| {
        line["effect"][2]
            .as_str()
            .unwrap()
            .parse::<usize>()
            .unwrap()
    });
    assert!(numbers.eq(0..count), "{}", program.words());
}

/// Every reader gets the elements 0 to 5 of a list, of which the last three are pushed after the primary's death.
#[test]
fn every_kind_of_reader_resumes_after_a_failover() {
    let (mut members, directory) = (Members::start(3, 2, ON), TempDir::new().unwrap());
    members.write_everywhere("SET first 1");
    let old = members.primary();
    let start = Reader::now(members.port(old), "").cursor;
    let ports = [0, 1, 2].map(|step| members.port((old + step) % 3));
    let addresses = ports.map(|port| ("127.0.0.1", port));
    let options = ChangeOptions::default().with_prefix(b"list");
    let (mut iterator, tokio) = (
        ChangeReader::connect(&addresses, "$", &options).unwrap(),
        runtime(),
    );
    let mut twin = tokio
        .block_on(AsyncChangeReader::connect(&addresses, "$", &options))
        .unwrap();
    let mut programs = start_programs(&start, ports, &directory);
    let (mut blocking, mut asynchronous, mut cursor) = (Vec::new(), Vec::new(), start.clone());
    for count in [3, 6] {
        let primary = if count == 3 {
            old
        } else {
            members.primary_but(old)
        };
        members.await_reply(primary, "DEL first", |reply| reply.as_integer().is_some());
        for number in count - 3..count {
            run(
                &mut members.connect(primary),
                &format!("RPUSH list {number}"),
            );
        }
        let expected: Vec<_> = (0..count)
            .map(|number| format!("RPUSH list {number}"))
            .collect();
        while blocking.len() < count {
            blocking.extend(effects(&iterator.next().unwrap().unwrap().events));
        }
        while asynchronous.len() < count {
            asynchronous.extend(effects(&tokio.block_on(twin.next_batch()).unwrap().events));
        }
        assert_eq!((&blocking, &asynchronous), (&expected, &expected));
        programs
            .iter()
            .for_each(|program| assert_printed(program, count));
        let mut cli = Command::new(tool("redis-cli"));
        cli.args([
            "-p",
            &members.port(primary).to_string(),
            "CHANGES",
            &cursor,
            "PREFIX",
            "list",
        ]);
        let output = succeed(cli);
        assert_eq!(output.matches("RPUSH\nlist\n").count(), 3, "{output}");
        cursor = output.lines().next().unwrap().into();
        if count == 3 {
            members.kill(old);
        }
    }
    for program in &mut programs {
        program.signal(Signal::KILL);
        program.wait();
    }
}
