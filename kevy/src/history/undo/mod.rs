//! `kevy undo` reverses logged effects on a running server or group (docs/RECOVERY.md).
//!
//! It reads the server's log twice: a [survey] finds the chosen effects, and a replay finds the old values of their [targets]. It then
//! keeps reading the log while it is [writing] them.

mod batch;
mod definitions;
mod merge;
mod moves;
mod old_value;
mod report;
mod saved;
mod survey;
mod target;
mod targets;
mod transaction;
mod writers;
mod writing;

use super::change::Clients;
use super::filter::Filter;
use super::remote::{Remote, describe};
use super::time::{CLOCK_SLACK_MS, now, parse_duration, parse_time, show};
use super::{Outcome, fail};
use crate::client::{Server, items, text};
use crate::endpoint::Endpoint;
use crate::import::Import;
use crate::transfer::Progress;
use kevy_log::at_once;
use kevy_log::history::{Step, Tail};
use moves::Key;
use old_value::Clock;
use report::say;
use saved::Saved;
use std::ffi::OsString;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use survey::{Choice, Survey};
use target::Action;
use targets::Targets;
use writers::Writers;
use writing::{Mode, Tally, Writing};

/// How many effects the plan lists, unless it is all that is wanted, and how many words of each.
const LISTED_EFFECTS: u64 = 20;
const LISTED_WORDS: usize = 8;

/// What to undo, and how.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct Undo {
    /// The command, transaction or script to reverse, as `kevy log` prints it for this server, or a range such as 4096..8192, with both ends
    #[arg(value_name = "POSITION", group = "what", value_parser = parse_positions)]
    positions: Option<Positions>,
    /// Reverse what was logged from this time on: RFC 3339, Unix seconds, or an age such as '10m ago'
    #[arg(long, value_name = "TIME", group = "what", value_parser = parse_time)]
    since: Option<u64>,
    /// Only up to this time
    #[arg(long, value_name = "TIME", requires = "since", conflicts_with = "positions", value_parser = parse_time)]
    until: Option<u64>,
    #[command(flatten)]
    server: Endpoint,
    #[command(flatten)]
    filter: Filter,
    /// Do not ask before writing
    #[arg(long, short)]
    yes: bool,
    /// Only show the plan, with all chosen effects
    #[arg(long)]
    dry_run: bool,
    /// Also overwrite what was written again since
    #[arg(long)]
    replace: bool,
    /// Give hashes, sets, sorted sets, lists, streams and counters that were written again since their old contents back, and keep the later writes
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Put the old value of a key that was written again since under its name with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "replace")]
    copy_to: Option<OsString>,
    /// Also bring back the keys and hash fields whose deadlines have passed since, and let them live this long, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    extend: Option<u64>,
    /// The file for the commands that bring back what is replaced; it must not exist [default: kevy-undo-<unix ms>.resp]
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

#[derive(Clone, Debug)]
struct Positions {
    range: RangeInclusive<u64>,
    /// The user has named one position, and so means one command.
    is_single: bool,
}

fn parse_positions(text: &str) -> Result<Positions, &'static str> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let range = first
        .parse()
        .ok()
        .zip(last.parse().ok())
        .map(|(first, last)| first..=last);
    let is_single = !text.contains("..");
    range.filter(|range| !range.is_empty()).map(|range| Positions { range, is_single }).ok_or(
        "give a position as `kevy log --port` prints it, or a range such as 4096..8192. The positions of a backup are for `kevy restore`",
    )
}

/// The log of the server that is named on the command line.
struct History<'a> {
    server: &'a Endpoint,
    remote: Remote,
    tail: Tail,
    clients: Clients,
}

impl History<'_> {
    /// Passes all that has been logged since the last call to `targets`.
    fn read(&mut self, targets: &mut Targets<'_>) -> Outcome<()> {
        self.remote.read_log(&mut self.tail, &mut |step| {
            targets.take(step, &mut self.clients)
        })?;
        let failed = targets.failed.as_ref();
        failed.map_or(Ok(()), |effect| {
            Err(format!("cannot replay {effect}. Is the server newer than this program?").into())
        })
    }

    /// Passes the snapshot and all of the log to `targets`.
    fn replay(&mut self, targets: &mut Targets<'_>) -> Outcome<()> {
        self.remote.progress = Some(Progress::new("undo: replaying", 0));
        let loaded = at_once(
            (self.tail).read_snapshot(&mut self.remote, &mut |requests| targets.load(requests)),
        );
        loaded.map_err(|fault| describe(&fault))?;
        self.read(targets)?;
        self.remote.progress = None;
        Ok(())
    }

    /// Replaces the connection, which may have failed. If that is not possible, the next read reports it.
    fn reconnect(&mut self) {
        match Remote::connect(self.server) {
            Ok(remote) => self.remote = remote,
            Err(_) => self.remote.close(),
        }
    }
}

impl Undo {
    pub(crate) fn run(&self) -> ExitCode {
        self.undo().unwrap_or_else(|error| fail(&*error))
    }

    /// The time by the clock of `server`, which decides when keys expire there.
    fn clock(&self, server: &mut Server) -> Outcome<Clock> {
        let reply = server.call(&[b"TIME"])?;
        let part = |at: usize| {
            str::from_utf8(&text(items(&reply).get(at)?))
                .ok()?
                .parse::<i64>()
                .ok()
        };
        let (seconds, micros) = part(0)
            .zip(part(1))
            .ok_or("the reply to TIME is malformed")?;
        Ok(Clock {
            now: seconds.saturating_mul(1000).saturating_add(micros / 1000),
            extension: self.extend.map(|extension| extension as i64),
        })
    }

    fn undo(&self) -> Outcome<ExitCode> {
        if self
            .copy_to
            .as_ref()
            .is_some_and(|prefix| prefix.is_empty())
        {
            return Err("the prefix for --copy-to is empty".into());
        }
        let choice = Choice {
            positions: (self.positions.clone()).map_or(0..=u64::MAX, |it| it.range),
            times: self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX),
            filter: &self.filter,
            extends: self.extend.is_some(),
            merges: self.merge,
        };
        let mut history = self.open_history()?;
        let survey = self.survey(&choice, &mut history)?;
        report::effects(
            &survey,
            if self.dry_run {
                u64::MAX
            } else {
                LISTED_EFFECTS
            },
        );
        self.check_single_position(&survey)?;
        // A later run with the same times could choose more, such as the application's later writes.
        let again = match survey.span.filter(|_| self.since.is_some()) {
            Some((first, last)) => {
                format!("run this again with {first}..{last} in place of the times")
            }
            None => "run this again".into(),
        };

        let name = format!("kevy-undo-{}-{}", now(), std::process::id());
        let mut targets = Targets::new(&choice, &name, survey.needs, Import::opener().seed);
        history.replay(&mut targets)?;
        let (groups, server) = (
            targets.take_groups(),
            &mut Server::open(&self.server, None)?,
        );
        let clock = self.clock(server)?;
        let has_work = report::plan(self, (&mut targets, &groups), clock, &server.info()?);
        if self.dry_run {
            return Ok(ExitCode::SUCCESS);
        } else if has_work && !self.yes && !confirm()? {
            return Err("nothing was written. Answer yes, or give --yes".into());
        }

        let default = || format!("kevy-undo-{}.resp", now()).into();
        let mut writing = Writing {
            flags: self,
            history,
            targets,
            writers: Writers::new(&self.server, &name)?,
            saved: Saved::new(self.save.clone().unwrap_or_else(default)),
            tally: Tally::default(),
            clock,
        };
        let left = self.write(&mut writing, &groups);
        Ok(report::outcome(&mut writing, &groups, &left, &again))
    }

    /// Keeps a position that may hold the writes of several clients from being taken for one command.
    fn check_single_position(&self, survey: &Survey) -> Outcome<()> {
        let Some(Positions {
            range,
            is_single: true,
        }) = &self.positions
        else {
            return Ok(());
        };
        if survey.undivided < 2 || self.filter.narrows() {
            return Ok(());
        }
        let (what, position) = (
            "The log does not say who has made these writes, so they may come from several clients",
            range.start(),
        );
        if self.yes && !self.dry_run {
            return Err(format!("nothing was written. {what}. Choose among them with --match, --db or --command, or give {position}..{position} to undo them all").into());
        }
        say(format_args!("Warning: {what}."));
        Ok(())
    }

    fn open_history(&self) -> Outcome<History<'_>> {
        let is_early = |time, position| match &self.positions {
            Some(positions) => position <= *positions.range.start(),
            None => time < self.since.unwrap_or(0),
        };
        let (remote, tail) = Remote::open_log(&self.server, is_early)?;
        // Nothing was logged before position 0, so any earlier time is as good as that.
        if !is_early(tail.since(), tail.position()) && tail.position() > 0 {
            return Err(format!(
                "the history of {} begins later, at {} with position {}. Try another member's, or `kevy restore` from a backup",
                self.server,
                show(tail.since()),
                tail.position()
            )
            .into());
        }
        Ok(History {
            server: &self.server,
            remote,
            tail,
            clients: Clients::new(),
        })
    }

    /// Finds the chosen effects, and lists them.
    fn survey(&self, choice: &Choice<'_>, history: &mut History<'_>) -> Outcome<Survey> {
        let (mut survey, mut chosen, mut covered) = (Survey::default(), 0, 0);
        let (mut clients, mut anonymous) = (Clients::new(), 0);
        // The time of the first entry after a gap, and whether an effect is chosen from there on.
        let (mut gap, mut is_beyond_gap) = (None, false);
        history.remote.progress = Some(Progress::new("undo: searching", 0));
        let mut tail =
            at_once(history.tail.twin(&mut history.remote)).map_err(|fault| describe(&fault))?;
        history.remote.read_log(&mut tail, &mut |step| {
            let Step::Entry(entry) = step else {
                gap = if let Step::Gap = step {
                    Some(None)
                } else {
                    gap
                };
                return true;
            };
            gap = gap.map(|since| since.or(Some(entry.time)));
            let changes = entry.changes();
            let changes = clients.read(entry.time, ("", entry.position), &changes);
            for (change, is_chosen) in changes.iter().zip(survey.take(choice, &changes)) {
                let is_covered = choice.covers(change.time, change.position.1);
                covered += u64::from(is_covered);
                anonymous += u64::from(is_covered && change.is_anonymous());
                if is_chosen {
                    (chosen, is_beyond_gap) = (chosen + 1, gap.is_some());
                    if self.dry_run || chosen <= LISTED_EFFECTS {
                        say(format_args!("{change:.LISTED_WORDS$}"));
                    }
                }
            }
            entry.position < *choice.positions.end()
                && entry.time <= choice.times.end().saturating_add(CLOCK_SLACK_MS)
        })?;
        self.filter.warn_of_anonymous(anonymous);
        if let Some(time) = gap.flatten().filter(|_| is_beyond_gap) {
            let time = show(time);
            return Err(format!("the server's keys were replaced, as by a full sync, before {time}. Undo what lies before and after that separately").into());
        } else if covered == 0 && self.since.is_some() {
            return Err(format!("{} has logged no change in that time", self.server).into());
        } else if covered == 0 {
            return Err(format!("{} has logged no change there. Each server has positions of its own, which `kevy log --port` prints", self.server).into());
        } else if chosen == 0 {
            return Err("no effect there is chosen. Check the flags with `kevy log`. Expiries and evictions are undone only with --command expired or evicted, and the steps of a full sync or a move never".into());
        }
        survey.add_inputs(&self.filter);
        Ok(survey)
    }

    /// Returns the definitions that stay as they are, because they were changed again.
    fn write(&self, writing: &mut Writing<'_>, groups: &[Vec<Key>]) -> Outcome<Vec<String>> {
        let mode = if self.replace {
            Mode::Replace
        } else {
            Mode::Guarded
        };
        writing.targets.evictions = 0;
        let left = writing.write_definitions()?;
        writing.write_all(mode, groups)?;
        if let Some(prefix) = &self.copy_to {
            let mut keys = writing.targets.all_actions(groups, false, writing.clock);
            keys.retain(|(key, action)| {
                (matches!(action, Action::Stay | Action::Hold)
                    || writing.tally.conflicts.contains_key(*key))
                    && writing.targets.get(key).old.is_some()
            });
            let singles = keys.into_iter().map(|(key, _)| std::slice::from_ref(key));
            writing.write_keys(Mode::Copy(prefix.as_encoded_bytes()), singles)?;
            writing.writers.sync()?;
        }
        Ok(left)
    }
}

fn confirm() -> io::Result<bool> {
    eprint!("Undo this? [y/N] ");
    io::stderr().flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&&*answer.trim().to_lowercase()))
}
