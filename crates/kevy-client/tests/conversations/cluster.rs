//! Tests of how the cluster client handles redirects, retries and connection failures.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use kevy_client::{Address, ClusterClient, ClusterOptions, KevyError, Options, Reply};

use crate::fake::{Fake, Step, line, slots};

/// Returns options with negligible retry delays and three retries.
pub(crate) fn quick() -> ClusterOptions {
    let wait = Duration::from_micros(10);
    ClusterOptions::default()
        .with_pauses(wait, 3)
        .with_backoff(wait, wait, 3)
}

fn connect(server: &Fake) -> ClusterClient {
    ClusterClient::connect_with("127.0.0.1", server.port(), quick()).unwrap()
}

/// Starts a fake node that owns every slot. `script` answers each other request, and is also passed the node's address.
pub(crate) fn alone(mut script: impl FnMut(&str, &Address) -> Step + Send + 'static) -> Fake {
    let own = Arc::new(OnceLock::new());
    let known = Arc::clone(&own);
    let server = Fake::start(move |request| {
        let own: &Address = known.wait();
        match request {
            "CLUSTER SLOTS" => slots(&[(0, 16383, own)]),
            other => script(other, own),
        }
    });
    own.set(server.address()).unwrap();
    server
}

/// Starts a fake node that answers `GET` with its name, and other commands with `OK`.
fn named(name: &'static str) -> Fake {
    alone(move |request, _| match request.split(' ').next() {
        Some("GET") => line(format!("+{name}")),
        _ => line("+OK"),
    })
}

#[test]
fn moved_is_followed_and_refreshes_the_topology_once() {
    let new = named("new");
    let address = new.address();
    let old = Fake::start({
        let moved = Mutex::new(false);
        let own = OnceLock::<Address>::new();
        move |request| match request {
            "CLUSTER SLOTS" if *moved.lock().unwrap() => slots(&[(0, 16383, &address)]),
            // Before the move this node owns all slots. It is the seed, so its host may be left out.
            "CLUSTER SLOTS" => Step::Send(own_slots(&own)),
            port if port.starts_with("PORT ") => {
                own.set(Address::new("", port[5..].parse().unwrap()))
                    .unwrap();
                line("+OK")
            }
            _ => {
                *moved.lock().unwrap() = true;
                line(format!("-MOVED 12182 {address}"))
            }
        }
    });
    tell_port(&old);
    let mut client = connect(&old);
    assert_eq!(client.shard_count(), 1);
    assert_eq!(client.get(b"foo").unwrap(), Some(b"new".to_vec()));
    assert_eq!(client.nodes(), [new.address()]);
    assert_eq!(client.get(b"bar").unwrap(), Some(b"new".to_vec()));
    assert_eq!(old.seen()[1..], ["GET foo"]);
    assert_eq!(old.topologies(), 2);
}

fn own_slots(own: &OnceLock<Address>) -> String {
    let port = own.wait().port();
    format!("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$-1\r\n:{port}\r\n")
}

fn tell_port(server: &Fake) {
    let mut client = kevy_client::Client::connect("127.0.0.1", server.port()).unwrap();
    client
        .request(&["PORT", &server.port().to_string()])
        .unwrap();
}

#[test]
fn ask_is_followed_once_with_asking() {
    let importing = named("importing");
    let address = importing.address();
    let mut asked = false;
    let owner = alone(move |_, _| {
        if std::mem::replace(&mut asked, true) {
            line("+owner")
        } else {
            line(format!("-ASK 12182 {address}"))
        }
    });
    let mut client = connect(&owner);
    assert_eq!(client.get(b"foo").unwrap(), Some(b"importing".to_vec()));
    assert_eq!(importing.seen(), ["ASKING", "GET foo"]);
    assert_eq!(client.get(b"foo").unwrap(), Some(b"owner".to_vec()));
    assert_eq!(owner.topologies(), 1);
}

#[test]
fn the_server_that_writes_a_key_prefix_is_cached_after_a_redirect() {
    let writer = named("writer");
    let address = writer.address();
    let other = alone(move |request, _| {
        if request.starts_with("SET app:billing:") {
            line(format!("-MISDIRECTED writer is {address}"))
        } else {
            line("+other")
        }
    });
    let mut client = connect(&other);
    client.set(b"app:billing:1", b"v").unwrap();
    client.set(b"app:billing:2", b"v").unwrap();
    let found = client.get(b"app:billing:1").unwrap();
    assert_eq!(found, Some(b"writer".to_vec()), "no other one has it");
    let found = client.get(b"app:auth:1").unwrap();
    assert_eq!(found, Some(b"other".to_vec()));
    assert_eq!(other.seen(), ["SET app:billing:1 v", "GET app:auth:1"]);
    assert_eq!(
        writer.seen(),
        [
            "SET app:billing:1 v",
            "SET app:billing:2 v",
            "GET app:billing:1"
        ]
    );
}

#[test]
fn the_servers_for_key_prefixes_are_fetched_at_connect_and_again_when_one_changes() {
    let fenced = alone(|_, _| line("-NOREPLICAS primary lost quorum; writes fenced"));
    let (next, own) = (named("next"), named("own"));
    own.tell_scopes(&[("app:", Some(&fenced)), ("app:own:", None)]);
    let mut client = connect(&own);
    client.set(b"app:own:1", b"v").unwrap();
    own.tell_scopes(&[("app:", Some(&next)), ("app:own:", None)]);
    client.set(b"app:1:x", b"v").unwrap();
    client.set(b"app:2:y", b"v").unwrap();
    assert_eq!(client.get(b"app:3").unwrap(), Some(b"next".to_vec()));
    assert_eq!(own.seen(), ["SET app:own:1 v"]);
    assert_eq!(fenced.seen(), ["SET app:1:x v"]);
    assert_eq!(next.seen(), ["SET app:1:x v", "SET app:2:y v", "GET app:3"]);
}

#[test]
fn after_a_timeout_the_server_for_a_key_prefix_is_looked_up_again() {
    let silent = alone(|_, _| Step::Silence);
    let (next, own) = (named("next"), named("own"));
    own.tell_scopes(&[("app:", Some(&silent))]);
    let patience = Options::default().with_timeout(Some(Duration::from_millis(50)));
    let options = quick().with_connection(patience);
    let mut client = ClusterClient::connect_with("127.0.0.1", own.port(), options).unwrap();
    let error = client.set(b"app:1", b"v").unwrap_err();
    assert!(matches!(error, KevyError::TimedOut), "{error:?}");
    own.tell_scopes(&[("app:", Some(&next))]);
    let replies = client.pipeline(|p| {
        p.cmd(&["SET", "app:2", "v"]);
    });
    assert_eq!(replies.unwrap(), [Reply::OK]);
    assert_eq!(silent.seen(), ["SET app:1 v"]);
    assert_eq!(next.seen(), ["SET app:2 v"]);
}

#[test]
fn a_command_is_retried_while_the_server_is_not_ready() {
    for reason in [
        "QUIESCED migrating to 127.0.0.1:1",
        "TRYAGAIN Multiple keys request during rehashing of slot",
        "LOADING Redis is loading the dataset in memory",
        "CLUSTERDOWN The cluster is down",
    ] {
        let mut left = 2;
        let server = alone(move |_, _| {
            if left == 0 {
                return line("+OK");
            }
            left -= 1;
            line(format!("-{reason}"))
        });
        connect(&server).set(b"k", b"v").unwrap();
        assert_eq!(server.seen(), ["SET k v"; 3], "{reason}");
    }
}

#[test]
fn retries_and_redirects_are_bounded() {
    let server = alone(|_, _| line("-QUIESCED migrating to 127.0.0.1:1"));
    let error = connect(&server).set(b"k", b"v").unwrap_err();
    assert!(error.to_string().starts_with("QUIESCED"), "{error}");
    assert_eq!(server.seen().len(), 4);

    let server = alone(|_, own| line(format!("-MOVED 12182 {own}")));
    let error = connect(&server).get(b"foo").unwrap_err();
    assert!(error.to_string().starts_with("MOVED"), "{error}");
    assert_eq!(server.seen().len(), 17);
}

#[test]
fn a_read_is_retried_after_a_disconnect_and_a_write_is_not() {
    let mut cut = false;
    let server = alone(move |_, _| {
        cut = !cut;
        if cut { Step::Cut } else { line("+1") }
    });
    let mut client = connect(&server);
    assert_eq!(client.get(b"k").unwrap(), Some(b"1".to_vec()));
    assert!(client.set(b"k", b"v").is_err());
    // The next command reconnects.
    assert_eq!(client.get(b"k").unwrap(), Some(b"1".to_vec()));
    assert_eq!(server.seen(), ["GET k", "GET k", "SET k v", "GET k"]);
}

#[test]
fn retries_stop_if_the_server_keeps_closing_the_connection() {
    let server = alone(|_, _| Step::Cut);
    let error = connect(&server).get(b"k").unwrap_err();
    assert!(
        matches!(error, KevyError::Closed | KevyError::Io(_)),
        "{error:?}"
    );
    assert_eq!(server.seen().len(), 4, "the first time and three more");
}

#[test]
fn an_interrupted_pipeline_fails_its_writes_and_retries_its_reads() {
    let mut cuts = 1;
    let server = alone(move |request, _| {
        if request == "GET k3" && cuts > 0 {
            cuts -= 1;
            return Step::Cut;
        }
        line(format!("+{request}"))
    });
    let mut client = connect(&server);
    let keys: Vec<_> = (0..6).map(|n| format!("k{n}")).collect();
    let gets = |p: &mut kevy_client::Pipeline| {
        keys.iter().for_each(|key| {
            p.call(kevy_client::Call::read("GET").key(key.as_bytes()));
        });
    };
    let replies = client.pipeline(gets).unwrap();
    let expected = keys
        .iter()
        .map(|key| Reply::Simple(format!("GET {key}").into()));
    assert_eq!(replies, expected.collect::<Vec<_>>());

    let server = alone(|request, _| match request {
        "SET k1 v" => Step::Cut,
        _ => line("+OK"),
    });
    let mut client = connect(&server);
    let sets = |p: &mut kevy_client::Pipeline| {
        keys.iter().for_each(|key| {
            p.cmd(&["SET", key, "v"]);
        });
    };
    assert!(client.pipeline(sets).is_err());
    assert_eq!(server.seen(), ["SET k0 v", "SET k1 v"], "no write twice");
    client.set(b"k0", b"v").unwrap();
}

#[test]
fn redirected_commands_of_a_pipeline_are_resent_in_order() {
    let new = named("new");
    let address = new.address();
    let old = alone(move |request, _| {
        if request.ends_with("foo v") {
            line(format!("-MISDIRECTED writer is {address}"))
        } else {
            line("+old")
        }
    });
    let mut client = connect(&old);
    let replies = client
        .pipeline(|p| {
            p.cmd(&["SET", "foo", "v"])
                .cmd(&["SET", "bar", "v"])
                .cmd(&["APPEND", "foo", "v"]);
        })
        .unwrap();
    let simple = |text: &'static str| Reply::Simple(text.into());
    assert_eq!(replies, [simple("OK"), simple("old"), simple("OK")]);
    assert_eq!(new.seen(), ["SET foo v", "APPEND foo v"]);
}

#[test]
fn multi_key_commands_are_split_by_key_after_crossslot() {
    let server = alone(|request, _| match request {
        "MGET a b" | "MSET a 1 b 2" => {
            line("-CROSSSLOT Keys in request don't hash to the same slot")
        }
        "MGET a" => Step::Send("*1\r\n$1\r\n1\r\n".to_owned()),
        "MGET b" => Step::Send("*1\r\n$-1\r\n".to_owned()),
        "DEL a" | "EXISTS a" => line(":1"),
        "DEL b" => line(":0"),
        _ => line("+OK"),
    });
    let mut client = connect(&server);
    assert_eq!(
        client.mget(&[b"a", b"b"]).unwrap(),
        [Some(b"1".to_vec()), None]
    );
    client.mset(&[(b"a", b"1"), (b"b", b"2")]).unwrap();
    assert_eq!(client.del(&[b"a", b"b", b"a"]).unwrap(), 2);
    assert_eq!(client.exists(&[b"a", b"a"]).unwrap(), 2);
    assert_eq!(client.del(&[]).unwrap(), 0);
    let seen = server.seen();
    assert_eq!(seen[3..6], ["MSET a 1 b 2", "SET a 1", "SET b 2"]);
}

#[test]
fn a_server_without_cluster_mode_is_an_error_at_once() {
    let server = Fake::start(|_| line("-ERR This instance has cluster support disabled"));
    let refused = ClusterClient::connect("127.0.0.1", server.port());
    assert!(matches!(refused, Err(KevyError::Protocol(_))));
}
