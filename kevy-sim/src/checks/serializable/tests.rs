use super::connection::QUEUED;
use super::*;
use crate::checks::examples::{operation as op, strings, unknown};
use crate::history::MESSAGE;
use crate::reply::{bulk, error};
use Reply::{Array, Integer, Null, NullArray};

const OK: Reply = Reply::OK;

#[track_caller]
fn good(history: &[Operation]) {
    if let Err(violation) = check(history) {
        panic!("{violation}");
    }
}

#[track_caller]
fn bad(history: &[Operation]) {
    assert_eq!(check(history).unwrap_err().check, "serializability");
}

fn message(session: u32, at: u64, payload: &str) -> Operation {
    op(
        session,
        (at, at),
        MESSAGE,
        strings(&["message", "c", payload]),
    )
}

fn subscribe(session: u32, span: (u64, u64)) -> Operation {
    op(
        session,
        span,
        "SUBSCRIBE c",
        Array(vec![bulk("subscribe"), bulk("c"), Integer(1)]),
    )
}

fn pipeline_seen_as(a: Reply, b: Reply) -> [Operation; 3] {
    [
        op(1, (1, 8), "SET a 1", OK),
        op(1, (2, 9), "SET b 2", OK),
        op(2, (3, 7), "MGET a b", Array(vec![a, b])),
    ]
}

#[test]
fn others_see_a_prefix_of_a_pipeline() {
    good(&pipeline_seen_as(Null, Null));
    good(&pipeline_seen_as(bulk("1"), Null));
    good(&pipeline_seen_as(bulk("1"), bulk("2")));
    bad(&pipeline_seen_as(Null, bulk("2")));
}

#[test]
fn a_report_shows_the_dead_end_and_the_round() {
    let expected = r#"round 0: no serial order exists
the longest order that fits:
  client 1 [1, 8] SET a 1 -> OK
  client 1 [2, 9] SET b 2 -> OK
nothing can come next:
  client 2 [3, 7] MGET a b -> [nil, "2"]
      one shard sends client 2 ["1", "2"], but it received [nil, "2"]
the round, with [sent, received]:
  client 1 [1, 8] SET a 1 -> OK
  client 1 [2, 9] SET b 2 -> OK
  client 2 [3, 7] MGET a b -> [nil, "2"]"#;
    let history = pipeline_seen_as(Null, bulk("2"));
    assert_eq!(check(&history).unwrap_err().what, expected);
}

#[test]
fn an_exhausted_budget_is_a_failure() {
    let history = pipeline_seen_as(Null, Null);
    assert_eq!(check_within(&history, 2).unwrap_err().check, "undecided");
}

#[test]
fn a_read_sees_what_was_acknowledged_before_it() {
    let history = |sent| {
        [
            op(1, (1, 3), "SET a 1", OK),
            op(2, (sent, 5), "GET a", Null),
        ]
    };
    good(&history(2));
    bad(&history(4));
}

#[test]
fn every_round_is_checked_from_an_empty_server() {
    let history = |size| {
        [
            op(1, (1, 2), "SET a 1", OK),
            op(1, (3, 4), "FLUSHALL", OK),
            op(1, (5, 6), "DBSIZE", Integer(size)),
        ]
    };
    good(&history(0));
    bad(&history(1));
}

#[test]
fn a_script_runs_whole_and_once() {
    let script = "EVAL redis.call('INCR','a');return(redis.call('INCR','b')) 1 a";
    let history = |reply, a, b| {
        [
            op(1, (1, 4), script, reply),
            op(2, (2, 3), "MGET a b", Array(vec![bulk(a), b])),
        ]
    };
    good(&history(Integer(1), "1", bulk("1")));
    bad(&history(Integer(1), "1", Null));
    bad(&history(Integer(1), "2", bulk("1")));
    bad(&history(error("ERR non local key"), "1", Null));
}

#[test]
fn exec_aborts_exactly_if_a_watched_key_was_written() {
    let history = |write, reply| {
        [
            op(1, (1, 2), "SET a 1", OK),
            op(1, (3, 4), "WATCH a", OK),
            op(2, (5, 6), write, OK),
            op(1, (7, 10), "MULTI", OK),
            op(1, (8, 11), "GET a", QUEUED),
            op(1, (9, 12), "EXEC", reply),
        ]
    };
    good(&history("SET a 1", NullArray));
    good(&history("SET b 1", strings(&["1"])));
    bad(&history("SET a 1", strings(&["1"])));
    bad(&history("SET b 1", NullArray));
}

#[test]
fn blocked_clients_are_served_first_come_first_served() {
    let history = |first, second| {
        [
            op(1, (1, 9), "BLPOP k l 0", strings(&["l", first])),
            op(3, (2, 3), "INFO clients", bulk("blocked_clients:1")),
            op(2, (4, 8), "BLPOP l 0", strings(&["l", second])),
            op(3, (5, 6), "RPUSH l x y", Integer(2)),
        ]
    };
    good(&history("x", "y"));
    bad(&history("y", "x"));
}

#[test]
fn blocked_clients_are_served_right_after_exec_also_in_a_chain() {
    let history = |inside, after| {
        [
            op(1, (1, 20), "BLMOVE k l LEFT RIGHT 0", bulk("x")),
            op(2, (2, 21), "BLPOP l 0", strings(&["l", "x"])),
            op(3, (3, 4), "INFO clients", bulk("blocked_clients:2")),
            op(3, (5, 10), "MULTI", OK),
            op(3, (6, 11), "RPUSH k x", QUEUED),
            op(3, (7, 12), "EXISTS k", QUEUED),
            op(3, (8, 13), "EXEC", Array(vec![Integer(1), Integer(inside)])),
            op(3, (9, 14), "EXISTS k l", Integer(after)),
        ]
    };
    good(&history(1, 0));
    bad(&history(0, 0));
    bad(&history(1, 1));
}

#[test]
fn a_pop_times_out_neither_early_nor_after_a_push() {
    let history = |pushed, ended| {
        [
            op(1, (1, ended), "BLPOP l 0.1", NullArray),
            op(2, (pushed, pushed + 1), "RPUSH l x", Integer(1)),
        ]
    };
    good(&history(102, 110));
    bad(&history(50, 110));
    bad(&history(102, 50));
}

#[test]
fn subscribers_get_each_message_once_and_in_one_order() {
    let history = |payloads: &[&str]| {
        let mut history = vec![
            subscribe(1, (1, 2)),
            subscribe(2, (3, 4)),
            op(3, (5, 7), "PUBLISH c x", Integer(2)),
            op(4, (6, 8), "PUBLISH c y", Integer(2)),
            message(1, 9, "y"),
            message(1, 10, "x"),
        ];
        history.extend(
            payloads
                .iter()
                .zip(11..)
                .map(|(text, at)| message(2, at, text)),
        );
        history
    };
    good(&history(&["y", "x"]));
    bad(&history(&["x", "y"]));
    bad(&history(&["y"]));
    bad(&history(&["y", "x", "x"]));
}

#[test]
fn a_message_is_counted_and_follows_the_writes_before_it() {
    let history = |count, read| {
        [
            subscribe(1, (1, 2)),
            op(2, (3, 8), "SET a 1", OK),
            op(2, (4, 9), "PUBLISH c x", Integer(count)),
            message(1, 5, "x"),
            op(3, (6, 7), "GET a", read),
        ]
    };
    good(&history(1, bulk("1")));
    bad(&history(0, bulk("1")));
    bad(&history(1, Null));
}

#[test]
fn any_prefix_of_unanswered_requests_may_have_run() {
    let history = |a, b| {
        [
            unknown(1, 1, "SET a 1"),
            unknown(1, 2, "SET b 2"),
            op(2, (3, 4), "MGET a b", Array(vec![a, b])),
        ]
    };
    good(&history(Null, Null));
    good(&history(bulk("1"), Null));
    bad(&history(Null, bulk("2")));
}
