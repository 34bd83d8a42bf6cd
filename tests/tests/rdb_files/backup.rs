//! Backups of a running server: `redis-cli --rdb` and `kevy backup`.

use super::{directory, kevy, succeeds, text};
use kevy_tests::clients::{succeed, tool};
use kevy_tests::connection::Connection;
use kevy_tests::contents::{assert_same, fill, run, state};
use kevy_tests::members::Members;
use kevy_tests::ports::free_ports;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

const ACCOUNTS: usize = 2000;
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

fn connect(port: u16) -> Connection {
    Connection::connect(port).expect("the server listens")
}

/// Accounts of 10 each, in databases 0 and 3.
pub(super) fn open_accounts(client: &mut Connection) {
    let pairs: Vec<_> = (0..ACCOUNTS).map(|at| format!("account:{at} 10")).collect();
    for database in [3, 0] {
        run(client, &format!("SELECT {database}"));
        run(client, &format!("MSET {}", pairs.join(" ")));
    }
}

pub(super) fn assert_balanced(client: &mut Connection) {
    let keys: Vec<_> = (0..ACCOUNTS).map(|at| format!("account:{at}")).collect();
    let mut sum = 0;
    for database in [3, 0] {
        run(client, &format!("SELECT {database}"));
        let balances = client.run(&format!("MGET {}", keys.join(" ")));
        let balances = balances.items().iter().map(|it| it.text().parse::<i64>());
        sum += balances.sum::<Result<i64, _>>().expect("numbers");
    }
    assert_eq!(sum, 20 * ACCOUNTS as i64);
}

/// Runs `work` while a client moves money between shards and databases. Returns also how many transfers were acknowledged, which
/// the key `transfers` counts too.
pub(super) fn under_transfers<T>(port: u16, work: impl FnOnce() -> T) -> (T, usize) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let (is_over, mut client) = (AtomicBool::new(false), connect(port));
    let mut transfer = move |number: usize| {
        let (from, to) = (number * 7 % ACCOUNTS, number * 13 % ACCOUNTS);
        let requests = format!(
            "MULTI\r\nSELECT 3\r\nDECR account:{from}\r\nSELECT 0\r\nINCR account:{to}\r\nINCR transfers\r\nEXEC\r\n"
        );
        client.send(requests.as_bytes()).expect("it is connected");
        let last = (0..7).map(|_| client.read().expect("a reply")).last();
        assert_eq!(last.expect("there are replies").items().len(), 5);
    };
    transfer(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let numbers = (1..).take_while(|_| !is_over.load(Ordering::SeqCst));
            1 + numbers.map(transfer).count()
        });
        let stop = Stop(&is_over);
        let result = work();
        drop(stop);
        (result, writer.join().expect("every transfer succeeds"))
    })
}

fn by_redis_cli(port: u16, option: &str) -> TempDir {
    let files = directory();
    let mut command = Command::new(tool("redis-cli"));
    command.args(["-p", &port.to_string(), option]);
    command.arg(files.path().join("dump.rdb"));
    succeed(command);
    files
}

fn by_kevy(port: u16) -> TempDir {
    let files = directory();
    let path = text(&files.path().join("dump.rdb"));
    succeeds(&["backup", "--port", &port.to_string(), "--rdb", &path]);
    files
}

fn in_redis(files: TempDir) -> Redis {
    Redis::start_in(files, &["--databases", "16"])
}

/// A client that has asked for a backup and read its mark, and no more.
fn stalled_reader(port: u16) -> (TcpStream, Vec<u8>) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
    let request = b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\n";
    stream.write_all(request).expect("it is connected");
    let mut start = [0; 52];
    stream.read_exact(&mut start).expect("a reply");
    assert_eq!(&start[..10], b"+OK\r\n$EOF:");
    (stream, start[10..50].to_vec())
}

/// The file, if all of it comes.
fn rest_of((mut stream, mark): (TcpStream, Vec<u8>)) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).ok()?;
    bytes.strip_suffix(&mark[..]).map(<[u8]>::to_vec)
}

/// 40 MB, which is more than the buffers of a connection hold.
fn add_ballast(client: &mut Connection, letter: &str) {
    let value = letter.repeat(20_000);
    for at in 0..2000 {
        client.ask(&["SET", &format!("ballast:{at}"), &value]);
    }
}

#[test]
fn a_backup_holds_every_type_and_the_functions() {
    let server = Spec::threads(3).start();
    let mut client = server.connect();
    fill(&mut client, "key:", 700);
    assert_eq!(client.ask(&["FUNCTION", "LOAD", LIBRARY]).text(), "lib");
    for files in [by_redis_cli(server.port(), "--rdb"), by_kevy(server.port())] {
        let redis = in_redis(files);
        assert_same(&state(&mut redis.connect()), &state(&mut client));
        assert_eq!(redis.connect().run("FCALL one 0"), Reply::Integer(1));
    }
    let redis = in_redis(by_redis_cli(server.port(), "--functions-rdb"));
    assert_eq!(redis.connect().run("DBSIZE"), Reply::Integer(0));
    assert_eq!(redis.connect().run("FCALL one 0"), Reply::Integer(1));
    assert!(!server.directory().join("kevy.lock").exists());
}

#[test]
fn backups_of_a_primary_and_of_a_replica_are_of_one_moment() {
    let primary = Node::primary(3, "");
    let replica = Node::replica_of(&primary, "");
    open_accounts(&mut primary.connect());
    await_same(&primary, &replica);
    let ports = [primary.port(), replica.port(), replica.port()];
    let (backups, _) = under_transfers(primary.port(), || ports.map(by_kevy));
    for files in backups {
        assert_balanced(&mut in_redis(files).connect());
    }
}

#[test]
fn a_replica_without_a_copy_sends_no_empty_backup() {
    let nobody = free_ports(2);
    let replica = Node::replica(2, nobody.first(), "");
    let mut client = replica.connect();
    run(&mut client, "REPLCONF capa eof rdb-only 1");
    assert!(client.run("SYNC").error().starts_with("NOMASTERLINK"));
}

/// Waits until a backup is refused for `reason`, and returns the backup that `--allow-stale` then makes.
fn stale_backup(port: u16, reason: &str) -> TempDir {
    let files = directory();
    let (port, path) = (port.to_string(), files.path().join("dump.rdb"));
    let command = ["backup", "--port", &port, "--rdb", &text(&path)];
    let refused = poll(|| {
        _ = fs::remove_file(&path);
        Some(kevy(&command)).filter(|ended| ended.stderr.contains(reason))
    });
    assert_eq!(refused.expect("a refusal").code, Some(1));
    assert!(!path.exists());
    let allowed = kevy(&[&command[..], &["--allow-stale"]].concat());
    assert!(
        allowed.code == Some(0) && allowed.stderr.contains("may be stale"),
        "{allowed:?}"
    );
    files
}

#[test]
fn a_replica_whose_link_is_down_is_backed_up_only_on_request() {
    let mut primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "");
    run(&mut primary.connect(), "SET k v");
    await_same(&primary, &replica);
    primary.kill();
    let files = stale_backup(replica.port(), "its link to the primary is down");
    assert_eq!(in_redis(files).connect().run("GET k"), Reply::bulk("v"));
    primary.start_again();
    replica.await_info("master_link_status", "up");
    by_kevy(replica.port());
}

#[test]
fn a_primary_without_a_majority_is_backed_up_only_on_request() {
    let mut members = Members::start(3, 1, "");
    members.write_everywhere("SET k v");
    let primary = members.primary();
    (1..3).for_each(|step| members.kill((primary + step) % 3));
    let files = stale_backup(members.port(primary), "no link to a majority");
    assert_eq!(in_redis(files).connect().run("GET k"), Reply::bulk("v"));
}

#[test]
fn a_follower_of_a_scope_whose_writer_is_down_is_backed_up_only_on_request() {
    let mut members = Members::new(3, 1, "");
    members.set_scopes("0:=a, 1:=b", "");
    let mut members = members.start_all();
    for key in ["0:k", "1:k", "unscoped"] {
        members.writer_of(key);
        members.await_reply(2, &format!("GET {key}"), |reply| {
            *reply == Reply::bulk("probe")
        });
    }
    // The keys under no scope keep their writer, so that the copy of them stays complete.
    let writer = usize::from(members.writer_of("unscoped") == 0);
    members.kill(writer);
    let files = stale_backup(members.port(2), "no link to the writer of a scope");
    assert_eq!(in_redis(files).connect().run("DBSIZE"), Reply::Integer(3));
}

#[test]
fn a_stalled_reader_holds_up_nobody_and_gets_its_moment() {
    let server = Spec::threads(2).durable().start();
    let mut client = server.connect();
    open_accounts(&mut client);
    add_ballast(&mut client, "a");
    let reader = stalled_reader(server.port());
    drop(stalled_reader(server.port()));
    for line in [
        "SET account:1 0",
        "SAVE",
        "SWAPDB 0 3",
        "SET account:2 0",
        "FLUSHDB",
    ] {
        assert_eq!(client.run(line), Reply::ok());
    }
    assert_eq!(client.run("FLUSHALL"), Reply::ok());
    assert_eq!(client.run("SET later 1"), Reply::ok());
    let later = in_redis(by_kevy(server.port()));
    assert_eq!(later.connect().run("DBSIZE"), Reply::Integer(1));

    let files = directory();
    let file = rest_of(reader).expect("the whole file");
    fs::write(files.path().join("dump.rdb"), file).expect("the directory is writable");
    let redis = in_redis(files);
    assert_balanced(&mut redis.connect());
    assert_eq!(
        redis.connect().run("DBSIZE").integer(),
        ACCOUNTS as i64 + 2000
    );
}

#[test]
fn a_reader_that_writers_outrun_is_cut_off_and_there_are_only_so_many() {
    let server = Spec::threads(2).start();
    let mut client = server.connect();
    let limit = [
        "CONFIG",
        "SET",
        "client-output-buffer-limit",
        "replica 1mb 0 0",
    ];
    assert_eq!(client.ask(&limit), Reply::ok());
    add_ballast(&mut client, "a");
    let readers = [(); 4].map(|()| stalled_reader(server.port()));
    let files = directory();
    let (port, path) = (server.port().to_string(), text(&files.path().join("a.rdb")));
    let backup = || kevy(&["backup", "--port", &port, "--rdb", &path]);
    let refused = backup();
    assert_eq!(refused.code, Some(1));
    assert!(
        refused.stderr.contains("too many backups"),
        "{}",
        refused.stderr
    );
    assert_eq!(files.path().read_dir().expect("it is there").count(), 0);
    add_ballast(&mut client, "b");
    assert_eq!(readers.map(|reader| rest_of(reader).is_some()), [false; 4]);
    poll(|| (backup().code == Some(0)).then_some(())).expect("there is room again");
    assert!(backup().stderr.contains("exists already"));
}

#[test]
fn deadlines_of_fields_are_written_for_the_server_that_is_named() {
    let server = Spec::threads(2).start();
    run(
        &mut server.connect(),
        "HSETEX h PXAT 4000000000000 FIELDS 1 f v",
    );
    for (target, header) in [("redis", b"REDIS0012"), ("valkey", b"VALKEY080")] {
        let files = directory();
        let (port, path) = (server.port().to_string(), files.path().join("dump.rdb"));
        succeeds(&[
            "backup",
            "--port",
            &port,
            "--target",
            target,
            "--rdb",
            &text(&path),
        ]);
        assert!(fs::read(path).expect("it was written").starts_with(header));
        let loaded = Spec::threads(1).start_in(files);
        let deadline = loaded.connect().run("HPEXPIRETIME h FIELDS 1 f");
        assert_eq!(deadline.items(), [Reply::Integer(4_000_000_000_000)]);
    }
}

#[test]
fn a_bare_sync_gets_the_file_behind_its_length() {
    let server = Spec::threads(2).durable().start();
    let mut client = server.connect();
    open_accounts(&mut client);
    client.send(b"SYNC\r\n").expect("it is connected");
    let bytes = client.read_to_end().expect("a reply");
    let start = bytes.windows(5).position(|word| word == b"REDIS");
    let (header, file) = bytes.split_at(start.expect("a file"));
    assert_eq!(header, format!("\n${}\r\n", file.len()).as_bytes());
    let files = directory();
    fs::write(files.path().join("dump.rdb"), file).expect("the directory is writable");
    assert_balanced(&mut in_redis(files).connect());
}

#[test]
fn a_cluster_backup_by_redis_cli_holds_each_key_once_also_if_the_files_are_large() {
    let server = Spec::threads(2).cluster().start();
    let mut client = server.connect();
    add_ballast(&mut client, "a");
    for limit in ["replica 0 0 0", "replica 1kb 0 0"] {
        let set = ["CONFIG", "SET", "client-output-buffer-limit", limit];
        assert_eq!(client.ask(&set), Reply::ok());
        let (files, mut command) = (directory(), Command::new(tool("redis-cli")));
        let seed = format!("127.0.0.1:{}", server.shard_port(0));
        command
            .args(["--cluster", "backup", &seed])
            .arg(files.path());
        succeed(command);
        let paths = files
            .path()
            .read_dir()
            .expect("it is there")
            .flatten()
            .map(|entry| entry.path());
        let count_keys = |path| {
            let copy = directory();
            fs::copy(path, copy.path().join("dump.rdb")).expect("the directory is writable");
            in_redis(copy).connect().run("DBSIZE").integer()
        };
        let dumps = paths.filter(|path| path.extension().is_some_and(|of| of == "rdb"));
        let counts: Vec<i64> = dumps.map(count_keys).collect();
        assert_eq!((counts.len(), counts.iter().sum()), (2, 2000), "{limit}");
    }
}

#[test]
fn who_wants_more_than_a_backup_is_refused() {
    let server = Spec::threads(1).start();
    let mut client = server.connect();
    run(&mut client, "REPLCONF listening-port 6379");
    for (line, error) in [
        ("SYNC", "ERR SYNC serves only backups"),
        ("REPLCONF capa", "ERR syntax error"),
        ("REPLCONF rdb-only 2", "ERR value is out of range"),
        (
            "REPLCONF rdb-filter-only keys",
            "ERR Unsupported rdb-filter-only",
        ),
        ("REPLCONF what 1", "ERR Unrecognized REPLCONF option: what"),
    ] {
        assert!(client.run(line).error().starts_with(error), "{line}");
    }
}
