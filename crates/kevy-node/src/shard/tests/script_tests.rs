//! Scripts: on one shard, over several, and with more keys than they declare.

use super::*;

const BUMP: &str =
    "for i = 1, #KEYS do redis.call('incr', KEYS[i]) end return redis.call('get', KEYS[1])";

fn eval(script: &str, keys: &[String], arguments: &[&str]) -> String {
    let mut request = format!("EVAL \"{script}\" {}", keys.len());
    for word in keys
        .iter()
        .map(String::as_str)
        .chain(arguments.iter().copied())
    {
        let _ = write!(request, " {word}");
    }
    request
}

#[test]
fn a_script_can_use_a_declared_key_on_any_shard() {
    for seed in 0..4 {
        let mut process = Process::new(4, seed);
        let client = process.connect(0, 0, ConnectionKind::Main);
        for shard in 0..4 {
            let keys = [key_on("k", shard, 4)];
            assert_eq!(process.ask(client, &eval(BUMP, &keys, &[])), "$1\r\n1\r\n");
            assert_eq!(process.ask(client, &eval(BUMP, &keys, &[])), "$1\r\n2\r\n");
        }
        process.assert_nothing_is_left();
    }
}

#[test]
fn a_script_over_several_shards_leaves_keys_with_their_owners() {
    for seed in 0..8 {
        let mut process = Process::new(4, seed);
        let client = process.connect(1, 0, ConnectionKind::Main);
        let keys: Vec<String> = (0..4).map(|shard| key_on("k", shard, 4)).collect();
        process.ask(client, &format!("SET {} x", keys[3]));
        let failed = process.ask(client, &eval(BUMP, &keys, &[]));
        assert!(
            failed.starts_with("-ERR value is not an integer"),
            "{failed}"
        );
        process.ask(client, &format!("SET {} 8", keys[3]));
        assert_eq!(process.ask(client, &eval(BUMP, &keys, &[])), "$1\r\n2\r\n");
        let all = process.ask(client, &format!("MGET {}", keys.join(" ")));
        assert_eq!(all, "*4\r\n$1\r\n2\r\n$1\r\n2\r\n$1\r\n2\r\n$1\r\n9\r\n");
        process.assert_nothing_is_left();
    }
}

#[test]
fn a_script_without_declared_keys_may_use_any_key() {
    for seed in 0..8 {
        let mut process = Process::new(4, seed);
        let client = process.connect(2, 0, ConnectionKind::Main);
        let keys: Vec<String> = (0..4).map(|shard| key_on("k", shard, 4)).collect();
        let script =
            "for i = 1, #ARGV do redis.call('set', ARGV[i], i) end return redis.call('dbsize')";
        let words: Vec<&str> = keys.iter().map(String::as_str).collect();
        assert_eq!(process.ask(client, &eval(script, &[], &words)), ":4\r\n");
        let caught = "return select(2, pcall(redis.call, 'lpush', ARGV[1], 'x'))";
        let fault = process.ask(client, &eval(caught, &[], &words[3..]));
        assert!(fault.contains("WRONGTYPE"), "{fault}");
        let flushed = "redis.call('flushall') return #redis.call('keys', '*')";
        assert_eq!(process.ask(client, &eval(flushed, &[], &[])), ":0\r\n");
        process.assert_nothing_is_left();
    }
}

#[test]
fn a_script_with_undeclared_keys_gives_the_correct_result_on_its_first_run() {
    let mut process = Process::new(4, 3);
    let clients: Vec<Client> = (0..4)
        .map(|shard| process.connect(shard, 0, ConnectionKind::Main))
        .collect();
    let keys: Vec<String> = (0..4).map(|shard| key_on("k", shard, 4)).collect();
    let script = "redis.call('set', KEYS[1], 1) return redis.call('incr', ARGV[1])";
    let request = eval(script, &keys[..1], &[&keys[2]]);

    for (count, client) in clients.into_iter().enumerate() {
        assert_eq!(process.ask(client, &request), format!(":{}\r\n", count + 1));
    }
    process.assert_nothing_is_left();
}

#[test]
fn scripts_within_exec_see_the_earlier_writes_of_the_transaction() {
    for seed in 0..4 {
        let mut process = Process::new(4, seed);
        let client = process.connect(0, 0, ConnectionKind::Main);
        let keys: Vec<String> = (0..4).map(|shard| key_on("k", shard, 4)).collect();
        process.ask(client, "MULTI");
        process.ask(client, &format!("SET {} 5", keys[1]));
        process.ask(client, &eval(BUMP, &keys[1..3], &[]));
        process.ask(
            client,
            &eval("return redis.call('get', ARGV[1])", &[], &[&keys[1]]),
        );
        process.ask(client, &format!("GET {}", keys[2]));
        let replies = process.ask(client, "EXEC");
        assert_eq!(replies, "*4\r\n+OK\r\n$1\r\n6\r\n$1\r\n6\r\n$1\r\n1\r\n");
        process.assert_nothing_is_left();
    }
}

#[test]
fn function_libraries_are_available_on_every_shard() {
    let mut process = Process::new(4, 5);
    let client = process.connect(3, 0, ConnectionKind::Main);
    let library = "#!lua name=lib\\nredis.register_function('f', function(keys) return redis.call('incr', keys[1]) end)";
    let loaded = process.ask(client, &format!("FUNCTION LOAD \"{library}\""));
    assert_eq!(loaded, "$3\r\nlib\r\n");
    for shard in 0..4 {
        let key = key_on("k", shard, 4);
        assert_eq!(process.ask(client, &format!("FCALL f 1 {key}")), ":1\r\n");
    }
    assert_eq!(process.ask(client, "FUNCTION FLUSH"), "+OK\r\n");
    let gone = process.ask(client, "FCALL f 1 k");
    assert_eq!(gone, "-ERR Function not found\r\n");
    process.assert_nothing_is_left();
}

#[test]
fn the_variables_of_a_library_are_the_same_on_every_shard_until_it_is_replaced() {
    let mut process = Process::new(4, 6);
    let clients = [0, 1, 2, 3].map(|shard| process.connect(shard, 0, ConnectionKind::Main));
    let library = "#!lua name=lib\\nlocal n = 0 redis.register_function('f', function() n = n + 1 return n end)";
    for loader in clients {
        process.ask(loader, &format!("FUNCTION LOAD REPLACE \"{library}\""));
        for (count, client) in (1..).zip(clients) {
            assert_eq!(process.ask(client, "FCALL f 0"), format!(":{count}\r\n"));
        }
    }
}
