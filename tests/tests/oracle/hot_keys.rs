//! `HOTKEYS` replies as in Redis 8.8. The transcripts hold that server's replies, and the oracle must give them too if it has the command.
//!
//! With `KEVY_BLESS=1` and Redis 8.8 as the oracle, the transcripts are written anew from its replies.

use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::ports::free_ports;
use kevy_tests::process::poll;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};
use std::fs;

#[test]
fn a_server_replies_as_redis_does() {
    let redis = Redis::start();
    compare("hot_keys.txt", &Spec::spread(4), redis.connect());
}

#[test]
fn a_server_in_cluster_mode_replies_as_redis_does() {
    let bus = free_ports(1);
    let bus_port = bus.at(0).to_string();
    let arguments = ["--cluster-enabled", "yes", "--cluster-port", &bus_port];
    let redis = Redis::start_in(tempfile::tempdir().expect("a directory"), &arguments);
    let mut oracle = redis.connect();
    assert_eq!(oracle.run("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
    poll(|| (oracle.run("GET a") == Reply::Null).then_some(())).expect("the cluster comes up");
    compare("hot_keys_cluster.txt", &Spec::spread(4).cluster(), oracle);
}

fn compare(file: &str, kevy: &Spec, mut oracle: Connection) {
    let path = repository().join("tests/tests/oracle").join(file);
    let mut expected = fs::read_to_string(&path).expect("the transcript is there");
    if !oracle
        .run("INFO server")
        .text()
        .contains("redis_version:7.")
    {
        let replayed = replay(&expected, &mut oracle);
        if std::env::var_os("KEVY_BLESS").is_some() {
            fs::write(&path, &replayed).expect("it is writable");
            expected.clone_from(&replayed);
        }
        assert_same(&replayed, &expected, "Redis");
    }
    let server = kevy.clone().start();
    assert_same(&replay(&expected, &mut server.connect()), &expected, "kevy");
}

fn assert_same(found: &str, expected: &str, server: &str) {
    for (number, (found, expected)) in (1..).zip(found.lines().zip(expected.lines())) {
        assert_eq!(found, expected, "{server}, line {number}");
    }
    assert_eq!(found.lines().count(), expected.lines().count(), "{server}");
}

/// Runs the commands of a transcript, and returns it with this server's replies.
fn replay(transcript: &str, server: &mut Connection) -> String {
    let mut lines = Vec::new();
    for line in transcript.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            let reply = server.run(command);
            let shown = match command.split(' ').next() {
                Some("HELLO") => shown(reply.at("proto")),
                Some("COMMAND") => command_info(&reply.items()[0]),
                _ => shown(&reply),
            };
            lines.extend([line.to_owned(), shown]);
        } else if line.is_empty() || line.starts_with('#') {
            lines.push(line.to_owned());
        }
    }
    lines.join("\n") + "\n"
}

/// A row of `COMMAND INFO`. Redis lists the subcommands in no fixed order.
fn command_info(row: &Reply) -> String {
    let mut subcommands: Vec<_> = row.items()[9].items().iter().map(shown).collect();
    subcommands.sort();
    format!("{} {}", list(&row.items()[..9]), subcommands.join(" "))
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => format!("[{}]", list(items)),
        Reply::Set(items) => format!("~[{}]", list(items)),
        Reply::Map(pairs) => {
            let items = pairs.iter().flat_map(|(name, value)| [name, value]);
            format!("{{{}}}", list(&items.cloned().collect::<Vec<_>>()))
        }
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Simple(text) => text.clone(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => number.to_string(),
        Reply::Null => "(nil)".into(),
        Reply::Push(_) | Reply::Double(_) | Reply::Boolean(_) | Reply::BigNumber(_) => {
            format!("{reply:?}")
        }
    }
}

/// Shows the elements of a reply. A time differs from run to run, so it is shown as `T`. The keys by time are shown as `[T]`, since
/// one that took less than a microsecond is left out.
fn list(items: &[Reply]) -> String {
    let is_time = |name: &[u8]| name.ends_with(b"-us") || name.ends_with(b"-ms");
    let words = items.iter().enumerate().map(|(at, item)| {
        match (at.checked_sub(1).map(|before| &items[before]), item) {
            (Some(Reply::Bulk(name)), Reply::Integer(0..)) if is_time(name) => "T".into(),
            (Some(Reply::Bulk(name)), Reply::Array(keys)) if is_time(name) => {
                assert!(
                    keys.iter()
                        .skip(1)
                        .step_by(2)
                        .map(Reply::integer)
                        .rev()
                        .is_sorted()
                );
                "[T]".into()
            }
            _ => shown(item),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}
