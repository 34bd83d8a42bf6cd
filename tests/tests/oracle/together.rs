//! Jobs, compression, eviction, deadlines, a replica and restarts at once, against Redis.
//!
//! kevy also gets ballast in another database. That has the earliest deadlines, so `volatile-ttl` evicts nothing that Redis has.

use super::{SEED, setting};
use fastrand::Rng;
use kevy_tests::connection::Connection;
use kevy_tests::contents::{assert_same, run, state};
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::server::Redis;
use std::time::Duration;

const CONFIG: &str = "[server]\njob_slower_than = 0\nvalue_compression = true\nmaxmemory = \"6mb\"\nmaxmemory_policy = \"volatile-ttl\"";
const ROUNDS: u64 = 3;
const STEPS: usize = 500;

/// `$s`, `$h`, `$l` and `$z` stand for keys of each type, `$v` for a text that compresses, `$n` for a small number, and `~` for a space.
/// A `;` separates commands. Steps with a deadline of 2 ms are followed by a wait, so that it has passed on both servers.
const TEMPLATES: &[&str] = &[
    "SET $s $v",
    "APPEND $s $v",
    "SETBIT $s $n 1",
    "GET $s",
    "BITOP XOR $s $s $s",
    "BITCOUNT $s",
    "COPY $s $s REPLACE",
    "RENAME $s $s",
    "HSET $h $n $v",
    "HMGET $h $n $n $n",
    "COPY $h $h REPLACE",
    "RPUSH $l $v $n",
    "SORT $l ALPHA STORE $l",
    "LRANGE $l 0 -1",
    "ZADD $z $n $v",
    "ZUNIONSTORE $z 2 $z $z AGGREGATE MAX",
    "ZRANGE $z 0 -1 WITHSCORES",
    "DEL $s $h $l $z",
    "PEXPIREAT $s 4102444800000",
    "PEXPIREAT $h 4102444800000",
    "PERSIST $s",
    "PEXPIRE $z 2",
    "EVAL redis.call('APPEND',KEYS[1],ARGV[1])~return~redis.call('PEXPIRE',KEYS[2],2) 2 $s $h $v",
    "EVAL redis.call('HSET',KEYS[2],'f',redis.call('STRLEN',KEYS[1]))~return~redis.call('PEXPIREAT',KEYS[1],4102444800000) 2 $s $h",
    "MULTI;APPEND $s $v;BITCOUNT $s;HMGET $h $n;ZUNIONSTORE $z 1 $z;EXEC",
];

fn word(rng: &mut Rng, word: &str) -> String {
    match word.strip_prefix('$') {
        Some("v") => {
            format!("{{\"order\":{},\"state\":\"shipped\"}},", rng.u16(..)).repeat(rng.usize(5..40))
        }
        Some("n") => rng.u8(..8).to_string(),
        Some(kind) => format!("{kind}{}", rng.u8(..12)),
        None => word.replace('~', " "),
    }
}

fn add_ballast(client: &mut Connection, rng: &mut Rng) {
    let noise: Vec<u8> = (0..2500).flat_map(|_| rng.u64(..).to_le_bytes()).collect();
    let key = rng.u64(..).to_string();
    client
        .ask(&[b"SET", key.as_bytes(), &noise, b"EX", b"3600"])
        .text();
}

#[test]
fn all_mechanisms_together_change_no_answer() {
    let seed = setting("KEVY_ORACLE_SEED", SEED);
    println!("KEVY_ORACLE_SEED={seed}");
    let (mut rng, redis, mut primary) = (
        Rng::with_seed(seed),
        Redis::start(),
        Node::primary(4, CONFIG),
    );
    let (replica, mut oracle) = (Node::replica_of(&primary, CONFIG), redis.connect());
    // A dictionary is trained only on enough text, also after a restart.
    for number in 0..STEPS {
        let words = ["SET".into(), format!("text{number}"), word(&mut rng, "$v")];
        assert_eq!(primary.connect().ask(&words), oracle.ask(&words));
    }
    for _ in 0..ROUNDS {
        let (mut client, mut ballast) = (primary.connect(), primary.connect());
        run(&mut ballast, "SELECT 9");
        for _ in 0..STEPS {
            let step = rng.choice(TEMPLATES).unwrap();
            for line in step.split(';') {
                let words: Vec<_> = line.split(' ').map(|it| word(&mut rng, it)).collect();
                assert_eq!(client.ask(&words), oracle.ask(&words), "{words:?}");
            }
            if step.ends_with(" 2") || step.contains(",2)") {
                std::thread::sleep(Duration::from_millis(4));
            }
            add_ballast(&mut ballast, &mut rng);
        }
        for field in [
            "total_jobs",
            "evicted_keys",
            "expired_keys",
            "compressed_values",
        ] {
            poll(|| (primary.count(field) > 0).then_some(())).expect(field);
        }
        // The restart then finds more than its limit has room for.
        run(&mut client, "CONFIG SET maxmemory 20mb");
        (0..STEPS).for_each(|_| add_ballast(&mut ballast, &mut rng));
        primary.kill();
        primary.start_again();
        primary.await_log("some are evicted while they are loaded", 1);
        await_same(&primary, &replica);
        let expected = state(&mut oracle);
        assert_same(&state(&mut primary.connect()), &expected);
        assert_same(&state(&mut replica.connect()), &expected);
    }
}
