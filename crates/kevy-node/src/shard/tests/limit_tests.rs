//! Tests that neither client output nor expired keys grow without bound.

use super::*;
use crate::exec::EXPIRED_PER_TURN;

#[test]
fn writes_do_not_outrun_active_expiry() {
    let mut process = Process::new(2, 12);
    let client = process.connect(0, 0, ConnectionKind::Main);
    for turn in 0..30 {
        let mut writes = String::new();
        for n in 0..10 * EXPIRED_PER_TURN {
            let _ = write!(writes, "SET {turn}:{n} v PX 1\r\n");
        }
        process.ask(client, &writes);
        let millis = 2 * (turn + 1);
        let now = Now {
            monotonic: Instant::from_nanos(millis * 1_000_000),
            unix: UnixMillis(millis as i64),
        };
        process
            .shards
            .iter_mut()
            .for_each(|shard| shard.handle_time(now));
        let left: usize = process
            .shards
            .iter()
            .map(|shard| shard.counters().keys)
            .sum();
        if left == 0 {
            return;
        }
    }
    panic!("expired keys pile up");
}

#[test]
fn a_pipeline_stops_at_the_output_limit() {
    for seed in [0, 1] {
        let mut process = Process::new(2, seed);
        let client = process.connect(0, 0, ConnectionKind::Main);
        let key = key_on("k", 1, 2);
        process.ask(client, &format!("SETRANGE {key} 2000000 x"));
        process.ask(
            client,
            "CONFIG SET client-output-buffer-limit \"normal 20000 0 0\"",
        );
        process.ask(client, &format!("GET {key}\r\n").repeat(100));
        assert_eq!(process.shards[0].poll_close(), Some(client.1));
        assert!(process.shards[1].counters().keyspace.hits <= 2);
    }
}

#[test]
fn a_client_that_does_not_read_is_closed_at_the_limit() {
    let mut process = Process::new(1, 10);
    let client = process.connect(0, 0, ConnectionKind::Main);
    process.ask(
        client,
        "CONFIG SET client-output-buffer-limit \"normal 20000 0 0\"",
    );
    process.ask(client, &format!("SET k {}", "x".repeat(10_000)));
    process.send(client, b"GET k\r\nGET k\r\nGET k\r\n");
    assert_eq!(process.shards[0].poll_close(), Some(client.1));
}
