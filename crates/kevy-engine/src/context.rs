//! The context in which a command runs.

use crate::{Effects, Keyspace, Wait};
use alloc::boxed::Box;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::time::Now;

/// Everything a command may read, change and write to.
#[derive(Debug)]
pub struct Context<'a> {
    /// The keys of this shard, including any that were temporarily moved here for a multi-shard transaction.
    pub keyspace: &'a mut Keyspace,
    /// Where the reply goes.
    pub reply: Encoder<'a>,
    /// Collects the commands (effects) that describe this command's changes to the log and to replicas.
    pub effects: &'a mut Effects,
    /// The current time, read once so that it stays the same throughout the command.
    pub now: Now,
    /// The keys and timeout to block on. Initially `None`, and set by a command such as `BLPOP` if it must block.
    pub wait: Option<Box<Wait>>,
}

impl<'a> Context<'a> {
    /// The context of a command that is about to run.
    #[inline]
    pub fn new(
        keyspace: &'a mut Keyspace,
        reply: Encoder<'a>,
        effects: &'a mut Effects,
        now: Now,
    ) -> Self {
        Self {
            keyspace,
            reply,
            effects,
            now,
            wait: None,
        }
    }

    /// Runs `command`, whose arity the caller has checked. If it fails, its partial reply is
    /// replaced with the error.
    ///
    /// # Errors
    /// Returns the error that was written as the reply, so that the caller can count it in the statistics.
    #[expect(
        clippy::inline_always,
        reason = "the call costs more than the usual path"
    )]
    #[inline(always)]
    pub fn run(&mut self, command: &crate::Command, args: Args<'_>) -> Result<(), ErrorReply> {
        let mark = self.reply.mark();
        self.effects.set_database(self.keyspace.database());
        let result = if self.keyspace.settles_commands() {
            self.run_and_settle(command, args)
        } else {
            (command.run)(self, args)
        };
        if let Err(error) = &result {
            self.reply.truncate(mark);
            self.reply.error(error);
        }
        result
    }

    #[inline(never)]
    fn run_and_settle(
        &mut self,
        command: &crate::Command,
        args: Args<'_>,
    ) -> Result<(), ErrorReply> {
        self.keyspace.settle_writes(None);
        let changes = self.effects.changes();
        let result = (command.run)(self, args);
        let has_changed = self.effects.changes() != changes;
        self.keyspace.settle_writes(has_changed.then_some(self.now));
        self.keyspace.settle_compression();
        result
    }
}
