//! The zeros that a server writes ahead of its frames disturb no reader, and stay in no closed segment.

use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Ended, Server, Spec, run_kevy};
use std::fs;
use std::path::Path;

/// The segments of the first and the second run.
const SEGMENTS: [&str; 2] = ["1.shard-0.2.log", "1.shard-0.3.log"];

fn has_zeros(directory: &Path, segment: &str) -> bool {
    let bytes = fs::read(directory.join(segment)).expect("the segment");
    bytes.ends_with(&[0; 1024])
}

/// Sets new keys until `segment` ends with zeros, and returns their number.
fn write_until_zeros(server: &Server, segment: &str) -> i64 {
    let (mut client, value) = (server.connect(), "v".repeat(300));
    let count = (1..1000).find(|number| {
        assert_eq!(
            client.run(&format!("SET {segment}:{number} {value}")),
            Reply::ok()
        );
        has_zeros(server.directory(), segment)
    });
    count.expect("the segment gets zeros")
}

fn run_on(command: &str, directory: &Path) -> Ended {
    let ended = run_kevy(&[command.as_ref(), directory.as_os_str()], &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended
}

#[test]
fn the_log_of_a_running_server_is_read_up_to_its_zeros() {
    let server = Spec::threads(2).durable().start();
    let count = write_until_zeros(&server, SEGMENTS[0]);
    let log = run_on("log", server.directory());
    assert!(
        log.stdout.contains(&format!("{}:{count} ", SEGMENTS[0])),
        "{log:?}"
    );
    assert!(!log.stderr.contains("byte"), "{log:?}");
    assert_eq!(server.connect().run("DEBUG RELOAD NOSAVE"), Reply::ok());
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(count));
}

#[test]
fn a_start_after_a_kill_and_a_clean_shutdown_truncate_the_zeros() {
    let spec = || Spec::threads(2).durable();
    let server = spec().start();
    let mut count = write_until_zeros(&server, SEGMENTS[0]);
    let (_, directory) = server.stop(Signal::KILL);
    assert!(has_zeros(directory.path(), SEGMENTS[0]));
    assert!(!run_on("check", directory.path()).stdout.contains("torn"));

    let server = spec().start_in(directory);
    count += write_until_zeros(&server, SEGMENTS[1]);
    let (_, directory) = server.stop(Signal::TERM);
    assert!(
        !SEGMENTS
            .iter()
            .any(|segment| has_zeros(directory.path(), segment))
    );
    assert!(!run_on("check", directory.path()).stdout.contains("torn"));
    let server = spec().start_in(directory);
    assert_eq!(server.connect().run("DBSIZE"), Reply::Integer(count));
}

#[test]
fn a_repair_does_not_count_the_zeros_as_lost() {
    let server = Spec::threads(1).durable().start();
    write_until_zeros(&server, SEGMENTS[0]);
    let (_, directory) = server.stop(Signal::KILL);
    let path = directory.path().join(SEGMENTS[0]);
    let mut bytes = fs::read(&path).expect("the segment");
    bytes[1000] ^= 1;
    let lost = |bytes: &[u8]| {
        let copy = tempfile::tempdir().expect("a directory");
        for file in fs::read_dir(directory.path()).expect("a listing").flatten() {
            fs::copy(file.path(), copy.path().join(file.file_name())).expect("a copy");
        }
        fs::write(copy.path().join(SEGMENTS[0]), bytes).expect("the segment");
        let name = copy.path().to_str().expect("a plain path");
        let report = run_kevy(&["check", name, "--repair"], &[]).stdout;
        let (_, rest) = report.split_once("Lost: ").expect(&report);
        rest.lines().next().expect("a line").to_owned()
    };
    assert_eq!(lost(&bytes), lost(&bytes[..bytes.len() - 900]));
}
