//! Sends the commands of a pipeline to all their shards at once.

use super::Driver;
use crate::call::Wait;
use crate::cluster::redirect::{is_redirect, lacks_replicas};
use crate::cluster::router::{Outcomes, RoutedCall, by_target, note_failure};
use crate::link::{Failure, LinkOwner};
use crate::pipeline::window;
use crate::{Address, Call, KevyError, KevyResult, Reply};

/// A node, and the positions of the commands that go to it.
type Group = (Address, Vec<usize>);

impl<C: LinkOwner> Driver<C> {
    /// Runs a pipeline. Commands go to all shards in batches of limited size (windows). Those that need a
    /// retry are then resent one by one, in order.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> KevyResult<Vec<Reply>> {
        let (mut routed_calls, mut groups) = self.deal(calls);
        if self.router.wants_refresh(self.refreshed_at.elapsed()) {
            self.refresh().await;
            (routed_calls, groups) = self.deal(calls);
        }
        let mut outcomes: Outcomes = calls.iter().map(|_| None).collect();
        let mut rest: Vec<&[usize]> = Vec::with_capacity(groups.len());
        for (target, all) in &groups {
            self.note_transactions(target, all, &mut routed_calls);
            if let Err(error) = self.begin(target, all, calls).await {
                note_failure(&routed_calls, all, Failure::unsent(error), &mut outcomes);
                rest.push(&[]);
            } else {
                rest.push(all);
            }
        }
        while rest.iter().any(|positions| !positions.is_empty()) {
            let mut windows = Vec::with_capacity(groups.len());
            for ((target, _), positions) in groups.iter().zip(&mut rest) {
                let waiting: Vec<_> = positions.iter().map(|at| &calls[*at]).collect();
                let (now, later) = positions.split_at(window(&waiting));
                *positions = later;
                let begun = self.transmit(target, &waiting[..now.len()]).await;
                windows.push((now, begun));
            }
            for (index, (now, begun)) in windows.into_iter().enumerate() {
                let target = &groups[index].0;
                let collected = self.collect(target, now, begun, &mut outcomes).await;
                if let Err((at, failure)) = collected {
                    note_failure(&routed_calls, &now[at..], failure, &mut outcomes);
                    // Later commands for this node are held back, so that they cannot overtake the failed ones.
                    rest[index] = &[];
                }
            }
        }
        self.vet(&mut routed_calls, &outcomes).await;
        let mut replies = Vec::with_capacity(calls.len());
        let mut has_waited = false;
        for (mut routed, outcome) in routed_calls.into_iter().zip(outcomes) {
            if has_waited {
                routed.make_late();
            }
            has_waited |=
                matches!(&outcome, Some(Ok(reply)) if is_redirect(reply) || lacks_replicas(reply));
            replies.push(self.finish(routed, outcome).await?);
        }
        Ok(replies)
    }

    fn deal<'a>(&mut self, calls: &'a [Call]) -> (Vec<RoutedCall<'a>>, Vec<Group>) {
        let routed_calls: Vec<_> = calls
            .iter()
            .map(|call| self.router.begin_call(call))
            .collect();
        let groups = by_target(&routed_calls);
        for (target, _) in &groups {
            self.drop_if_ended(target);
        }
        (routed_calls, groups)
    }

    /// Marks the commands from `MULTI` to `EXEC` as not retryable, since a retry would run outside the transaction.
    fn note_transactions(
        &mut self,
        target: &Address,
        all: &[usize],
        routed_calls: &mut [RoutedCall<'_>],
    ) {
        let mut open = self.transaction(target);
        for at in all {
            let before = open;
            open = open.after(routed_calls[*at].call());
            if before.multi || open.multi {
                routed_calls[*at].make_last();
            }
        }
    }

    async fn begin(&mut self, target: &Address, all: &[usize], calls: &[Call]) -> KevyResult<()> {
        let link = self.reach(target).await?;
        link.begin(all.iter().map(|at| &calls[*at]), Wait::Usual)
    }

    /// Sends one batch of a pipeline's commands to a shard.
    async fn transmit(&mut self, target: &Address, calls: &[&Call]) -> Result<(), Failure> {
        if calls.is_empty() {
            return Ok(());
        }
        let client = self.clients.get_mut(target);
        let link = client.ok_or(Failure::unsent(KevyError::Closed))?.link();
        calls.iter().for_each(|call| link.queue(call));
        link.flush().await.map_err(Failure::sent)
    }

    /// Reads a shard's replies to one batch into `outcomes`. An error includes the number of replies read before the failure.
    async fn collect(
        &mut self,
        target: &Address,
        positions: &[usize],
        begun: Result<(), Failure>,
        outcomes: &mut Outcomes,
    ) -> Result<(), (usize, Failure)> {
        if let Err(failure) = begun {
            return Err((0, failure));
        }
        for (count, at) in positions.iter().enumerate() {
            let received = match self.clients.get_mut(target) {
                Some(client) => client.link().receive().await,
                None => Err(KevyError::Closed),
            };
            outcomes[*at] = Some(Ok(received.map_err(|error| (count, Failure::sent(error)))?));
        }
        Ok(())
    }

    /// Disables retries for scripts that raised an error such as `MOVED` themselves, since they may already have written. To tell, it
    /// sends a harmless probe script, which fails the same way only if the server really refuses. This must precede any retry delay,
    /// during which a refusal such as `LOADING` could end.
    async fn vet(&mut self, routed_calls: &mut [RoutedCall<'_>], outcomes: &Outcomes) {
        for (routed, outcome) in routed_calls.iter_mut().zip(outcomes) {
            let Some(Ok(reply @ Reply::Error(_))) = outcome else {
                continue;
            };
            // A connection in `MULTI` would queue the probe script, which checks whether the error came from the server, instead of
            // running it.
            let is_queued = routed.is_last() || self.transaction(routed.target()).multi;
            let is_vouched = match self.clients.get_mut(routed.target()) {
                Some(client) if !is_queued => client.link().vouches_for(routed.call(), reply).await,
                Some(_) | None => false,
            };
            if !is_vouched {
                routed.make_last();
            }
        }
    }

    async fn finish(
        &mut self,
        mut routed: RoutedCall<'_>,
        outcome: Option<Result<Reply, Failure>>,
    ) -> KevyResult<Reply> {
        let outcome = match outcome {
            Some(outcome) => outcome,
            None if routed.is_last() => return Err(KevyError::Closed),
            None => {
                // Route the command again, since retrying an earlier command may have revealed a new slot owner.
                routed = self.begin_call(routed.call()).await;
                self.attempt(&mut routed).await
            }
        };
        self.carry(routed, outcome).await
    }
}
