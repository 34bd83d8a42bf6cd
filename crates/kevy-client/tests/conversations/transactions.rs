//! Tests that an unfinished transaction leaves no `MULTI` or `WATCH` active on its connection.

use std::time::Duration;

use kevy_client::{
    Client, ClusterClient, KevyError, Options, Pipeline, ReadWriteClient, Reply, WINDOW_BYTES,
};

use crate::cluster::{alone, quick};
use crate::fake::{Fake, Step, line};

/// Starts a fake server that queues commands after `MULTI`. It delays its reply to the first request that
/// starts with `slow` until the next request arrives.
fn server(slow: &'static str) -> Fake {
    let (mut is_in_multi, mut slow, mut late) = (false, Some(slow), String::new());
    Fake::start(move |request| {
        let reply = match request {
            "DISCARD" | "EXEC" if !is_in_multi => "-ERR without MULTI",
            "EXEC" => "*0",
            "MULTI" | "DISCARD" => "+OK",
            _ if is_in_multi => "+QUEUED",
            "GET k" => "+v",
            _ => "+OK",
        };
        is_in_multi =
            request == "MULTI" || (is_in_multi && !["DISCARD", "EXEC"].contains(&request));
        late = format!("{late}{reply}\r\n");
        if slow.take_if(|slow| request.starts_with(*slow)).is_some() {
            return Step::Silence;
        }
        Step::Send(std::mem::take(&mut late))
    })
}

const PATIENCE: Duration = Duration::from_millis(300);

fn connect(server: &Fake) -> Client {
    let options = Options::default().with_timeout(Some(PATIENCE));
    Client::connect_with("127.0.0.1", server.port(), &options).unwrap()
}

/// The names of the commands so far.
fn names(server: &Fake) -> String {
    let seen = server.seen();
    let names: Vec<_> = seen.iter().filter_map(|r| r.split(' ').next()).collect();
    names.join(" ")
}

/// Adds a command that fills a pipeline batch (`WINDOW_BYTES`), so that the client waits for its reply before sending more.
fn append_much(pipeline: &mut Pipeline) {
    pipeline.cmd(&["APPEND", "k", &"v".repeat(WINDOW_BYTES)]);
}

#[test]
fn a_multi_that_timed_out_is_discarded_before_the_next_command() {
    let server = server("MULTI");
    let mut client = connect(&server);
    assert!(matches!(client.multi(), Err(KevyError::TimedOut)));
    client.set(b"k", b"v").unwrap();
    assert_eq!(client.get(b"k").unwrap(), Some(b"v".to_vec()));
    assert_eq!(names(&server), "MULTI DISCARD SET GET");
}

#[test]
fn a_transaction_that_timed_out_before_its_exec_is_discarded() {
    let server = server("SET large");
    let mut client = connect(&server);
    client.watch(&[b"k"]).unwrap();
    let mut transaction = client.multi().unwrap();
    transaction.set(b"large", &vec![b'v'; WINDOW_BYTES]);
    assert!(matches!(transaction.exec(), Err(KevyError::TimedOut)));
    assert_eq!(client.get(b"k").unwrap(), Some(b"v".to_vec()));
    assert_eq!(names(&server), "WATCH MULTI SET DISCARD UNWATCH GET");
}

#[test]
fn a_pipeline_that_timed_out_between_multi_and_exec_is_discarded() {
    let server = server("APPEND");
    let mut client = connect(&server);
    let replies = client.pipeline(|p| {
        append_much(p.cmd(&["MULTI"]));
        p.cmd(&["EXEC"]);
    });
    assert!(matches!(replies, Err(KevyError::TimedOut)));
    assert_eq!(client.get(b"k").unwrap(), Some(b"v".to_vec()));
    assert_eq!(names(&server), "MULTI APPEND DISCARD GET");
}

#[test]
fn a_leaked_transaction_is_discarded() {
    let server = server("nothing");
    let mut client = connect(&server);
    std::mem::forget(client.multi().unwrap());
    assert_eq!(client.get(b"k").unwrap(), Some(b"v".to_vec()));
    assert_eq!(names(&server), "MULTI DISCARD GET");
}

#[test]
fn a_watch_that_timed_out_is_followed_by_unwatch() {
    let server = server("WATCH");
    let mut client = connect(&server);
    assert!(matches!(client.watch(&[b"k"]), Err(KevyError::TimedOut)));
    client.set(b"k", b"v").unwrap();
    assert_eq!(names(&server), "WATCH UNWATCH SET");
}

#[test]
fn the_client_sends_unwatch_after_the_server_refuses_multi() {
    let server = Fake::start(|request| match request {
        "MULTI" => line("-BUSY Redis is busy running a script."),
        _ => line("+OK"),
    });
    let mut client = connect(&server);
    client.watch(&[b"k"]).unwrap();
    assert!(matches!(client.multi(), Err(KevyError::Protocol(_))));
    client.set(b"k", b"v").unwrap();
    assert_eq!(names(&server), "WATCH MULTI UNWATCH SET");
}

#[test]
fn an_open_watch_or_multi_survives_the_timeout_of_a_later_command() {
    for opening in [&["WATCH", "k"][..], &["MULTI"]] {
        let server = server("GET");
        let mut client = connect(&server);
        client.request(opening).unwrap();
        assert!(matches!(client.get(b"k"), Err(KevyError::TimedOut)));
        client.set(b"k", b"v").unwrap();
        assert_eq!(names(&server), format!("{} GET SET", opening[0]));
    }
}

fn refusing(request: &str) -> Step {
    match request {
        "COMMAND" => line("*0"),
        "MULTI" => line("+OK"),
        "EXEC" => line("-EXECABORT Transaction discarded because of previous errors."),
        _ => line("-QUIESCED migrating to 127.0.0.1:1"),
    }
}

#[test]
fn a_command_that_is_refused_within_multi_is_not_sent_again_outside() {
    let quiesced = Reply::Error("QUIESCED migrating to 127.0.0.1:1".into());
    let server = alone(|request, _| refusing(request));
    let mut client = ClusterClient::connect_with("127.0.0.1", server.port(), quick()).unwrap();
    let replies = client.pipeline(|p| {
        p.cmd(&["MULTI"]).cmd(&["INCR", "n"]).cmd(&["EXEC"]);
    });
    assert_eq!(replies.unwrap()[1], quiesced);
    assert_eq!(names(&server), "MULTI INCR EXEC");

    let server = Fake::start(refusing);
    let mut client = ReadWriteClient::connect(("127.0.0.1", server.port()), &[]).unwrap();
    client.request(&["MULTI"]).unwrap();
    assert_eq!(client.request(&["INCR", "n"]).unwrap(), quiesced);
    assert_eq!(names(&server), "COMMAND MULTI INCR");
}

#[cfg(feature = "tokio")]
mod on_tokio {
    use super::*;
    use crate::tokio_twins::run;
    use kevy_client::AsyncClient;
    use tokio::time::timeout;

    #[test]
    fn a_cancelled_transaction_is_discarded() {
        let server = server("APPEND");
        run(async {
            let connecting = AsyncClient::connect("127.0.0.1", server.port());
            let mut client = connecting.await.unwrap();
            client.watch(&[b"k"]).await.unwrap();
            let transaction = client.transaction(append_much);
            assert!(timeout(PATIENCE, transaction).await.is_err());
            assert_eq!(client.get(b"k").await.unwrap(), Some(b"v".to_vec()));
        });
        assert_eq!(names(&server), "WATCH MULTI APPEND DISCARD UNWATCH GET");
    }

    #[test]
    fn a_cancelled_watch_and_a_transaction_with_an_invalid_command_leave_no_watch() {
        let server = server("WATCH");
        run(async {
            let connecting = AsyncClient::connect("127.0.0.1", server.port());
            let mut client = connecting.await.unwrap();
            assert!(timeout(PATIENCE, client.watch(&[b"k"])).await.is_err());
            client.watch(&[b"k"]).await.unwrap();
            let mistaken = client.transaction(|t| _ = t.cmd::<&str>(&[])).await;
            assert!(matches!(mistaken, Err(KevyError::InvalidInput(_))));
            client.set(b"k", b"v").await.unwrap();
        });
        assert_eq!(names(&server), "WATCH UNWATCH WATCH UNWATCH SET");
    }
}
