//! `value-compression`: the memory that it saves, with limits, restarts and replicas, and its dictionaries.

use kevy_tests::binary::repository;
use kevy_tests::connection::{Connection, request};
use kevy_tests::contents::run;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::run_kevy;
use std::ops::Range;

const ON: &str = "[server]\nvalue_compression = true\n";

/// About 700 bytes of JSON. Its words come from a vocabulary that depends on `subject`, and hardly repeat within one value.
fn value(subject: u64, number: usize) -> String {
    let mix = |n: u64| {
        (n + 1)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(29)
            .wrapping_mul(0x2545_f491_4f6c_dd1d)
    };
    let words = (0..20).map(|at| {
        let word = mix(number as u64 * 20 + at) % 100 + 100 * subject;
        format!("\"{:016x}{:016x}\"", mix(word), mix(!word >> 1))
    });
    format!("[{number},{}]", words.collect::<Vec<_>>().join(","))
}

/// The request that writes key `number` as a string, a hash or a document, and the request that reads it.
fn requests(subject: u64, number: usize) -> [Vec<u8>; 2] {
    let (key, value) = (format!("key:{number}"), value(subject, number));
    match number % 3 {
        0 => [request(&["SET", &key, &value]), request(&["GET", &key])],
        1 => [
            request(&["HSET", &key, "f", &value]),
            request(&["HGET", &key, "f"]),
        ],
        _ => [
            request(&["JSON.SET", &key, "$", &value]),
            request(&["JSON.GET", &key]),
        ],
    }
}

fn exchange(client: &mut Connection, subject: u64, numbers: Range<usize>, is_read: bool) {
    for some in numbers.collect::<Vec<_>>().chunks(100) {
        let all = some
            .iter()
            .map(|n| requests(subject, *n)[usize::from(is_read)].clone());
        client
            .send(&all.collect::<Vec<_>>().concat())
            .expect("it is sent");
        for number in some {
            let reply = client.read().expect("a reply");
            assert!(!matches!(reply, Reply::Error(_)), "{number}: {reply:?}");
            assert!(
                !is_read || reply.text() == value(subject, *number),
                "{number}: {reply:?}"
            );
        }
    }
}

fn write(node: &Node, subject: u64, numbers: Range<usize>) {
    exchange(&mut node.connect(), subject, numbers, false);
}

fn assert_values(node: &Node, subject: u64, numbers: Range<usize>) {
    let mut client = node.connect();
    run(&mut client, "CLIENT NO-TOUCH ON");
    exchange(&mut client, subject, numbers, true);
}

/// Waits until the keys take at most 300 bytes each, which only a suitable dictionary achieves.
fn await_small(node: &Node, keys: u64) {
    let is_small = || node.count("used_memory_dataset") <= 300 * keys;
    let done = poll(|| (is_small() && node.count("compression_running") == 0).then_some(()));
    assert!(
        done.is_some(),
        "{}",
        node.connect().run("INFO memory").text()
    );
}

#[test]
fn it_can_be_turned_on_and_off_while_the_server_runs() {
    let node = Node::standalone(3, "");
    write(&node, 0, 0..6000);
    let plain_bytes = node.count("used_memory_dataset");
    assert_eq!(node.count("compressed_values"), 0);

    run(&mut node.connect(), "CONFIG SET value-compression yes");
    await_small(&node, 6000);
    node.await_info("compressed_values", "6000");
    let saved_bytes = node.count("compression_saved_bytes");
    assert_eq!(node.count("used_memory_dataset") + saved_bytes, plain_bytes);
    assert_values(&node, 0, 0..6000);
    node.await_info("compression_expansions", "6000");
    assert!(node.count("compression_cpu_usec") > 0);
    let top = run_kevy(
        &["top", "--count", "1", "--port", &node.port().to_string()],
        &[],
    );
    assert!(top.stdout.contains("6.0k values"), "{top:?}");

    run(&mut node.connect(), "CONFIG SET value-compression no");
    node.await_info("compressed_values", "0");
    node.await_info("compression_dictionaries", "0");
    assert_values(&node, 0, 0..6000);
}

#[test]
fn dictionaries_follow_the_data_and_go_with_its_last_value() {
    let node = Node::standalone(2, ON);
    for subject in 0..2 {
        write(&node, subject, 0..6000);
        await_small(&node, 6000);
        node.await_info("compression_dictionaries", "3");
        assert_values(&node, subject, 0..6000);
    }
    run(&mut node.connect(), "FLUSHALL");
    node.await_info("compression_dictionaries", "0");
}

#[test]
fn data_that_fits_only_compressed_survives_its_writing_a_restart_and_a_full_sync() {
    for (threads, policy) in [(1, "noeviction"), (4, "noeviction"), (4, "allkeys-lru")] {
        let config = format!("{ON}maxmemory = \"8mb\"\nmaxmemory_policy = \"{policy}\"\n");
        let mut primary = Node::standalone(threads, &config);
        write(&primary, 0, 0..20_000);
        primary.stop();
        primary.start_again();
        write(&primary, 0, 20_000..20_100);

        let replica = Node::standalone(2, &config);
        run(
            &mut replica.connect(),
            &format!("REPLICAOF 127.0.0.1 {}", primary.port()),
        );
        replica.await_info("master_link_status", "up");
        await_same(&primary, &replica);
        run(&mut replica.connect(), "REPLICAOF NO ONE");
        write(&replica, 0, 20_100..20_200);
        assert_values(&replica, 0, 0..20_200);

        // Turning compression off must not cost keys either.
        run(&mut primary.connect(), "CONFIG SET value-compression no");
        assert_values(&primary, 0, 0..20_100);
        assert_eq!(
            [&primary, &replica].map(|node| node.count("evicted_keys")),
            [0, 0]
        );
    }
}

#[test]
fn no_key_is_evicted_when_the_data_changes_its_kind_nor_when_that_log_is_replayed() {
    let config = format!("{ON}maxmemory = \"8mb\"\nmaxmemory_policy = \"allkeys-lru\"\n");
    let mut node = Node::standalone(2, &config);
    for is_read in [false, true] {
        // Each subject has a database of its own, and needs its words in the dictionaries.
        let mut client = node.connect();
        run(&mut client, "CLIENT NO-TOUCH ON");
        for subject in 0..4 {
            run(&mut client, &format!("SELECT {subject}"));
            exchange(&mut client, subject, 0..5000, is_read);
        }
        assert_eq!(node.count("evicted_keys"), 0);
        node.stop();
        node.start_again();
    }
}

#[test]
fn a_server_that_was_filled_to_its_limit_evicts_nothing_after_any_restart() {
    let mut node = Node::standalone(
        2,
        &format!("{ON}maxmemory = \"4mb\"\nmaxmemory_policy = \"allkeys-lru\"\n"),
    );
    let text = std::fs::read(repository().join("docs/COMMANDS.md")).expect("the page");
    let mut numbers = 0..100_000;
    // Each round also fills whatever room the restart before it has made.
    for _ in 0..4 {
        let mut client = node.connect();
        while node.count("evicted_keys") < 500 {
            for _ in 0..500 {
                let number = numbers.next().expect("the server becomes full");
                let value = &text[number * 7919 % (text.len() - 1000)..][..1000];
                client
                    .send(&request(&[b"SET", number.to_string().as_bytes(), value]))
                    .expect("it is sent");
                client.read().expect("a reply");
            }
        }
        node.await_info("compression_running", "0");
        let keys = client.run("DBSIZE");
        node.stop();
        node.start_again();
        node.await_info("compression_running", "0");
        assert_eq!(
            (node.connect().run("DBSIZE"), node.count("evicted_keys")),
            (keys, 0)
        );
    }
}

#[test]
fn a_full_cache_still_evicts_and_a_full_store_still_refuses() {
    let node = Node::standalone(
        2,
        &format!("{ON}maxmemory = \"2mb\"\nmaxmemory_policy = \"allkeys-lru\"\n"),
    );
    write(&node, 0, 0..20_000);
    let keys = node.connect().run("DBSIZE").as_integer().unwrap();
    assert!((6000..15_000).contains(&keys), "{keys}");

    let mut client = node.connect();
    run(&mut client, "CONFIG SET maxmemory-policy noeviction");
    let is_refused = |n: usize| {
        let reply = client.ask(&["SET", &format!("more:{n}"), &value(0, n)]);
        matches!(reply, Reply::Error(text) if text.starts_with("OOM"))
    };
    assert!((0..5000).any(is_refused));
}

#[test]
fn an_index_finds_and_follows_compressed_documents() {
    let node = Node::standalone(2, ON);
    write(&node, 0, 0..3000);
    await_small(&node, 3000);
    let mut client = node.connect();
    run(
        &mut client,
        "FT.CREATE numbers ON JSON SCHEMA $[0] AS number NUMERIC",
    );
    let mut search =
        |range: &str| client.ask(&["FT.SEARCH", "numbers", &format!("@number:[{range}]")]);
    assert_eq!(search("5 5").items()[2].items()[1].text(), value(0, 5));
    run(&mut node.connect(), "JSON.SET key:5 $[0] 6");
    assert_eq!(search("6 6").items()[1].text(), "key:5");
    node.await_info("compressed_values", "3000");
}
