//! Runs batched commands whose notifications or invalidations must be ordered, and tags each with its position in the
//! batch (decision 0007).

use super::part::{Caller, Part, Replies, Step};
use crate::clients::notifies;
use crate::exec::Unit;
use crate::exec::parse::command_table::Class;
use crate::exec::run::keys::Call;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::executor::number;
use kevy_proto::command::{Join, Keys};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder, Span};
use smallvec::SmallVec;

impl Shard {
    #[inline]
    pub(super) fn run_observed_step(
        &mut self,
        unit: &mut Unit,
        (part, caller): (&Part, &Caller),
        (step, spans): (Step, &[Span]),
        replies: &mut Replies,
    ) {
        let (id, index, input) = (part.store, usize::from(step.index), &part.stamp.input[..]);
        let (command, args) = (
            self.commands.found(index).on_keys(),
            Args::new(input, spans),
        );
        self.clients.advance_position(step.start);
        if let Class::Split(how) = self.commands.class(index)
            && (command.is_write() || notifies(&self.env))
        {
            let call = Call {
                command,
                args,
                version: caller.version,
                may_attach: self.exec.allows_attachments,
            };
            self.metrics.measure(&self.env, index, args.len());
            self.run_key_by_key(unit, id, (call, how), (input, spans), replies);
            self.end_step(step, replies);
        } else {
            self.run_step(
                unit,
                (id, false),
                step,
                (&part.stamp.input, spans, caller.version),
                replies,
            );
        }
        if caller.tracks {
            self.clients.remember_reads(
                &self.env,
                &mut self.stores,
                command,
                args,
                Some(caller.connection),
            );
        }
    }

    /// Runs one store's share of a command such as `DEL` key by key, so that its notifications can be merged with those
    /// of other stores in argument order.
    fn run_key_by_key(
        &mut self,
        unit: &mut Unit,
        id: ShardId,
        (call, how): (Call<'_>, Join),
        (input, spans): (&[u8], &[Span]),
        replies: &mut Replies,
    ) {
        let Keys::Range { step, .. } = call.command.keys else {
            unreachable!("its class says so");
        };
        let (mut sum, mut reply) = (0, BytesMut::new());
        for key in spans[1..].chunks(step as usize) {
            self.clients.advance_position(key[0].start as u32);
            let own: SmallVec<[Span; 3]> = spans[..1].iter().chain(key).copied().collect();
            let args = Args::new(input, &own);
            if how == Join::ByPosition {
                self.reply_strings(
                    unit,
                    id,
                    args.skip(1).iter(),
                    call,
                    &mut replies.bytes,
                    |end| {
                        replies.ends.push(end);
                    },
                );
                continue;
            }
            reply.clear();
            match self.run_and_record(
                unit,
                id,
                Call {
                    args,
                    ..call.for_part()
                },
                &mut reply,
            ) {
                Ok(_) if how == Join::Sum => sum += number(&reply),
                Ok(_) => {}
                Err(error) => self.metrics.count_failed(&error),
            }
        }
        if how == Join::Sum {
            Encoder::new(&mut replies.bytes, call.version).integer(sum);
            replies.end();
        } else if how != Join::ByPosition {
            replies.bytes.extend_from_slice(&reply);
            replies.end();
        }
    }

    /// Serves the blocked clients whose keys were changed by the first `steps` commands of `part`. Their replies are ordered after all
    /// notifications of the command or transaction that unblocked them, in all stores.
    pub(super) fn serve_after(&mut self, unit: &mut Unit, part: &Part, steps: usize) {
        if let Some(last) = part.steps[..steps]
            .last()
            .filter(|_| self.clients.has_ready_keys())
        {
            let begun = part
                .transactions
                .partition_point(|transaction| transaction.start < last.start);
            if let Some(transaction) = part.transactions[..begun].last() {
                self.clients.advance_position(transaction.end);
            }
        }
        self.serve_waiters(unit);
    }
}
