//! redis-rs as a cluster client, blocking and on tokio, at four shards, from a shard's port and from the main port.
#![allow(clippy::unwrap_used, reason = "a test reports by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;
use std::time::Duration;

use kevy_tests::server::{Server, Spec};
use redis::cluster::{ClusterClient, ClusterConnection, cluster_pipe};
use redis::cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr};
use redis::{Cmd, FromRedisValue, ProtocolVersion, PushInfo, PushKind, RedisResult, Value};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

const SHARDS: u16 = 4;
const MANY: i64 = 500;

fn server() -> Server {
    Spec::threads(SHARDS).cluster().start()
}

fn client(port: u16) -> ClusterClient {
    ClusterClient::new([format!("redis://127.0.0.1:{port}/")]).unwrap()
}

fn names() -> Vec<String> {
    (0..MANY).map(|n| format!("many:{n}")).collect()
}

/// A connection to a cluster, blocking or on tokio.
trait Talk {
    fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T>;
    fn ask_node(&mut self, command: &Cmd, node: RoutingInfo) -> RedisResult<Value>;
}

impl Talk for ClusterConnection {
    fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        command.query(self)
    }

    fn ask_node(&mut self, command: &Cmd, node: RoutingInfo) -> RedisResult<Value> {
        self.route_command(command, node)
    }
}

struct OnTokio {
    connection: redis::cluster_async::ClusterConnection,
    runtime: Runtime,
}

impl OnTokio {
    fn connect(client: &ClusterClient) -> Self {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        let connection = runtime.block_on(client.get_async_connection()).unwrap();
        Self {
            connection,
            runtime,
        }
    }
}

impl Talk for OnTokio {
    fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        let asked = command.query_async(&mut self.connection);
        self.runtime.block_on(asked)
    }

    fn ask_node(&mut self, command: &Cmd, node: RoutingInfo) -> RedisResult<Value> {
        let asked = self.connection.route_command(command.clone(), node);
        self.runtime.block_on(asked)
    }
}

/// Any command, with the type that the caller expects.
macro_rules! ask {
    ($connection:ident, $type:ty, $name:literal $(, $arg:expr)*) => {
        $connection.ask::<$type>(&redis::cmd($name)$(.arg($arg))*).unwrap()
    };
}

/// What both kinds do.
fn converse(c: &mut impl Talk) {
    ask!(c, (), "FLUSHALL");
    types(c);
    many_keys(c);
}

fn types(c: &mut impl Talk) {
    assert_eq!(ask!(c, String, "SET", "s", "v"), "OK");
    assert_eq!(ask!(c, Option<String>, "GET", "s").as_deref(), Some("v"));
    assert_eq!(ask!(c, i64, "INCRBY", "n", 41), 41);
    assert_eq!(ask!(c, i64, "RPUSH", "l", "a", "b"), 2);
    assert_eq!(ask!(c, Vec<String>, "LRANGE", "l", 0, -1), ["a", "b"]);
    assert_eq!(ask!(c, i64, "HSET", "h", "f", "1", "g", "2"), 2);
    let all = ask!(c, BTreeMap<String, i64>, "HGETALL", "h");
    assert_eq!(
        all,
        BTreeMap::from([("f".to_owned(), 1), ("g".to_owned(), 2)])
    );
    assert_eq!(ask!(c, i64, "SADD", "{t}1", "a", "b"), 2);
    assert_eq!(ask!(c, i64, "SADD", "{t}2", "b", "c"), 2);
    assert_eq!(ask!(c, Vec<String>, "SINTER", "{t}1", "{t}2"), ["b"]);
    assert_eq!(ask!(c, i64, "ZADD", "z", 1.5, "a", 2, "b"), 2);
    let scored = ask!(c, Vec<(String, f64)>, "ZRANGE", "z", 0, -1, "WITHSCORES");
    assert_eq!(scored, [("a".to_owned(), 1.5), ("b".to_owned(), 2.0)]);
    assert_eq!(ask!(c, String, "XADD", "x", "1-1", "f", "v"), "1-1");
    assert_eq!(ask!(c, i64, "XLEN", "x"), 1);
    assert_eq!(ask!(c, i64, "PFADD", "p", "a", "b"), 1);
    assert_eq!(ask!(c, i64, "EXPIRE", "s", 100), 1);
    assert!((90..=100).contains(&ask!(c, i64, "TTL", "s")));
    let wrong = c.ask::<i64>(redis::cmd("INCR").arg("l")).unwrap_err();
    assert_eq!(wrong.code(), Some("WRONGTYPE"));
}

/// redis-rs parts MGET, MSET and DEL by slots itself.
fn many_keys(c: &mut impl Talk) {
    let pairs: Vec<(String, i64)> = names().into_iter().zip(0..).collect();
    ask!(c, (), "MSET", &pairs[..]);
    let values = ask!(c, Vec<i64>, "MGET", names());
    assert_eq!(values, (0..MANY).collect::<Vec<_>>());
    scan(c);
    assert_eq!(ask!(c, i64, "DEL", names()), MANY);
}

/// The blocking client of a cluster has none. Its keys share a node here: redis-rs sends it to the first one's.
fn transaction(c: &mut OnTokio) {
    let mut transaction = redis::pipe();
    transaction
        .atomic()
        .set("{t}a", 1)
        .ignore()
        .incr("{t}a", 1)
        .rpush("{t}l", "x");
    let asked = transaction.query_async::<(i64, i64)>(&mut c.connection);
    assert_eq!(c.runtime.block_on(asked).unwrap(), (2, 1));
}

fn pipeline(c: &mut ClusterConnection) {
    let mut pipe = cluster_pipe();
    for (name, n) in names().iter().zip(0..) {
        pipe.set(name, n).ignore().incr(name, 1);
    }
    let sums: Vec<i64> = pipe.query(c).unwrap();
    assert_eq!(sums, (1..=MANY).collect::<Vec<_>>());
}

/// These go to one node, so they are sent without waiting for each other instead.
fn at_once(c: &OnTokio) {
    let mut sums = c.runtime.block_on(async {
        let mut tasks = JoinSet::new();
        for (name, n) in names().into_iter().zip(0..MANY) {
            let mut connection = c.connection.clone();
            tasks.spawn(async move {
                let mut command = redis::cmd("INCRBY");
                let asked = command.arg(name).arg(n).query_async::<i64>(&mut connection);
                asked.await.unwrap()
            });
        }
        tasks.join_all().await
    });
    sums.sort_unstable();
    assert_eq!(sums, (0..MANY).collect::<Vec<_>>());
}

/// Each node speaks for all shards, so the scan of one is the scan of all.
fn scan(c: &mut impl Talk) {
    let mut found = BTreeSet::new();
    let mut cursor = 0_u64;
    loop {
        let mut scan = redis::cmd("SCAN");
        scan.arg(cursor)
            .arg("MATCH")
            .arg("many:*")
            .arg("COUNT")
            .arg(50);
        // One node by its slot, for every step.
        let reply = c.ask_node(&scan, first_node()).unwrap();
        let (next, keys): (u64, Vec<String>) = redis::from_redis_value(reply).unwrap();
        found.extend(keys);
        cursor = next;
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(found, names().into_iter().collect());
}

fn first_node() -> RoutingInfo {
    let first = Route::new(0, SlotAddr::Master);
    RoutingInfo::SingleNode(SingleNodeRoutingInfo::SpecificNode(first))
}

/// The blocking client of a cluster does not subscribe: a plain connection does.
fn publish_subscribe(c: &mut ClusterConnection, port: u16) {
    let plain = redis::Client::open(format!("redis://127.0.0.1:{port}/")).unwrap();
    let mut connection = plain.get_connection().unwrap();
    let mut subscriber = connection.as_pubsub();
    subscriber.subscribe("news").unwrap();
    assert_eq!(ask!(c, i64, "PUBLISH", "news", "hello"), 1);
    let message = subscriber.get_message().unwrap();
    assert_eq!(message.get_payload::<String>().unwrap(), "hello");
}

/// On tokio it does, in RESP3: messages come out of band.
fn pushes(port: u16) {
    let (sender, pushes) = mpsc::channel::<PushInfo>();
    let client = ClusterClient::builder([format!("redis://127.0.0.1:{port}/")])
        .use_protocol(ProtocolVersion::RESP3)
        .push_sender(move |push| sender.send(push))
        .build();
    let mut c = OnTokio::connect(&client.unwrap());
    let subscribed = c.connection.subscribe("news");
    c.runtime.block_on(subscribed).unwrap();
    let c = &mut c;
    assert_eq!(ask!(c, i64, "PUBLISH", "news", "hello"), 1);
    let message = (0..1_000).find_map(|_| {
        // The connection is read only while the runtime runs.
        let pause = async { tokio::time::sleep(Duration::from_millis(5)).await };
        c.runtime.block_on(pause);
        pushes
            .try_iter()
            .find(|push| push.kind == PushKind::Message)
    });
    let words = ["news", "hello"].map(|word| Value::BulkString(word.into()));
    assert_eq!(message.unwrap().data, words);
}

#[test]
fn blocking() {
    let server = server();
    for port in [server.shard_port(1), server.port()] {
        let c = &mut client(port).get_connection().unwrap();
        converse(c);
        pipeline(c);
        publish_subscribe(c, port);
    }
}

#[test]
fn on_tokio() {
    let server = server();
    for port in [server.shard_port(1), server.port()] {
        let mut c = OnTokio::connect(&client(port));
        converse(&mut c);
        transaction(&mut c);
        at_once(&c);
        pushes(port);
    }
}
