//! One mishap after another, each to a group that has settled. An episode writes to one prefix, and gets the members in a random
//! order with the writer of that prefix first.

use super::operator::Operator;
use super::{PREFIXES, SETTLED_WITHIN};
use crate::checks::Violation;
use crate::marks::Operation;
use crate::members::{AWAY, KEPT, PROGRESS, Scene, What, copies_on, keys_on};
use crate::swarm::pick;
use crate::world::{simulated_time, sleep};
use kevy_proto::domain::Contents;

const EPISODES: usize = 3;
/// No member has a longer backlog, so that a few long values force a full sync.
pub(super) const BACKLOG_BYTES: u64 = 16 * 1024;

pub(super) type Outcome = Result<(), Violation>;

impl Operator {
    pub(super) async fn run(mut self) -> Outcome {
        self.write_everywhere().await?;
        for _ in 0..EPISODES {
            let prefix = self.rng.below(PREFIXES.len() as u64) as usize;
            self.must_write(prefix).await?;
            let mut all = self.shuffled();
            all.sort_by_key(|member| *member != self.writers[prefix]);
            match self.rng.below(7) {
                0 => self.restore_old_image(prefix, &all).await?,
                1 => self.swap_directories(prefix, &all).await?,
                2 => self.start_alone(prefix, &all).await?,
                3 => self.start_cold(prefix, &all).await,
                4 => self.overlap_stops(prefix, &all).await?,
                5 => self.start_without_volumes(prefix, &all).await?,
                _ => self.crash_in_full_sync(prefix, &all).await?,
            }
            self.start(&all).await;
            self.settle().await?;
        }
        if self.toss() {
            self.go_back_in_time().await?;
        }
        self.write_everywhere().await?;
        if self.toss() {
            self.switch_scopes().await?;
        }
        Ok(())
    }

    pub(super) async fn write_everywhere(&mut self) -> Outcome {
        for prefix in 0..PREFIXES.len() {
            self.must_write(prefix).await?;
        }
        self.settle().await
    }

    /// A scope without a fallback has no writer while that is down.
    pub(super) async fn try_to_write(&mut self, prefix: usize) -> Outcome {
        self.write(prefix, self.down_after() * 3).await.map(drop)
    }

    async fn write_or_idle(&mut self, prefix: usize) -> Outcome {
        self.pause(2.0).await;
        if self.toss() {
            self.try_to_write(prefix).await?;
        }
        Ok(())
    }

    pub(super) fn shuffled(&mut self) -> Vec<usize> {
        let mut all: Vec<_> = (0..self.play.options().members).collect();
        all.sort_by_cached_key(|_| self.rng.next_u64());
        all
    }

    pub(super) async fn start_in_any_order(&mut self) {
        let most = pick(&mut self.rng, &[0.0, 0.5, 2.0]);
        for member in self.shuffled() {
            self.start(&[member]).await;
            self.pause(most).await;
        }
    }

    pub(super) fn record(&self, operation: Operation, member: usize) {
        self.play.context().marks.perform(operation);
        if operation == Operation::OldImage {
            self.play.votes.borrow_mut().note_old_image(member);
            self.play.observer.borrow_mut().note_old_image(member);
        }
        self.play
            .findings
            .note(member, What::Trouble(operation.name().into()));
    }

    /// All other members have the writes that the image lacks, and perhaps a later term.
    async fn restore_old_image(&mut self, prefix: usize, all: &[usize]) -> Outcome {
        let member = all[pick(&mut self.rng, &[0, 0, 1])];
        let image = self.disk(member).copy(false);
        if self.toss() {
            self.stop_or_kill(&all[..1]).await;
            self.write_or_idle(prefix).await?;
            self.start(all).await;
            self.settle().await?;
        }
        self.must_write(prefix).await?;
        let stopped = if self.toss() { all } else { &[member] };
        self.stop_or_kill(stopped).await;
        self.pause(2.0).await;
        self.play
            .shared
            .holdings
            .destroy(member, || self.disk(member).restore(&image));
        self.record(Operation::OldImage, member);
        self.start_in_any_order().await;
        Ok(())
    }

    fn swap(&self, pair: [usize; 2]) {
        let [one, other] = pair.map(|member| self.disk(member).copy(false));
        for (member, volume) in pair.into_iter().zip([other, one]) {
            self.disk(member).restore(&volume);
            self.record(Operation::Swap, member);
        }
    }

    /// One of the two directories may be stale. They are swapped back, or stay.
    async fn swap_directories(&mut self, prefix: usize, all: &[usize]) -> Outcome {
        let pair = [all[1], all[pick(&mut self.rng, &[0, 2])]];
        if self.toss() {
            self.stop(&pair[..1]).await;
            self.try_to_write(prefix).await?;
        }
        for _ in 0..pick(&mut self.rng, &[1, 2]) {
            let stopped = if self.toss() { all } else { &pair };
            self.stop(stopped).await;
            self.swap(pair);
            self.start_in_any_order().await;
            self.write_or_idle(prefix).await?;
        }
        Ok(())
    }

    /// The member that has run alone comes back with a minority that lacks the last write.
    async fn start_alone(&mut self, prefix: usize, all: &[usize]) -> Outcome {
        let (current, stale) = all.split_at(all.len() / 2 + 1);
        let (member, writes) = (pick(&mut self.rng, current), self.toss());
        self.stop(stale).await;
        self.try_to_write(prefix).await?;
        self.play.alone.set(Some(member));
        self.stop_or_kill(current).await;
        // The other client's last request must not reach it.
        sleep(self.visitor.patience).await;
        self.record(Operation::StartAlone, member);
        self.start(&[member]).await;
        sleep(AWAY * 5).await;
        let until = simulated_time() + SETTLED_WITHIN;
        while writes && self.write_on(member, prefix, "1").await.is_none() {
            if simulated_time() > until {
                return Err(Violation::new(
                    PROGRESS,
                    format!("n{member} does not write without peers"),
                ));
            }
            sleep(AWAY).await;
        }
        self.stop_or_kill(&[member]).await;
        self.play.alone.set(None);
        // Writes that wait for nobody leave a stale fallback in sync, so it would take over.
        if !(writes
            && self.play.context().options.scopes.is_some()
            && !self.play.options().awaits_followers())
        {
            self.start(&[stale, &[member]].concat()).await;
            self.try_to_write(prefix).await?;
        }
        Ok(())
    }

    /// A majority starts on empty directories beside a minority that lacks the last write. Then its volumes return.
    async fn start_without_volumes(&mut self, prefix: usize, all: &[usize]) -> Outcome {
        let (current, stale) = all.split_at(all.len() / 2 + 1);
        self.stop_or_kill(stale).await;
        self.try_to_write(prefix).await?;
        self.stop_or_kill(current).await;
        let mut volumes = Vec::new();
        for &member in current {
            volumes.push((member, self.disk(member).copy(false)));
            self.disk(member).wipe();
            self.record(Operation::MissingVolumes, member);
        }
        // If the remaining volumes are misplaced too, no member has its own record of the group's past.
        let is_misplaced = self.toss();
        let pairs = || stale.iter().zip(current).map(|(one, other)| [*one, *other]);
        if is_misplaced {
            pairs().for_each(|pair| self.swap(pair));
        }
        self.start_in_any_order().await;
        self.try_to_write(prefix).await?;
        if is_misplaced {
            self.stop_or_kill(all).await;
            pairs().for_each(|pair| self.swap(pair));
        } else if self.toss() {
            self.stop_or_kill(current).await;
        }
        for (member, volume) in volumes {
            self.stop_or_kill(&[member]).await;
            self.disk(member).restore(&volume);
            self.start(&[member]).await;
            self.pause(1.0).await;
        }
        Ok(())
    }

    /// The writer stops last, with a write of its own. That is owed if the writer is back before anybody may vote.
    async fn start_cold(&mut self, prefix: usize, all: &[usize]) {
        if all.len() >= 5 && self.play.context().options.seed % 2 == 1 {
            return self.start_cold_without_writer(prefix, all).await;
        }
        self.stop_or_kill(&all[1..]).await;
        let key = self.write_on(all[0], prefix, "1").await;
        self.stop_or_kill(all).await;
        self.record(Operation::ColdStart, all[0]);
        if self.toss() {
            self.owed.extend(key);
            self.start(&all[1..]).await;
            self.pause(0.6).await;
        } else {
            self.start_in_any_order().await;
        }
    }

    /// One follower has the writer's last write, and starts too late to vote. The others are a majority without both.
    async fn start_cold_without_writer(&mut self, prefix: usize, all: &[usize]) {
        self.stop_or_kill(&all[2..]).await;
        self.write_on(all[0], prefix, "1").await;
        sleep(self.play.options().heartbeat).await;
        self.stop_or_kill(all).await;
        self.record(Operation::ColdStart, all[1]);
        self.start(&all[2..]).await;
        sleep(self.down_after() / 2).await;
        self.start(&all[1..2]).await;
        sleep(self.down_after() * 2).await;
    }

    /// A stale member starts while the writer shuts down.
    async fn overlap_stops(&mut self, prefix: usize, all: &[usize]) -> Outcome {
        self.stop(&all[1..2]).await;
        self.try_to_write(prefix).await?;
        self.record(Operation::OverlappingStops, all[0]);
        self.terminate(all[0]);
        self.pause(0.3).await;
        self.start(&all[1..2]).await;
        self.await_down(&all[..1], true).await;
        self.write_or_idle(prefix).await
    }

    /// `old_copy_is_kept`: a member that crashes during a full sync has its old copy, or the new one.
    async fn crash_in_full_sync(&mut self, prefix: usize, all: &[usize]) -> Outcome {
        let (member, old) = (all[1], self.owed.clone());
        self.stop(&[member]).await;
        self.try_to_write(prefix).await?;
        for _ in 0..6 {
            self.write_on(
                self.writers[prefix],
                prefix,
                &"x".repeat(BACKLOG_BYTES as usize / 2),
            )
            .await;
        }
        self.try_to_write(prefix).await?;
        self.play.resyncing.take();
        self.start(&[member]).await;
        let (until, tick) = (
            simulated_time() + self.down_after() * 2,
            self.play.options().tick,
        );
        while !self.play.resyncing.borrow().contains(&member) {
            if simulated_time() > until {
                return Ok(());
            }
            sleep(tick / 2).await;
        }
        sleep(tick * pick(&mut self.rng, &[0, 0, 1, 3])).await;
        let killed = pick(&mut self.rng, &[&all[1..2], &all[..2], all]);
        self.kill(killed).await;
        self.record(Operation::CrashInFullSync, member);
        let (keys, copies) = (
            keys_on(&self.disk(member), KEPT),
            copies_on(&self.disk(member)).unwrap_or_default(),
        );
        let has = |is_it: fn(&Contents) -> bool| {
            copies
                .0
                .iter()
                .any(|(_, contents)| contents.values().any(is_it))
        };
        let has_new = has(|contents| matches!(contents, Contents::Installing(_)));
        if has(Contents::is_partial) || !(has_new || old.iter().all(|key| keys.contains(key))) {
            return Err(Violation::new(
                "old_copy_is_kept",
                format!("n{member} has no whole copy"),
            ));
        }
        self.start(&all[1..]).await;
        self.write_or_idle(prefix).await
    }
}
