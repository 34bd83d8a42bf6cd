//! Compares `used_memory` with the allocator's count, to find structures that are not counted or not freed.

use super::memory_tests::field;
use super::*;
use std::time::Duration;

/// The memory that may stay allocated permanently: shard and session buffers, and command statistics.
const FIXED_BYTES: i64 = 96 << 10;

/// A process with an administrator, and the client whose requests are measured.
struct Scale {
    process: Process,
    clients: [Client; 2],
    now: Now,
    allocated_bytes: i64,
}

impl Scale {
    fn new() -> Self {
        let mut process = Process::new(2, 2);
        let clients = [0, 1].map(|slot| process.connect(0, slot, ConnectionKind::Main));
        let now = process.shards[0].env.now();
        let mut scale = Self {
            process,
            clients,
            now,
            allocated_bytes: 0,
        };
        // The slow log keeps requests, up to its own limit.
        scale.send(0, &["CONFIG SET slowlog-max-len 0", "EVAL return 0"]);
        scale
    }

    /// Sends requests, and advances the time so that the shards release their buffers.
    fn send(&mut self, client: usize, requests: &[impl AsRef<str>]) {
        let measured = allocation_counter::measure(|| {
            for request in requests {
                let words: Vec<_> = request.as_ref().split(' ').collect();
                let head = format!("*{}", words.len());
                let framed = words.iter().fold(head, |all, word| {
                    all + &format!("\r\n${}\r\n{word}", word.len())
                });
                let reply = self.process.ask(self.clients[client], &framed);
                assert!(!reply.starts_with('-'), "{reply}");
            }
            for _ in 0..3 {
                self.now.monotonic = self.now.monotonic + Duration::from_secs(1);
                self.process
                    .shards
                    .iter_mut()
                    .for_each(|shard| shard.handle_time(self.now));
                self.process.settle();
                self.process.received.clear();
            }
        });
        self.allocated_bytes += measured.bytes_current;
    }

    /// Returns `used_memory` and the number of bytes actually allocated.
    fn read(&mut self) -> (i64, i64) {
        (
            field(&mut self.process, self.clients[0], "used_memory") as i64,
            self.allocated_bytes,
        )
    }
}

/// Checks that the memory that `requests` allocate is counted, and that `undo` frees it. Returns a description of any failure.
fn check(name: &str, requests: impl IntoIterator<Item = String>, undo: &[&str]) -> Option<String> {
    let mut scale = Scale::new();
    let before = scale.read();
    let requests: Vec<_> = requests.into_iter().collect();
    scale.send(1, &requests);
    let after = scale.read();
    let (counted, allocated) = (after.0 - before.0, after.1 - before.1);
    scale.send(0, undo);
    let kept = scale.allocated_bytes - before.1;
    // `used_memory` may be higher, because it includes the allocator's rounding and page overhead and the measured sizes do not.
    let expected = allocated * 9 / 10..allocated * 14 / 10;
    let is_right = allocated > 3 * FIXED_BYTES && expected.contains(&counted) && kept < FIXED_BYTES;
    (!is_right)
        .then(|| format!("{name}: {counted} of {allocated} bytes are counted, and {kept} are kept"))
}

/// Expands `template` for each key and element. `K` stands for the key, `E` for the element and `N` for its number.
fn filled(template: &str, keys: usize, elements: usize, bytes: usize) -> Vec<String> {
    let request = |line: &str, key: usize, number: usize| {
        let word = |word| match word {
            "K" => format!("key:{key:012}"),
            "E" => format!("e{number:0width$}", width = bytes - 1),
            "N" => (number + 1).to_string(),
            other => String::from(other),
        };
        line.split(' ').map(word).collect::<Vec<_>>().join(" ")
    };
    let all = (0..keys).flat_map(|key| (0..elements).map(move |number| (key, number)));
    let lines = |(key, number)| {
        // A line that begins with `1` is sent only for the first element.
        let lines = template
            .split(';')
            .filter_map(move |line| match line.strip_prefix('1') {
                Some(line) => (number == 0).then_some(line),
                None => Some(line),
            });
        lines.map(move |line| request(line, key, number))
    };
    all.flat_map(lines).collect()
}

#[test]
fn used_memory_counts_values_of_every_type_and_size() {
    let mut faults = Vec::new();
    for template in [
        "APPEND K E",
        "RPUSH K E",
        "LPUSH K E;1EXPIRE K 1000",
        "SADD K E",
        "HSET K N E",
        "HSETEX K EX 1000 FIELDS 1 N E",
        "ZADD K N E",
        "XADD K N f E",
        "XADD K N f E;1XGROUP CREATE K g 0;XREADGROUP GROUP g c STREAMS K >",
        "1XGROUP CREATE K g 0 MKSTREAM;XGROUP CREATECONSUMER K g E",
    ] {
        for (keys, elements, bytes) in [
            (8000, 1, 8),
            (500, 10, 80),
            (50, 100, 80),
            (2, 2500, 80),
            (10, 50, 800),
        ] {
            let name = format!("{template} with {elements} of {bytes} bytes");
            faults.extend(check(
                &name,
                filled(template, keys, elements, bytes),
                &["FLUSHALL"],
            ));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn used_memory_counts_short_strings_with_a_ttl_and_falls_after_del() {
    for template in ["SET K 1", "SET K 1 EX 1000"] {
        let keys = filled("K", 10_000, 1, 1).join(" ");
        let fault = check(
            template,
            filled(template, 10_000, 1, 1),
            &[&format!("DEL {keys}")],
        );
        assert_eq!(fault, None);
    }
}

#[test]
fn used_memory_counts_the_state_of_a_client_and_falls_when_it_is_freed() {
    let (kill, keys) = (
        "CLIENT KILL SKIPME yes",
        filled("K", 10_000, 1, 1).join(" "),
    );
    let tracking = [
        "HELLO 3".into(),
        "CLIENT TRACKING ON".into(),
        format!("EXISTS {keys}"),
    ];
    let set_all = format!("MSET {} v", keys.replace(' ', " v "));
    let transaction = ["MULTI".into()]
        .into_iter()
        .chain(filled("SET K E", 5000, 1, 80));
    let scripts = (0..2000).map(|number| format!("SCRIPT LOAD return\t{number:0200}"));
    let faults = [
        check("tracking", tracking, &[&set_all, &format!("DEL {keys}")]),
        check("watching", [format!("WATCH {keys}")], &[kill]),
        check("blocking", [format!("BLPOP {keys} 0")], &[kill]),
        check("channels", [format!("SUBSCRIBE {keys}")], &[kill]),
        check("patterns", [format!("PSUBSCRIBE {keys}")], &[kill]),
        check("a transaction", transaction, &[kill]),
        check("scripts", scripts, &["SCRIPT FLUSH"]),
    ];
    assert!(faults.iter().all(Option::is_none), "{faults:#?}");
}

#[test]
fn the_memory_of_a_large_request_is_freed_afterwards() {
    let keys = filled("K", 100_000, 1, 1).join(" ");
    for request in [
        format!("MGET {keys}"),
        format!("DEL {keys}"),
        format!("ECHO {}", "x".repeat(4 << 20)),
    ] {
        let mut scale = Scale::new();
        let before = scale.allocated_bytes;
        scale.send(1, &[&request]);
        let kept = scale.allocated_bytes - before;
        assert!(
            kept < FIXED_BYTES,
            "{}: {kept} bytes are kept",
            &request[..4]
        );
    }
}
