//! `kevy compare`.

use super::*;
use kevy_tests::contents::fill;
use kevy_tests::counter::Counter;
use kevy_tests::reply::Reply;
use kevy_tests::server::Spec;

/// The same keys on both, in values that take several requests. Each test changes only one of them.
fn filled_pair() -> (Redis, kevy_tests::server::Server) {
    let (redis, kevy) = (redis(&[]), Spec::threads(2).start());
    for port in [redis.port(), kevy.port()] {
        let mut client = connect(port);
        client.ask(&["FUNCTION", "LOAD", LIBRARY]);
        run(&mut client, "SELECT 3");
        fill(&mut client, "", 700);
        run(&mut client, "SETRANGE long 200000 x");
    }
    (redis, kevy)
}

#[test]
fn every_kind_of_difference_is_found_and_named() {
    let (redis, kevy) = filled_pair();
    run_all(redis.port(), "SELECT 3; PFCOUNT hll; PFDEBUG TODENSE hll");
    assert_equal(redis.port(), kevy.port());
    let (on_redis, on_kevy) = [redis.port(), kevy.port()]
        .map(|port| format!("only on 127.0.0.1:{port}"))
        .into();
    let changes: [(&str, &str, &str); 17] = [
        ("DEL string", "string", &on_redis),
        ("SET extra 1", "extra", &on_kevy),
        ("DEL number; SADD number 1", "number", "the type is"),
        ("PEXPIREAT small 4000000000124", "small", "the deadline is"),
        ("SETRANGE long 199999 y", "long", "the value is"),
        ("APPEND large 0", "large", "the value is"),
        ("PFADD hll other", "hll", "the value is"),
        ("LSET 700:list -1 other", "700:list", "the value is"),
        ("RPUSH 3:list more", "3:list", "the value is"),
        ("SADD 3:set more", "3:set", "the number of elements is"),
        (
            "SREM 700:set m699; SADD 700:set other",
            "700:set",
            "the value is",
        ),
        ("HSET 700:hash f699 other", "700:hash", "the value is"),
        (
            "HEXPIRE 3:hash 9000 FIELDS 1 f1",
            "3:hash",
            "the deadlines of its fields are",
        ),
        ("ZINCRBY 700:zset 0.5 m698", "700:zset", "the value is"),
        (
            "XADD 3:stream * f v",
            "3:stream",
            "the length or the ids of the stream are",
        ),
        ("XGROUP SETID empty g 5", "empty", "the consumer groups are"),
        (
            "XCLAIM 700:stream g bob 0 100-1",
            "700:stream",
            "the pending entries are",
        ),
    ];
    changes
        .iter()
        .for_each(|(lines, ..)| run_all(kevy.port(), &format!("SELECT 3; {lines}")));
    kevy.connect()
        .ask(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace('7', "8")]);
    run_all(kevy.port(), "SELECT 9; SET line\u{1b}end 1");
    let (code, words) = compared(redis.port(), kevy.port(), 0);
    for (_, key, what) in changes {
        assert!(
            words.contains(&format!("database 3, key \"{key}\": {what}")),
            "{key}: {words}"
        );
    }
    assert!(
        words.contains("database 9, key \"line\\x1bend\": only on"),
        "{words}"
    );
    assert!(
        words.contains("library \"lib\": the code differs"),
        "{words}"
    );
    assert!(
        words.contains("different: 19 differences") && code == Some(1),
        "{words}"
    );
}

#[test]
fn a_key_that_keeps_changing_is_not_called_equal_or_different() {
    let (redis, kevy) = (redis(&[]), Spec::threads(1).start());
    run_all(kevy.port(), "SET hot 0");
    let counter = Counter::start(redis.port(), "hot");
    counter.await_more(1);
    let (code, words) = compared(redis.port(), kevy.port(), 2000);
    counter.end();
    assert!(
        words.contains("key \"hot\": kept changing") && code == Some(4),
        "{words}"
    );
}

#[test]
fn a_comparison_that_cannot_be_made_fails() {
    let (redis, kevy) = (redis(&[]), Spec::threads(1).start());
    run_all(redis.port(), "CONFIG SET requirepass sesame");
    let nobody = kevy_tests::ports::free_ports(1);
    for (other, reason) in [
        (redis.port(), "REDISCLI_AUTH"),
        (kevy.port(), "the same server"),
        (nobody.first(), "refused"),
    ] {
        let (code, words) = compared(kevy.port(), other, 0);
        assert!(words.contains(reason) && code == Some(3), "{words}");
    }
    let addresses = [redis.port(), kevy.port()].map(|port| format!("127.0.0.1:{port}"));
    let output = bare_kevy()
        .arg("compare")
        .args(addresses)
        .env("REDISCLI_AUTH", "sesame")
        .output();
    assert!(output.unwrap().status.success());
}

#[test]
fn a_comparison_makes_a_nearly_full_redis_evict_nothing() {
    let (redis, kevy) = (redis(&[]), Spec::threads(2).durable().start());
    let fill = "local value = string.rep('v', 8000) for key = 1, 10 do \
        redis.call('SET', 'string' .. key, string.rep(value, 100)) for at = 1, 100 do \
        redis.call('RPUSH', 'list' .. key, value) redis.call('HSET', 'hash' .. key, at, value) \
        redis.call('SADD', 'set' .. key, at .. value) redis.call('ZADD', 'zset' .. key, at, at .. value) \
        redis.call('XADD', 'stream' .. key, '*', 'f', value) end end";
    assert_eq!(redis.connect().ask(&["EVAL", fill, "0"]), Reply::Null);
    follow(kevy.port(), redis.port());
    let used: u64 = field(redis.port(), "used_memory").parse().unwrap();
    let limit = used + (3 << 20);
    run_all(
        redis.port(),
        &format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}"),
    );
    assert_equal(redis.port(), kevy.port());
    assert_eq!(field(redis.port(), "evicted_keys"), "0");
}

#[test]
fn a_comparison_does_not_count_as_a_use_of_the_keys() {
    let servers = [(); 2].map(|()| Spec::threads(1).start());
    for server in &servers {
        run_all(
            server.port(),
            "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0; SET k v",
        );
    }
    let frequency = || servers[0].connect().run("OBJECT FREQ k").integer();
    let before = frequency();
    assert_equal(servers[0].port(), servers[1].port());
    assert_eq!(frequency(), before);
}

#[test]
fn expired_fields_are_no_difference_and_hide_none() {
    let (redis, kevy) = (
        redis(&["--enable-debug-command", "yes"]),
        Spec::threads(1).start(),
    );
    // A Redis before 7.4 has no such fields, and a second kevy takes its place.
    let (second, has_them) = (
        Spec::threads(1).start(),
        !matches!(redis.connect().run("HTTL h FIELDS 1 f"), Reply::Error(_)),
    );
    let source = if has_them {
        redis.port()
    } else {
        second.port()
    };
    run_all(
        source,
        "DEBUG SET-ACTIVE-EXPIRE 0; HSET h brief 1 lasting 2; HSET gone brief 1",
    );
    run_all(
        source,
        "MULTI; HPEXPIRE h 50 FIELDS 1 brief; HPEXPIRE gone 50 FIELDS 1 brief; EXEC; CLIENT PAUSE 600000 WRITE",
    );
    run_all(kevy.port(), "HSET h lasting 2");
    assert_equal(source, kevy.port());
    assert_equal(kevy.port(), source);
    run_all(kevy.port(), "HSET h more 3; HSET extra f 1");
    let (_, words) = compared(source, kevy.port(), 0);
    for line in [
        "\"h\": the value is",
        "\"extra\": only on",
        "different: 2 differences",
    ] {
        assert!(words.contains(line), "{words}");
    }
}

#[test]
fn a_redis_without_the_commands_of_newer_versions_is_compared() {
    let missing = ["PEXPIRETIME", "FUNCTION", "SMISMEMBER", "MEMORY"];
    let flags = missing.map(|name| ["--rename-command", name, ""]);
    let (redis, kevy) = (redis(flags.as_flattened()), Spec::threads(2).start());
    for port in [redis.port(), kevy.port()] {
        fill(&mut connect(port), "", 700);
    }
    assert_equal(redis.port(), kevy.port());
    run_all(
        kevy.port(),
        "PEXPIREAT small 4000000900000; SREM 700:set m699; SADD 700:set other",
    );
    let (_, words) = compared(redis.port(), kevy.port(), 0);
    for line in [
        "\"small\": the deadline is",
        "\"700:set\": the value is",
        "different: 2 differences",
    ] {
        assert!(words.contains(line), "{words}");
    }
}
