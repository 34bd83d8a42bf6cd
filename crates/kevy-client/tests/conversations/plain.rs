//! Tests of the single-connection client and the subscriber.

use std::time::Duration;

use kevy_client::{
    Client, KevyError, MAX_KEPT_PUSHES, Options, PubsubEvent, Reply, StoreError, Subscriber,
};

use crate::fake::{Fake, Step, line};

fn impatient() -> Options {
    Options::default().with_timeout(Some(Duration::from_millis(20)))
}

#[test]
fn a_late_reply_is_not_taken_for_the_reply_to_the_next_command() {
    let server = Fake::start(|request| match request {
        "GET slow" => Step::Silence,
        // The late reply comes first, then the one that was asked for.
        "GET quick" => Step::Send("$4\r\nlate\r\n$3\r\nnow\r\n".to_owned()),
        other => panic!("{other}"),
    });
    let mut client = Client::connect_with("127.0.0.1", server.port(), &impatient()).unwrap();
    assert!(matches!(client.get(b"slow"), Err(KevyError::TimedOut)));
    assert_eq!(client.get(b"quick").unwrap(), Some(b"now".to_vec()));
}

#[test]
fn the_client_does_not_reconnect_after_the_server_disconnects() {
    let server = Fake::start(|_| Step::Cut);
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    assert!(client.ping().is_err());
    assert!(client.is_closed());
    assert!(matches!(client.ping(), Err(KevyError::Closed)));
    assert_eq!(server.seen(), ["PING"]);
}

#[test]
fn a_malformed_reply_closes_the_connection() {
    let server = Fake::start(|_| line("HTTP/1.1 400 Bad Request"));
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    assert!(matches!(client.ping(), Err(KevyError::Protocol(_))));
    assert!(client.is_closed());
}

#[test]
fn error_replies_are_errors_from_typed_methods_and_values_from_raw_requests() {
    let server = Fake::start(|request| match request {
        "INCR k" => line("-WRONGTYPE Operation against a key holding the wrong kind of value"),
        "SET k v" => line("-READONLY You can't write against a read only replica."),
        _ => line("-ERR something else"),
    });
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    let error = client.incr(b"k").unwrap_err();
    assert!(matches!(error, KevyError::Store(StoreError::WrongType)));
    assert!(matches!(client.set(b"k", b"v"), Err(KevyError::ReadOnly)));
    let error = client.strlen(b"k").unwrap_err();
    assert!(matches!(error, KevyError::Protocol(text) if text == "ERR something else"));
    let reply = client.request(&["STRLEN", "k"]).unwrap();
    assert_eq!(reply, Reply::Error("ERR something else".into()));
}

#[test]
fn the_oldest_push_is_dropped_beyond_max_kept_pushes() {
    let push = |n: usize| format!(">2\r\n+n\r\n:{n}\r\n");
    let server = Fake::start(move |_| {
        let pushes: String = (0..=MAX_KEPT_PUSHES).map(push).collect();
        Step::Send(format!("{pushes}+PONG\r\n"))
    });
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    client.ping().unwrap();
    let first = client.take_push().unwrap();
    assert_eq!(first[1], Reply::Integer(1), "the oldest was dropped");
    let rest = std::iter::from_fn(|| client.take_push()).count();
    assert_eq!(rest, MAX_KEPT_PUSHES - 1);
}

#[test]
fn connecting_with_resp3_fails_if_the_server_rejects_hello_3() {
    let server = Fake::start(|request| match request {
        "HELLO 3" => line("-NOPROTO unsupported protocol version"),
        other => panic!("{other}"),
    });
    let options = Options::default().with_resp3();
    let refused = Client::connect_with("127.0.0.1", server.port(), &options);
    assert!(matches!(refused, Err(KevyError::Protocol(_))));
}

#[test]
fn a_zero_blocking_timeout_is_rejected_before_anything_is_sent() {
    let server = Fake::start(|_| line("*-1"));
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    let refused = client.blpop(&[b"l"], Some(Duration::ZERO));
    assert!(matches!(refused, Err(KevyError::InvalidInput(_))));
    let limit = Some(Duration::from_millis(1500));
    assert_eq!(client.blpop(&[b"l", b"m"], limit).unwrap(), None);
    assert_eq!(client.bzpopmin(&[b"z"], None).unwrap(), None);
    assert_eq!(server.seen(), ["BLPOP l m 1.500", "BZPOPMIN z 0.000"]);
}

#[test]
fn a_dropped_transaction_is_discarded() {
    let server = Fake::start(|request| match request {
        "MULTI" | "DISCARD" => line("+OK"),
        "PING" => line("+PONG"),
        other => panic!("{other}"),
    });
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    let mut transaction = client.multi().unwrap();
    transaction.set(b"k", b"v").incr(b"n");
    drop(transaction);
    client.ping().unwrap();
    assert_eq!(server.seen(), ["MULTI", "DISCARD", "PING"]);
}

#[test]
fn a_command_that_cannot_be_queued_fails_the_transaction_with_its_own_error() {
    let server = Fake::start(|request| match request {
        "MULTI" => line("+OK"),
        "GET k" => line("+QUEUED"),
        "NO" => line("-ERR unknown command 'NO'"),
        "EXEC" => line("-EXECABORT Transaction discarded because of previous errors."),
        other => panic!("{other}"),
    });
    let mut client = Client::connect("127.0.0.1", server.port()).unwrap();
    let mut transaction = client.multi().unwrap();
    transaction.get(b"k").cmd(&["NO"]).unwrap();
    let error = transaction.exec().unwrap_err();
    assert_eq!(error.to_string(), "ERR unknown command 'NO'");
}

#[test]
fn subscribe_waits_for_all_acknowledgements_and_queues_earlier_messages() {
    let server = Fake::start(|request| match request {
        "SUBSCRIBE a b" => Step::Send(
            "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n\
             *3\r\n$7\r\nmessage\r\n$1\r\na\r\n$5\r\nearly\r\n\
             *3\r\n$9\r\nsubscribe\r\n$1\r\nb\r\n:2\r\n"
                .to_owned(),
        ),
        other => panic!("{other}"),
    });
    let url = format!("kevy://127.0.0.1:{}", server.port());
    let mut subscriber = Subscriber::connect(&url).unwrap();
    subscriber.subscribe(&[b"a", b"b"]).unwrap();
    let early = PubsubEvent::Message {
        channel: b"a".to_vec(),
        payload: b"early".to_vec(),
    };
    assert!(matches!(
        subscriber.recv(),
        Ok(PubsubEvent::Subscribe { count: 1, .. })
    ));
    assert_eq!(subscriber.recv_message().unwrap(), early);
    subscriber.set_read_timeout(Some(Duration::from_millis(5)));
    assert!(matches!(
        subscriber.recv(),
        Ok(PubsubEvent::Subscribe { count: 2, .. })
    ));
    assert!(matches!(subscriber.recv(), Err(KevyError::TimedOut)));
}
