//! What `kevy undo` prints: its plan, and what it has done.

use super::Undo;
use super::old_value::Clock;
use super::survey::Survey;
use super::targets::{Fate, Targets};
use super::writing::Writing;
use crate::history::change::Word;
use crate::history::{Outcome, fail};
use crate::info::Info;
use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

/// The exit code if something stays as it is, because it was written again. `kevy compare` has it for keys that keep changing.
const EXIT_WRITTEN_AGAIN: u8 = 4;
/// How many keys are named where more are of little use: in the question before writing, and for one failure.
const NAMED_KEYS: usize = 20;

/// Prints a line. A closed output must not stop the undo half-way.
pub(super) fn say(line: impl Display) {
    _ = writeln!(io::stdout(), "{line}");
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Prints a line with a number of keys, unless that is 0.
fn say_keys(what: &str, count: u64) {
    if count > 0 {
        say(format_args!("{what}: {}.", counted(count, "key")));
    }
}

/// Prints at most `most` of the names, indented.
fn list(names: impl IntoIterator<Item = impl Display>, most: usize) {
    let mut names = names.into_iter();
    names
        .by_ref()
        .take(most)
        .for_each(|name| say(format_args!("  {name}")));
    let more = names.count();
    if more > 0 {
        say(format_args!("  and {more} more"));
    }
}

fn written_keys<'a>(targets: &'a Targets<'_>) -> impl Iterator<Item = String> + 'a {
    let written = targets
        .iter()
        .filter(|(_, target)| target.fate == Fate::Written);
    written.map(|((database, key), _)| format!("db{database} {}", Word(key)))
}

/// Ends the list of effects, of which `listed` were printed.
pub(super) fn effects(survey: &Survey, listed: u64) {
    let (total, (first, last)) = (
        survey.commands.values().sum(),
        survey.span.unwrap_or_default(),
    );
    if total > listed {
        say(format_args!(
            "... and {} more, which --dry-run lists",
            total - listed
        ));
    }
    let commands: Vec<_> = (survey.commands.iter())
        .map(|(name, count)| format!("{count} {name}"))
        .collect();
    let span = if first == last {
        format!("position {first}")
    } else {
        format!("positions {first}..{last}")
    };
    say(format_args!(
        "\nChosen: {} at {span} ({}).",
        counted(total, "effect"),
        commands.join(", ")
    ));
    if survey.is_scoped && first == last {
        say(format_args!(
            "This covers only the scopes marked with +. The same command can have further entries for other scopes, which `kevy log` shows. Give a range to undo them all."
        ));
    }
}

/// Warns if so many more bytes exceed the `maxmemory` of a server.
fn warn_of_memory(bytes: usize, server: &Info) {
    let [used, uncounted, limit] = ["used_memory", "mem_not_counted_for_evict", "maxmemory"]
        .map(|name| server.number(name).unwrap_or(0.0));
    if limit > 0.0 && bytes > 0 && used - uncounted + bytes as f64 > limit {
        say(format_args!(
            "Warning: the old values take about {} MB, which may not fit into maxmemory. The server would evict other keys, or refuse them. Raise maxmemory first.",
            bytes.div_ceil(1_000_000)
        ));
    }
}

/// Prints what would be done now. Returns whether that is anything.
pub(super) fn plan(flags: &Undo, targets: &Targets<'_>, clock: Clock, server: &Info) -> bool {
    let mut bytes = 0;
    let [
        mut restored,
        mut removed,
        mut expired,
        mut undone,
        mut written,
    ] = [0; 5];
    for (_, target) in targets.iter() {
        written += u64::from(target.fate == Fate::Written);
        match (target.fate, &target.old) {
            (Fate::Undone | Fate::Superseded | Fate::Finished, _) => undone += 1,
            (Fate::Written, _) if !flags.replace => {}
            (_, Some(old)) if old.revive(clock).is_some() => {
                (restored, bytes) = (restored + 1, bytes + old.memory_bytes);
            }
            (_, old) => {
                expired += u64::from(old.is_some());
                removed += u64::from(target.may_exist);
            }
        }
    }
    let definitions = targets
        .definitions
        .iter()
        .flat_map(super::definitions::Definitions::differing);
    let (left, reversed): (Vec<_>, Vec<_>) =
        definitions.partition(|(_, is_written)| *is_written && !flags.replace);
    say(format_args!(
        "Plan: restore {}, and remove {removed}.",
        counted(restored, "key")
    ));
    if !reversed.is_empty() {
        say("These definitions get their old form:");
        list(reversed.iter().map(|(name, _)| name), usize::MAX);
    }
    say_keys("Already undone", undone);
    say_keys("Expired by now, unless you give --extend", expired);
    warn_of_memory(bytes, server);
    if targets.has_gap {
        say(
            "This server's copy was replaced or dropped later, as by a full sync or a move, so its keys count as written again. Another member's history may show more.",
        );
    }
    // The outcome names all that stays, so a run without a question needs no list here.
    if written + left.len() as u64 > 0 && (flags.dry_run || flags.replace || !flags.yes) {
        let fate = if flags.replace {
            "overwritten"
        } else {
            "left as it is"
        };
        say(format_args!("Written again since, and {fate}:"));
        let names = left
            .iter()
            .map(|(name, _)| name.to_string())
            .chain(written_keys(targets));
        list(
            names,
            if flags.dry_run || flags.replace {
                usize::MAX
            } else {
                NAMED_KEYS
            },
        );
    }
    restored + removed > 0 || !reversed.is_empty() || (written > 0 && flags.copy_to.is_some())
}

/// Prints what a run has done. `left` has the definitions that were changed again, or what has stopped the run. `again` says
/// how to repeat it.
pub(super) fn outcome(writing: &Writing<'_>, left: &Outcome<Vec<String>>, again: &str) -> ExitCode {
    let (tally, mut code) = (&writing.tally, ExitCode::SUCCESS);
    let definitions = (tally.definitions > 0)
        .then(|| format!(" and {}", counted(tally.definitions, "definition")));
    say(format_args!(
        "\nRestored {}{}, and removed {}.",
        counted(tally.restored, "key"),
        definitions.unwrap_or_default(),
        counted(tally.removed, "key")
    ));
    say_keys(
        "Not restored, because they would have expired by now",
        tally.expired,
    );
    if let Some((path, count)) = writing.saved.summary() {
        say(format_args!(
            "Saved {} in {}. `redis-cli --pipe` brings them back from there.",
            counted(count, "replaced value"),
            path.display()
        ));
    }
    let mut stays = left
        .iter()
        .flatten()
        .cloned()
        .chain(written_keys(&writing.targets))
        .peekable();
    if stays.peek().is_some() {
        code = ExitCode::from(EXIT_WRITTEN_AGAIN);
        say("Written again since, and left as it is:");
        list(stays, usize::MAX);
        match &writing.flags.copy_to {
            Some(prefix) => say(format_args!(
                "Copied {} to the prefix {}.",
                counted(tally.copied, "old value"),
                Word(prefix.as_encoded_bytes())
            )),
            None => say(format_args!(
                "To get their old values, {again}, and add --copy-to PREFIX or --replace."
            )),
        }
    }
    say_keys(
        "Not copied, because the new name exists already",
        tally.taken,
    );
    if writing.targets.evictions > 0 {
        say(format_args!(
            "The server has evicted {} meanwhile, perhaps restored ones too. To get those back, raise maxmemory and {again}.",
            counted(writing.targets.evictions, "key")
        ));
    }
    for (reason, names) in &tally.failures {
        say(format_args!("Not written: {reason}"));
        list(names, NAMED_KEYS);
    }
    match left {
        Err(error) => fail(&**error),
        Ok(_) if tally.failures.is_empty() => code,
        Ok(_) => fail(&io::Error::other(format!(
            "the undo is incomplete. Remove the cause, and {again}"
        ))),
    }
}
