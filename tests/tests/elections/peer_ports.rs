//! Members whose entries in `peers` name only a client port, as real processes.

use kevy_tests::connection::Connection;
use kevy_tests::ports;
use kevy_tests::process::{self, Process};
use kevy_tests::reply::Reply;
use kevy_tests::server::bare_kevy;
use std::fs;
use tempfile::TempDir;

#[test]
fn members_listed_by_client_port_meet_at_elect_port_base() {
    let ports = ports::free_ports(3);
    let (port, election, streams) = (ports.at(0), ports.at(1), ports.at(2));
    let peers = [1, 2, 3].map(|number| format!("m{number}@127.0.0.{number}:{port}"));
    let peers = peers.join(",");
    let directories = [1, 2, 3].map(|_| TempDir::new().expect("a temporary directory"));
    let members = directories.iter().zip(1..).map(|(directory, number)| {
        let text = format!(
            "[server]\nbind = '127.0.0.{number}'\nport = {port}\nthreads = 1\n\
             [cluster]\nnode_id = 'm{number}'\npeers = '{peers}'\nelect_port_base = {election}\n\
             scopes = 'bill:=m1|m2, auth:=m3'\n\
             [replication]\nlisten_port_base = {streams}\n"
        );
        let path = directory.path().join("kevy.toml");
        fs::write(&path, text).expect("the directory is writable");
        let mut command = bare_kevy();
        command.arg("--config").arg(path).current_dir(directory);
        Process::spawn("member", command, directory.path())
    });
    let _members: Vec<_> = members.collect();
    let writer = process::poll(|| {
        let mut writer = Connection::connect(port).ok()?;
        (writer.run("SET bill:1 v") == Reply::ok()).then_some(writer)
    });
    let refused = writer.expect("m1 hears a majority").run("SET auth:1 v");
    assert_eq!(
        refused.error(),
        format!("MISDIRECTED writer is 127.0.0.3:{port}")
    );
}
