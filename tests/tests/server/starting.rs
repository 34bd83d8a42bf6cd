//! How kevy starts, refuses to start, and ends.

use kevy_tests::process::{Process, Signal, poll};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Spec, run_kevy};

#[test]
fn signals_end_it_cleanly() {
    for signal in [Signal::TERM, Signal::INT] {
        let server = Spec::threads(2).start();
        assert_eq!(server.connect().run("SET a 1"), Reply::ok());
        let (status, _directory) = server.stop(signal);
        assert_eq!(status.code(), Some(0), "{signal:?}");
    }
}

#[test]
fn a_signal_ends_it_with_clients_connected() {
    let server = Spec::threads(4).accept_shards(1).start();
    let mut clients: Vec<_> = (0..20).map(|_| server.connect()).collect();
    for client in &mut clients {
        assert_eq!(client.run("PING").text(), "PONG");
    }
    let (status, _directory) = server.stop(Signal::TERM);
    assert_eq!(status.code(), Some(0));
    for client in &mut clients {
        assert_eq!(client.read_to_end().expect("the connection is closed"), b"");
    }
}

#[test]
fn a_taken_port_is_said_and_ends_it_with_1() {
    let first = Spec::threads(1).start();
    let port = first.port().to_string();
    let second = run_kevy(
        &[
            "--port",
            &port,
            "--threads",
            "1",
            "--dir",
            "other",
            "--no-aof",
        ],
        &[],
    );
    assert_eq!(second.code, Some(1), "{}", second.stderr);
    let words = second.stderr.to_lowercase();
    assert!(words.contains(&port) && words.contains("in use"), "{words}");
    assert_eq!(
        first.connect().run("PING").text(),
        "PONG",
        "the first is unharmed"
    );
}

#[test]
fn a_taken_shard_port_is_said_and_ends_it_with_1() {
    let first = Spec::threads(2).cluster().start();
    let port = (first.shard_port(0) - 2).to_string();
    let arguments = [
        "--port",
        &port,
        "--threads",
        "2",
        "--cluster",
        "--dir",
        "other",
        "--no-aof",
    ];
    let second = run_kevy(&arguments, &[]);
    assert_eq!(second.code, Some(1), "{}", second.stderr);
    let words = second.stderr.to_lowercase();
    assert!(words.contains("in use"), "{words}");
}

#[test]
fn more_accepting_shards_than_shards_end_it_with_2() {
    for accept in ["3", "0"] {
        let ended = run_kevy(&["--threads", "2", "--accept-shards", accept], &[]);
        assert_eq!(ended.code, Some(2), "{}", ended.stderr);
        let words = ended.stderr.replace('_', "-");
        assert!(
            words.contains("accept-shards") && words.contains(accept),
            "{words}"
        );
    }
}

#[test]
fn every_fault_of_a_configuration_is_said_at_once() {
    let config = "[server]\nthredas = 2\nport = 70000\nbind = \"nowhere\"\n\n[cluster]\nenabled = \"perhaps\"\n";
    for first in [
        &["--config", "kevy.toml"][..],
        &["check-config", "kevy.toml"],
    ] {
        let ended = run_kevy(first, &[("kevy.toml", config)]);
        assert_eq!(
            ended.code,
            Some(2),
            "{first:?}: {}{}",
            ended.stdout,
            ended.stderr
        );
        let words = ended.stdout + &ended.stderr;
        for said in ["thredas", "threads", "70000", "nowhere", "enabled"] {
            assert!(words.contains(said), "{said} is missing in {words}");
        }
    }
}

#[test]
fn a_good_configuration_passes_the_check() {
    let config = "[server]\nthreads = 2\naccept_shards = 1\n";
    let ended = run_kevy(&["check-config", "kevy.toml"], &[("kevy.toml", config)]);
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
}

#[test]
fn an_unknown_flag_ends_it_with_2() {
    let ended = run_kevy(&["--thread", "2"], &[]);
    assert_eq!(ended.code, Some(2));
    assert!(ended.stderr.contains("--threads"), "{}", ended.stderr);
}

#[test]
fn it_says_what_it_is() {
    let version = run_kevy(&["--version"], &[]);
    assert_eq!(version.code, Some(0));
    let info = Spec::threads(1).start().connect().run("INFO server").text();
    let commit = info
        .lines()
        .find_map(|line| line.strip_prefix("redis_git_sha1:"))
        .unwrap();
    assert_eq!(
        version.stdout,
        format!("kevy {} ({commit})\n", env!("CARGO_PKG_VERSION"))
    );
    let help = run_kevy(&["--help"], &[]);
    assert_eq!(help.code, Some(0));
    let flags = [
        "--config",
        "--port",
        "--bind",
        "--threads",
        "--accept-shards",
        "--cluster",
    ];
    for flag in flags
        .iter()
        .chain(&["--dir", "--no-aof", "--unixsocket", "check-config"])
    {
        assert!(
            help.stdout.contains(flag),
            "{flag} is missing in {}",
            help.stdout
        );
    }
}

#[test]
fn the_short_help_leaves_rare_flags_to_the_long_one() {
    let [short, letter, long] = ["--help", "-h", "--help-all"].map(|flag| run_kevy(&[flag], &[]));
    assert_eq!([short.code, letter.code, long.code], [Some(0); 3]);
    assert_eq!(short.stdout, letter.stdout);
    assert!(short.stdout.contains("--help-all") && !short.stdout.contains("--tcp-backlog"));
    assert!(long.stdout.contains("--port") && long.stdout.contains("--tcp-backlog"));
    let undo = run_kevy(&["undo", "--help"], &[]).stdout;
    assert!(undo.contains("--copy-to") && undo.contains("Exit codes"));
}

#[test]
fn sighup_is_ignored() {
    let mut server = Spec::threads(2).start();
    server.process().signal(Signal::HUP);
    assert_eq!(server.connect().run("ECHO alive").text(), "alive");
    let (status, _) = server.stop(Signal::TERM);
    assert!(status.success(), "{status}");
}

#[test]
fn probes_are_answered_during_an_import_and_a_signal_ends_it_without_a_save() {
    for appendonly in ["yes", "no"] {
        let directory = tempfile::tempdir().unwrap();
        // Opening a pipe without a writer blocks, so the import never ends.
        let (mut fifo, dump) = (
            std::process::Command::new("mkfifo"),
            directory.path().join("dump.rdb"),
        );
        fifo.arg(&dump);
        kevy_tests::clients::succeed(fifo);
        let (ports, files) = (
            kevy_tests::ports::free_ports(1),
            tempfile::tempdir().unwrap(),
        );
        let mut command = kevy_tests::server::bare_kevy();
        command.args([
            "--threads",
            "2",
            "--appendonly",
            appendonly,
            "--port",
            &ports.first().to_string(),
        ]);
        command.arg("--dir").arg(directory.path());
        let mut process = Process::spawn("kevy", command, files.path());
        let mut client = poll(|| kevy_tests::connection::Connection::connect(ports.first()).ok())
            .expect("the port is bound before the import");
        for line in [
            "PING",
            "GET k",
            "SET k v",
            "SAVE",
            "BGSAVE",
            "DEBUG POPULATE 5",
        ] {
            assert!(client.run(line).error().starts_with("LOADING"), "{line}");
        }
        assert_eq!(super::info(&mut client, "persistence", "loading"), "1");
        assert_eq!(
            super::info(&mut client, "persistence", "loading_loaded_perc"),
            "0.00"
        );
        process.signal(Signal::TERM);
        assert_eq!(process.wait().code(), Some(0), "{}", process.words());
        assert!(!dump.is_file(), "the dump was replaced");
    }
}

#[test]
fn a_dump_that_is_loaded_beside_clients_is_whole_and_saved_again() {
    const KEYS: i64 = 30_000;
    let spec = Spec::threads(3).durable().arg("--appendonly").arg("no");
    let mut server = spec.clone().start();
    kevy_tests::contents::run(
        &mut server.connect(),
        &format!("DEBUG POPULATE {KEYS} key 200"),
    );
    for round in 0..2 {
        server = spec.clone().start_in(server.stop(Signal::TERM).1);
        let mut client = server.connect();
        assert_eq!(client.run("DBSIZE").integer(), KEYS + round);
        kevy_tests::contents::run(&mut client, &format!("SET more:{round} v"));
    }
}

#[test]
fn it_starts_however_few_rings_the_kernel_allows() {
    const ALLOWANCE: &str = r"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <sys/syscall.h>
long syscall(long number, long a, long b, long c, long d, long e, long f) {
    static int rings;
    if (number == SYS_io_uring_setup && __atomic_add_fetch(&rings, 1, __ATOMIC_SEQ_CST) > RINGS) return errno = ENOMEM, -1;
    long (*real)(long, ...) = dlsym(RTLD_NEXT, NAME);
    return real(number, a, b, c, d, e, f);
}";
    for rings in 0..4 {
        let folder = tempfile::tempdir().unwrap();
        let source = ALLOWANCE
            .replace("RINGS", &rings.to_string())
            .replace("NAME", "\"syscall\"");
        let library = kevy_tests::process::compile_library(&source, folder.path());
        let server = Spec::threads(2).durable().preload(library).start();
        kevy_tests::contents::run(&mut server.connect(), "SET k v");
    }
}
