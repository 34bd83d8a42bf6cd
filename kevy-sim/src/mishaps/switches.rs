//! A group gets its first scopes and loses its last ones, several times, and has a mishap at each change.

use super::episodes::Outcome;
use super::operator::Operator;
use super::{PREFIXES, SETTLED_WITHIN};
use crate::marks::Operation;
use crate::members::{Scene, What};
use crate::scopes::ScopesOptions;
use crate::swarm::pick;
use kevy_log::memory_disk::MemoryDisk;
use kevy_proto::election::BALLOT_FILE;
use kevy_proto::scope::SCOPE_MEMORY_FILE;

impl Operator {
    pub(super) async fn switch_scopes(&mut self) -> Outcome {
        let drawn = ScopesOptions::draw(&mut self.rng);
        let scopes = self.play.scopes.get().unwrap_or(drawn);
        let mut images = Vec::new();
        for _ in 0..pick(&mut self.rng, &[1, 2, 3]) {
            let all = self.shuffled();
            images.push(
                (0..all.len())
                    .map(|member| self.disk(member).copy(false))
                    .collect(),
            );
            self.write_everywhere().await?;
            let next = self.play.scopes.get().xor(Some(scopes));
            let hit = &all[..self.rng.below(all.len() as u64) as usize];
            if self.toss() {
                self.stop_for(next).await;
                self.restore_images(hit, &images);
            } else {
                self.begin_switch(next).await?;
                self.lose_election_state(hit);
            }
            self.start(&all).await;
            // The members cannot always tell which copy is the best. The documented remedy is to start them with the former scopes.
            if !hit.is_empty() && next.is_none() && !self.write(0, SETTLED_WITHIN).await? {
                self.stop_for(Some(scopes)).await;
                self.start(&all).await;
            }
            self.write_everywhere().await?;
        }
        Ok(())
    }

    /// Stops all members, and gives them `scopes` for their next start.
    async fn stop_for(&mut self, scopes: Option<ScopesOptions>) {
        self.stop_or_kill(&self.running()).await;
        self.play.scopes.set(scopes);
        self.play
            .context()
            .marks
            .perform(Operation::FirstOrLastScope);
        let table = scopes.map_or("", |scopes| scopes.table);
        self.play
            .findings
            .note(0, What::Trouble(format!("scopes = '{table}'")));
    }

    /// One member may miss the last write, and the group may be stopped again in the middle of the change.
    async fn begin_switch(&mut self, scopes: Option<ScopesOptions>) -> Outcome {
        let all = self.shuffled();
        if self.toss() {
            self.stop(&all[..1]).await;
            let prefix = self.rng.below(PREFIXES.len() as u64) as usize;
            self.try_to_write(prefix).await?;
        }
        self.stop_for(scopes).await;
        if self.toss() {
            self.start_in_any_order().await;
            self.pause(2.0).await;
            self.stop_or_kill(&all).await;
        }
        Ok(())
    }

    /// Gives each of `members` its image from an earlier change, mostly from the same one.
    fn restore_images(&mut self, members: &[usize], images: &[Vec<MemoryDisk>]) {
        let common = self.rng.below(images.len() as u64);
        for &member in members {
            let other = self.rng.below(images.len() as u64);
            let image = &images[pick(&mut self.rng, &[common, common, other]) as usize][member];
            self.play
                .shared
                .holdings
                .destroy(member, || self.disk(member).restore(image));
            self.record(Operation::OldImage, member);
        }
    }

    fn lose_election_state(&self, members: &[usize]) {
        for &member in members {
            self.disk(member)
                .remove_where(|name| [BALLOT_FILE, SCOPE_MEMORY_FILE].contains(&name));
            self.record(Operation::LostState, member);
        }
    }
}
