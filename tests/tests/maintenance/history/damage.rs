//! Damaged files of the history are reported, and hide no writes.

use super::*;

#[test]
fn check_fails_on_a_damaged_file_of_the_history() {
    let server = Spec::threads(2).durable().start();
    server.connect().run("SET key 1");
    server.connect().run("SAVE");
    poll(|| {
        (files(server.directory(), "zst").len() == 2
            && files(server.directory(), "kept").len() == 1)
            .then_some(())
    })
    .unwrap();
    let (_, directory) = server.stop(Signal::TERM);
    let check = || run_kevy(&["check", text(directory.path())], &[]);
    assert_eq!(check().code, Some(0));
    let (path, bytes) = files(directory.path(), "zst").pop_last().unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
    let ended = check();
    assert!(
        ended.code == Some(1) && ended.stdout.contains("compressed data is damaged"),
        "{ended:?}"
    );
}

#[test]
fn the_latest_state_is_refused_if_damage_hides_it() {
    let server = Spec::threads(2).durable().start();
    for line in ["SET kept 1", "SET damaged 1", "SET later 1"] {
        server.connect().run(line);
        server.connect().run("WAITAOF 1 0 0");
    }
    let (_, directory) = server.stop(Signal::TERM);
    for (path, mut bytes) in files(directory.path(), "log") {
        if let Some(at) = bytes.windows(7).position(|word| word == b"damaged") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    let ended = restore(directory.path(), &["--until", "latest", "--commands", "-"]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    let (_, time) = ended.stderr.trim().rsplit_once("--until ").unwrap();
    assert_eq!(
        keys(&restored(directory.path(), &["--until", time])),
        "kept"
    );
}
