//! Large values and long backlogs stay within the limits of a scope's stream.

use super::{A, B, C, start};
use kevy_tests::reply::Reply;

#[test]
fn a_large_value_is_renamed_in_pieces_that_fit_the_backlog() {
    // The value has 10 MB. As one record it would push all others out of the backlog.
    let mut members = start("", "replication_buffer_size = \"4mb\"\n");
    let mut a = members.connect(A);
    let fill = "for i = ARGV[1], ARGV[1] + 999 do redis.call('HSET', KEYS[1], i, string.rep('v', 500)) end";
    for first in (0..20_000).step_by(1000) {
        a.ask(&["EVAL", fill, "1", "bill:old", &first.to_string()]);
        assert_eq!(a.run("WAIT 2 0"), Reply::Integer(2));
    }
    let digest = a.run("DEBUG DIGEST-VALUE bill:old");
    assert_eq!(a.run("RENAME bill:old bill:new"), Reply::ok());
    assert_eq!(a.run("SET bill:after 1"), Reply::ok());
    assert_eq!(a.run("WAIT 2 0"), Reply::Integer(2));
    for member in [A, B, C] {
        let mut client = members.connect(member);
        assert_eq!(client.run("DEBUG DIGEST-VALUE bill:new"), digest);
        assert_eq!(client.run("DBSIZE"), Reply::Integer(3));
        assert!(!members.words(member).contains("fell behind"));
    }
    members.kill(A);
    members.write(B, "SET bill:later 1");
    let mut b = members.connect(B);
    assert_eq!(b.run("DEBUG DIGEST-VALUE bill:new"), digest);
}

#[test]
fn syncs_of_many_large_values_stay_within_flow_control() {
    // 16 MB are four windows. Each value ends with two frames, of which the first may fill the window.
    let mut members = start("", "");
    let mut a = members.connect(A);
    let fill = "for i = 1, 1000 do redis.call('HSET', KEYS[1], i, string.rep('v', 200)) end";
    members.kill(C);
    for number in 0..80 {
        a.ask(&["EVAL", fill, "1", &format!("bill:{number}")]);
    }
    let digest = a.run("DEBUG DIGEST");
    for kind in ["partial resync", "full sync"] {
        members.start_again(C);
        members.await_reply(C, "HLEN bill:79", |reply| *reply == Reply::Integer(1000));
        assert_eq!(members.connect(C).run("DEBUG DIGEST"), digest);
        let log = members.words(C);
        assert!(log.contains(kind) && !log.contains("flow control"), "{log}");
        members.kill(C);
        members.wipe(C);
    }
}

#[test]
fn a_member_keeps_only_the_tail_of_its_backlog_in_memory() {
    const MIB: usize = 1 << 20;
    let (members, value) = (start("", ""), "v".repeat(MIB / 16));
    let mut writer = members.connect(A);
    for _ in 0..128 {
        assert_eq!(writer.ask(&["SET", "bill:large", &value]), Reply::ok());
    }
    let bytes = |field| members.info(A, field).unwrap().parse::<usize>().unwrap();
    assert!(bytes("repl_backlog_memory_bytes") <= 4 * MIB);
    assert!(bytes("repl_backlog_histlen") >= 8 * MIB);
}
