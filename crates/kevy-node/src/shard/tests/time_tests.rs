//! Tests of requests that arrive long after their event-loop turn began, for example during another client's slow command.

use super::batch_tests::encode;
use super::*;
use crate::base::Clock;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The wall clock's offset from the monotonic clock, so that their millisecond boundaries differ.
const WALL_AHEAD_MICROS: u64 = 300;

thread_local!(static UNIX_MICROS: Cell<u64> = const { Cell::new(0) });

struct SetClock;

impl Clock for SetClock {
    fn now(&self) -> Now {
        Now {
            monotonic: Instant::from_nanos((UNIX_MICROS.get() - WALL_AHEAD_MICROS) * 1000),
            unix: UnixMillis(self.unix_micros() / 1000),
        }
    }

    fn unix_micros(&self) -> i64 {
        UNIX_MICROS.get() as i64
    }
}

fn begin_turn(process: &mut Process, unix_micros: u64) {
    UNIX_MICROS.set(unix_micros);
    for shard in &mut process.shards {
        shard.handle_time(SetClock.now());
    }
    process.settle();
}

/// A client of the last shard, whose turn has begun at 1000.9 ms.
fn in_a_turn(shards: u16) -> (Process, Client) {
    UNIX_MICROS.set(WALL_AHEAD_MICROS);
    let mut process = Process::with_fine_clock(shards, 0, Some(|| SetClock.now().monotonic));
    for shard in &mut process.shards {
        shard.env.set_clock(Rc::new(RefCell::new(SetClock)));
    }
    let client = process.connect(shards - 1, 0, ConnectionKind::Main);
    begin_turn(&mut process, 1_000_900);
    (process, client)
}

#[test]
fn a_time_to_live_counts_from_the_millisecond_in_which_its_request_arrived() {
    let key = key_on("lock", 0, 2);
    let plain = format!("SET {key} v PX 400");
    let script = format!("EVAL redis.call('set',ARGV[1],'v','px',400) 0 {key}");
    // These cases cover a request run directly, a pipeline run as a batch, and scripts sent to shard 0.
    for (line, count) in [(&plain, 1), (&plain, 100), (&script, 1), (&script, 20)] {
        for (arrival_micros, deadline) in [(1_000_999, 1400), (1_001_000, 1401), (1_800_000, 2200)]
        {
            let (mut process, client) = in_a_turn(2);
            process.shards[1].note_contended_script();
            UNIX_MICROS.set(arrival_micros);
            process.send(client, &encode(&vec![line.clone(); count]));
            let replies = process.ask(client, &format!("PEXPIRETIME {key}"));
            assert!(replies.ends_with(&format!(":{deadline}\r\n")), "{replies}");
        }
    }
}

#[test]
fn a_key_that_expires_during_an_event_loop_iteration_is_gone_for_later_requests() {
    let (mut process, client) = in_a_turn(1);
    process.ask(client, "SET k v PX 400");
    UNIX_MICROS.set(1_401_000);
    assert_eq!(process.ask(client, "GET k"), "$-1\r\n");
}

#[test]
fn a_timeout_counts_from_the_arrival_of_its_request() {
    for (lines, reply) in [
        ("BLPOP empty 0.4", "*-1\r\n"),
        ("XREAD BLOCK 400 STREAMS empty $", "*-1\r\n"),
        ("CLIENT PAUSE 400\r\nGET k", "$-1\r\n"),
    ] {
        for arrival_micros in [1_000_950, 1_800_000] {
            let (mut process, client) = in_a_turn(2);
            UNIX_MICROS.set(arrival_micros);
            assert_eq!(process.ask(client, lines).replace("+OK\r\n", ""), "");
            begin_turn(&mut process, arrival_micros + 399_999);
            assert_eq!(process.take(client), "", "{lines}");
            begin_turn(&mut process, arrival_micros + 400_000);
            assert_eq!(process.take(client), reply, "{lines}");
        }
    }
}

#[test]
fn the_longest_event_loop_iteration_is_measured_from_its_start_and_not_from_its_last_request() {
    let (mut process, client) = in_a_turn(1);
    UNIX_MICROS.set(1_800_900);
    process.ask(client, "PING");
    let longest = process.shards[0].metrics.read_stats().longest_turn;
    assert_eq!(longest, Duration::from_millis(800));
}
