//! Runs scripts against a simulated group, and compares their output with the text that they contain. `kevy-member` uses this file too.
//!
//! A line that starts with `>` is a command, and one that starts with `#` is a comment. The other lines are the expected output, each with
//! the time and the members that report it. `KEVY_BLESS=1 cargo test` rewrites them.
//!
//! Members are named by letters, and `a,b` lists several. Messages and disk writes take no time. These commands are common to all scripts:
//!
//! | command | effect |
//! | --- | --- |
//! | `tick 1.5s` | the members run for this long |
//! | `until [b] won` | the members run until one reports a line that starts like this. What it sent last has not arrived yet |
//! | `cut a b,c` | no message passes between `a` and the others; with `a > b,c`, only those from `a` are affected |
//! | `heal` | ends all cuts |
//! | `stall a PART` | the `process` of `a` does not run, its `disk` completes nothing, or, in an election, its `replication` stands still |
//! | `resume a` | ends the stalls of `a` |
//! | `quietly COMMAND` | hides the output of a command |

use kevy_proto::time::Instant;
use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The resolution of the clock.
pub(crate) const STEP: Duration = Duration::from_millis(100);
/// How long `until` waits.
const PATIENCE: Duration = Duration::from_mins(1);
/// The members must come to rest within this many rounds of turns at one instant.
const MOST_ROUNDS: usize = 1_000;

/// A simulated group that scripts can drive.
pub(crate) trait Scripted {
    fn world(&mut self) -> &mut World;

    /// Lets a member handle its input and its timers once. Returns whether it did anything.
    fn turn(&mut self, member: usize) -> bool;

    /// Runs a command that only this kind of group has.
    fn run_own(&mut self, words: &[&str]);

    fn run(&mut self, command: &str) {
        let words: Vec<_> = command.split_whitespace().collect();
        let world = self.world();
        match words[..] {
            ["tick", seconds] => {
                let seconds = seconds.strip_suffix('s').and_then(|text| text.parse().ok());
                self.pass(Duration::from_secs_f64(seconds.expect("a time")));
            }
            ["until", ..] => {
                world.awaited = Some(words[1..].join(" "));
                assert!(self.pass(PATIENCE), "nobody reports it: {command}");
            }
            ["cut", from, ">", to] => world.cut.extend(pairs(from, to)),
            ["cut", one, other] => world.cut.extend(pairs(one, other).chain(pairs(other, one))),
            ["quietly", ..] => {
                self.run(&words[1..].join(" "));
                self.world().lines.clear();
            }
            ["heal"] => world.cut.clear(),
            ["stall", names, part] => {
                let part = Part::named(part);
                let stalls = members(names).map(|member| (member, part));
                world.stalls.extend(stalls);
            }
            ["resume", names] => world
                .stalls
                .retain(|(stalled, _)| members(names).all(|member| member != *stalled)),
            _ => self.run_own(&words),
        }
    }

    /// Runs the members for `span`. Returns true if the line that `until` waits for ended that early.
    fn pass(&mut self, span: Duration) -> bool {
        let end = self.world().now + span;
        while !self.settle() {
            let world = self.world();
            if world.now + STEP / 2 > end {
                return false;
            }
            world.now = world.now + STEP;
        }
        true
    }

    /// Runs the members until they are idle, while the clock stands still. Returns true if the awaited line ended that early.
    fn settle(&mut self) -> bool {
        for _ in 0..MOST_ROUNDS {
            let mut is_busy = false;
            for member in 0..self.world().members {
                is_busy |= !self.world().is_stalled(member, Part::Process) && self.turn(member);
                if std::mem::take(&mut self.world().has_seen_awaited) {
                    return true;
                }
            }
            if !is_busy {
                return false;
            }
        }
        panic!("the members never come to rest");
    }
}

/// The clock, the injected faults and the output of a script.
#[derive(Default)]
pub(crate) struct World {
    pub(crate) members: usize,
    pub(crate) now: Instant,
    /// The time that the output shows as 0.
    origin: Instant,
    cut: BTreeSet<(usize, usize)>,
    stalls: BTreeSet<(usize, Part)>,
    /// The output of the current command, as `(time, names, text)`.
    lines: Vec<(Instant, Vec<char>, String)>,
    awaited: Option<String>,
    has_seen_awaited: bool,
}

/// A part of a member that can stall.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Process,
    Disk,
    Replication,
}

impl Part {
    fn named(name: &str) -> Self {
        match name {
            "process" => Self::Process,
            "disk" => Self::Disk,
            "replication" => Self::Replication,
            _ => panic!("no such part: {name}"),
        }
    }
}

impl World {
    pub(crate) fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    pub(crate) fn is_stalled(&self, member: usize, part: Part) -> bool {
        self.stalls.contains(&(member, part))
    }

    /// Adds a line to the output. Members that report the same thing one after the other share a line.
    pub(crate) fn report(&mut self, member: usize, text: impl Display) {
        let (name, text) = (char::from(b'a' + member as u8), text.to_string());
        let is_awaited = |start: &mut String| format!("[{name}] {text}").starts_with(&**start);
        self.has_seen_awaited |= self.awaited.take_if(is_awaited).is_some();
        match self.lines.last_mut() {
            Some((at, names, last))
                if *at == self.now && *last == text && !names.contains(&name) =>
            {
                names.push(name);
                names.sort_unstable();
            }
            _ => self.lines.push((self.now, vec![name], text)),
        }
    }

    /// Drops the output so far, and shows the present time as 0.
    pub(crate) fn end_setup(&mut self) {
        self.lines.clear();
        self.origin = self.now;
    }

    pub(crate) fn shown(&self, at: Instant) -> String {
        format!("{:.1}s", at.saturating_since(self.origin).as_secs_f64())
    }
}

/// The indexes of the members in a list such as `a,c`.
pub(crate) fn members(names: &str) -> impl Iterator<Item = usize> {
    names.split(',').map(member)
}

pub(crate) fn member(name: &str) -> usize {
    let [letter @ b'a'..=b'z'] = name.as_bytes() else {
        panic!("no such member: {name}");
    };
    usize::from(letter - b'a')
}

pub(crate) fn pairs(from: &str, to: &str) -> impl Iterator<Item = (usize, usize)> {
    members(from).flat_map(|from| members(to).map(move |to| (from, to)))
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts")
}

/// Returns the script with the output that its commands really give. Returns an error with the output so far if a command panics.
fn replay(script: &str, mut group: impl Scripted) -> Result<String, String> {
    let mut text = String::new();
    for line in script.lines() {
        if line.is_empty() || line.starts_with(['#', '>']) {
            text.extend([line, "\n"]);
        }
        let Some(command) = line.strip_prefix('>') else {
            continue;
        };
        let result = catch_unwind(AssertUnwindSafe(|| group.run(command)));
        let world = group.world();
        for (at, names, line) in std::mem::take(&mut world.lines) {
            let names: Vec<_> = names.iter().map(char::to_string).collect();
            let names = names.join(",");
            _ = writeln!(text, "{:>5} [{names}] {line}", world.shown(at));
        }
        if result.is_err() {
            return Err(text);
        }
    }
    Ok(text)
}

/// Runs each script of the crate on a new group.
pub(crate) fn check_all<G: Scripted>(new_group: impl Fn() -> G) {
    let (mut count, mut failures) = (0, Vec::new());
    for file in std::fs::read_dir(directory()).expect("a directory") {
        let path = file.expect("a file").path();
        let (script, name) = (
            std::fs::read_to_string(&path).expect("text"),
            path.display(),
        );
        count += 1;
        match replay(&script, new_group()) {
            Ok(text) if text == script => {}
            Ok(text) if std::env::var_os("KEVY_BLESS").is_some() => {
                std::fs::write(&path, text).expect("a writable script");
            }
            Ok(text) => {
                let lines = text.lines().zip(script.lines());
                let line = lines.take_while(|(got, wanted)| got == wanted).count() + 1;
                failures.push(format!("{name}:{line} differs. It now reads:\n{text}"));
            }
            Err(text) => failures.push(format!("{name} panics after:\n{text}")),
        }
    }
    assert!(count > 0, "no scripts found");
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Whether the script `name` passes on `group`.
pub(crate) fn passes(name: &str, group: impl Scripted) -> bool {
    let path = directory().join(name).with_extension("txt");
    let script = std::fs::read_to_string(path).expect("a script");
    replay(&script, group).as_ref() == Ok(&script)
}
