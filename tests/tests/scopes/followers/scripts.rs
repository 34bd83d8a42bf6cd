//! A follower that stops acknowledging never leaves half of a script or a transaction behind.

use super::{A, B};
use kevy_tests::members::Members;
use kevy_tests::process::Signal;
use kevy_tests::reply::Reply;

#[test]
fn a_transaction_whose_script_would_read_a_timed_out_write_is_refused_as_a_whole() {
    let config = "min_replicas_to_write = 1\nmin_replicas_max_lag_ms = 2000\n";
    let members =
        Members::start_with_scopes(3, 2, ("bill:=a|b, auth:=a|c, x:=b, y:=c", ""), config);
    members.write(A, "MSET bill:old 1 auth:old 1");
    members.signal(B, Signal::STOP);
    let mut a = members.connect(A);
    assert!(a.try_ask(&["SET", "bill:hidden", "1"]).is_err());

    let mut a = members.connect(A);
    assert_eq!(a.run("GET bill:old"), Reply::bulk("1"));
    let read = "return redis.call('GET', ARGV[1])";
    for declared in ["bill:hidden", "bill:old"] {
        assert_eq!(a.run("MULTI"), Reply::ok());
        a.run("INCR auth:old");
        a.ask(&["EVAL", read, "1", declared, "bill:hidden"]);
        let reply = a.run("EXEC");
        assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    assert_eq!(
        a.ask(&["EVAL", read, "1", "auth:old", "auth:old"]),
        Reply::bulk("1")
    );
    members.signal(B, Signal::CONT);
    members.await_reply(A, "GET bill:hidden", |reply| *reply == Reply::bulk("1"));
}
