//! Keyspace events on the followers of a scope.

use kevy_tests::members::Members;
use kevy_tests::reply::Reply;

const WRITER: usize = 0;
const READER: usize = 2;

#[test]
fn a_follower_names_keyspace_events_as_its_writer_does() {
    let members = Members::start_with_scopes(3, 2, ("x:=a|b", ""), "");
    members.write(WRITER, "SET x:first 1");
    let mut client = members.connect(WRITER);
    client.run("SADD x:set 1");
    members.await_reply(READER, "SCARD x:set", |reply| *reply == Reply::Integer(1));
    let mut events = members.connect(READER);
    events.run("CONFIG SET notify-keyspace-events EA");
    events.run("PSUBSCRIBE __keyevent@*");
    for (command, expected) in [
        ("INCR x:a", &["0__:incrby x:a"][..]),
        (
            "RENAME x:a x:b",
            &["0__:rename_from x:a", "0__:rename_to x:b"],
        ),
        ("COPY x:b x:c", &["0__:copy_to x:c"]),
        ("MOVE x:c 1", &["0__:move_from x:c", "1__:move_to x:c"]),
        ("SUNIONSTORE x:d x:set", &["0__:sunionstore x:d"]),
        ("DEL x:d", &["0__:del x:d"]),
    ] {
        client.run(command);
        let hear = |_| {
            let message = events.read().expect("an event");
            let words = message.items();
            format!("{} {}", words[2].text(), words[3].text()).replace("__keyevent@", "")
        };
        let mut heard: Vec<_> = expected.iter().map(hear).collect();
        // The events of different shards may change places.
        heard.sort();
        assert_eq!(heard, expected, "{command}");
    }
}
