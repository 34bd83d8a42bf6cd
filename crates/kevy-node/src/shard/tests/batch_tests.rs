//! Pipelines that run in batches.

use super::*;
use kevy_proto::resp::ErrorReply;
use std::time::Duration;

pub(super) fn encode(lines: &[String]) -> Vec<u8> {
    let mut out = String::new();
    for line in lines {
        let _ = write!(out, "*{}\r\n", line.split(' ').count());
        for word in line.split(' ') {
            let _ = write!(out, "${}\r\n{word}\r\n", word.len());
        }
    }
    out.into_bytes()
}

impl Process {
    fn pipeline(&mut self, client: Client, lines: &[String]) -> String {
        self.send(client, &encode(lines));
        self.settle();
        for shard in &mut self.shards {
            shard.handle_time(shard.env.now());
        }
        self.settle();
        self.take(client)
    }

    /// Runs only the client's shard, and returns the client's output.
    pub(super) fn output_of(&mut self, (shard, slot): Client) -> String {
        let shard = &mut self.shards[usize::from(shard)];
        shard.replicate();
        while shard.poll_output().is_some() {}
        let output = shard.output(slot).to_vec();
        shard.handle_sent(slot, output.len());
        String::from_utf8(output).expect("text")
    }

    pub(super) fn batches(&self) -> u64 {
        self.shards
            .iter()
            .map(|shard| shard.metrics.read_stats().batches)
            .sum()
    }
}

/// Creates two shards, two clients on shard 0, and one key for each shard.
fn two_shards() -> (Process, [Client; 2], [String; 2]) {
    let mut process = Process::new(2, 0);
    let clients = [0, 1].map(|slot| process.connect(0, slot, ConnectionKind::Main));
    (process, clients, [0, 1].map(|shard| key_on("k", shard, 2)))
}

fn random_request(rng: &mut Rng) -> String {
    let [a, b, c] = [(); 3].map(|()| format!("k{}", rng.below(12)));
    match rng.below(64) {
        0 => format!("LMOVE {a} {b} LEFT RIGHT"),
        1 => ["SELECT 0", "SELECT 1", "MSET a 1 b", "DISCARD", "NONSENSE"][rng.below(5) as usize]
            .to_owned(),
        2 => format!("WATCH {a}"),
        3..10 => format!("MGET {a} {b} {c}"),
        10..16 => format!("MSET {a} 1 {b} 2 {c} 3"),
        16..26 => format!("DEL {a} {b}"),
        26..30 => format!("EXISTS {a} {b} {c}"),
        30..36 => format!("EVAL return(redis.call('incr',KEYS[1])) 1 {a}"),
        36..42 => format!("RPUSH {a} {b}"),
        42..45 => format!("COPY {a} {{{a}}}copy"),
        45..56 => format!("INCR {a}"),
        _ => format!("GET {a}"),
    }
}

#[test]
fn batched_requests_give_the_same_replies_and_statistics_as_a_single_shard() {
    for seed in 0..20 {
        let mut rng = Rng::from_seed(seed);
        let mut lines = Vec::new();
        for _ in 0..300 {
            let is_transaction = rng.below(8) == 0;
            lines.extend(is_transaction.then(|| "MULTI".to_owned()));
            lines.extend((0..rng.below(4)).map(|_| random_request(&mut rng)));
            lines.extend(is_transaction.then(|| "EXEC".to_owned()));
        }
        lines.extend(["INFO commandstats errorstats", "DEBUG DIGEST"].map(String::from));
        let [one, several] = [1, 2 + seed as u16 % 3].map(|shards| {
            let mut process = Process::new(shards, seed);
            let client = process.connect(0, 0, ConnectionKind::Main);
            let replies: String = lines
                .chunks(25)
                .map(|lines| process.pipeline(client, lines))
                .collect();
            assert_eq!(process.batches() > 0, shards > 1);
            process.assert_nothing_is_left();
            replies
        });
        assert_eq!(one, several, "seed {seed}");
    }
}

#[test]
fn a_single_request_wakes_no_other_shard() {
    let (mut process, [client, _], [near, far]) = two_shards();
    for line in [format!("SET {far} 1"), format!("MSET {near} 1 {far} 1")] {
        process.send(client, &encode(&[line]));
        assert_eq!(process.output_of(client), "+OK\r\n");
        assert!(process.shards[0].next_message(ShardId(1)).is_none());
    }
}

#[test]
fn a_long_pipeline_runs_on_the_shard_of_its_keys_while_the_clients_shard_serves_others() {
    let (mut process, [client, other], [near, far]) = two_shards();
    process.send(client, &encode(&vec![format!("SET {far} 1"); 100]));
    process.send(other, &encode(&[format!("INCR {near}")]));
    assert_eq!(process.output_of(other), ":1\r\n");
    assert_eq!(process.output_of(client), "");
    process.settle();
    assert_eq!(process.take(client), "+OK\r\n".repeat(100));
    assert_eq!(process.shards[1].metrics.read_stats().foreign_parts, 1);
}

#[test]
fn a_multi_key_command_sees_pipelined_writes_that_are_still_queued_for_another_shard() {
    let (mut process, [client, other], [near, far]) = two_shards();
    process.send(
        client,
        &encode(&vec![format!("MSET {near} x {far} x"); 100]),
    );
    process.send(other, &encode(&[format!("EXISTS {near} {far}")]));
    assert_eq!(process.output_of(other), ":2\r\n");
}

#[test]
fn a_locked_shard_delays_only_the_clients_that_need_its_keys() {
    let (mut process, [client, other], [near, far]) = two_shards();
    let third = process.connect(0, 2, ConnectionKind::Main);
    assert!(process.shards[1].stores.try_latch(ShardId(1)));
    process.send(client, &encode(&[format!("INCR {far}")]));
    process.send(third, &encode(&[format!("MSETNX {near} x {far} x")]));
    process.send(other, &encode(&[format!("INCR {near}")]));
    assert_eq!(
        [client, third, other].map(|client| process.output_of(client)),
        ["", "", ":1\r\n"]
    );
    process.shards[1].stores.release();
    let mut later = Now::default();
    later.monotonic = later.monotonic + Duration::from_millis(10);
    process.shards[0].handle_time(later);
    process.settle();
    assert_eq!(
        [client, third].map(|client| process.take(client)),
        [":1\r\n", ":0\r\n"]
    );
}

#[test]
fn no_request_is_lost_when_the_request_queue_of_a_locked_shard_is_full() {
    let (mut process, [client, _], [_, far]) = two_shards();
    assert!(process.shards[1].stores.try_latch(ShardId(1)));
    for slot in 2..1502 {
        let sender = process.connect(0, slot, ConnectionKind::Main);
        process.send(sender, &encode(&[format!("INCR {far}")]));
    }
    assert_eq!(process.batches(), 1024);
    process.shards[1].stores.release();
    let mut later = Now::default();
    later.monotonic = later.monotonic + Duration::from_millis(10);
    process.shards[0].handle_time(later);
    assert_eq!(process.ask(client, &format!("INCR {far}")), ":1501\r\n");
}

#[test]
fn a_blocked_client_is_served_between_exec_and_the_next_pipelined_command() {
    for is_ordered in [false, true] {
        let (mut process, [client, waiter], [near, far]) = two_shards();
        let first = if is_ordered { &near } else { &far };
        assert_eq!(process.ask(waiter, &format!("BLPOP {first} {far} 0")), "");
        let mut lines = vec![format!("LLEN {far}"); 60];
        lines.extend([
            "MULTI".into(),
            format!("RPUSH {far} a b"),
            format!("LPOP {far}"),
            "EXEC".into(),
            format!("LLEN {far}"),
        ]);
        let replies = process.pipeline(client, &lines);
        assert!(
            replies.ends_with("*2\r\n:2\r\n$1\r\na\r\n:0\r\n"),
            "{replies}"
        );
        assert!(process.take(waiter).ends_with("$1\r\nb\r\n"));
        assert_eq!(process.batches(), 1);
    }
}

#[test]
fn an_element_moved_by_brpoplpush_reaches_a_blocked_client_before_the_next_pipelined_command() {
    let (mut process, [client, mover], [near, far]) = two_shards();
    let (waiter, target) = (
        process.connect(0, 2, ConnectionKind::Main),
        key_on("target", 1, 2),
    );
    process.ask(mover, &format!("BRPOPLPUSH {far} {target} 0"));
    process.ask(waiter, &format!("BLPOP {near} {target} 0"));
    let mut lines = vec![format!("LLEN {target}"); 20];
    lines[10] = format!("RPUSH {far} job");
    assert_eq!(process.pipeline(client, &lines).matches(":0").count(), 19);
    assert!(process.take(waiter).ends_with("job\r\n"));
}

#[test]
fn a_script_that_uses_only_declared_keys_runs_while_another_store_is_locked() {
    let (mut process, [client, _], [near, _]) = two_shards();
    assert!(
        process.shards[1].stores.try_global_lock()
            && process.shards[1].stores.try_latch(ShardId(1))
    );
    process.send(
        client,
        &encode(&[format!("EVAL return(redis.call('incr',KEYS[1])) 1 {near}")]),
    );
    assert_eq!(process.output_of(client), ":1\r\n");
}

#[test]
fn keyspace_events_keep_the_order_of_a_pipeline() {
    let (mut process, [client, subscriber], _) = two_shards();
    process.ask(client, "CONFIG SET notify-keyspace-events E$");
    process.ask(subscriber, "SUBSCRIBE __keyevent@0__:set");
    let keys: Vec<_> = (0..200).map(|n| format!("key{n}")).collect();
    let lines: Vec<_> = keys.iter().map(|key| format!("SET {key} v")).collect();
    process.pipeline(client, &lines);
    let events = process.take(subscriber);
    assert!(
        events
            .lines()
            .filter(|line| line.starts_with("key"))
            .eq(&keys)
    );
}

#[test]
fn maxmemory_refuses_only_the_tail_of_a_pipeline_of_scripts() {
    let (mut process, [client, _], _) = two_shards();
    process.ask(
        client,
        "CONFIG SET maxmemory 4mb maxmemory-policy noeviction",
    );
    let lines: Vec<_> = (0..200)
        .map(|n| format!("EVAL return(redis.call('setrange',KEYS[1],1000000,'x')) 1 key{n}"))
        .collect();
    process.pipeline(client, &lines[..1]);
    process.ask(client, "FLUSHALL");
    let replies = process.pipeline(client, &lines);
    let refused = replies.matches("-OOM").count();
    assert!((195..200).contains(&refused), "{refused}");
    assert_eq!(
        process.ask(client, "DBSIZE"),
        format!(":{}\r\n", 200 - refused)
    );
    assert!(replies.starts_with(&":1000001\r\n".repeat(200 - refused)));
}

#[test]
fn maxmemory_refuses_exactly_the_requests_after_a_large_allocation() {
    let (mut process, [client, _], [near, far]) = two_shards();
    process.ask(
        client,
        "CONFIG SET maxmemory 4mb maxmemory-policy noeviction",
    );
    let mut lines = vec![format!("SET {far} v"); 200];
    lines[100] = format!("SETRANGE {near} 9999999 x");
    let replies = process.pipeline(client, &lines);
    assert!(replies.starts_with(&("+OK\r\n".repeat(100) + ":10000000")));
    assert_eq!(replies.matches("-OOM").count(), 99);
}

#[test]
fn a_pipeline_too_large_to_batch_under_maxmemory_still_runs_after_the_client_half_closes() {
    let (mut process, [client, other], [_, far]) = two_shards();
    // The limit leaves room for the key, but not for a batch of this length.
    process.ask(other, "CONFIG SET maxmemory 20kb");
    process.shards[0].expect_reads(100);
    process.send(client, &encode(&vec![format!("INCR {far}"); 200]));
    process.shards[0].expect_reads(0);
    process.shards[0].submit_batch();
    process.shards[0].handle_disconnected(client.1);
    assert_eq!(process.ask(other, &format!("INCR {far}")), ":201\r\n");
    assert_eq!(process.batches(), 0);
}

#[test]
fn pipelines_still_run_as_parallel_batches_at_maxmemory() {
    let (mut process, [client, _], _) = two_shards();
    process.ask(
        client,
        "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru",
    );
    let mut batches = 0;
    for round in 0..100 {
        batches = process.batches();
        let lines: Vec<_> = (0..500)
            .map(|n| format!("SET key:{round}:{n} value"))
            .collect();
        assert_eq!(process.pipeline(client, &lines), "+OK\r\n".repeat(500));
        assert!(process.shards[0].stores.own_bytes() <= 1 << 20);
    }
    assert_eq!(process.batches(), batches + 1);
    assert!(!process.ask(client, "INFO stats").contains("evicted_keys:0"));
}

/// Connects two clients to shard 1. The first sends 20 scripts with undeclared keys, which are delegated to shard 0 but have not run yet.
fn delegating(script: &str) -> (Process, [Client; 2]) {
    let mut process = Process::new(2, 0);
    let clients = [0, 1].map(|slot| process.connect(1, slot, ConnectionKind::Main));
    process.ask(clients[1], "CONFIG SET maxmemory 4mb");
    process.shards[1].note_contended_script();
    let lines: Vec<_> = (0..20).map(|n| format!("EVAL {script} 0 key{n}")).collect();
    process.send(clients[0], &encode(&lines));
    assert_eq!(process.batches(), 1);
    (process, clients)
}

#[test]
fn after_lock_contention_scripts_with_undeclared_keys_are_delegated_to_shard_0() {
    let (mut process, [client, _]) = delegating("return(redis.call('incr','n'))");
    let replies = process.ask(client, "INCR n");
    assert!(
        replies.lines().eq((1..=21).map(|n| format!(":{n}"))),
        "{replies}"
    );
    assert_eq!(process.shards[0].metrics.read_stats().foreign_parts, 1);
    assert!(
        process
            .ask(client, "INFO commandstats")
            .contains("cmdstat_eval:calls=20,")
    );
    process.assert_nothing_is_left();
}

#[test]
fn scripts_sent_to_shard_0_run_in_order_until_maxmemory_refuses_the_rest() {
    let (mut process, [client, other]) =
        delegating("return(redis.call('setrange',ARGV[1],1000000,'x'))");
    process.settle();
    let replies = process.take(client);
    let ran = replies
        .lines()
        .take_while(|line| *line == ":1000001")
        .count();
    assert!(
        (1..6).contains(&ran) && replies.matches("-OOM").count() == 20 - ran,
        "{replies}"
    );
    assert_eq!(process.ask(other, "DBSIZE"), format!(":{ran}\r\n"));
}

#[test]
fn scripts_queued_for_shard_0_do_not_run_once_their_client_is_killed() {
    let (mut process, [_, other]) = delegating("return(redis.call('incr','n'))");
    assert_eq!(process.ask(other, "CLIENT KILL TYPE normal"), ":1\r\n");
    assert_eq!(process.ask(other, "EXISTS n"), ":0\r\n");
}

#[test]
fn dbsize_in_a_script_delegated_to_shard_0_counts_all_shards_even_after_a_per_shard_dbsize_there() {
    let (mut process, [client, other]) = delegating("return(redis.call('dbsize'))");
    let env = &mut process.shards[0].env;
    let mut settings = env.settings().clone();
    settings.cluster.node_local = true;
    env.shared_settings().lock().clone_from(&settings);
    env.set_settings(settings);
    let [near, far] = [0, 1].map(|shard| key_on("k", shard, 2));
    process.send(other, &encode(&[format!("MSET {near} 1 {far} 1")]));
    let local = process.connect(0, 0, ConnectionKind::Shard(ShardId(0)));
    process.send(local, &encode(&["DBSIZE".into()]));
    process.settle();
    assert_eq!(process.take(local), ":1\r\n");
    assert_eq!(process.take(client), ":2\r\n".repeat(20));
}

#[test]
fn during_a_slow_script_a_queued_pipeline_gets_busy_errors_for_all_of_its_requests_or_for_none() {
    for (first_store, expected) in [(0, ":1\r\n"), (1, "-BUSY\r\n")] {
        let (mut process, [client, _], _) = two_shards();
        assert!(process.shards[1].stores.try_latch(ShardId(1)));
        let lines: Vec<_> = (0..20)
            .map(|n| key_on(&format!("k{n}:"), first_store.max(n % 2), 2))
            .map(|key| format!("INCR {key}"))
            .collect();
        process.send(client, &encode(&lines));
        process.shards[1].refuse_parts(&ErrorReply::text("BUSY"));
        process.shards[1].stores.release();
        process.settle();
        assert_eq!(process.take(client), expected.repeat(20));
    }
}

/// Each script leaves one element at `KEYS[2]` in database 1, for a caller in database 0.
const PUSHES_INTO_DATABASE_1: [&str; 5] = [
    "redis.call('copy',KEYS[1],KEYS[2],'db',1)",
    "redis.call('copy',KEYS[1],KEYS[2],'db',1);error('late')",
    "redis.call('rename',KEYS[1],KEYS[2]);redis.call('move',KEYS[2],1)",
    "redis.call('rename',KEYS[1],KEYS[2]);redis.call('swapdb',0,1)",
    "redis.call('select',1);redis.call('rpush',KEYS[2],'job')",
];

#[test]
fn a_client_that_is_blocked_in_another_database_is_served_right_after_a_script() {
    let [source, awaited] = ["source", "awaited"].map(|name| key_on(name, 1, 2));
    let other = key_on("other", 0, 2);
    let waits = [
        format!("BLPOP {awaited} 0"),
        format!("BLPOP {other} {awaited} 0"),
        format!("BLMOVE {awaited} {other} LEFT LEFT 0"),
    ];
    for (script, wait) in PUSHES_INTO_DATABASE_1
        .iter()
        .flat_map(|script| waits.iter().map(move |wait| (script, wait)))
    {
        let eval = format!("EVAL {script} 2 {source} {awaited}");
        let alone = vec![eval.clone()];
        let transaction = vec!["MULTI".into(), eval.clone(), "EXEC".into()];
        let batch = [vec![format!("LLEN {other}"); 20], vec![eval]].concat();
        for (shard, mut lines) in [0, 1].into_iter().flat_map(|shard| {
            [&alone, &transaction, &batch].map(|requests| (shard, requests.clone()))
        }) {
            let mut process = Process::new(2, 0);
            let [client, waiter] =
                [0, 1].map(|slot| process.connect(shard, slot, ConnectionKind::Main));
            process.ask(client, &format!("RPUSH {source} job"));
            process.ask(waiter, &format!("SELECT 1\r\n{wait}"));
            lines.extend(["SELECT 1".into(), format!("LPOP {awaited}")]);
            let replies = process.pipeline(client, &lines);
            assert!(replies.ends_with("+OK\r\n$-1\r\n"), "{wait}, {lines:?}");
            assert!(process.take(waiter).ends_with("job\r\n"), "{lines:?}");
        }
    }
}

#[test]
fn a_fast_publisher_is_not_read_until_the_subscribers_shard_catches_up() {
    let (mut process, [publisher, _], _) = two_shards();
    let subscriber = process.connect(1, 0, ConnectionKind::Main);
    process.ask(subscriber, "SUBSCRIBE c");
    let request = encode(&[format!("PUBLISH c {}", "x".repeat(100_000))]);
    for _ in 0..11 {
        assert!(process.shards[0].wants_bytes(publisher.1));
        process.send(publisher, &request);
        process.shards[1].deliver(ShardId(0), Message::Wake);
    }
    assert!(!process.shards[0].wants_bytes(publisher.1));
    assert_eq!(process.shards[1].deadline(), Now::default().monotonic);
    process.shards[1].handle_time(Now::default());
    assert!(matches!(
        process.shards[1].next_message(ShardId(0)),
        Some(Message::Wake)
    ));
    assert_eq!(process.shards[0].poll_readable(), Some(publisher.1));
}

#[test]
fn mget_is_correct_when_a_del_in_its_pipeline_outdates_the_prefetched_table_positions() {
    let (mut process, [client, _], _) = two_shards();
    process
        .shards
        .iter_mut()
        .for_each(|shard| shard.note_key_count(1 << 20));
    process.ask(client, "MSET a 1 b 2 c 3 d 4 e 5 f 6");
    let mut lines = vec!["MGET a b c d e f".to_owned(); 9];
    lines[2] = "DEL a b".to_owned();
    let rest = "$1\r\n3\r\n$1\r\n4\r\n$1\r\n5\r\n$1\r\n6\r\n";
    let expected = format!("*6\r\n$1\r\n1\r\n$1\r\n2\r\n{rest}").repeat(2)
        + ":2\r\n"
        + &format!("*6\r\n$-1\r\n$-1\r\n{rest}").repeat(6);
    assert_eq!(process.pipeline(client, &lines), expected);
}
