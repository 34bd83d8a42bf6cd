//! Scripts and functions: as Redis runs them, atomic over shards, kept over restarts, and harmless to everybody else.

use kevy_tests::binary::repository;
use kevy_tests::connection::Connection;
use kevy_tests::connection::request;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Server, Spec};
use kevy_tests::slots::key_on_each_shard;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

/// Scripts, one a line, that say the same on both servers, whatever was run before.
fn scripts() -> Vec<String> {
    let file = repository().join("tests/data/scripting/scripts.txt");
    let text = std::fs::read_to_string(file).expect("scripts");
    text.lines().map(str::to_owned).collect()
}

fn eval(connection: &mut Connection, script: &str, keys: &[&str], arguments: &[&str]) -> Reply {
    let count = keys.len().to_string();
    let words = [&["EVAL", script, &count][..], keys, arguments].concat();
    connection.ask(&words)
}

/// A reply as it is compared. With several shards a script that needs all of them may not tell where an error was raised.
fn compared(reply: &[u8], shards: u16) -> String {
    let text = String::from_utf8_lossy(reply).into_owned();
    if shards > 1 && text.starts_with('-') {
        text.split(" script: ")
            .next()
            .unwrap_or_default()
            .trim_end()
            .to_owned()
    } else {
        text
    }
}

#[test]
fn scripts_reply_byte_for_byte_as_those_of_redis() {
    let redis = Redis::start();
    for shards in [1, 4] {
        let kevy = Spec::spread(shards).start();
        for version in ["2", "3"] {
            let (mut theirs, mut ours) = (redis.connect(), kevy.connect());
            for connection in [&mut theirs, &mut ours] {
                connection.ask(&["HELLO", version]);
                connection.run("FLUSHALL");
                // What scripts have set in their libraries is forgotten with the interpreter.
                connection.run("SCRIPT FLUSH SYNC");
            }
            let mut different = Vec::new();
            for script in scripts() {
                let words = ["EVAL", &script, "0"];
                let expected = theirs.try_ask_bytes(&words).expect("a reply of redis");
                let replied = ours.try_ask_bytes(&words).expect("a reply of kevy");
                let (expected, replied) = (compared(&expected, shards), compared(&replied, shards));
                if replied != expected {
                    different.push(format!(
                        "{script}\n  redis {expected:?}\n  kevy  {replied:?}"
                    ));
                }
            }
            assert!(
                different.is_empty(),
                "{shards} shards, RESP{version}:\n{}",
                different.join("\n")
            );
        }
    }
}

const TRANSFER: &str = "
    redis.call('decrby', KEYS[1], ARGV[1])
    redis.call('incrby', KEYS[2], ARGV[1])
    return redis.call('get', KEYS[1]) + redis.call('get', KEYS[2])";

#[test]
fn nobody_sees_a_script_over_shards_half_done() {
    let server = Spec::spread(4).start();
    let keys = key_on_each_shard("account", 4);
    let mut setup = server.connect();
    keys.iter().for_each(|key| {
        setup.ask(&["SET", key, "100"]);
    });
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (server, keys, done) = (&server, &keys, &done);
        let writer = |from: usize| {
            move || {
                let mut connection = server.connect();
                for turn in 0..300 {
                    let to = (from + 1 + turn % 3) % 4;
                    let pair = [keys[from].as_str(), keys[to].as_str()];
                    let reply = eval(&mut connection, TRANSFER, &pair, &["1"]);
                    assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
                }
            }
        };
        let writers = [scope.spawn(writer(0)), scope.spawn(writer(2))];
        let reader = scope.spawn(move || {
            let mut connection = server.connect();
            let mut words = vec!["MGET"];
            words.extend(keys.iter().map(String::as_str));
            while !done.load(Ordering::SeqCst) {
                let reply = connection.ask(&words);
                let amounts = reply.items().iter().map(Reply::text);
                let sum: i64 = amounts
                    .map(|text| text.parse::<i64>().expect("a number"))
                    .sum();
                assert_eq!(sum, 400);
            }
        });
        for writer in writers {
            writer.join().expect("a writer");
        }
        done.store(true, Ordering::SeqCst);
        reader.join().expect("the reader");
    });
}

#[test]
fn a_script_may_use_keys_that_it_does_not_declare() {
    let server = Spec::spread(4).start();
    let mut connection = server.connect();
    let keys = key_on_each_shard("k", 4);
    let script =
        "for i = 1, #ARGV do redis.call('set', ARGV[i], i) end return redis.call('dbsize')";
    let arguments: Vec<&str> = keys.iter().map(String::as_str).collect();
    assert_eq!(
        eval(&mut connection, script, &[], &arguments),
        Reply::Integer(4)
    );
    for (index, key) in keys.iter().enumerate() {
        let value = connection.ask(&["GET", key]);
        assert_eq!(value, Reply::bulk(&(index + 1).to_string()));
    }
    let caught = "local ok, fault = pcall(redis.call, 'lpush', ARGV[1], 'x') return fault";
    let fault = eval(&mut connection, caught, &[], &arguments[..1]);
    assert!(fault.text().starts_with("WRONGTYPE"), "{fault:?}");
    // Within EXEC, between other commands: the client's own shard is the one that has the keys, or another.
    for key in &keys {
        for _ in 0..16 {
            let mut connection = server.connect();
            connection.run("MULTI");
            connection.ask(&["SET", key, "7"]);
            let script = "return redis.call('get', ARGV[1])";
            eval(&mut connection, script, &[], &[key]);
            connection.ask(&["SET", &keys[1], "8"]);
            let replies = connection.run("EXEC");
            assert_eq!(replies.items()[1], Reply::bulk("7"));
        }
    }
}

#[test]
fn undeclared_keys_behind_declared_ones_are_refused_once_at_most() {
    let server = Spec::spread(4).start();
    let mut connection = server.connect();
    let keys = key_on_each_shard("k", 4);
    let script = "redis.call('set', KEYS[1], 'x') return redis.call('set', ARGV[1], 'y')";
    let run = |connection: &mut Connection| eval(connection, script, &[&keys[0]], &[&keys[3]]);
    let first = run(&mut connection);
    if let Reply::Error(text) = &first {
        assert!(
            text.starts_with("ERR Script attempted to access a non local key in a cluster node"),
            "{text}"
        );
        connection.run("PING");
    }
    // What the shards tell each other about it arrives before they answer.
    connection.run("DBSIZE");
    assert_eq!(run(&mut connection), Reply::ok());
    assert_eq!(connection.ask(&["GET", &keys[3]]), Reply::bulk("y"));
}

#[test]
fn hostile_scripts_end_with_an_error_and_leave_the_server_alive() {
    for shards in [1, 4] {
        let server = Spec::spread(shards).start();
        let mut connection = server.connect();
        for script in [
            "local s = 'x' while true do s = s .. s end",
            "local t = {} while true do t[#t + 1] = ('x'):rep(100000) .. #t end",
            "return ('x'):rep(1e10)",
            "local function f() return f() + 1 end return f()",
            "local function f() return pcall(f) end return cjson.encode({f(), function() end})",
            "local t = {} for i = 1, 100000 do t = {t} end return cjson.encode(t)",
            "return cjson.decode(('['):rep(100000))",
            "return cmsgpack.unpack(('\\145'):rep(100000) .. '\\1')",
            "return loadstring(('('):rep(100000))()",
            "return loadstring('\\27LuaQ')()",
            "local t = {} for i = 1, 7990 do t[i] = 'x' end return redis.call(unpack(t))",
            "return table.concat({unpack({}, 1, 1e7)})",
            "return struct.pack('i4294967296', 1)",
        ] {
            let reply = eval(&mut connection, script, &[], &[]);
            assert!(matches!(reply, Reply::Error(_)), "{script}: {reply:?}");
            assert_eq!(connection.run("PING"), Reply::Simple("PONG".to_owned()));
        }
        // Nested too deep for a reply: an error in the midst of it.
        let deep = "local t = {} for i = 1, 3000 do t = {t} end return t";
        connection
            .send(&request(&["EVAL", deep, "0"]))
            .expect("sent");
        let mut fresh = server.connect();
        assert_eq!(fresh.run("PING"), Reply::Simple("PONG".to_owned()));
    }
}

#[test]
fn a_slow_script_makes_others_busy_until_it_is_killed() {
    for shards in [1, 4] {
        let server = Spec::spread(shards).start();
        let (mut slow, mut other) = (server.connect(), server.connect());
        other.run("CONFIG SET busy-reply-threshold 20");
        for script in [
            "while true do end",
            "while true do pcall(function() while true do redis.call('ping') end end) end",
        ] {
            slow.send(&request(&["EVAL", script, "0"])).expect("sent");
            let busy = loop {
                if let Reply::Error(text) = other.run("PING") {
                    break text;
                }
            };
            assert!(busy.starts_with("BUSY "), "{busy}");
            assert_eq!(other.run("SCRIPT KILL"), Reply::ok());
            let killed = slow.read().expect("the script's reply");
            assert!(killed.error().contains("killed by user"), "{killed:?}");
            assert_eq!(
                other.run("SCRIPT KILL").error(),
                "NOTBUSY No scripts in execution right now."
            );
        }
        // One that has written is left alone; the end of the process is not.
        slow.send(&request(&[
            "EVAL",
            "redis.call('set', KEYS[1], 1) while true do end",
            "1",
            "k",
        ]))
        .expect("sent");
        while !matches!(other.run("PING"), Reply::Error(_)) {}
        assert!(other.run("SCRIPT KILL").error().starts_with("UNKILLABLE "));
        other.send(b"SHUTDOWN NOSAVE\r\n").expect("sent");
        let (status, _) = server.ended();
        assert!(status.success());
    }
}

const LIBRARY: &str = "#!lua name=lib
redis.register_function('double', function(keys, arguments)
    return redis.call('incrby', keys[1], arguments[1] * 2)
end)
redis.register_function{function_name='look', callback=function(keys)
    return redis.call('get', keys[1])
end, flags={'no-writes'}, description='looks'}";

fn durable(shards: u16, directory: TempDir) -> Server {
    Spec::spread(shards).durable().start_in(directory)
}

#[test]
fn functions_and_what_scripts_did_are_there_after_a_restart() {
    let directory = TempDir::new().expect("a temporary directory");
    let server = durable(4, directory);
    let mut connection = server.connect();
    let keys = key_on_each_shard("k", 4);
    connection.run("CONFIG SET appendfsync always");
    assert_eq!(
        connection.ask(&["FUNCTION", "LOAD", LIBRARY]),
        Reply::bulk("lib")
    );
    let doubled = connection.ask(&["FCALL", "double", "1", &keys[1], "21"]);
    assert_eq!(doubled, Reply::Integer(42));
    let pair = [keys[2].as_str(), keys[3].as_str()];
    eval(&mut connection, TRANSFER, &pair, &["5"]);
    let (_, directory) = server.stop(Signal::KILL);
    // From the log, then from a snapshot.
    let server = durable(4, directory);
    let mut connection = server.connect();
    let check = |connection: &mut Connection| {
        let looked = connection.ask(&["FCALL_RO", "look", "1", &keys[1]]);
        assert_eq!(looked, Reply::bulk("42"));
        assert_eq!(connection.ask(&["GET", &keys[2]]), Reply::bulk("-5"));
        assert_eq!(connection.ask(&["GET", &keys[3]]), Reply::bulk("5"));
    };
    check(&mut connection);
    assert_eq!(connection.run("SAVE"), Reply::ok());
    let (_, directory) = server.stop(Signal::TERM);
    let server = durable(4, directory);
    let mut connection = server.connect();
    check(&mut connection);
    connection.run("CONFIG SET appendfsync always");
    assert_eq!(connection.run("FUNCTION DELETE lib"), Reply::ok());
    let (_, directory) = server.stop(Signal::KILL);
    let server = durable(4, directory);
    let gone = server.connect().ask(&["FCALL", "look", "1", &keys[1]]);
    assert_eq!(gone.error(), "ERR Function not found");
}

#[test]
fn a_script_loaded_over_one_connection_is_known_to_all() {
    let server = Spec::spread(4).start();
    let digest = server
        .connect()
        .ask(&["SCRIPT", "LOAD", "return ARGV[1]"])
        .text();
    for _ in 0..8 {
        let mut connection = server.connect();
        assert_eq!(
            connection.ask(&["EVALSHA", &digest, "0", "x"]),
            Reply::bulk("x")
        );
        let on_keys = connection.ask(&["EVALSHA", &digest, "2", "a", "b", "x"]);
        assert_eq!(on_keys, Reply::bulk("x"));
    }
    server.connect().run("SCRIPT FLUSH");
    for _ in 0..8 {
        let gone = server.connect().ask(&["EVALSHA", &digest, "0"]);
        assert!(gone.error().starts_with("NOSCRIPT "));
    }
}

#[test]
fn libraries_go_between_servers_by_dump_and_restore() {
    let redis = Redis::start();
    let kevy = Spec::spread(4).start();
    let (mut theirs, mut ours) = (redis.connect(), kevy.connect());
    theirs.ask(&["FUNCTION", "LOAD", LIBRARY]);
    let Reply::Bulk(payload) = theirs.run("FUNCTION DUMP") else {
        panic!("no payload");
    };
    let restore = |connection: &mut Connection, payload: &[u8], policy: &str| {
        connection.ask(&[&b"FUNCTION"[..], b"RESTORE", payload, policy.as_bytes()])
    };
    assert_eq!(restore(&mut ours, &payload, "FLUSH"), Reply::ok());
    assert_eq!(
        ours.ask(&["FCALL", "double", "1", "k", "4"]),
        Reply::Integer(8)
    );
    let Reply::Bulk(payload) = ours.run("FUNCTION DUMP") else {
        panic!("no payload");
    };
    theirs.run("FUNCTION FLUSH");
    assert_eq!(restore(&mut theirs, &payload, "APPEND"), Reply::ok());
    assert_eq!(
        theirs.ask(&["FCALL", "double", "1", "k", "4"]),
        Reply::Integer(8)
    );
}

#[test]
fn a_script_that_polls_time_ends() {
    let server = Spec::threads(1).start();
    let mut client = server.connect();
    client.run("CONFIG SET lua-time-limit 10");
    let script = "local t = redis.call('TIME')[2] while redis.call('TIME')[2] == t do end return 1";
    assert_eq!(eval(&mut client, script, &[], &[]), Reply::Integer(1));
}

#[test]
fn a_script_puts_no_control_characters_into_the_log_or_info() {
    let mut server = Spec::threads(1).start();
    let mut client = server.connect();
    let script = r"redis.log(redis.LOG_WARNING, 'one\nforged\27') return {err = 'A\27#:B text'}";
    eval(&mut client, script, &[], &[]);
    let info = client.run("INFO errorstats").text();
    assert!(info.contains("errorstat_A___B:count=1"), "{info}");
    let log = server.process().words();
    assert!(log.contains(r"one\nforged\u{1b}"), "{log}");
}
