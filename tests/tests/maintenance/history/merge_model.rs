//! Three clients write to the same collections. One of them is undone by its name while the others go on, and the outcome is compared
//! with a model in which only the others have written.

use super::clients::named;
use super::merge::flat;
use super::relay::{Fate, is_turning_point, undo_through_relay};
use super::*;
use kevy_proto::rng::Rng;
use kevy_tests::connection::Connection;
use std::sync::Mutex;

const SEEDS: u64 = 40;
/// The first letter of a key tells its type.
const KEYS: [&str; 6] = ["hash", "set", "zset", "list", "xstream", "hash2"];
const FAULTY: usize = 2;

#[derive(Clone, Copy, PartialEq)]
enum Mutant {
    None,
    /// The faulty program writes through the connection of another.
    SharedConnection,
    /// The merge overwrites whatever it finds, and cannot tell its own writes from others.
    BlindMerge,
}

struct Application {
    clients: Vec<Connection>,
    rng: Rng,
    count: u64,
    /// For each key, the elements that it should have, with their values. Those of a list or a stream are named by their age.
    model: BTreeMap<&'static str, BTreeMap<u64, u64>>,
    concurrent_left: u32,
    lines: Vec<String>,
}

impl Application {
    /// Makes a random write, which the model gets unless it `is_faulty`.
    fn write(&mut self, client: usize, is_faulty: bool) {
        self.count += 1;
        let (key, count, name) = (
            KEYS[self.rng.below(6) as usize],
            self.count,
            self.rng.below(3),
        );
        let (adds, earlier) = (self.rng.below(5) < 3, 1 + self.rng.below(count));
        let (line, element) = match (&key[..1], adds) {
            _ if is_faulty && self.rng.below(6) == 0 => (format!("DEL {key}"), 0),
            ("h", true) => (format!("HSET {key} {name} {count}"), name),
            ("h", false) => (format!("HDEL {key} {name}"), name),
            ("s", true) => (format!("SADD {key} {name}"), name),
            ("s", false) => (format!("SREM {key} {name}"), name),
            ("z", true) => (format!("ZADD {key} {count} {name}"), name),
            ("z", false) => (format!("ZREM {key} {name}"), name),
            ("l", true) => (format!("RPUSH {key} {count}"), count),
            ("l", false) => (format!("LPOP {key}"), 0),
            (_, true) => (format!("XADD {key} {count} f {count}"), count),
            (_, false) => (format!("XDEL {key} {earlier}"), earlier),
        };
        let reply = self.clients[client].run(&line);
        self.lines
            .push(format!("{}{line}", if is_faulty { "faulty: " } else { "" }));
        // A command that has changed nothing is not logged, so nothing can tell what it would have changed.
        let has_changed =
            reply != Reply::Null && (reply != Reply::Integer(0) || (adds && key != "set"));
        let elements = self.model.entry(key).or_default();
        match (is_faulty || !has_changed, adds) {
            (true, _) => {}
            (_, true) => _ = elements.insert(element, count),
            (_, false) if key == "list" => {
                _ = elements.remove(&reply.text().parse().expect("a number"));
            }
            (_, false) => _ = elements.remove(&element),
        }
    }

    fn write_concurrently(&mut self) {
        for _ in 0..self.rng.below(4).min(self.concurrent_left.into()) {
            self.concurrent_left -= 1;
            self.write(0, false);
        }
    }

    /// What the server has under `key`, and what the model has.
    fn compare(&mut self, key: &'static str) -> (String, String) {
        let (client, elements) = (&mut self.clients[0], self.model.entry(key).or_default());
        let named = |show: fn(&u64) -> String, none: &str| {
            [0, 1, 2]
                .map(|name| elements.get(&name).map_or(none.into(), show))
                .join(" ")
        };
        let all =
            |show: fn(&u64) -> String| elements.keys().map(show).collect::<Vec<_>>().join(" ");
        let (read, expected) = match &key[..1] {
            "h" => (format!("HMGET {key} 0 1 2"), named(u64::to_string, "-")),
            "s" => (
                format!("SMISMEMBER {key} 0 1 2"),
                named(|_| "1".into(), "0"),
            ),
            "z" => (format!("ZMSCORE {key} 0 1 2"), named(u64::to_string, "-")),
            "l" => (format!("LRANGE {key} 0 -1"), all(u64::to_string)),
            _ => (
                format!("XRANGE {key} - +"),
                all(|id| format!("{id}-0 f {id}")),
            ),
        };
        (flat(&client.run(&read)), expected)
    }
}

/// Returns how the outcome differs from the model, if it does.
fn check(server: &Server, seed: u64, mutant: Mutant) -> Result<(), String> {
    let mut application = Application {
        clients: ["api", "worker", "faulty"]
            .map(|name| named(server.connect(), name))
            .into(),
        rng: Rng::from_seed(seed),
        count: 0,
        model: BTreeMap::new(),
        concurrent_left: 60,
        lines: Vec::new(),
    };
    application.clients[0].run("FLUSHALL");
    (0..30).for_each(|_| application.write(0, false));
    application.clients[0].run(if seed.is_multiple_of(2) {
        "SAVE"
    } else {
        "PING"
    });
    let since = now();
    application.clients[FAULTY].run("SET marker 1");
    for _ in 0..40 {
        let client = application.rng.below(3) as usize;
        let connection = if mutant == Mutant::SharedConnection {
            client.min(1)
        } else {
            client
        };
        application.write(connection, client == FAULTY);
    }
    let (application, flags) = (
        Mutex::new(application),
        ["--since", &since, "--client", "faulty", "--merge", "--yes"],
    );
    let ended = undo_through_relay(server.port(), &flags, &|words| {
        if is_turning_point(words) {
            application
                .lock()
                .expect("no thread has failed")
                .write_concurrently();
        }
        if mutant == Mutant::BlindMerge && words[0] == b"EVAL" {
            words[1] = String::from_utf8_lossy(&words[1])
                .replace("if holds", "if true")
                .into();
        } else if mutant == Mutant::BlindMerge && words.get(1).is_some_and(|it| it == b"SETNAME") {
            *words = vec![b"PING".into()];
        }
        Fate::Pass
    });
    let mut application = application.into_inner().expect("no thread has failed");
    for key in KEYS {
        let (found, expected) = application.compare(key);
        if found != expected || !matches!(ended.code, Some(0 | 4)) {
            application
                .lines
                .retain(|line| line.split(' ').any(|word| word == key));
            return Err(format!(
                "seed {seed}, {key}: {found} for {expected} after {:#?}\n{ended:?}",
                application.lines
            ));
        }
    }
    Ok(())
}

#[test]
fn the_undo_of_one_client_amid_writes_gives_what_the_others_alone_give() {
    let server = Spec::threads(3).durable().start();
    let seeds = std::env::var("KEVY_TEST_UNDO_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    for seed in 0..seeds {
        check(&server, seed, Mutant::None).unwrap_or_else(|fault| panic!("{fault}"));
    }
}

#[test]
fn a_log_that_confuses_clients_and_a_blind_merge_are_caught() {
    let server = Spec::threads(3).durable().start();
    for mutant in [Mutant::SharedConnection, Mutant::BlindMerge] {
        let fault = (0..10 * SEEDS).find_map(|seed| check(&server, seed, mutant).err());
        assert!(
            !fault.as_ref().unwrap().contains("code: Some(1)"),
            "{fault:?}"
        );
    }
}
