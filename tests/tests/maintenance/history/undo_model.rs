//! Random mistakes are undone amid random writes, and the outcome is compared with a model.
//!
//! A relay between `kevy undo` and the server makes the concurrent writes, so that a seed decides between which requests they fall.

use super::relay::{Fate, is_turning_point, undo_through_relay};
use super::*;
use kevy_proto::rng::Rng;
use kevy_tests::connection::Connection;
use std::sync::Mutex;

const SEEDS: u64 = 60;
const KEYS: [&str; 6] = ["a0", "a1", "a2", "b0", "b1", "b2"];

/// A database and a key.
type Place = (u64, &'static str);
/// The digest and the deadline of each key that exists.
type View = BTreeMap<Place, (String, i64)>;

struct Application {
    client: Connection,
    rng: Rng,
    count: u64,
    /// What the concurrent writes have left in their keys.
    concurrent: BTreeMap<Place, Option<(String, i64)>>,
    concurrent_left: u32,
}

/// A key that the mistake has changed.
struct Expected {
    old: Option<(String, i64)>,
    is_written: bool,
    /// A later flush counts as a write unless the log shows that the key was absent.
    may_count_as_written: bool,
    /// The keys between which and this one the mistake has moved a value.
    partners: Vec<Place>,
}

fn places() -> impl Iterator<Item = Place> {
    (0..2).flat_map(|database| KEYS.map(|key| (database, key)))
}

impl Application {
    fn view(&mut self) -> View {
        let mut look = |(database, key): Place| {
            self.client.run(&format!("SELECT {database}"));
            let deadline = self.client.run(&format!("PEXPIRETIME {key}")).integer();
            let digest = self
                .client
                .run(&format!("DEBUG DIGEST-VALUE {key}"))
                .items()[0]
                .text();
            (deadline != -2).then_some(((database, key), (digest, deadline)))
        };
        places().filter_map(&mut look).collect()
    }

    fn place(&mut self) -> Place {
        self.count += 1;
        let place = (self.rng.below(2), KEYS[self.rng.below(6) as usize]);
        self.client.run(&format!("SELECT {}", place.0));
        place
    }

    /// Runs a random command. Returns it, and the keys that it has written.
    fn write(&mut self) -> (String, Vec<Place>) {
        let before = self.view();
        let ((database, key), count) = (self.place(), self.count);
        let (other, source) = (1 - database, KEYS[self.rng.below(6) as usize]);
        // A rename stays within the keys of one letter, so that a pattern matches both of its keys or neither.
        let twin = KEYS[usize::from(key.starts_with('b')) * 3 + self.rng.below(3) as usize];
        let own = vec![(database, key)];
        let (line, named) = match self.rng.below(40) {
            0..4 => (format!("SET {key} {count}"), own),
            // Results of this size are logged as requests.
            4..14 => (format!("SADD {key} {count:0600}"), own),
            14..16 => (format!("HSET {key} f{count} v"), own),
            16..19 => (format!("DEL {key}"), own),
            19..21 => (
                format!("PEXPIREAT {key} {}", 9_000_000_000_000 + count),
                own,
            ),
            21..25 if twin != key => (
                format!("RENAME {key} {twin}"),
                vec![(database, key), (database, twin)],
            ),
            25..28 => (
                format!("MOVE {key} {other}"),
                vec![(database, key), (other, key)],
            ),
            28..31 => (
                format!("copy {source} {key} db {other} replace"),
                vec![(other, key)],
            ),
            31..35 => (format!("SUNIONSTORE {key} {source} {twin}"), own),
            35 => (
                "FLUSHDB".into(),
                places().filter(|place| place.0 == database).collect(),
            ),
            36 => ("FLUSHALL".into(), places().collect()),
            37 => ("SWAPDB 0 1".into(), places().collect()),
            _ => ("SAVE".into(), Vec::new()),
        };
        let (reply, after) = (self.client.run(&line), self.view());
        let has_failed =
            matches!(reply, Reply::Error(_)) || (reply == Reply::Integer(0) && before == after);
        let is_written = |place: &Place| {
            !has_failed && (before.contains_key(place) || after.contains_key(place))
        };
        (line, named.into_iter().filter(is_written).collect())
    }

    /// Overwrites a key, so that its outcome is the same whether this comes before or after the undo's write.
    fn write_concurrently(&mut self) {
        if self.concurrent_left > 0 && self.rng.below(4) == 0 {
            self.concurrent_left -= 1;
            let place = self.place();
            self.client.run(&format!("SET {} {}", place.1, self.count));
            if self.rng.below(2) == 0 {
                self.client.run(&format!("DEL {}", place.1));
            }
            let value = self.view().remove(&place);
            self.concurrent.insert(place, value);
        }
    }

    fn end_of_log(&mut self) -> u64 {
        self.client
            .run("BACKUP.SYNC")
            .text()
            .parse()
            .expect("a position")
    }
}

/// Runs an undo, with writes of the application between its requests. A mutant never watches.
fn undo_amid_writes(
    port: u16,
    flags: &[&str],
    application: &Mutex<Application>,
    is_mutant: bool,
) -> Ended {
    undo_through_relay(port, flags, &|words| {
        if is_turning_point(words) {
            application
                .lock()
                .expect("no thread has failed")
                .write_concurrently();
        }
        if is_mutant && words[0] == b"WATCH" {
            *words = vec![b"PING".into()];
        }
        Fate::Pass
    })
}

/// Makes a mistake and some later writes. Returns the mistake's positions, and the keys with this prefix that it has changed.
fn make_mistake(
    application: &mut Application,
    prefix: &str,
    lines: &mut Vec<String>,
) -> (String, BTreeMap<Place, Expected>) {
    let (first, mut expected) = (application.end_of_log(), BTreeMap::new());
    for _ in 0..=application.rng.below(5) {
        let (before, (line, written)) = (application.view(), application.write());
        for place in written.iter().filter(|place| place.1.starts_with(prefix)) {
            let old = before.get(place).cloned();
            let key = expected.entry(*place).or_insert(Expected {
                old,
                is_written: false,
                may_count_as_written: false,
                partners: Vec::new(),
            });
            key.partners
                .extend(written.iter().filter(|other| match line.split(' ').next() {
                    Some("RENAME" | "MOVE") => *other != place,
                    Some("SWAPDB") => **other == (1 - place.0, place.1),
                    _ => false,
                }));
        }
        lines.push(format!("mistake: {line}"));
    }
    let range = format!("{first}..{}", application.end_of_log() - 1);
    for _ in 0..application.rng.below(5) {
        let (line, written) = application.write();
        for (place, key) in &mut expected {
            key.is_written |= written.contains(place);
            key.may_count_as_written |= line.starts_with("FLUSH") || line.starts_with("SWAP");
        }
        lines.push(line);
    }
    (range, expected)
}

/// Returns how many keys the undo has changed, or how the outcome differs from the model.
fn check(server: &Server, seed: u64, is_mutant: bool) -> Result<usize, String> {
    let mut application = Application {
        client: server.connect(),
        rng: Rng::from_seed(seed),
        count: 0,
        concurrent: BTreeMap::new(),
        concurrent_left: 3,
    };
    application.client.run("FLUSHALL");
    let mut lines: Vec<_> = (0..30).map(|_| application.write().0).collect();
    let prefix = ["", "", "a"][application.rng.below(3) as usize];
    let (range, expected) = make_mistake(&mut application, prefix, &mut lines);
    if expected.is_empty() {
        return Ok(0);
    }
    let (before, application) = (application.view(), Mutex::new(application));
    let ended = undo_amid_writes(
        server.port(),
        &[&range, "--yes", "--match", &format!("{prefix}*")],
        &application,
        is_mutant,
    );
    let mut application = application.into_inner().expect("no thread has failed");
    let (after, mut changed) = (application.view(), 0);
    let names = |place: &Place| (ended.stdout).contains(&format!("  db{} {}\n", place.0, place.1));
    let is_any_written = !application.concurrent.is_empty()
        || (expected.values()).any(|key| key.is_written || key.may_count_as_written);
    for place in places() {
        let is_named = names(&place);
        let (stays, found) = (before.get(&place), after.get(&place));
        let is_right = match (application.concurrent.get(&place), expected.get(&place)) {
            (Some(value), _) => found == value.as_ref(),
            (None, None) => found == stays && !is_named,
            // A key that the mistake has created and the application has deleted needs no mention.
            (None, Some(key)) if key.is_written => {
                found == stays && (is_named || key.old.is_none())
            }
            // A move is undone whole or not at all.
            (None, Some(key)) if key.partners.iter().any(names) => found == stays && is_any_written,
            (None, Some(key)) if is_named => found == stays && key.may_count_as_written,
            (None, Some(key)) => found == key.old.as_ref(),
        };
        if !is_right || !matches!(ended.code, Some(0 | 4)) {
            return Err(format!(
                "seed {seed}, {place:?}: {found:?} after {lines:#.40?}\n{ended:?}"
            ));
        }
        changed += usize::from(found != stays && !application.concurrent.contains_key(&place));
    }
    Ok(changed)
}

#[test]
fn an_undo_amid_writes_gives_what_the_model_gives() {
    let server = Spec::threads(3).durable().start();
    let seeds = std::env::var("KEVY_TEST_UNDO_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    let changed: usize = (0..seeds)
        .map(|seed| check(&server, seed, false).unwrap_or_else(|fault| panic!("{fault}")))
        .sum();
    assert!(changed > 40, "{changed}");
}

#[test]
fn an_undo_that_does_not_watch_its_keys_is_caught() {
    let server = Spec::threads(3).durable().start();
    let fault = (0..10 * SEEDS)
        .find_map(|seed| check(&server, seed, true).err())
        .unwrap();
    assert!(!fault.contains("code: Some(1)"), "{fault}");
}
