//! A subscriber on a replica hears what it would hear on a replica of Redis.

use kevy_tests::connection::{Connection, request};
use kevy_tests::process;
use kevy_tests::replicas::Node;
use kevy_tests::reply::Reply;
use kevy_tests::server::Redis;

/// `@key` stands for the `DUMP` of that key.
const COMMANDS: &str = "
    INCR a; SET a 1 EX 100; SET a 2 KEEPTTL; DECRBY a 3; INCRBYFLOAT a 0.5; APPEND a x; APPEND ap x; SETRANGE sr 1 y;
    SETRANGE a 1 y; SETBIT a 6 1; SETBIT a 600 0; SETBIT sb 6 0; BITFIELD bf SET u8 0 7 INCRBY u8 800 1;
    BITFIELD bf SET u8 0 9; BITOP NOT b a; BITOP AND b none; GETEX a PERSIST; GETEX a EX 100; GETSET a 1; SETEX b 100 v;
    SETNX c v; GETDEL c; MSET a 1 b 2; EXPIRE a 100; RENAME a b; RENAMENX b {b}1; SET b 1; RENAME {b}1 b; COPY b a;
    COPY b a REPLACE; COPY b a DB 1; MOVE b 2; UNLINK a; RPUSH l a b c d; LINSERT l AFTER a e; LSET l 0 y; LREM l 0 e;
    LTRIM l 0 -1; LMOVE l l LEFT RIGHT; LMOVE l m LEFT RIGHT; BRPOPLPUSH m l 1; LMPOP 1 l LEFT; SORT l ALPHA STORE m;
    SORT l ALPHA STORE m; SORT none STORE m; RENAME l m; BLPOP m 1; LTRIM m 1 0; SADD s a b c d e f; SMOVE s u a;
    SUNIONSTORE v s u; SDIFFSTORE v s u; SINTERSTORE v s s; SINTERSTORE v s u; SPOP u; SPOP s 9; HINCRBY h f 1;
    HINCRBY h f 1; HINCRBYFLOAT h f 1.5; HSETNX h g 1; HDEL h f g; ZINCRBY z 1 a;
    ZADD z 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i; ZADD z INCR 1 a; ZRANGESTORE y z 0 1; ZUNIONSTORE y 2 y z;
    ZINTERSTORE y 2 y z; ZDIFFSTORE y 2 y none; ZDIFFSTORE y 2 y y; ZPOPMIN z; BZPOPMAX z 1; ZMPOP 1 z MIN COUNT 2;
    ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 6 6; ZREMRANGEBYLEX z - +; GEOADD g 1 1 m;
    GEOSEARCHSTORE y g FROMLONLAT 1 1 BYRADIUS 1 km; GEORADIUS g 1 1 1 km STORE y; ZPOPMAX y; XADD x 1-1 f v;
    XADD x MAXLEN 1 2-1 f v; XGROUP CREATE x g 0; XGROUP CREATE x2 g 0 MKSTREAM; COPY x x3; XGROUP SETID x g $;
    XSETID x 9-9; XDEL x 2-1; XTRIM x3 MINID 9; PFADD p a; PFADD p0; PFCOUNT p; EXPIRE p 100; PFMERGE p q; PFMERGE q p;
    RESTORE r 0 @ap; RESTORE r 100000 @ap REPLACE; RESTORE r 100000 @g REPLACE; SETRANGE big 9000 x; COPY big a REPLACE;
    COPY big b REPLACE; RENAME a b; BITOP NOT a b; SET short x; BITOP NOT b short;";

/// For each command its events, sorted by key: a replica applies its shards side by side.
fn events(
    mut writer: Connection,
    mut listener: Connection,
) -> Vec<(&'static str, Vec<(String, String)>)> {
    process::poll(|| {
        listener
            .run("INFO replication")
            .text()
            .contains("master_link_status:up")
            .then_some(())
    })
    .expect("it follows");
    for line in [
        "CONFIG SET notify-keyspace-events KAn",
        "HELLO 3",
        "PSUBSCRIBE __keyspace*",
    ] {
        listener.run(line);
    }
    let mut all = Vec::new();
    for command in COMMANDS.split_terminator(';').map(str::trim) {
        let word = |word: &str| match word.strip_prefix('@').map(|key| writer.ask(&["DUMP", key])) {
            Some(Reply::Bulk(payload)) => payload,
            Some(_) | None => word.into(),
        };
        let words: Vec<Vec<u8>> = command.split(' ').map(word).collect();
        assert!(!matches!(writer.ask(&words), Reply::Error(_)), "{command}");
        assert_eq!(writer.run("WAIT 1 0"), Reply::Integer(1));
        listener.send(&request(&["DBSIZE"])).expect("a connection");
        let mut heard = Vec::new();
        while let Reply::Push(message) = listener.read().expect("a message or the reply") {
            heard.push((message[2].text(), message[3].text()));
        }
        heard.sort_by(|one, other| one.0.cmp(&other.0));
        all.push((command, heard));
    }
    all
}

#[test]
fn keyspace_events_have_the_names_of_a_redis_replica() {
    let (source, copy) = (Redis::start(), Redis::start());
    source
        .connect()
        .run("CONFIG SET repl-diskless-sync-delay 0");
    copy.connect()
        .run(&format!("REPLICAOF 127.0.0.1 {}", source.port()));
    let expected = events(source.connect(), copy.connect());
    for shards in [1, 4] {
        let mut primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        for (ours, theirs) in events(primary.connect(), replica.connect())
            .iter()
            .zip(&expected)
        {
            assert_eq!(ours, theirs, "{shards} shards");
        }
        let digest = replica.connect().run("DEBUG DIGEST");
        primary.kill();
        primary.start_again();
        assert_eq!(primary.connect().run("DEBUG DIGEST"), digest);
    }
}
