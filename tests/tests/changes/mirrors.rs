//! A server that applies the effects of the feed equals its source, and the manual lists every form of effect.

use super::*;
use crate::migration::copies::{Properties, properties};
use crate::replication::commands::send;
use kevy_tests::binary::repository;
use kevy_tests::oracle::{Generator, Grammar, perform};
use kevy_tests::server::Redis;
use kevy_tests::{contents, script};
use std::collections::BTreeSet;

/// The mirror's deadlines are a day late, so that only events remove its keys.
const DAY_MS: i64 = 86_400_000;
/// The writes that change no key.
const WITHOUT_KEYS: [&str; 2] = ["FT.", "FUNCTION"];

struct Mirror {
    server: Server,
    reader: Reader,
    prefix: &'static str,
    /// The names of the effects so far, and those of the commands that have caused them.
    forms: BTreeSet<String>,
    commands: BTreeSet<String>,
}

impl Mirror {
    fn of(source: &Server, options: &'static str) -> Self {
        Self {
            server: Spec::threads(1).start(),
            reader: Reader::at(source.port(), "0", options),
            prefix: options.strip_prefix("PREFIX ").unwrap_or(""),
            forms: BTreeSet::new(),
            commands: BTreeSet::new(),
        }
    }

    fn catch_up(&mut self) {
        let (mut target, mut database) = (self.server.connect(), 0);
        for mut event in self.reader.drain() {
            if std::mem::replace(&mut database, event.database) != event.database {
                run(&mut target, &format!("SELECT {database}"));
            }
            let name = text(&event.effect[0]);
            let deadline = match &*name {
                "PEXPIREAT" | "HPEXPIREAT" => Some(2),
                "SET" if event.effect.len() == 5 => Some(4),
                "HSETEX" if event.effect[2] == b"PXAT" => Some(3),
                _ => None,
            };
            if let Some(word) = deadline.map(|at| &mut event.effect[at]) {
                let time: i64 = text(word).parse().unwrap();
                *word = (time + if time < 1 << 45 { DAY_MS } else { 0 })
                    .to_string()
                    .into();
            }
            let reply = target.ask(&event.effect);
            assert!(
                !matches!(reply, kevy_tests::reply::Reply::Error(_)),
                "{:?}: {reply:?}",
                effects(&[event])
            );
            let is_container = name == "XGROUP";
            self.forms.insert(if is_container {
                format!("{name} {}", text(&event.effect[1]))
            } else {
                name
            });
            self.commands.extend(event.command);
        }
    }

    /// Waits for the source to remove what has expired.
    #[track_caller]
    fn assert_equal(&mut self, source: &Server, after: &str) {
        let mut differences = Vec::new();
        poll(|| {
            self.catch_up();
            let (own, mut theirs) = (
                by_time_of_day(self.server.port()),
                by_time_of_day(source.port()),
            );
            theirs.retain(|(_, key, _), _| key.starts_with(self.prefix));
            let names: BTreeSet<_> = own.keys().chain(theirs.keys()).collect();
            let unequal = names
                .into_iter()
                .filter(|name| own.get(name) != theirs.get(name));
            differences = unequal
                .map(|name| format!("{name:?}: {:?}, not {:?}", own.get(name), theirs.get(name)))
                .collect();
            differences.is_empty().then_some(())
        });
        assert!(
            differences.is_empty(),
            "after {after}, prefix {:?}: {differences:#?}",
            self.prefix
        );
    }

    fn assert_forms_are_listed(&self) {
        let unlisted: Vec<_> = self.forms.difference(&listed_forms()).cloned().collect();
        assert!(unlisted.is_empty(), "docs/CHANGES.md lacks {unlisted:?}");
    }
}

/// The properties of all keys, with each deadline reduced to its time of day.
fn by_time_of_day(port: u16) -> Properties {
    let mut all = properties(port);
    // A client cannot set this back to `0-0`, as some trims do.
    all.retain(|(.., name), _| name != "max-deleted-entry-id");
    for ((.., name), value) in &mut all {
        if name.ends_with("deadline") || name.starts_with("field ") {
            let (start, time) = value.trim_end_matches(')').rsplit_once(['(', ' ']).unwrap();
            *value = format!("{start} {}", time.parse::<i64>().unwrap() % DAY_MS);
        }
    }
    all
}

/// The leading capital words of each piece of code in the manual's table of effects.
fn listed_forms() -> BTreeSet<String> {
    let manual = std::fs::read_to_string(repository().join("docs/CHANGES.md")).unwrap();
    let section = manual
        .split("\n## ")
        .find(|it| it.starts_with("Effects"))
        .unwrap();
    let rows = section.lines().filter(|line| line.starts_with('|'));
    let forms = rows.flat_map(|row| row.split('`').skip(1).step_by(2));
    let name = |form: &str| {
        let length = if form.starts_with("XGROUP") { 2 } else { 1 };
        form.split(' ').take(length).collect::<Vec<_>>().join(" ")
    };
    forms.map(name).collect()
}

#[test]
fn a_mirror_stays_equal_under_the_oracles_commands() {
    let (grammar, source) = (Grammar::read(&mut Redis::start().connect()), server());
    let mut mirrors = ["", "PREFIX s"].map(|options| Mirror::of(&source, options));
    for seed in 0..45 {
        perform(
            || source.connect(),
            &Generator::with_lapses(&grammar, seed, 150, true),
        );
        for mirror in &mut mirrors {
            mirror.assert_equal(&source, &format!("seed {seed}"));
        }
    }
    mirrors[0].assert_forms_are_listed();
    assert!(mirrors[1].forms.len() > 5, "the prefix selects keys");
}

/// The engine's scripts have every command. Each is followed once in the log, and once in a snapshot.
#[test]
fn the_manual_lists_the_effects_of_every_write_command() {
    let source = spec().arg("--appendfsync").arg("no").start();
    let (mut client, mut mirror) = (source.connect(), Mirror::of(&source, ""));
    let compare = |mirror: &mut Mirror, name: &str| {
        mirror.assert_equal(&source, name);
        run(&mut source.connect(), "SAVE");
        mirror.reader.cursor = "0".into();
        mirror.assert_equal(&source, &format!("a snapshot of {name}"));
    };
    contents::fill(&mut client, "", 30_000);
    mirror.catch_up();
    run_all(
        &mut client,
        "RENAME 30000:list moved; MOVE 30000:zset 1; SWAPDB 1 2; FLUSHDB",
    );
    run_all(
        &mut client,
        "XADD ids 1-1 f v; XIDMPRECORD ids producer message 1-1",
    );
    compare(&mut mirror, "large values");
    for script in script::all() {
        run(&mut client, "FLUSHALL");
        script
            .requests
            .iter()
            .for_each(|request| send(&mut client, request));
        compare(&mut mirror, &script.name);
    }
    assert_eq!(mirror.forms, listed_forms());
    let writes = client.run("COMMAND LIST FILTERBY ACLCAT write");
    let mut missing: Vec<_> = writes
        .items()
        .iter()
        .map(|name| name.text().to_uppercase())
        .collect();
    missing.retain(|name| {
        !mirror.commands.contains(name) && !WITHOUT_KEYS.iter().any(|it| name.starts_with(it))
    });
    assert!(
        missing.is_empty(),
        "no script makes a change with {missing:?}"
    );
}

#[test]
fn a_mirror_loses_the_keys_that_are_evicted() {
    let source = server();
    let (mut client, mut mirror) = (source.connect(), Mirror::of(&source, ""));
    let mut reader = Reader::now(source.port(), "");
    mirror.catch_up();
    run_all(
        &mut client,
        "CONFIG SET maxmemory-policy allkeys-random maxmemory 8mb",
    );
    for number in 0..300 {
        client.ask(&["SET", &format!("k{number}"), &"v".repeat(50_000)]);
    }
    mirror.assert_equal(&source, "evictions");
    assert!(
        reader
            .drain()
            .iter()
            .any(|event| event.cause == "evicted" && event.effect[0] == b"DEL")
    );
}
