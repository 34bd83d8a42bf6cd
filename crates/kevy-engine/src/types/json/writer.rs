//! What all commands that change a document have in common.
//!
//! A command first finds its targets and checks everything that can fail. Only then does it change them.

use super::{NO_KEY, WRONG_TYPE};
use crate::keyspace::KeyAccess;
use crate::{Context, Effects, EventClasses};
use alloc::vec::Vec;
use kevy_json::{Budget, Document, Path, Removed, Strictness, Target, Targets, Value};
use kevy_proto::resp::{Encoder, ErrorReply};

/// A command as it is logged: `name key path operands`.
pub(super) struct Effect<'a> {
    name: &'static str,
    event: &'static str,
    path: &'a [u8],
    operands: &'a [&'a [u8]],
    /// The member's name, if the command adds a new member to objects, as `b` in `JSON.SET key $.a.b 1`. The matched
    /// values are then the parent objects, so this name is appended to their paths in the log.
    new_member: Option<&'a [u8]>,
}

impl<'a> Effect<'a> {
    pub(super) fn new(
        name: &'static str,
        event: &'static str,
        path: &'a [u8],
        operands: &'a [&'a [u8]],
    ) -> Self {
        Self {
            name,
            event,
            path,
            operands,
            new_member: None,
        }
    }

    pub(super) fn adding(self, new_member: Option<&'a [u8]>) -> Self {
        Self { new_member, ..self }
    }

    pub(super) fn path(&self) -> &'a [u8] {
        self.path
    }
}

/// Access to one key, which holds a document or nothing.
pub(super) struct Writer<'a> {
    access: KeyAccess<'a>,
    key: &'a [u8],
    effects: &'a mut Effects,
    strictness: Strictness,
    budget: &'a mut Budget,
    removed: Removed,
}

/// Runs `command` on `key`, and then frees the large values that it has removed.
pub(super) fn write<T>(
    cx: &mut Context<'_>,
    key: &[u8],
    command: impl FnOnce(&mut Writer<'_>) -> Result<T, ErrorReply>,
) -> Result<T, ErrorReply> {
    let mut budget = budget_of(cx);
    write_within(cx, key, &mut budget, |writer| {
        writer.cover_document();
        command(writer)
    })
}

/// The budget of a request that writes. It covers no document yet.
#[inline]
pub(super) fn budget_of(cx: &Context<'_>) -> Budget {
    if super::strictness(cx) == Strictness::Replayed {
        Budget::UNLIMITED
    } else {
        Budget::within(cx.keyspace.memory_limit_bytes())
    }
}

/// Like [`write`], for one of several keys that share a budget.
#[inline]
pub(super) fn write_within<T>(
    cx: &mut Context<'_>,
    key: &[u8],
    budget: &mut Budget,
    command: impl FnOnce(&mut Writer<'_>) -> Result<T, ErrorReply>,
) -> Result<T, ErrorReply> {
    let strictness = super::strictness(cx);
    let access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    access.module_value::<Document>().map_err(|_| WRONG_TYPE)?;
    let mut writer = Writer {
        access,
        key,
        effects: cx.effects,
        strictness,
        budget,
        removed: Removed::default(),
    };
    let result = command(&mut writer);
    let (bytes, removed) = (writer.removed.heap_bytes(), writer.removed);
    cx.keyspace.free_lazily(removed, bytes);
    result
}

impl Writer<'_> {
    pub(super) fn exists(&self) -> bool {
        self.access.entry().is_some()
    }

    pub(super) fn strictness(&self) -> Strictness {
        self.strictness
    }

    pub(super) fn budget(&mut self) -> &mut Budget {
        self.budget
    }

    /// Raises the limits of the request by what the key's document allows.
    #[inline]
    pub(super) fn cover_document(&mut self) {
        self.budget.cover(self.access.module_value().ok().flatten());
    }

    /// The root of the document, and the command's remaining work budget, which evaluating a path consumes. Fails if
    /// the key does not exist.
    pub(super) fn root(&mut self) -> Result<(Value<'_>, &mut Budget), ErrorReply> {
        match self.access.module_value::<Document>()? {
            Some(document) => Ok((document.root(), self.budget)),
            None => Err(NO_KEY),
        }
    }

    /// Flags a replayed write whose path may have matched other values in Redis's JSON module than the `targets` found
    /// here. A replica of a Redis then fetches the whole document from it, and an import stops.
    pub(super) fn note_targets(&mut self, path: &[u8], targets: &Targets) {
        if self.strictness == Strictness::Replayed
            && (targets.overlaps()
                || targets.has_unportable_filter()
                || !super::has_portable_names(path))
        {
            self.effects.note_ambiguity();
        }
    }

    pub(super) fn find(
        &mut self,
        path: &[u8],
        accepts: fn(Value<'_>) -> bool,
    ) -> Result<Targets, ErrorReply> {
        let (root, budget) = self.root()?;
        let targets = Targets::find(&Path::parse(path, budget)?, root, budget, accepts)?;
        self.note_targets(path, &targets);
        Ok(targets)
    }

    /// Builds a path for each matched value in `targets` that matches only that value, so that the command `effect` can
    /// be logged once per match.
    pub(super) fn exact_paths(
        &mut self,
        effect: &Effect<'_>,
        targets: &Targets,
    ) -> Result<Vec<Vec<u8>>, ErrorReply> {
        // The log gets one command per match, each repeating the key and the operands. Charge those extra bytes to the
        // command's budget.
        let repeated_bytes = effect
            .operands
            .iter()
            .fold(self.key.len(), |sum, operand| sum + operand.len());
        let (root, budget) = self.root()?;
        budget.allocate((targets.list().len() - 1).saturating_mul(repeated_bytes))?;
        let paths = targets.list().iter().map(|target| {
            let mut path = kevy_json::path_to(root, target.location(), budget)?;
            if let Some(name) = effect.new_member {
                budget.allocate(name.len())?;
                kevy_json::push_name(&mut path, name);
            }
            Ok(path)
        });
        paths.collect()
    }

    /// Calls `change` with the value of each target, logs `effect`, and returns the result for each match.
    pub(super) fn edit<T>(
        &mut self,
        effect: &Effect<'_>,
        targets: &Targets,
        mut change: impl FnMut(&mut Document, &mut Removed) -> Option<T>,
    ) -> Result<Vec<Option<T>>, ErrorReply> {
        let mut results: Vec<_> = (0..targets.matches()).map(|_| None).collect();
        self.apply(effect, targets, &mut |document, target, removed| {
            document.edit(target.location(), &mut |value| {
                results[target.rank()] = change(value, removed);
            });
        })?;
        Ok(results)
    }

    /// Calls `change` with the whole document for each target, and logs `effect`.
    pub(super) fn apply(
        &mut self,
        effect: &Effect<'_>,
        targets: &Targets,
        change: &mut dyn FnMut(&mut Document, &Target, &mut Removed),
    ) -> Result<(), ErrorReply> {
        if targets.list().is_empty() {
            return Ok(());
        }
        // If a `JSON.DEL` matches two names of which one is a prefix of the other, such as `a1` and `a10`, Redis
        // deletes only `a1`. kevy deletes both, so flag that this replayed command may differ from its source.
        if targets.list().len() > 1
            && self.strictness == Strictness::Replayed
            && effect.name == "JSON.DEL"
            && targets.has_textual_prefix(self.root()?.0)
        {
            self.effects.note_ambiguity();
        }
        // Log one command per match, with an exact path, if a Redis replica could resolve the original path
        // differently. Redis misses matches nested in changed matches, cannot write through an escape or a filter on
        // object members, and refuses non-ASCII names after a dot. Exact paths also save every replica from evaluating
        // a filter again.
        let is_unportable = |byte: &u8| matches!(byte, b'?' | b'\\') || !byte.is_ascii();
        let needs_exact_paths = targets.overlaps() || effect.path.iter().any(is_unportable);
        let paths = needs_exact_paths
            .then(|| self.exact_paths(effect, targets))
            .transpose()?;
        self.change(|document, removed| {
            targets
                .list()
                .iter()
                .for_each(|target| change(document, target, removed));
        });
        match paths {
            Some(paths) => self.log_each(effect, &paths),
            None => self.log(effect),
        }
        Ok(())
    }

    /// Changes the document, which must exist, without logging.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Document, &mut Removed)) {
        let done = self
            .access
            .edit_module_value(|document| change(document, &mut self.removed));
        debug_assert_eq!(done, Ok(Some(())));
    }

    /// Creates or replaces the whole document, without logging.
    pub(super) fn store(&mut self, new: Document) {
        if self.exists() {
            self.change(|document, removed| removed.add(core::mem::replace(document, new)));
        } else {
            self.access.set_module_value(new);
        }
    }

    /// Deletes the key. This is logged as `DEL` instead of `JSON.DEL`, because a rename or sync that is copying a large
    /// value watches the log for `DEL` to learn that the value is gone.
    pub(super) fn delete(&mut self) {
        self.access.remove();
        self.access.note_event(EventClasses::MODULE, "json.del");
        self.effects.labelled(self.key, "json.del", |effects| {
            effects.emit(&[b"DEL", self.key]);
        });
    }

    /// Logs the command `effect` with its original path, and queues its keyspace event.
    pub(super) fn log(&mut self, effect: &Effect<'_>) {
        self.access.note_event(EventClasses::MODULE, effect.event);
        self.emit(effect, effect.path);
    }

    /// Logs the command `effect` once for each of `paths`. Queues a single keyspace event for all of them, and tells
    /// replicas to do the same.
    pub(super) fn log_each(&mut self, effect: &Effect<'_>, paths: &[Vec<u8>]) {
        self.access.note_event(EventClasses::MODULE, effect.event);
        let first = self.effects.len();
        paths.iter().for_each(|path| self.emit(effect, path));
        self.effects.label(first, self.key, effect.event);
    }

    fn emit(&mut self, effect: &Effect<'_>, path: &[u8]) {
        self.effects.emit_with_tail(
            &[effect.name.as_bytes(), self.key, path],
            effect.operands.iter().copied(),
        );
    }
}

/// Replies with the result of each match. For a legacy path, replies with the last result, and returns `None` if there is none.
pub(super) fn reply_results<'a, T>(
    reply: &mut Encoder<'a>,
    path: &[u8],
    results: Vec<Option<T>>,
    write: impl Fn(&mut Encoder<'a>, T),
) -> Option<()> {
    if Path::is_legacy(path) {
        write(reply, results.into_iter().flatten().next_back()?);
    } else {
        reply.array(results.len());
        for result in results {
            match result {
                Some(result) => write(reply, result),
                None => reply.null(),
            }
        }
    }
    Some(())
}
