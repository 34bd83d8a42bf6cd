//! `daemonize`, `pidfile` and `logfile`.

use kevy_tests::connection::Connection;
use kevy_tests::ports::free_ports;
use kevy_tests::process::poll;
use kevy_tests::server::{Spec, bare_kevy};
use std::fs::{read_to_string, rename};
use std::path::Path;
use std::process::Output;
use tempfile::TempDir;

/// Returns when the process has exited and nobody has its standard streams open.
fn start(port: u16, directory: &Path) -> Output {
    let mut command = bare_kevy();
    command
        .args(["--threads", "1", "--port", &port.to_string(), "--dir"])
        .arg(directory);
    command.args(["--daemonize", "yes", "--pidfile", "pid", "--logfile", "log"]);
    command.output().expect("kevy runs")
}

/// Stops the server in the background, also if the test fails.
struct Background(u16);

impl Drop for Background {
    fn drop(&mut self) {
        if let Ok(mut client) = Connection::connect(self.0) {
            _ = client.try_ask(&["SHUTDOWN"]);
        }
    }
}

#[test]
fn a_server_goes_into_the_background_once_its_port_is_open() {
    let (ports, directory) = (free_ports(1), TempDir::new().unwrap());
    let (port, file) = (ports.first(), |name| directory.path().join(name));
    let (started, server) = (start(port, directory.path()), Background(port));
    assert!(started.status.success(), "{started:?}");
    let pid = super::info(
        &mut Connection::connect(port).unwrap(),
        "server",
        "process_id",
    );
    assert_eq!(read_to_string(file("pid")).unwrap(), format!("{pid}\n"));

    let second = start(port, directory.path());
    assert_eq!(second.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&second.stderr).contains(&format!("(pid {pid})")),
        "{second:?}"
    );
    assert_eq!(read_to_string(file("pid")).unwrap(), format!("{pid}\n"));

    let is_logged = |text| {
        poll(|| {
            read_to_string(file("log"))
                .ok()
                .filter(|log| log.contains(text))
        })
        .is_some()
    };
    assert!(is_logged("Ready to accept connections"));
    rename(file("log"), file("log.1")).unwrap();
    drop(server);
    assert!(is_logged("Shutdown complete"));
    assert!(!file("pid").exists());
}

#[test]
fn a_log_file_that_cannot_be_opened_refuses_the_start() {
    let directory = TempDir::new().unwrap();
    let ended = Spec::threads(1)
        .arg("--logfile")
        .arg("missing/log")
        .end_in(directory.path());
    assert_eq!(ended.code, Some(1));
    assert!(
        ended.stderr.contains("cannot open the logfile"),
        "{ended:?}"
    );
}
