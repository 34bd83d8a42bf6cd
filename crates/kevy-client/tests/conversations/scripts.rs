//! Tests of script retries. A script can write and then fail with any error text, so it is resent only if the server itself refused it.

use kevy_client::{ClusterClient, ReadWriteClient, Reply};

use crate::cluster::{alone, quick};
use crate::fake::{Fake, Step, line};

const SCRIPTS: [[&str; 4]; 3] = [
    ["EVAL", "mine", "1", "k"],
    ["evalsha", "mine", "1", "k"],
    ["FCALL", "mine", "1", "k"],
];

/// A function that connects a new client to a node, and sends one command.
type Request = fn(&Fake, &[&str]) -> Reply;

const KINDS: [Request; 3] = [
    |node, words| cluster(node).request_keyed(b"k", words).unwrap(),
    |node, words| {
        let replies = cluster(node).pipeline(|p| _ = p.cmd(words));
        replies.unwrap().remove(0)
    },
    |node, words| {
        let client = ReadWriteClient::connect(("127.0.0.1", node.port()), &[]);
        client.unwrap().request(words).unwrap()
    },
];

fn cluster(node: &Fake) -> ClusterClient {
    ClusterClient::connect_with("127.0.0.1", node.port(), quick()).unwrap()
}

/// Starts a fake node that replies `mine` to the test's scripts and `probe` to the client's probe script.
/// `{own}` in a reply is replaced with the node's address.
fn node(mine: &'static str, probe: &'static str) -> Fake {
    alone(move |request, own| -> Step {
        let reply = match request {
            "COMMAND" => "*0",
            _ if request.contains(" mine ") => mine,
            _ => probe,
        };
        line(reply.replace("{own}", &own.to_string()))
    })
}

fn runs(node: &Fake) -> usize {
    let seen = node.seen();
    seen.iter().filter(|r| r.contains(" mine ")).count()
}

const NOT_REFUSED: &str = "-ERR value is not an integer or out of range";

#[test]
fn an_error_raised_by_a_script_reaches_the_caller_even_if_it_looks_like_a_redirect() {
    for error in [
        "-TRYAGAIN the lock is taken",
        "-LOADING Redis is loading the dataset in memory",
        "-QUIESCED migrating to {own}",
        "-CLUSTERDOWN The cluster is down",
        "-MOVED 1 {own}",
        "-ASK 1 {own}",
        "-MISDIRECTED writer is {own}",
        "-READONLY You can't write against a read only replica.",
        "-NOREPLICAS primary lost quorum; writes fenced",
    ] {
        for (request, script) in KINDS.iter().flat_map(|kind| SCRIPTS.map(|s| (kind, s))) {
            let node = node(error, NOT_REFUSED);
            let reply = request(&node, &script);
            let text = error[1..].replace("{own}", &node.address().to_string());
            assert_eq!(reply, Reply::Error(text.into()));
            assert_eq!(runs(&node), 1, "{script:?}: {error}");
        }
    }
}

/// A probe is a harmless script that the client sends to learn whether an error came from the server or from the user's script.
#[test]
fn a_failed_script_is_not_retried_if_a_harmless_probe_script_gets_a_different_error() {
    for request in KINDS {
        let node = node("-LOADING my cache", "-LOADING Redis is loading");
        let reply = request(&node, &SCRIPTS[0]);
        assert_eq!(reply, Reply::Error("LOADING my cache".into()));
        assert_eq!(runs(&node), 1);
    }
}

#[test]
fn a_script_that_the_server_redirects_is_sent_to_the_named_node() {
    for place in ["", " script: 1f, on @user_script:1."] {
        for request in KINDS {
            let writer = node(":7", NOT_REFUSED);
            let refusal = format!("-MISDIRECTED writer is {}", writer.address());
            let other = alone(move |request, _| match request {
                "COMMAND" => line("*0"),
                _ if request.contains(" mine ") => line(format!("{refusal}{place}")),
                _ => line(&refusal),
            });
            assert_eq!(request(&other, &SCRIPTS[0]), Reply::Integer(7));
            assert_eq!((runs(&other), runs(&writer)), (1, 1));
        }
    }
}

#[test]
fn a_read_only_script_is_retried_without_first_sending_a_probe_script() {
    let node = node("-TRYAGAIN later", NOT_REFUSED);
    let reply = KINDS[0](&node, &["EVAL_RO", "mine", "1", "k"]);
    assert_eq!(reply, Reply::Error("TRYAGAIN later".into()));
    assert_eq!(node.seen(), ["EVAL_RO mine 1 k"; 4]);
}

/// The script may have written under another prefix before it reached the prefix whose writer has lost its quorum.
#[test]
fn with_per_prefix_writers_a_script_is_not_resent_after_a_lost_quorum_error() {
    let fenced = "-NOREPLICAS primary lost quorum; writes fenced";
    for request in KINDS {
        let (node, elsewhere) = (node(fenced, fenced), node(":7", NOT_REFUSED));
        node.tell_scopes(&[("k", None), ("other", Some(&elsewhere))]);
        assert_eq!(
            request(&node, &SCRIPTS[0]),
            Reply::Error(fenced[1..].into())
        );
        assert_eq!(runs(&node), 1);
    }
}

#[test]
fn exec_is_never_retried_because_of_a_script_error() {
    for exec in ["*1\r\n-TRYAGAIN later", "-TRYAGAIN later"] {
        let node = alone(move |request, _| match request {
            "COMMAND" => line("*0"),
            "EXEC" => line(exec),
            _ => line("+OK"),
        });
        let transaction = [&["MULTI"][..], &SCRIPTS[0], &["EXEC"]];
        let fill = |p: &mut kevy_client::Pipeline| transaction.iter().for_each(|w| _ = p.cmd(w));
        cluster(&node).pipeline(fill).unwrap();
        let mut client = ReadWriteClient::connect(("127.0.0.1", node.port()), &[]).unwrap();
        for words in transaction {
            client.request(words).unwrap();
        }
        let once = "MULTI,EVAL mine 1 k,EXEC";
        assert_eq!(node.seen().join(","), format!("{once},COMMAND,{once}"));
    }
}
