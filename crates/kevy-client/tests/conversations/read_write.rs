//! Tests of the read/write client, with replicas and with per-prefix writers. Each test runs both the blocking and the async client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kevy_client::{KevyError, KevyResult, Options, ReadWriteClient, Reply};

use crate::fake::{Fake, Step, line};

/// A common interface to the blocking and async clients. A request is a space-separated line.
trait Talk {
    fn request(&mut self, line: &str) -> KevyResult<Reply>;
    fn read(&mut self, line: &str, consistent: bool) -> KevyResult<Reply>;
}

impl Talk for ReadWriteClient {
    fn request(&mut self, line: &str) -> KevyResult<Reply> {
        self.request(&words(line))
    }

    fn read(&mut self, line: &str, consistent: bool) -> KevyResult<Reply> {
        self.request_read(&words(line), consistent)
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Connects to a primary and its replicas.
type Connect = fn(&Fake, &[&Fake]) -> Box<dyn Talk>;

const KINDS: &[Connect] = &[
    |primary, replicas| {
        let (primary, replicas) = (place(primary), places(replicas));
        Box::new(ReadWriteClient::connect_with(primary, &replicas, impatient()).unwrap())
    },
    #[cfg(feature = "tokio")]
    on_tokio::connect,
];

fn impatient() -> Options {
    Options::default().with_timeout(Some(Duration::from_millis(200)))
}

fn place(fake: &Fake) -> (&'static str, u16) {
    ("127.0.0.1", fake.port())
}

fn places(fakes: &[&Fake]) -> Vec<(&'static str, u16)> {
    fakes.iter().map(|fake| place(fake)).collect()
}

#[cfg(feature = "tokio")]
mod on_tokio {
    use super::*;
    use kevy_client::AsyncReadWriteClient;
    use tokio::runtime::{Builder, Runtime};

    struct OnTokio(AsyncReadWriteClient, Runtime);

    impl Talk for OnTokio {
        fn request(&mut self, line: &str) -> KevyResult<Reply> {
            self.1.block_on(self.0.request(&words(line)))
        }

        fn read(&mut self, line: &str, consistent: bool) -> KevyResult<Reply> {
            self.1
                .block_on(self.0.request_read(&words(line), consistent))
        }
    }

    pub(super) fn connect(primary: &Fake, replicas: &[&Fake]) -> Box<dyn Talk> {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let (primary, replicas) = (place(primary), places(replicas));
        let connecting = AsyncReadWriteClient::connect_with(primary, &replicas, impatient());
        Box::new(OnTokio(runtime.block_on(connecting).unwrap(), runtime))
    }
}

const COMMANDS: &str = "*2\r\n\
    *3\r\n$3\r\nget\r\n:2\r\n*2\r\n+readonly\r\n+fast\r\n\
    *3\r\n$3\r\nset\r\n:-3\r\n*2\r\n+write\r\n+denyoom\r\n";

/// Starts a fake node that answers `COMMAND` with a fixed table, and passes other requests to `script`.
fn scripted(mut script: impl FnMut(&str) -> Step + Send + 'static) -> Fake {
    Fake::start(move |request| match request {
        "COMMAND" => Step::Send(COMMANDS.to_owned()),
        other => script(other),
    })
}

fn node(name: &'static str) -> Fake {
    scripted(move |_| line(format!("+{name}")))
}

/// Returns the requests that a node received, except `COMMAND`.
fn seen(fake: &Fake) -> Vec<String> {
    let seen = fake.seen().into_iter();
    seen.filter(|request| request != "COMMAND").collect()
}

fn simple(text: &'static str) -> Reply {
    Reply::Simple(text.into())
}

#[test]
fn writes_go_to_the_primary_and_reads_rotate_over_the_replicas() {
    for connect in KINDS {
        let (primary, one, two) = (node("primary"), node("one"), node("two"));
        let mut client = connect(&primary, &[&one, &two]);
        assert_eq!(client.request("SET k v").unwrap(), simple("primary"));
        for _ in 0..2 {
            assert_ne!(client.request("Get k").unwrap(), simple("primary"));
            assert_ne!(client.read("GET k", false).unwrap(), simple("primary"));
        }
        assert_eq!(client.read("GET k", true).unwrap(), simple("primary"));
        assert_eq!(one.seen().len(), 2);
        assert_eq!(two.seen().len(), 2);
        assert_eq!(seen(&primary), ["SET k v", "GET k"]);
    }
}

#[test]
fn a_replica_that_fails_or_is_not_ready_is_skipped() {
    for connect in KINDS {
        let primary = node("primary");
        let cut = Fake::start(|_| Step::Cut);
        let loading = Fake::start(|_| line("-LOADING Redis is loading the dataset in memory"));
        let stale = Fake::start(|_| line("-STALE replica is stale; it has not caught up"));
        let mut client = connect(&primary, &[&cut, &loading, &stale]);
        for _ in 0..3 {
            assert_eq!(client.request("GET k").unwrap(), simple("primary"));
        }
        let asked = [&cut, &loading, &stale].map(|fake| fake.seen().len());
        assert_eq!(asked, [3, 3, 3]);
    }
}

/// Starts a fake node that acts as the primary while `leads` is set. Otherwise it answers commands with `refusal`.
fn member(name: &'static str, leads: &Arc<AtomicBool>, refusal: &'static str) -> Fake {
    let leads = Arc::clone(leads);
    scripted(
        move |request| match (request, leads.load(Ordering::SeqCst)) {
            ("ROLE", true) => Step::Send("*3\r\n$6\r\nmaster\r\n:1\r\n*0\r\n".to_owned()),
            ("ROLE", false) => Step::Send(
                "*5\r\n$5\r\nslave\r\n$1\r\nh\r\n:1\r\n$7\r\nconnect\r\n:0\r\n".to_owned(),
            ),
            (_, true) => line(format!("+{name}")),
            (_, false) => line(refusal),
        },
    )
}

#[test]
fn writes_move_to_the_replica_that_becomes_primary() {
    for refusal in [
        "-READONLY You can't write against a read only replica.",
        "-NOREPLICAS primary lost quorum; writes fenced",
    ] {
        for connect in KINDS {
            let [leads, follows] = [true, false].map(|is| Arc::new(AtomicBool::new(is)));
            let one = member("one", &leads, refusal);
            let two = member("two", &follows, refusal);
            let mut client = connect(&one, &[&two]);
            assert_eq!(client.request("SET k 1").unwrap(), simple("one"));
            leads.store(false, Ordering::SeqCst);
            let nobody = client.request("SET k 2").unwrap();
            assert_eq!(nobody, Reply::Error(refusal[1..].into()), "told in the end");
            assert_eq!(seen(&one)[1..], ["SET k 2"; 7]);
            follows.store(true, Ordering::SeqCst);
            assert_eq!(client.request("SET k 3").unwrap(), simple("two"));
        }
    }
}

#[test]
fn after_a_timeout_the_next_command_looks_for_a_new_primary() {
    for connect in KINDS {
        let leads = Arc::new(AtomicBool::new(true));
        let (silent, next) = (scripted(|_| Step::Silence), member("next", &leads, ""));
        let mut client = connect(&silent, &[&next]);
        let error = client.request("SET k 1").unwrap_err();
        assert!(matches!(error, KevyError::TimedOut), "{error:?}");
        assert_eq!(client.request("SET k 2").unwrap(), simple("next"));
        assert_eq!(seen(&silent), ["SET k 1"]);
        assert_eq!(seen(&next), ["ROLE", "SET k 2"]);
    }
}

#[test]
fn a_write_that_may_have_run_is_not_resent() {
    for connect in KINDS {
        let leads = Arc::new(AtomicBool::new(true));
        let other = member("other", &leads, "-READONLY no");
        let cut = scripted(|_| Step::Cut);
        let mut client = connect(&cut, &[&other]);
        assert!(client.request("SET k v").is_err());
        assert_eq!(seen(&cut), ["SET k v"]);
        assert!(other.seen().is_empty(), "{:?}", other.seen());
    }
}

/// Starts a fake node that answers `SET` on a prefix in `others` with `MISDIRECTED`, and other commands with its name.
fn sharer(name: &'static str, others: &[(&'static str, &Fake)]) -> Fake {
    let others = others.iter();
    let others: Vec<_> = others
        .map(|(prefix, writer)| (format!("SET {prefix}"), writer.address()))
        .collect();
    scripted(move |request| {
        let other = others.iter().find(|(begin, _)| request.starts_with(begin));
        other.map_or(line(format!("+{name}")), |(_, address)| {
            misdirected(address)
        })
    })
}

fn misdirected(writer: impl std::fmt::Display) -> Step {
    line(format!("-MISDIRECTED writer is {writer}"))
}

#[test]
fn the_server_that_writes_each_key_prefix_is_cached() {
    for connect in KINDS {
        let (b, c) = (node("b"), node("c"));
        let a = sharer("a", &[("b:", &b), ("c:", &c)]);
        let mut client = connect(&a, &[]);
        for (request, writer) in [
            ("SET b:1 v", "b"),
            ("SET c:1 v", "c"),
            ("SET a:1 v", "a"),
            ("SET b:2 v", "b"),
            ("SET c:2 v", "c"),
            ("GET b:1", "b"),
            ("GET a:1", "a"),
        ] {
            assert_eq!(client.request(request).unwrap(), simple(writer));
        }
        assert_eq!(seen(&a), ["SET b:1 v", "SET c:1 v", "SET a:1 v", "GET a:1"]);
        assert_eq!(b.seen(), ["SET b:1 v", "SET b:2 v", "GET b:1"]);
        assert_eq!(c.seen(), ["SET c:1 v", "SET c:2 v"]);
    }
}

/// Servers that write different prefixes lack each other's keys, so reads must not rotate among them.
#[test]
fn the_writers_of_prefixes_are_learned_at_connect() {
    for connect in KINDS {
        let (a, b) = (node("a"), node("b"));
        a.tell_scopes(&[("all", Some(&b)), ("all:own", None)]);
        let mut client = connect(&a, &[&b]);
        for (request, writer) in [
            ("GET all:1:x", "b"),
            ("SET all:2:y v", "b"),
            ("GET all:own:1", "a"),
            ("GET all:own:2", "a"),
        ] {
            assert_eq!(client.request(request).unwrap(), simple(writer));
        }
        assert_eq!(seen(&a), ["GET all:own:1", "GET all:own:2"]);
        assert_eq!(b.seen(), ["GET all:1:x", "SET all:2:y v"]);
    }
}

#[test]
fn a_write_waits_for_a_migrating_key_prefix_and_follows_it_to_its_new_server() {
    for connect in KINDS {
        let c = node("c");
        let (address, mut refusals) = (c.address(), 2);
        let b = scripted(move |request| match request {
            "SET b:1 v" => line("+b"),
            _ if refusals > 0 => {
                refusals -= 1;
                line(format!("-QUIESCED migrating to {address}"))
            }
            _ => misdirected(&address),
        });
        let a = sharer("a", &[("b:", &b)]);
        let mut client = connect(&a, &[]);
        for (request, writer) in [("SET b:1 v", "b"), ("SET b:2 v", "c"), ("SET b:3 v", "c")] {
            assert_eq!(client.request(request).unwrap(), simple(writer));
        }
        assert_eq!(seen(&a), ["SET b:1 v"]);
        let waited = ["SET b:1 v", "SET b:2 v", "SET b:2 v", "SET b:2 v"];
        assert_eq!(b.seen(), waited);
        assert_eq!(c.seen(), ["SET b:2 v", "SET b:3 v"]);
    }
}

/// An address on which nothing listens.
const DOWN: &str = "127.0.0.1:1";

#[test]
fn writes_to_a_key_prefix_move_to_its_fallback_server_when_its_writer_is_down() {
    for connect in KINDS {
        let fallback = node("fallback");
        let (address, mut unaware) = (fallback.address(), 2);
        let a = scripted(move |_| {
            if unaware == 0 {
                return misdirected(&address);
            }
            unaware -= 1;
            misdirected(DOWN)
        });
        let mut client = connect(&a, &[]);
        for request in ["SET b:1 v", "SET b:2 v"] {
            assert_eq!(client.request(request).unwrap(), simple("fallback"));
        }
        assert_eq!(seen(&a), ["SET b:1 v"; 3]);
        assert_eq!(fallback.seen(), ["SET b:1 v", "SET b:2 v"]);
    }
}

#[test]
fn writes_to_a_key_prefix_move_to_its_fallback_server_when_its_writer_loses_quorum() {
    for connect in KINDS {
        let fenced = scripted(|_| line("-NOREPLICAS primary lost quorum; writes fenced"));
        let (a, fallback) = (node("a"), node("fallback"));
        a.tell_scopes(&[("b:", Some(&fenced))]);
        let mut client = connect(&a, &[]);
        a.tell_scopes(&[("b:", Some(&fallback))]);
        for request in ["SET b:1 v", "SET b:2 v"] {
            assert_eq!(client.request(request).unwrap(), simple("fallback"));
        }
        assert_eq!(seen(&a), [""; 0]);
        assert_eq!(fenced.seen(), ["SET b:1 v"]);
        assert_eq!(fallback.seen(), ["SET b:1 v", "SET b:2 v"]);
    }
}

#[test]
fn the_client_returns_the_servers_error_after_a_bounded_number_of_retries() {
    for connect in KINDS {
        let busy = scripted(|_| line(format!("-QUIESCED migrating to {DOWN}")));
        let told = connect(&busy, &[]).request("SET k v").unwrap();
        let expected = format!("QUIESCED migrating to {DOWN}");
        assert_eq!(told, Reply::Error(expected.into()));
        assert_eq!(seen(&busy), ["SET k v"; 7]);

        let astray = scripted(|_| misdirected(DOWN));
        let told = connect(&astray, &[]).request("SET k v").unwrap();
        let expected = format!("MISDIRECTED writer is {DOWN}");
        assert_eq!(told, Reply::Error(expected.into()));
        // The other three of the seven attempts went to the unreachable writer.
        assert_eq!(seen(&astray), ["SET k v"; 4]);
    }
}
