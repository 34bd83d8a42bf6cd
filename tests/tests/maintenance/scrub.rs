//! The scrub finds bit rot under a running server, which replaces the file from memory.

use kevy_tests::process::{Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;
use std::fs::File;
use std::os::unix::fs::FileExt;

#[test]
fn bit_rot_in_any_file_is_found_and_replaced() {
    let spec = || Spec::threads(2).durable();
    let mut server = spec().start();
    let mut client = server.connect();
    assert_eq!(client.run("CONFIG SET appendfsync always"), Reply::ok());
    assert_eq!(client.run("SETRANGE a 600000 x"), Reply::Integer(600_001));
    assert_eq!(client.run("CONFIG SET scrub-rate 1gb"), Reply::ok());
    let mut watcher = server.connect();
    let mut field = |name: &str| {
        let info = watcher.run("INFO persistence").text();
        let value = info
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.expect("the field").to_owned()
    };
    let files = [".manifest", ".snapshot", ".log", "kevy.layout"];
    for (round, suffix) in files.into_iter().enumerate() {
        let value = round.to_string().repeat(400_000);
        assert_eq!(client.ask(&["SET", "b", &value]), Reply::ok());
        let entries = server
            .directory()
            .read_dir()
            .expect("a directory")
            .flatten();
        let files = entries
            .filter(|entry| entry.file_name().to_string_lossy().ends_with(suffix))
            .filter_map(|entry| Some((entry.metadata().ok()?.len(), entry.path())));
        let (length, path) = files.max().expect("such a file");
        let file = File::options()
            .write(true)
            .open(&path)
            .expect("it is writable");
        file.write_all_at(b"!", length * 3 / 4)
            .expect("it is written");
        poll(|| (field("scrub_damaged_files") == (round + 1).to_string()).then_some(()))
            .expect(suffix);
        poll(|| (field("scrub_status") == "ok").then_some(())).expect("it is replaced");
        let mut passes = || field("scrub_passes").parse::<u64>().expect("a number");
        let before = passes();
        poll(|| (passes() >= before + 4).then_some(())).expect("the scrub goes on");
        let name = path.file_name().expect("a name").to_string_lossy();
        assert!(
            server
                .process()
                .stderr()
                .contains(&format!("has found damage: {name}"))
        );
    }
    assert_eq!(field("scrub_damaged_files"), "4");
    super::await_status(server.port(), &[], 0, &["the scrub has found damaged: 4"]);
    let server = spec().start_in(server.stop(Signal::KILL).1);
    let mut client = server.connect();
    assert_eq!(client.run("STRLEN a"), Reply::Integer(600_001));
    assert_eq!(client.run("GET b"), Reply::bulk(&"3".repeat(400_000)));
}
