//! What `kevy undo` prints: its plan, and what it has done.

use super::Undo;
use super::moves::Key;
use super::old_value::Clock;
use super::survey::Survey;
use super::target::{Action, Fate};
use super::targets::Targets;
use super::writing::Writing;
use crate::history::change::Word;
use crate::history::{Outcome, fail};
use crate::info::Info;
use bytes::Bytes;
use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

/// The exit code if something stays as it is, because it was written again. `kevy compare` has it for keys that keep changing.
const EXIT_WRITTEN_AGAIN: u8 = 4;
/// How many keys are named where more are of little use: in the question before writing, and for one failure.
const NAMED_KEYS: usize = 20;

const CONFLICTS: &str = "These elements were written again since, and keep their later values:";
const HELD: &str =
    "Left as it is, because data was moved between it and a key that stays or is not chosen:";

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

/// Prints a heading and at most `most` of the names, unless there are none.
fn section(heading: &str, names: impl IntoIterator<Item = impl Display>, most: usize) {
    let mut names = names.into_iter().peekable();
    if names.peek().is_some() {
        say(heading);
        list(names, most);
    }
}

fn name_of((database, key): &Key) -> String {
    format!("db{database} {}", Word(key))
}

/// The names of the keys that have this action.
fn names<'a>(actions: &'a [(&Key, Action)], wanted: Action) -> impl Iterator<Item = String> + 'a {
    let chosen = actions.iter().filter(move |(_, action)| *action == wanted);
    chosen.map(|(key, _)| name_of(key))
}

/// The name of a key followed by those of these elements, unless there are none.
fn element_names((key, elements): (&Key, &Vec<Bytes>)) -> Option<String> {
    let names: Vec<_> = elements.iter().map(|it| Word(it).to_string()).collect();
    (!names.is_empty()).then(|| format!("{} {}", name_of(key), names.join(" ")))
}

/// Whether `--merge` could repair a key that stays.
fn may_merge(
    flags: &Undo,
    targets: &mut Targets<'_>,
    actions: &[(&Key, Action)],
    clock: Clock,
) -> bool {
    !flags.merge
        && actions.iter().any(|(key, action)| {
            let target = targets.get(key);
            *action == Action::Stay && (target.is_collection || target.is_counter(clock))
        })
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
    let mut applications: Vec<_> = survey.applications.iter().collect();
    applications.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let applications = applications
        .iter()
        .map(|(name, count)| format!("{} by {name}", counted(**count, "effect")));
    list(applications, NAMED_KEYS);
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

/// What would be done now.
#[derive(Default)]
struct Plan {
    restored: u64,
    removed: u64,
    merged: u64,
    expired: u64,
    undone: u64,
    /// About how much more memory the keys would take.
    bytes: usize,
    /// The keys that were written again, and would be overwritten.
    overwritten: Vec<String>,
    conflicts: Vec<String>,
    /// The lists whose order cannot be told.
    unordered: Vec<String>,
}

impl Plan {
    fn add(&mut self, targets: &mut Targets<'_>, (key, action): (&Key, Action), clock: Clock) {
        match action {
            Action::Nothing => self.undone += 1,
            Action::Stay | Action::Hold => {}
            Action::Merge => {
                let (merge, _) = targets.plan_merge(key, clock);
                self.merged += u64::from(!merge.steps.is_empty());
                self.undone += u64::from(merge.steps.is_empty() && merge.conflicts.is_empty());
                self.conflicts
                    .extend(element_names((key, &merge.conflicts)));
                self.unordered
                    .extend(merge.is_order_unsure.then(|| name_of(key)));
                let old = targets.get(key).old.as_ref().filter(|_| merge.adds);
                self.bytes += old.map_or(0, |old| old.memory_bytes);
            }
            Action::Restore => {
                let target = targets.get(key);
                self.overwritten
                    .extend((target.fate == Fate::Written).then(|| name_of(key)));
                if let Some(old) = target
                    .old
                    .as_ref()
                    .filter(|old| old.revive(clock).is_some())
                {
                    (self.restored, self.bytes) =
                        (self.restored + 1, self.bytes + old.memory_bytes);
                } else {
                    self.expired += u64::from(target.old.is_some());
                    self.removed += u64::from(target.may_exist);
                }
            }
        }
    }
}

/// Prints what would be done now. Returns whether that is anything.
pub(super) fn plan(
    flags: &Undo,
    (targets, groups): (&mut Targets<'_>, &[Vec<Key>]),
    clock: Clock,
    server: &Info,
) -> bool {
    let (mut plan, actions) = (
        Plan::default(),
        targets.all_actions(groups, flags.replace, clock),
    );
    actions.iter().for_each(|it| plan.add(targets, *it, clock));
    let (reversals, left) = (targets.definitions.as_ref())
        .map(|it| it.reverse(flags.replace))
        .unwrap_or_default();
    let merged = flags.merge.then(|| format!(", merge {}", plan.merged));
    say(format_args!(
        "Plan: restore {}{}, and remove {}.",
        counted(plan.restored, "key"),
        merged.unwrap_or_default(),
        plan.removed
    ));
    section(
        "These definitions get their old form:",
        reversals.iter().flat_map(|it| &it.names),
        usize::MAX,
    );
    say_keys("Already undone", plan.undone);
    say_keys("Expired by now, unless you give --extend", plan.expired);
    warn_of_memory(plan.bytes, server);
    if targets.has_gap {
        say(
            "This server's copy was replaced or dropped later, as by a full sync or a move, so its keys count as written again. Another member's history may show more.",
        );
    }
    section(
        "The order of these lists cannot be told. Their old elements come back together, at one end:",
        &plan.unordered,
        usize::MAX,
    );
    section(
        "Written again since, and overwritten:",
        &plan.overwritten,
        usize::MAX,
    );
    // The outcome names all that stays, so a run without a question needs no list here.
    if flags.dry_run || !flags.yes {
        let most = if flags.dry_run {
            usize::MAX
        } else {
            NAMED_KEYS
        };
        let stays = left
            .iter()
            .map(ToString::to_string)
            .chain(names(&actions, Action::Stay));
        section(CONFLICTS, &plan.conflicts, most);
        section("Written again since, and left as it is:", stays, most);
        section(HELD, names(&actions, Action::Hold), most);
        if may_merge(flags, targets, &actions, clock) {
            say(
                "With --merge, the collections and counters among them get their old contents back, and keep the later writes.",
            );
        }
    }
    let copies = flags.copy_to.is_some()
        && (!plan.conflicts.is_empty()
            || (actions.iter()).any(|(_, it)| matches!(it, Action::Stay | Action::Hold)));
    plan.restored + plan.removed + plan.merged > 0 || !reversals.is_empty() || copies
}

/// Names what a run has left as it is, and returns whether that is anything. `definitions` are those that were changed again.
fn what_stays(
    writing: &mut Writing<'_>,
    groups: &[Vec<Key>],
    definitions: &[String],
    again: &str,
) -> bool {
    let (flags, tally) = (writing.flags, &writing.tally);
    let actions = writing
        .targets
        .all_actions(groups, flags.replace, writing.clock);
    section(
        CONFLICTS,
        tally.conflicts.iter().filter_map(element_names),
        usize::MAX,
    );
    let stays = definitions
        .iter()
        .cloned()
        .chain(names(&actions, Action::Stay));
    section("Written again since, and left as it is:", stays, usize::MAX);
    section(HELD, names(&actions, Action::Hold), usize::MAX);
    if definitions.is_empty()
        && tally.conflicts.is_empty()
        && !actions
            .iter()
            .any(|(_, it)| matches!(it, Action::Stay | Action::Hold))
    {
        return false;
    }
    if may_merge(flags, &mut writing.targets, &actions, writing.clock) {
        say(format_args!(
            "To give the collections and counters among them their old contents back and keep the later writes, {again}, and add --merge."
        ));
    }
    match &flags.copy_to {
        Some(prefix) => say(format_args!(
            "Copied {} to the prefix {}.",
            counted(tally.copied, "old value"),
            Word(prefix.as_encoded_bytes())
        )),
        None if flags.replace => say("To undo a move, choose both of its keys."),
        // A plain --replace would also overwrite the keys that were merged.
        None if flags.merge => say(format_args!(
            "To get their old values, {again}, and add --copy-to PREFIX. To overwrite one key, give --match KEY --replace in place of --merge."
        )),
        None => say(format_args!(
            "To get their old values, {again}, and add --copy-to PREFIX or --replace."
        )),
    }
    true
}

/// Prints what a run has done. `left` has the definitions that were changed again, or what has stopped the run. `again` says
/// how to repeat it.
pub(super) fn outcome(
    writing: &mut Writing<'_>,
    groups: &[Vec<Key>],
    left: &Outcome<Vec<String>>,
    again: &str,
) -> ExitCode {
    let tally = &writing.tally;
    let definitions = (tally.definitions > 0)
        .then(|| format!(" and {}", counted(tally.definitions, "definition")));
    let merged =
        (writing.flags.merge).then(|| format!(", merged {}", counted(tally.merged, "key")));
    say(format_args!(
        "\nRestored {}{}{}, and removed {}.",
        counted(tally.restored, "key"),
        definitions.unwrap_or_default(),
        merged.unwrap_or_default(),
        counted(tally.removed, "key")
    ));
    say_keys(
        "Not restored, because they would have expired by now",
        tally.expired,
    );
    if let Some((path, count)) = writing.saved.summary() {
        say(format_args!(
            "Saved {} in {}. `redis-cli --pipe` restores from that file.",
            counted(count, "replaced value"),
            path.display()
        ));
    }
    let stays = what_stays(writing, groups, left.as_deref().unwrap_or_default(), again);
    let (tally, code) = (&writing.tally, if stays { EXIT_WRITTEN_AGAIN } else { 0 });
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
        Ok(_) if tally.failures.is_empty() => ExitCode::from(code),
        Ok(_) => fail(&io::Error::other(format!(
            "the undo is incomplete. Remove the cause, and {again}"
        ))),
    }
}
