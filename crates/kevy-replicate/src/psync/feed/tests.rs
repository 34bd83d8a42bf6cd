use super::*;
use kevy_proto::resp::RequestBuffer;

const NOW: Instant = Instant { nanos: 0 };

fn segment(lines: &str) -> Segment {
    let mut segment = Segment::default();
    for line in lines.split_terminator(';') {
        let (database, line) = line.trim().split_once(' ').unwrap();
        let command = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
        if line.starts_with("FLUSH") {
            segment.push_barrier(database.parse().unwrap(), command.args());
        } else {
            segment.push(database.parse().unwrap(), command.args());
        }
    }
    segment
}

fn cut(feed: &mut Feed, [left, right]: [&str; 2]) -> Result<bool, &'static str> {
    feed.begin_cut();
    assert_eq!(feed.add_segment(1, segment(right), NOW), Ok(false));
    feed.add_segment(0, segment(left), NOW)
}

fn replica_hello(connection: u64, id: &str, offset: u64) -> ReplicaHello {
    ReplicaHello::new(
        connection,
        ("host".into(), 1),
        id.as_bytes(),
        offset.cast_signed() + 1,
    )
}

fn acknowledge(feed: &mut Feed, connection: u64, offset: u64) {
    let mut input = format!("\nREPLCONF ACK {offset}\r\nREPL").as_bytes().into();
    feed.handle_input(connection, &mut input, NOW).unwrap();
    assert_eq!(input, "REPL");
}

/// A feed with one replica, which streams on connection 1.
fn feed() -> Feed {
    let mut feed = Feed::new(2, &mut Rng::from_seed(1), NOW);
    feed.begin_dump(&replica_hello(1, "?", 0), false, NOW);
    feed.end_dump(1, NOW);
    acknowledge(&mut feed, 1, 0);
    feed
}

fn words(feed: &mut Feed, connection: u64) -> String {
    let mut all = Vec::new();
    while feed.has_output(connection) {
        all.extend(feed.poll_transmit(connection, 7, NOW).unwrap());
    }
    let text = String::from_utf8(all).unwrap();
    let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn writes_of_all_shards_reach_a_redis_replica_as_one_transaction_with_each_flush_sent_once() {
    let mut feed = feed();
    feed.publish(&[b"PUBLISH", b"c", b"m"]);
    let stores = [
        "0 DEL a; 0 DEL b; 1 FLUSHDB; 1 DEL c",
        "2 DEL x; 1 FLUSHDB; 0 DEL y",
    ];
    assert_eq!(cut(&mut feed, stores), Ok(true));
    assert_eq!(
        words(&mut feed, 1),
        "MULTI SELECT 0 DEL a DEL b SELECT 2 DEL x SELECT 1 FLUSHDB SELECT 1 DEL c SELECT 0 DEL y EXEC PUBLISH c m"
    );
    assert_eq!(cut(&mut feed, ["", ""]), Ok(false));
    assert!(cut(&mut feed, ["0 FLUSHDB", "1 FLUSHDB"]).is_err());
}

#[test]
fn no_commands_follow_the_rdb_dump_until_the_replica_first_acknowledges() {
    let mut feed = feed();
    feed.begin_dump(&replica_hello(2, "?", 0), false, NOW);
    cut(&mut feed, ["0 DEL a", ""]).unwrap();
    acknowledge(&mut feed, 2, 0);
    feed.end_dump(2, NOW);
    assert_eq!(words(&mut feed, 2), "");
    acknowledge(&mut feed, 2, 0);
    assert_eq!(words(&mut feed, 2), "MULTI SELECT 0 DEL a EXEC");
}

#[test]
fn a_replica_continues_from_what_it_has_acknowledged_until_it_is_too_far_behind() {
    let (mut feed, lags) = (feed(), Lags::new(1000, 200));
    cut(&mut feed, ["0 DEL a", ""]).unwrap();
    let (id, first) = (feed.id(false), feed.kept().end);
    cut(&mut feed, ["0 DEL b", ""]).unwrap();
    words(&mut feed, 1);
    acknowledge(&mut feed, 1, first);
    assert_eq!(feed.reports(false, NOW)[0].lag_bytes, first);
    feed.handle_closed(1, NOW);
    feed.handle_time(lags, NOW);
    for (id, offset) in [(&*id, first - 1), (&id, 2 * first + 1), ("other", first)] {
        assert_eq!(feed.continue_for(&replica_hello(2, id, offset), NOW), None);
    }
    assert!(
        feed.continue_for(&replica_hello(2, &id, first), NOW)
            .is_some()
    );
    assert_eq!(words(&mut feed, 2), "MULTI SELECT 0 DEL b EXEC");
    feed.handle_closed(2, NOW);
    for is_unused in [false, false, true] {
        cut(&mut feed, ["0 DEL a", ""]).unwrap();
        feed.handle_time(lags, NOW);
        assert_eq!(feed.is_unused(), is_unused);
    }
    assert!(feed.kept().is_empty());
}

#[test]
fn a_replica_that_does_not_read_or_does_not_acknowledge_holds_bounded_memory() {
    for reads in [false, true] {
        let mut feed = feed();
        for _ in 0..100 {
            cut(&mut feed, ["0 DEL a", ""]).unwrap();
            if reads {
                words(&mut feed, 1);
            }
            feed.handle_time(Lags::new(1000, 200), NOW);
            assert!(feed.kept().count() <= 1000);
        }
        assert_eq!(feed.poll_transmit(1, 1, NOW).is_ok(), reads);
        assert!(feed.poll_transmit(1, 1, NOW + TIMEOUT).is_err());
    }
}

#[test]
fn field_expiry_commands_go_only_to_replicas_known_to_support_them() {
    let mut feed = feed();
    cut(&mut feed, ["0 HPEXPIREAT h 5 FIELDS 1 f", ""]).unwrap();
    assert!(feed.poll_transmit(1, 100, NOW).is_err());
    let unknown = replica_hello(2, &feed.id(false), 0);
    assert!(feed.continue_for(&unknown, NOW).is_none() && unknown.may_lack_field_deadlines());
    assert!(!replica_hello(2, "?", 0).may_lack_field_deadlines());
    let known = [
        unknown.knowing_field_deadlines(Some(true)),
        replica_hello(3, &feed.id(true), 0),
    ];
    assert!(
        known
            .iter()
            .all(|hello| feed.continue_for(hello, NOW).is_some())
    );
}

#[test]
fn consecutive_plain_set_commands_are_merged_into_one_mset() {
    let mut feed = feed();
    let left = "0 SET a 1; 0 SET b 2; 0 SET c 3 KEEPTTL; 0 SET d 4; 1 SET e 5; 1 SET f 6; 1 FLUSHDB; 1 SET g 7";
    assert_eq!(cut(&mut feed, [left, "1 FLUSHDB"]), Ok(true));
    assert_eq!(
        words(&mut feed, 1),
        "MULTI SELECT 0 MSET a 1 b 2 SET c 3 KEEPTTL SET d 4 SELECT 1 MSET e 5 f 6 SELECT 1 FLUSHDB SELECT 1 SET g 7 EXEC"
    );
}

#[test]
fn commands_of_modules_go_only_to_replicas_known_to_have_them() {
    let (mut feed, mut write) = (feed(), segment("0 BF.ADD f x"));
    write.need_modules(0b10);
    feed.begin_cut();
    feed.add_segment(0, write, NOW).unwrap();
    feed.add_segment(1, Segment::default(), NOW).unwrap();
    assert!(feed.poll_transmit(1, 100, NOW).is_err());
    for (modules, continues) in [(0b01, false), (0b11, true)] {
        let hello = replica_hello(2, &feed.id(false), 0).with_modules(modules);
        assert_eq!(feed.continue_for(&hello, NOW).is_some(), continues);
    }
    assert_eq!(words(&mut feed, 2), "MULTI SELECT 0 BF.ADD f x EXEC");
}

#[test]
fn the_stream_is_kept_for_a_replica_that_is_away_no_longer_than_the_erasure_period() {
    let (mut feed, period) = (feed(), Duration::from_mins(1));
    cut(&mut feed, ["0 DEL a", ""]).unwrap();
    feed.handle_closed(1, NOW);
    for (time, is_unused) in [(period / 2, false), (period, true)] {
        feed.handle_time(Lags::new(1000, 200).away_for(period), NOW + time);
        assert_eq!(feed.is_unused(), is_unused);
    }
}
