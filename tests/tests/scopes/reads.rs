//! A scope's writer answers reads only under its lease.

use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

#[test]
fn a_writer_without_its_lease_answers_only_reads_of_the_scopes_that_it_follows() {
    let mut members = Members::start_with_scopes(3, 2, ("bill:=a|b, x:=b", ""), "");
    members.write(A, "SET bill:first 1");
    members.write(B, "SET x:first 1");
    members.await_reply(B, "GET bill:first", |reply| *reply == Reply::bulk("1"));
    members.kill(A);
    members.kill(C);
    members.await_readiness(B, "no-majority");
    let mut b = members.connect(B);
    for read in [
        "GET x:first",
        "MGET bill:first x:first",
        "KEYS *",
        "EVAL return(redis.call('GET',KEYS[1])) 1 x:first",
        "EVAL return(redis.call('GET','x:first')) 0",
    ] {
        assert!(b.run(read).error().contains("MASTERDOWN"), "{read}");
    }
    assert_eq!(b.run("ROLE").items()[0].text(), "slave");
    assert_eq!(b.run("GET bill:first").text(), "1");
    assert_eq!(
        b.run("EVAL return(redis.call('GET','bill:first')) 0")
            .text(),
        "1"
    );
    assert_eq!(b.run("READONLY"), Reply::ok());
    assert_eq!(
        b.run("EVAL return(redis.call('GET','x:first')) 0").text(),
        "1"
    );
}
