//! Finds the writes that each session's replies in a batch must wait for.

use super::part::{Part, Replies, Step};
use crate::exec::Unit;
use crate::exec::parse::command_table::Class;
use crate::shard::Shard;
use std::mem::take;

impl Shard {
    /// Sets the dependencies of a part that has run and is committed. Its sessions are strangers, so one that only reads must not wait for
    /// the others' writes, nor be disconnected for the loss of their scopes.
    #[inline(never)]
    pub(super) fn find_dependencies(
        &mut self,
        unit: &mut Unit,
        part: &Part,
        replies: &mut Replies,
    ) {
        let (id, of_part) = (part.store, replies.dependencies.clone());
        let (mut arguments, mut counted) = (&part.arguments[..], 0);
        for (at, caller) in part.callers.iter().enumerate() {
            let end = (part.callers.get(at + 1)).map_or(part.steps.len(), |next| next.first_step);
            let steps = &part.steps[caller.first_step..end];
            let is_write =
                |step: &Step| self.commands.found(step.index.into()).on_keys().is_write();
            // A write mostly waits for the last commit, so it is not worth a lookup unless the scope of its key matters.
            if part.writes && self.scopes.is_none() && steps.iter().any(is_write) {
                self.depend_on(unit, id);
            } else {
                let skipped = part.steps[counted..caller.first_step].iter();
                arguments = &arguments[skipped.map(|step| usize::from(step.arguments)).sum()..];
                for step in steps {
                    let database = (!self.commands.found(step.index.into()).on_keys().is_write())
                        .then_some(caller.selection.database);
                    let own;
                    (own, arguments) = arguments.split_at(step.arguments.into());
                    for key in own.iter().filter(|argument| argument.is_key()) {
                        let span = key.span(*step);
                        self.depend_on_key(
                            unit,
                            id,
                            database,
                            &part.stamp.input[span.start..][..span.length],
                        );
                    }
                    // A script may use keys that it has not declared. Its calls have added those to the whole part.
                    if self.commands.class(step.index.into()) == Class::Script {
                        unit.dependencies.merge_commits(&of_part);
                    }
                }
                counted = end;
            }
            let own = take(&mut unit.dependencies);
            replies.dependencies.merge_commits(&own);
            replies.by_pipeline.push((caller.pipeline, own));
        }
    }
}
