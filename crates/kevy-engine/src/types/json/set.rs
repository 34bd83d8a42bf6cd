//! `JSON.SET`, `JSON.MSET`, `JSON.MERGE`, `JSON.DEL` and `JSON.CLEAR`.

use super::writer::{Effect, Writer, budget_of, write, write_within};
use super::{CHANGES, ENLARGES, path_at, wrong_arity};
use crate::{Command, Context};
use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use kevy_json::{
    Budget, Document, Ending, Kind, Number, Parsed, Path, Precision, Removed, Target, Targets,
    Value,
};
use kevy_proto::command::{Cost, Keys};
use kevy_proto::resp::{Args, ErrorReply};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "json.set",
        cost: Cost::InPlace,
        summary: "Stores a document, or replaces or adds values in one.",
        syntax: "@key path value [(NX | XX)] [FPHA=type]",
        run: |cx, args| set(cx, args, false),
        ..ENLARGES
    },
    Command {
        name: "json.mset",
        keys: Keys::Range {
            first: 1,
            last: -1,
            step: 3,
        },
        since: "2.6.0",
        cost: Cost::InPlace,
        summary: "Sets values in several documents at once.",
        syntax: "(@key path value)+",
        run: mset,
        ..ENLARGES
    },
    Command {
        name: "json.merge",
        since: "2.6.0",
        cost: Cost::InPlace,
        summary: "Applies a merge patch, in which a null deletes a member.",
        syntax: "@key path value",
        run: |cx, args| set(cx, args, true),
        ..ENLARGES
    },
    Command {
        name: "json.del",
        cost: Cost::InPlace,
        summary: "Removes values, or the key if the path is the root.",
        run: del,
        ..CHANGES
    },
    Command {
        name: "json.forget",
        cost: Cost::InPlace,
        summary: "Another name for JSON.DEL.",
        run: del,
        ..CHANGES
    },
    Command {
        name: "json.clear",
        since: "2.0.0",
        cost: Cost::InPlace,
        summary: "Empties arrays and objects, and sets numbers to 0.",
        run: clear,
        ..CHANGES
    },
];

/// The work that merging one object member counts for in the `Budget`, which limits how long one JSON command can run.
const MEMBER_STEPS: usize = 8;

/// What a command may do where its path has a match, and where it has none.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    ReplaceOrAdd,
    /// `NX`.
    Add,
    /// `XX`.
    Replace,
    MergeOrAdd,
}

/// Where a value will be stored.
enum Place<'a> {
    Root,
    /// Inside the document. Without a name, the value replaces or is merged into each matched value. With a name, the
    /// matches are objects, and each gets the value as a new member of that name.
    Within(Targets, Option<Cow<'a, [u8]>>),
}

fn set(cx: &mut Context<'_>, args: Args<'_>, is_merge: bool) -> Result<(), ErrorReply> {
    let (name, event, mode) = if is_merge {
        ("JSON.MERGE", "json.merge", Mode::MergeOrAdd)
    } else {
        ("JSON.SET", "json.set", Mode::ReplaceOrAdd)
    };
    let (mode, precision) = options(args.skip(4), event, mode)?;
    let is_stored = write(cx, args.at(1), |writer| {
        let value = kevy_json::parse(args.at(3), writer.strictness(), precision)?;
        // The `FPHA` option rounds floats to a lower precision. Log the rounded value instead of the option, which
        // older Redis replicas do not know.
        let rounded = precision.map(|_| value.document.root().to_text());
        let operands = [rounded.as_deref().unwrap_or(args.at(3))];
        let effect = Effect::new(name, event, args.at(2), &operands);
        match find_place(writer, args.at(2), mode, &value)? {
            None => return Ok(false),
            Some(Place::Root) => {
                writer.store(value.document);
                writer.log(&effect);
            }
            Some(Place::Within(targets, name)) => {
                let effect = effect.adding(name.as_deref());
                writer.apply(&effect, &targets, &mut |document, target, removed| {
                    put(
                        document,
                        (target, name.as_deref()),
                        mode,
                        value.document.root(),
                        removed,
                    );
                })?;
            }
        }
        Ok(true)
    })?;
    if is_stored {
        cx.reply.ok();
    } else {
        cx.reply.null();
    }
    Ok(())
}

fn options(
    words: Args<'_>,
    command: &str,
    mut mode: Mode,
) -> Result<(Mode, Option<Precision>), ErrorReply> {
    let (mut words, mut precision) = (words.iter(), None);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| wrong_arity(command));
        if word.eq_ignore_ascii_case(b"NX") && mode == Mode::ReplaceOrAdd {
            mode = Mode::Add;
        } else if word.eq_ignore_ascii_case(b"XX") && mode == Mode::ReplaceOrAdd {
            mode = Mode::Replace;
        } else if word.eq_ignore_ascii_case(b"FPHA") && mode != Mode::MergeOrAdd {
            precision =
                Some(Precision::named(value()?).ok_or(ErrorReply::text("ERR invalid FPHA type"))?);
        } else if !word.eq_ignore_ascii_case(b"FORMAT") {
            return Err(ErrorReply::Syntax);
        } else if !matches!(value()?, b"JSON" | b"STRING") {
            return Err(ErrorReply::text("ERR wrong format"));
        }
    }
    Ok((mode, precision))
}

/// Finds where in the document `path` stores `value`, and checks the limits on size, depth and work. Returns `None` if
/// nothing is to be stored, for example because of `NX` or `XX`.
fn find_place<'a>(
    writer: &mut Writer<'_>,
    path: &'a [u8],
    mode: Mode,
    value: &Parsed,
) -> Result<Option<Place<'a>>, ErrorReply> {
    let bytes = value.document.root().memory_bytes();
    match (writer.exists(), Path::is_root(path), mode) {
        (false, _, Mode::Replace) | (true, true, Mode::Add) => return Ok(None),
        (false, false, _) => {
            return Err(ErrorReply::text(
                "ERR new objects must be created at the root",
            ));
        }
        (false, true, _) | (true, true, Mode::ReplaceOrAdd | Mode::Replace) => {
            let freed_bytes = writer.root().map_or(0, |(root, _)| root.memory_bytes());
            writer.budget().grow(1, bytes, freed_bytes)?;
            return Ok(Some(Place::Root));
        }
        (true, ..) => {}
    }
    let (root, budget) = writer.root()?;
    let (text, path) = (path, Path::parse(path, budget)?);
    let mut targets = Targets::find(&path, root, budget, |_| true)?;
    writer.note_targets(text, &targets);
    let (root, budget) = writer.root()?;
    if targets.matches() > 0 && mode != Mode::Add {
        if mode == Mode::MergeOrAdd && value.document.root().kind() == Kind::Object {
            budget.grow(targets.matches(), bytes, 0)?;
            // Merging edits the document once per member of the patch, which costs far more than copying the patch.
            // Charge that to the command's work limit for each match after the first.
            budget.spend(
                (targets.matches() - 1) * MEMBER_STEPS * members_of(value.document.root()),
            )?;
        } else {
            targets.keep_outermost();
            budget.grow(targets.list().len(), bytes, targets.memory_bytes())?;
        }
        targets.check_depth(value.depth)?;
        return Ok(Some(Place::Within(targets, None)));
    }
    match path.into_ending() {
        _ if mode == Mode::Replace => Ok(None),
        Ending::Indefinite => Err(ErrorReply::text("Err wrong static path")),
        _ if targets.matches() > 0 => Ok(None),
        Ending::Other => Err(ErrorReply::text("ERR array index out of range")),
        Ending::Member { parent, name } => {
            let parents =
                Targets::find(&parent, root, budget, |value| value.kind() == Kind::Object)?;
            parents.check_depth(value.depth + 1)?;
            budget.grow(parents.list().len(), name.len() + bytes, 0)?;
            Ok((!parents.list().is_empty()).then_some(Place::Within(parents, Some(name))))
        }
    }
}

/// The number of members in a merge patch, including those of nested objects.
fn members_of(patch: Value<'_>) -> usize {
    let members = patch.items().take_while(|_| patch.kind() == Kind::Object);
    members.map(|(_, member)| 1 + members_of(member)).sum()
}

fn put(
    document: &mut Document,
    (target, name): (&Target, Option<&[u8]>),
    mode: Mode,
    value: Value<'_>,
    removed: &mut Removed,
) {
    document.edit(target.location(), &mut |old| match name {
        Some(name) => old.add_member(name, value),
        None if mode == Mode::MergeOrAdd => old.merge(value, removed),
        None => old.replace(value, removed),
    });
}

/// `JSON.MSET`. As in Redis, all paths are resolved before the first change. A match is skipped if an earlier change of
/// the same command has removed it.
fn mset(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.len() % 3 != 1 {
        return Err(wrong_arity("json.mset"));
    }
    let (mut changes, mut budget, mut growths) = (Vec::new(), budget_of(cx), BTreeMap::new());
    for at in (1..args.len()).step_by(3) {
        budget.extend((at..at + 3).map(|at| args.at(at).len() + 8).sum());
        write_within(cx, args.at(at), &mut budget, |writer| {
            // Repeating a key must not multiply the limits.
            match growths.get(args.at(at)) {
                Some(left) => *writer.budget().growth_bytes() = *left,
                None => writer.cover_document(),
            }
            let value = kevy_json::parse(args.at(at + 2), writer.strictness(), None)?;
            changes.push((
                at,
                resolve(writer, args.at(at + 1), args.at(at + 2), &value)?,
                value,
            ));
            growths.insert(args.at(at), *writer.budget().growth_bytes());
            Ok(())
        })?;
    }
    for (at, (mode, mut paths), value) in changes {
        write_within(cx, args.at(at), &mut { Budget::UNLIMITED }, |writer| {
            paths.retain(|path| set_resolved(writer, path, mode, &value));
            if !paths.is_empty() {
                writer.log_each(&mset_effect(&[args.at(at + 2)]), &paths);
            }
            Ok(())
        })?;
    }
    cx.reply.ok();
    Ok(())
}

/// `JSON.MSET` is logged as a `JSON.SET` for each resolved path.
fn mset_effect<'a>(value: &'a [&'a [u8]; 1]) -> Effect<'a> {
    Effect::new("JSON.SET", "json.mset", b"", value)
}

/// Expands a `JSON.MSET` path into one exact path per match in the current document. Also returns whether `value` is to
/// be added or to replace a value there.
fn resolve(
    writer: &mut Writer<'_>,
    path: &[u8],
    text: &[u8],
    value: &Parsed,
) -> Result<(Mode, Vec<Vec<u8>>), ErrorReply> {
    Ok(match find_place(writer, path, Mode::ReplaceOrAdd, value)? {
        None => (Mode::Replace, Vec::new()),
        Some(Place::Root) => (Mode::ReplaceOrAdd, vec![b"$".to_vec()]),
        Some(Place::Within(targets, name)) => {
            let (mode, operands) = (
                if name.is_some() {
                    Mode::Add
                } else {
                    Mode::Replace
                },
                [text],
            );
            (
                mode,
                writer.exact_paths(&mset_effect(&operands).adding(name.as_deref()), &targets)?,
            )
        }
    })
}

/// Stores `value` at a path from [`resolve`], without logging. Returns false if the place is gone.
fn set_resolved(writer: &mut Writer<'_>, path: &[u8], mode: Mode, value: &Parsed) -> bool {
    match find_place(writer, path, mode, value) {
        Ok(Some(Place::Root)) => writer.store(value.document.clone()),
        Ok(Some(Place::Within(targets, name))) => writer.change(|document, removed| {
            put(
                document,
                (&targets.list()[0], name.as_deref()),
                mode,
                value.document.root(),
                removed,
            );
        }),
        Ok(None) | Err(_) => return false,
    }
    true
}

fn del(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let effect = Effect::new("JSON.DEL", "json.del", path_at(args, 2), &[]);
    let count = write(cx, args.at(1), |writer| {
        if !writer.exists() {
            return Ok(0);
        }
        let mut targets = writer.find(effect.path(), |_| true)?;
        targets.keep_outermost();
        if targets
            .list()
            .first()
            .is_some_and(|target| target.location().is_empty())
        {
            writer.delete();
            return Ok(1);
        }
        writer.apply(&effect, &targets, &mut |document, target, removed| {
            if let Some((position, parent)) = target.location().split_last() {
                let position = *position as usize;
                document.edit(parent, &mut |parent| {
                    parent.remove(position..position + 1, removed);
                });
            }
        })?;
        Ok(targets.list().len())
    })?;
    cx.reply.length(count);
    Ok(())
}

fn clear(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let effect = Effect::new("JSON.CLEAR", "json.clear", path_at(args, 2), &[]);
    let count = write(cx, args.at(1), |writer| {
        let mut targets = writer.find(effect.path(), |value| {
            !value.is_empty()
                || value
                    .as_number()
                    .is_some_and(|number| number.to_f64() != 0.0)
        })?;
        targets.keep_outermost();
        writer.edit(&effect, &targets, |value, removed| {
            let kind = value.root().kind();
            let cleared = if kind.has_items() {
                Document::empty(kind == Kind::Object)
            } else {
                Document::number(Number::Integer(0))
            };
            value.replace(cleared.root(), removed);
            Some(())
        })?;
        Ok(targets.list().len())
    })?;
    cx.reply.length(count);
    Ok(())
}
