//! `kevy top` as plain text.

use kevy_tests::members::Members;
use kevy_tests::ports::free_ports;
use kevy_tests::process::{self, Process};
use kevy_tests::server::{bare_kevy, run_kevy};

#[test]
fn it_follows_a_failover_away_from_the_server_that_it_began_with() {
    let mut members = Members::start(3, 2, "");
    let (old, directory) = (members.primary(), tempfile::tempdir().unwrap());
    let mut command = bare_kevy();
    command.args(["top", "--interval", "0.2", "--count", "10000", "--port"]);
    command.arg(members.port(old).to_string());
    let top = Process::spawn("top", command, directory.path());
    let await_row = |member: usize, words: &str| {
        let is_it = |line: &str| line.starts_with(Members::name(member)) && line.contains(words);
        let found = process::poll(|| top.stdout().lines().any(is_it).then_some(()));
        assert!(found.is_some(), "{words}: {}", top.words());
    };
    await_row(old, " primary ");
    await_row((old + 1) % 3, " replica ");
    members.kill(old);
    await_row(old, "connection refused");
    let new = members.primary_but(old);
    await_row(new, " primary ");
    let shards = format!("Shards of {}: 1 active, ", Members::name(new));
    let found = process::poll(|| top.stdout().contains(&shards).then_some(()));
    assert!(found.is_some(), "{}", top.words());
}

#[test]
fn it_says_which_server_does_not_answer() {
    let ports = free_ports(1);
    let port = ports.first().to_string();
    let ended = run_kevy(&["top", "--port", &port], &[]);
    assert!(
        ended.code == Some(1) && ended.stderr.contains(&port),
        "{ended:?}"
    );
    assert_eq!(run_kevy(&["top", "--interval", "nan"], &[]).code, Some(2));
}
