//! kevy follows a redis-server, or a scripted primary where the moment or the bytes matter, and cuts over.

mod copies;
mod documents;
mod groups;
mod late_fields;
mod passwords;

use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::{assert_same, fill, run, state};
use kevy_tests::process::{self, LIMIT};
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use tempfile::TempDir;

const LIBRARY: &str = "#!lua name=lib
redis.register_function{function_name='seven', callback=function() return 7 end, flags={'no-writes'}}";

fn redis(arguments: &[&str]) -> (Redis, Connection) {
    let usual = ["--databases", "32", "--repl-diskless-sync-delay", "0"];
    let redis = Redis::start_in(
        TempDir::new().expect("a directory"),
        &[&usual, arguments].concat(),
    );
    let client = redis.connect();
    (redis, client)
}

fn run_all(client: &mut Connection, lines: &str) {
    lines.split(';').for_each(|line| run(client, line.trim()));
}

fn field(client: &mut Connection, name: &str) -> String {
    let text = client.run("INFO").text();
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().to_owned()
}

fn await_field(client: &mut Connection, name: &str, value: &str) {
    let found = process::poll(|| (field(client, name) == value).then_some(()));
    assert!(found.is_some(), "{name} is {}", field(client, name));
}

fn follow(kevy: &Node, port: u16) {
    run(&mut kevy.connect(), &format!("REPLICAOF 127.0.0.1 {port}"));
}

/// Waits until the replica has acknowledged all that `primary` has written.
fn await_replica(primary: &mut Connection) {
    run(primary, "PUBLISH nobody listens");
    assert_eq!(primary.run("WAIT 1 9000"), Reply::Integer(1));
}

fn assert_same_databases(found: &mut Connection, expected: &mut Connection) {
    for select in ["SELECT 2", "SELECT 1", "SELECT 0"] {
        run(found, select);
        run(expected, select);
        assert_same(&state(found), &state(expected));
    }
}

fn everything_moves(diskless: &str, threads: u16) {
    let (redis, mut primary) = redis(&["--repl-diskless-sync", diskless]);
    fill(&mut primary, "old:", 200);
    run_all(&mut primary, "SELECT 2; SET two 2; SELECT 0");
    primary.ask(&["FUNCTION", "LOAD", LIBRARY]);
    let mut kevy = Node::primary(threads, "");
    run(&mut kevy.connect(), "SET own 1");
    follow(&kevy, redis.port());
    kevy.await_info("master_link_status", "up");
    let (mut replica, mut subscriber) = (kevy.connect(), kevy.connect());
    run(&mut subscriber, "SUBSCRIBE news");
    assert_eq!(replica.run("FCALL_RO seven 0"), Reply::Integer(7));
    assert!(replica.run("SET k v").error().starts_with("READONLY"));

    run(&mut primary, "SELECT 1");
    fill(&mut primary, "new:", 200);
    run_all(
        &mut primary,
        "MULTI; MSET a 1 b 2 c 3; RENAME new:200:zset z; SELECT 2; INCR a; PUBLISH news hello; EXEC; \
         SWAPDB 0 2; SELECT 1; MOVE a 2; COPY b b DB 0; SPOP new:200:set 5; INCRBYFLOAT c 0.5; \
         SUNIONSTORE u new:3:set new:200:set; SELECT 3; SET gone 1; FLUSHDB; FUNCTION DELETE lib",
    );
    primary.ask(&["FUNCTION", "LOAD", &LIBRARY.replace('7', "8")]);
    await_replica(&mut primary);
    assert_eq!(
        subscriber.read().expect("a message").items()[2],
        Reply::bulk("hello")
    );
    assert_same_databases(&mut replica, &mut primary);
    assert_eq!(
        kevy.info("master_replid"),
        field(&mut primary, "master_replid")
    );
    let role = [
        Reply::bulk("slave"),
        Reply::bulk("127.0.0.1"),
        Reply::Integer(redis.port().into()),
        Reply::bulk("connected"),
    ];
    assert_eq!(replica.run("ROLE").items()[..4], role);

    run_all(&mut replica, "REPLICAOF NO ONE; SET after 1");
    run(&mut primary, "SET after 1");
    let follower = Node::replica_of(&kevy, "");
    follower.await_info("master_link_status", "up");
    kevy_tests::replicas::await_same(&kevy, &follower);
    kevy.kill();
    kevy.start_again();
    assert_same_databases(&mut kevy.connect(), &mut primary);
    assert_eq!(kevy.connect().run("FCALL_RO seven 0"), Reply::Integer(8));
}

#[test]
fn everything_moves_by_a_diskless_transfer() {
    everything_moves("yes", 4);
}

#[test]
fn everything_moves_by_a_file() {
    everything_moves("no", 1);
}

#[test]
fn a_cut_link_continues_in_its_database_also_under_a_new_id() {
    let (redis, mut primary) = redis(&[]);
    let proxy = Proxy::before(redis.port(), 1);
    let kevy = Node::primary(2, "");
    follow(&kevy, proxy.port_base());
    kevy.await_info("master_link_status", "up");
    run_all(&mut primary, "SET flushed 1; FLUSHALL; SELECT 1; INCR n");
    await_replica(&mut primary);
    proxy.cut();
    run(&mut primary, "INCR n");
    await_field(&mut primary, "sync_partial_ok", "1");
    await_replica(&mut primary);

    // A promotion gives the stream a new ID. The server that it names meanwhile never answers.
    let (first_id, silent) = (field(&mut primary, "master_replid"), Scripted::listen());
    let port = silent.port();
    run_all(
        &mut primary,
        &format!("REPLICAOF 127.0.0.1 {port}; REPLICAOF NO ONE; INCR n"),
    );
    kevy.await_info("master_replid2", &first_id);
    await_replica(&mut primary);
    assert_eq!(field(&mut primary, "sync_full"), "1");
    assert_same_databases(&mut kevy.connect(), &mut primary);
}

#[test]
fn replicaof_at_the_start_finds_out_what_is_there() {
    let (redis, mut primary) = redis(&[]);
    run_all(
        &mut primary,
        "SET from redis; CONFIG SET requirepass sesame",
    );
    let other = Node::primary(2, "");
    run(&mut other.connect(), "SET from kevy");
    for (port, name) in [(redis.port(), "redis"), (other.port(), "kevy")] {
        let ports = kevy_tests::ports::free_ports(2);
        let line = format!(
            "--replicaof 127.0.0.1 {port} --masterauth sesame --replication-listen-port-base {}",
            ports.first()
        );
        let kevy = line
            .split(' ')
            .fold(Spec::threads(2).durable(), Spec::arg)
            .start();
        let mut client = kevy.connect();
        let found = process::poll(|| (client.run("GET from") == Reply::bulk(name)).then_some(()));
        assert!(found.is_some(), "{}", client.run("INFO replication").text());
    }
}

#[test]
fn keys_expire_when_the_primary_says_so_and_again_after_the_cut_over() {
    let (kevy, mut primary) = (Node::primary(4, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    primary.send("SADD a x; PEXPIREAT a 2; SET b 1 PXAT 1; SUNIONSTORE c b2 a; INCR b; PERSIST b");
    let mut client = kevy.connect();
    process::poll(|| (client.run("GET b") == Reply::bulk("2")).then_some(())).unwrap();
    assert_eq!(client.run("SCARD c"), Reply::Integer(1));
    assert_eq!(client.run("EXISTS a"), Reply::Integer(0));
    assert_eq!(client.run("DBSIZE"), Reply::Integer(5));
    run(&mut client, "REPLICAOF NO ONE");
    kevy.await_info("expired_keys", "1");
    assert_eq!(client.run("DBSIZE"), Reply::Integer(4));
}

#[test]
fn a_command_that_cannot_be_applied_stops_the_link_with_its_name() {
    let (mut kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    for (lines, error) in [
        ("MULTI; SET k 2; NOVEL k; EXEC", "kevy cannot apply NOVEL"),
        (
            "VADD v VALUES 1 1 e",
            "VADD: the key \"v\" has the type vectorset",
        ),
        ("MOVE k 16", "MOVE: it uses database 16"),
        ("SET k 2 NOVEL", "SET: ERR syntax error"),
    ] {
        primary.attach(&kevy);
        primary.send_snapshot(SNAPSHOT.len());
        primary.send(&format!("SET k 1; {lines}; SET k 3"));
        kevy.await_log(error, 1);
        assert!(kevy.info("master_link_error").contains(error));
        assert_eq!(kevy.info("master_link_status"), "down");
        assert_eq!(kevy.info("master_link_stopped"), "1");
        assert_eq!(kevy.connect().run("GET k"), Reply::bulk("1"));
    }
}

#[test]
fn what_redis_8_propagates_for_streams_is_applied_and_logged() {
    let (mut kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    primary.send(
        "XADD s IDMP p i 1-1 f v; XADD s IDMP p i * f v; XCFGSET s IDMP-DURATION 9; XGROUP CREATE s g 0; \
         XCLAIM s g me 0 1-1 TIME 5 RETRYCOUNT 3 FORCE JUSTID LASTID 1-1; XNACK s g FAIL IDS 1 1-1; SET done 1",
    );
    let mut client = kevy.connect();
    process::poll(|| (client.run("GET done") == Reply::bulk("1")).then_some(())).unwrap();
    run(&mut client, "REPLICAOF NO ONE");
    kevy.stop();
    kevy.start_again();
    assert_eq!(kevy.connect().run("XLEN s"), Reply::Integer(1));
    let pending = kevy.connect().run("XPENDING s g - + 9");
    let entry = pending.items()[0].items();
    assert_eq!(
        entry[1..],
        [Reply::bulk(""), Reply::Integer(-1), Reply::Integer(3)]
    );
    let info = kevy.connect().run("XINFO STREAM s");
    let figures = [15, 23, 25].map(|at| info.items()[at].as_integer());
    assert_eq!(figures, [Some(9), Some(1), Some(1)]);
}

#[test]
fn a_delivery_by_redis_7_0_is_counted_as_on_that_primary() {
    let (kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.send_snapshot(SNAPSHOT.len());
    primary.send(
        "XGROUP CREATE s g 0 MKSTREAM ENTRIESREAD 0; XADD s 1-0 f v; XADD s 2-0 f v; XTRIM s MAXLEN 1; \
         XCLAIM s g me 0 2-0 TIME 5 RETRYCOUNT 1 FORCE JUSTID LASTID 2-0; SET done 1",
    );
    let mut client = kevy.connect();
    process::poll(|| (client.run("GET done") == Reply::bulk("1")).then_some(())).unwrap();
    let groups = client.run("XINFO GROUPS s");
    assert_eq!(groups.items()[0].at("entries-read").integer(), 1);
}

#[test]
fn the_earlier_data_stays_usable_until_a_snapshot_is_whole_and_can_be_loaded() {
    let (mut kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    let restart = |end: fn(&mut Node)| move |kevy: &mut Node| (end(kevy), kevy.start_again()).1;
    let ends: [&dyn Fn(&mut Node); 3] = [&restart(Node::kill), &restart(Node::stop), &|kevy| {
        run(&mut kevy.connect(), "REPLICAOF NO ONE");
    }];
    for end in ends {
        run(&mut kevy.connect(), "SET own 1");
        primary.attach(&kevy);
        primary.send_snapshot(17);
        kevy.await_info("master_sync_read_bytes", "17");
        assert_eq!(kevy.info("master_sync_total_bytes"), "30");
        assert_eq!(kevy.connect().run("KEYS *").items(), [Reply::bulk("own")]);
        end(&mut kevy);
        assert_eq!(kevy.connect().run("KEYS *").items(), [Reply::bulk("own")]);
        let spool = kevy.server().directory().join("kevy.syncing");
        process::poll(|| (!spool.exists()).then_some(())).unwrap();
        primary = Scripted::listen();
    }
    primary.attach(&kevy);
    primary.write(&[&b"$30\r\n"[..], &SNAPSHOT[..10], b"\x10", &SNAPSHOT[11..]].concat());
    kevy.await_log("it uses database 16", 1);
    assert_eq!(kevy.connect().run("KEYS *").items(), [Reply::bulk("own")]);
    // A transfer that breaks off is repeated.
    primary.attach(&kevy);
    primary.send_snapshot(17);
    kevy.await_info("master_sync_read_bytes", "17");
    primary.link = None;
    primary.greet();
    primary.send_snapshot(SNAPSHOT.len());
    kevy.await_info("master_link_status", "up");
    assert_eq!(kevy.info("master_sync_loaded_keys"), "2");
    assert_eq!(kevy.info("rdb_last_load_keys_loaded"), "2");
    assert!(kevy.count("total_net_input_bytes") > kevy.count("total_net_repl_input_bytes"));
    run(&mut kevy.connect(), "REPLICAOF NO ONE");
    assert_eq!(kevy.connect().run("DBSIZE"), Reply::Integer(2));
}

#[test]
fn forms_that_only_a_primary_sends_are_applied_from_a_newer_snapshot_on() {
    let (mut kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
    primary.attach(&kevy);
    primary.write(&[&b"$30\r\nREDIS0015"[..], &SNAPSHOT[9..]].concat());
    primary.send(
        "XADD s 1 f v; XADD s 2 f v; XADD s 3 f v; XADD s MAXLEN = 2 LIMIT 1 4 f v; XTRIM s MINID = 4 LIMIT 1; HSET h f 1 g 2; \
         HPEXPIREAT h 9223372036854775807 FIELDS 1 f; HPEXPIREAT h 4000000000000 XX LT FIELDS 2 f g; SET done 1",
    );
    let mut client = kevy.connect();
    process::poll(|| (client.run("GET done") == Reply::bulk("1")).then_some(())).unwrap();
    assert_eq!(client.run("XLEN s"), Reply::Integer(1));
    let deadlines = [4_000_000_000_000, -1].map(Reply::Integer);
    assert_eq!(client.run("HPEXPIRETIME h FIELDS 2 f g").items(), deadlines);
    kevy.await_log("RDB version 15", 1);
}

#[test]
fn documents_and_filters_of_a_recorded_redis_are_applied_and_logged() {
    let samples = kevy_tests::binary::repository().join("tests/data/rdb");
    let digests = [
        ("modules-before.rdb", Some("modules.aof")),
        ("modules-after.rdb", None),
    ]
    .map(|(snapshot, stream)| {
        let read = |name| std::fs::read(samples.join(name)).unwrap();
        let (mut kevy, mut primary, snapshot) =
            (Node::primary(2, ""), Scripted::listen(), read(snapshot));
        primary.attach(&kevy);
        let header = format!("${}\r\n", snapshot.len()).into_bytes();
        primary.write(&[header, snapshot, stream.map(read).unwrap_or_default()].concat());
        primary.send("SET done 1");
        let mut client = kevy.connect();
        process::poll(|| (client.run("GET done") == Reply::bulk("1")).then_some(())).unwrap();
        run(&mut client, "REPLICAOF NO ONE");
        kevy.stop();
        kevy.start_again();
        assert_eq!(kevy.connect().run("DBSIZE"), Reply::Integer(10));
        kevy.connect().run("DEBUG DIGEST")
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn search_indexes_of_a_recorded_redis_are_applied_and_logged() {
    let samples = kevy_tests::binary::repository().join("tests/data/rdb");
    let read = |name| std::fs::read(samples.join(name)).unwrap();
    for (snapshot, stream) in [
        (read("search.rdb"), Vec::new()),
        (SNAPSHOT.to_vec(), read("search.aof")),
    ] {
        let (mut kevy, mut primary) = (Node::primary(2, ""), Scripted::listen());
        primary.attach(&kevy);
        let header = format!("${}\r\n", snapshot.len()).into_bytes();
        primary.write(&[header, snapshot, stream].concat());
        primary.send(
            "FT._ALTERIFNX books SKIPINITIALSCAN SCHEMA ADD skipinitialscan AS other TAG added TAG",
        );
        primary.send("SET done 1");
        let mut client = kevy.connect();
        process::poll(|| (client.run("GET done") == Reply::bulk("1")).then_some(())).unwrap();
        assert_eq!(client.run("FT.TAGVALS books added").items(), []);
        kevy.await_log("Skipping the primary's FT.CREATE \"unsupported\"", 1);
        let (query, found) = (
            "FT.SEARCH library @genre:{Sea} NOCONTENT",
            [Reply::Integer(1), Reply::bulk("book:1")],
        );
        assert_eq!(client.run(query).items(), found);
        run(&mut client, "REPLICAOF NO ONE");
        kevy.stop();
        kevy.start_again();
        assert_eq!(kevy.connect().run(query).items(), found);
        assert_eq!(
            kevy.connect().run("FT._LIST").items(),
            ["books", "shops"].map(Reply::bulk)
        );
    }
}

/// An RDB file with the keys `x` and `y`.
const SNAPSHOT: &[u8] = b"REDIS0009\xfe\x00\x00\x01x\x011\x00\x01y\x012\xff\0\0\0\0\0\0\0\0";

/// A primary that says what the test tells it to.
struct Scripted {
    listener: TcpListener,
    link: Option<TcpStream>,
}

impl Scripted {
    fn listen() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback works");
        listener.set_nonblocking(true).expect("loopback works");
        Self {
            listener,
            link: None,
        }
    }

    fn port(&self) -> u16 {
        self.listener.local_addr().expect("loopback works").port()
    }

    /// Accepts a connection, and answers its requests up to the one named `last`.
    fn answer(&self, last: &str, reply: &[u8]) -> TcpStream {
        let (mut stream, _) = process::poll(|| self.listener.accept().ok()).expect("kevy connects");
        stream
            .set_read_timeout(Some(LIMIT))
            .expect("loopback works");
        let mut lines = BufReader::new(stream.try_clone().expect("loopback works"))
            .lines()
            .map(Result::unwrap);
        loop {
            let count: usize = lines.next().expect("a request")[1..]
                .parse()
                .expect("a count");
            let words: Vec<String> = lines.by_ref().take(2 * count).collect();
            if words[1] == last {
                stream.write_all(reply).expect("loopback works");
                return stream;
            }
            stream.write_all(b"+OK\r\n").expect("loopback works");
        }
    }

    fn attach(&mut self, kevy: &Node) {
        self.attach_through(kevy.connect());
    }

    fn attach_through(&mut self, mut client: Connection) {
        client
            .send(&request(&[
                "REPLICAOF",
                "127.0.0.1",
                &self.port().to_string(),
            ]))
            .expect("loopback works");
        self.answer("INFO", b"$19\r\nredis_version:8.0.0\r\n");
        assert_eq!(client.read().expect("loopback works"), Reply::ok());
        self.greet();
    }

    fn greet(&mut self) {
        let reply = format!("\n+FULLRESYNC {} 0\r\n\n\n", "a".repeat(40));
        self.link = Some(self.answer("PSYNC", reply.as_bytes()));
    }

    /// Announces all of [`SNAPSHOT`], and sends so many bytes of it.
    fn send_snapshot(&mut self, bytes: usize) {
        let header = format!("${}\r\n", SNAPSHOT.len());
        self.write(&[header.as_bytes(), &SNAPSHOT[..bytes]].concat());
    }

    fn send(&mut self, lines: &str) {
        let encoded = |line: &str| request(&line.split_whitespace().collect::<Vec<_>>());
        self.write(&lines.split(';').flat_map(encoded).collect::<Vec<u8>>());
    }

    fn write(&mut self, bytes: &[u8]) {
        self.link
            .as_ref()
            .expect("a link")
            .write_all(bytes)
            .expect("loopback works");
    }
}
