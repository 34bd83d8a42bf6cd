//! The commands of the scripts.

use super::network::Members;
use super::site::{Disk, Log, Process, id};
use super::transcript::{STEP, Scripted, member, members};
use kevy_elect::scope::Handback;
use kevy_member::Refusal;
use kevy_member::health::{Readiness, Server, judge};
use kevy_proto::domain::{Contents, History, Position, SavedKeys};
use kevy_proto::resp::{ErrorReply, RequestBuffer};
use std::time::Duration;

impl Members {
    pub(crate) fn run_command(&mut self, words: &[&str]) {
        match *words {
            ["new", count, scopes, ref options @ ..] => self.configure(count, scopes, options),
            ["group", count, scopes, ref options @ ..] => {
                self.configure(count, scopes, options);
                (0..self.world.members).for_each(|own| self.start(own));
                self.pass(Duration::from_secs(6));
                self.world.end_setup();
            }
            ["scopes", scopes] => self.settings.scopes = scopes.into(),
            ["scopes"] => self.settings.scopes.clear(),
            ["half-load", name] => half_load(&mut self.disks[member(name)].log),
            ["start", names] => members(names).for_each(|own| self.start(own)),
            ["crash", names] => members(names).for_each(|own| self.crash(own)),
            ["restart", names] => {
                self.run_command(&["crash", names]);
                self.run_command(&["start", names]);
            }
            ["sync", names] => members(names).for_each(|own| self.sync(own)),
            ["power-off", names] => members(names).for_each(|own| _ = self.running.remove(&own)),
            ["wipe", names] => members(names).for_each(|own| {
                self.crash(own);
                self.disks[own] = Disk::default();
            }),
            ["shut-down", name] => {
                self.running
                    .get_mut(&member(name))
                    .expect("it runs")
                    .is_stopping = true;
            }
            ["seed", name, ref words @ ..] => self.disks[member(name)].log = seeded(words),
            ["delete", name, file] => {
                self.disks[member(name)].files.remove(file).expect("a file");
            }
            ["copy-directory", from, to] => {
                self.sync(member(from));
                self.disks[member(to)] = self.disks[member(from)].clone();
            }
            ["fill-memory", name] => self.process(member(name)).store.is_full = true,
            ["lag", name] => self.process(member(name)).is_lagging = true,
            ["probe", names] => members(names).for_each(|own| {
                let member = &mut self.process(own).member;
                let readiness = (member.replicas())
                    .map_or(Readiness::Loading, |all| judge(Server::default(), all));
                member.set_ready(readiness == Readiness::Ready);
                self.world
                    .report(own, format!("readiness: {}", readiness.name()));
            }),
            ["keys"] => (0..self.world.members).for_each(|own| self.report_keys(own)),
            ["set", names, ref keys @ ..] => {
                for own in members(names) {
                    keys.iter().for_each(|key| self.set(own, key));
                }
                self.pass(STEP);
            }
            [verb, names, ref rest @ ..] => members(names).for_each(|own| {
                for reply in self.request(own, verb, rest) {
                    self.world.report(own, reply);
                }
            }),
            _ => panic!("no such command: {words:?}"),
        }
    }

    fn configure(&mut self, count: &str, scopes: &str, options: &[&str]) {
        let (count, settings) = (count.parse().expect("a number"), &mut self.settings);
        (self.world.members, self.disks) = (count, vec![Disk::default(); count]);
        (settings.members, settings.scopes) = (count, scopes.into());
        for option in options {
            match *option {
                "handback=auto" => settings.handback = Handback::Auto,
                "min-replicas=1" => settings.min_replicas = 1,
                "defaults" => settings.has_defaults = true,
                "max-staleness=1s" => settings.max_staleness = Some(Duration::from_secs(1)),
                "sync-time=2s" => settings.sync_time = Duration::from_secs(2),
                "follow=*" => settings.follows_all = true,
                _ => panic!("no such option: {option}"),
            }
        }
    }

    fn process(&mut self, own: usize) -> &mut Process {
        &mut self.running.get_mut(&own).expect("it runs").process
    }

    /// Runs a client's request other than a write, and returns the lines of its reply.
    fn request(&mut self, own: usize, verb: &str, words: &[&str]) -> Vec<String> {
        let (now, machine) = (self.world.now, &mut self.process(own).member);
        match (verb, words) {
            ("move", [prefix, from, to]) => {
                let (from, to) = (id(member(from)), id(member(to)));
                let refusal = machine.begin_move(prefix.as_bytes(), &from, &to, now).err();
                Vec::from_iter(refusal.map(|text| format!("MOVE-SCOPE: {text}")))
            }
            ("abort", [prefix]) => {
                let is_aborted = machine.abort_move(prefix.as_bytes(), now);
                vec![format!(
                    "ABORT: {}",
                    if is_aborted { "OK" } else { "refused" }
                )]
            }
            ("takeover", [prefix]) => {
                let refusal = machine.force_takeover(prefix.as_bytes(), now).err();
                vec![format!("TAKEOVER: {}", refusal.as_deref().unwrap_or("OK"))]
            }
            ("list", []) => {
                let lines = machine.list(now).into_iter();
                lines
                    .map(|(prefix, text)| format!("{prefix} {text}"))
                    .collect()
            }
            ("info", [field]) => {
                let found = machine
                    .info(now)
                    .into_iter()
                    .find(|(name, _)| name == field);
                vec![format!("{field}:{}", found.expect("a field").1)]
            }
            ("get", [key]) => {
                let has_key = self.process(own).store.log().keys.contains(*key);
                let value = if has_key { "v" } else { "(nil)" };
                let refusal = self.admit(own, &["GET", key]).err();
                vec![format!(
                    "GET {key}: {}",
                    refusal.as_deref().unwrap_or(value)
                )]
            }
            _ => panic!("no such command: {verb} {words:?}"),
        }
    }

    /// Checks a command against the member's view, as a shard does.
    fn admit(&mut self, own: usize, words: &[&str]) -> Result<(), String> {
        let (now, process) = (self.world.now, self.process(own));
        let request = RequestBuffer::from_slices(words.iter().map(|word| word.as_bytes()));
        let command = kevy_log::COMMANDS.find(request.args()).expect("a command");
        let view = process.view.as_ref().expect("it has started");
        let Err(refusal) = process.router.check(view, command, request.args(), now) else {
            return Ok(());
        };
        if let Refusal::FirstWrite(scope, _) = refusal {
            process.member.handle_first_write(scope, now);
        }
        Err(ErrorReply::from(refusal).to_string())
    }

    fn set(&mut self, own: usize, key: &str) {
        if let Err(error) = self.admit(own, &["SET", key, "v"]) {
            return self.world.report(own, format!("SET {key}: {error}"));
        }
        let running = self.running.get_mut(&own).expect("it runs");
        let written = running.process.store.set(key.as_bytes(), self.world.now);
        running.pending.push((key.into(), written));
        running.reply(own, &mut self.world);
    }

    pub(crate) fn keys(&self, own: usize) -> String {
        let keys = match self.running.get(&own) {
            Some(running) => running.process.store.log().keys,
            None => self.disks[own].log.keys.clone(),
        };
        let text = Vec::from_iter(keys).join(" ");
        if text.is_empty() { "none".into() } else { text }
    }

    fn report_keys(&mut self, own: usize) {
        let mut text = format!("keys: {}", self.keys(own));
        for (name, bytes) in &self.disks[own].files {
            if SavedKeys::is_file(name) {
                // The file has RESP commands. The keys of the scripts are its only words with a colon.
                let file = String::from_utf8_lossy(bytes);
                let mut keys: Vec<_> = file.lines().filter(|word| word.contains(':')).collect();
                keys.sort_unstable();
                keys.dedup();
                text.extend(["; saved to a file: ", &keys.join(" ")]);
            }
        }
        self.world.report(own, text);
    }
}

/// A log that was written without scopes. `words` are its keys, optionally after `at=term:offset`.
fn seeded(words: &[&str]) -> Log {
    let at = words[0]
        .strip_prefix("at=")
        .and_then(|at| at.split_once(':'));
    let elected = at.map(|(term, offset)| {
        let [term, offset] = [term, offset].map(|number| number.parse().expect("a number"));
        let branch = term;
        History::new(
            Position {
                term,
                offset,
                branch,
            },
            Vec::new(),
        )
    });
    let keys = &words[usize::from(elected.is_some())..];
    Log {
        keys: keys.iter().map(ToString::to_string).collect(),
        copies: None,
        elected,
    }
}

fn half_load(log: &mut Log) {
    for (_, copy) in &mut log.copies.as_mut().expect("it has run").0 {
        *copy = copy.map(|contents| {
            let branch = contents.history().map(|history| history.position().branch);
            branch.map_or(Contents::Empty, Contents::Loading)
        });
    }
}
