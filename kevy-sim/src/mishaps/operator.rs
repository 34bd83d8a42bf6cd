//! What the episodes are made of: stopping and starting members, writing keys, and finding them again.

use super::{PREFIXES, Play, SETTLED_WITHIN};
use crate::checks::Violation;
use crate::members::{AWAY, PROGRESS, Remedy, Scene, Troubles, Visitor, has_recovered};
use crate::reply::{Reply, request};
use crate::turmoil_host::{Crash, SimulatedDisk};
use crate::world::{World, simulated_time, sleep};
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// A member stays down until the operator starts it.
const FOR_GOOD: Duration = Duration::from_hours(1);

pub(super) struct Operator {
    pub(super) play: Rc<Play>,
    pub(super) visitor: Visitor<Play>,
    pub(super) rng: Rng,
    /// By prefix: who has last acknowledged a write.
    pub(super) writers: [usize; PREFIXES.len()],
    /// The keys that every member has to serve.
    pub(super) owed: Vec<String>,
}

impl Operator {
    pub(super) fn new(play: &Rc<Play>, number: u32) -> Self {
        let rng = Rng::from_seed(Rng::from_seed(play.context().options.seed ^ 0x3154).next_u64());
        Self {
            play: Rc::clone(play),
            visitor: Visitor::new(play, number),
            rng,
            writers: Default::default(),
            owed: Vec::new(),
        }
    }

    pub(super) fn toss(&mut self) -> bool {
        self.rng.below(2) == 0
    }

    pub(super) fn disk(&self, member: usize) -> SimulatedDisk {
        self.play.disks.borrow()[member].clone()
    }

    pub(super) fn down_after(&self) -> Duration {
        self.play.options().timing().down_after
    }

    /// Waits for up to so many times `down_after`.
    pub(super) async fn pause(&mut self, most: f64) {
        sleep(self.down_after().mul_f64(most * self.rng.unit_f64())).await;
    }

    pub(super) fn order(&self, order: impl FnOnce(&mut Troubles<Play>, &mut World) + 'static) {
        self.play.orders.borrow_mut().push(Box::new(order));
    }

    pub(super) async fn await_down(&self, members: &[usize], is_down: bool) {
        while members
            .iter()
            .any(|member| self.play.down.borrow().contains(member) != is_down)
        {
            sleep(self.play.options().tick).await;
        }
    }

    pub(super) fn terminate(&self, member: usize) {
        self.order(move |troubles, sim| troubles.terminate(sim, member, FOR_GOOD));
    }

    pub(super) async fn stop(&self, members: &[usize]) {
        members.iter().for_each(|member| self.terminate(*member));
        self.await_down(members, true).await;
    }

    pub(super) async fn kill(&self, members: &[usize]) {
        for &member in members {
            self.order(move |troubles, sim| {
                troubles.crash_for(sim, member, Crash::Process, false, FOR_GOOD);
            });
        }
        self.await_down(members, true).await;
    }

    pub(super) async fn stop_or_kill(&mut self, members: &[usize]) {
        if self.toss() {
            self.stop(members).await;
        } else {
            self.kill(members).await;
        }
    }

    /// Starts those that are down.
    pub(super) async fn start(&self, members: &[usize]) {
        for &member in members
            .iter()
            .filter(|member| self.play.down.borrow().contains(member))
        {
            self.order(move |troubles, sim| {
                troubles
                    .remedies
                    .push((sim.elapsed(), Remedy::Start(member)));
            });
        }
        self.await_down(members, false).await;
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.play.options().members)
            .filter(|member| !self.play.down.borrow().contains(member))
            .collect()
    }

    /// Sets a new key, and returns it if that was acknowledged.
    pub(super) async fn write_on(
        &mut self,
        member: usize,
        prefix: usize,
        value: &str,
    ) -> Option<String> {
        let key = self.play.shared.holdings.new_key(PREFIXES[prefix]);
        self.visitor.go_to(member);
        self.visitor
            .ask(vec![request(["SET", &key, value])])
            .await
            .filter(|replies| *replies == [Reply::OK])?;
        self.play.shared.holdings.owe(key.clone());
        Some(key)
    }

    /// Looks for the writer of a prefix for so long. Returns whether it has acknowledged a key, which all running members then have.
    pub(super) async fn write(
        &mut self,
        prefix: usize,
        within: Duration,
    ) -> Result<bool, Violation> {
        let until = simulated_time() + within;
        while simulated_time() < until {
            for member in self.running() {
                if let Some(key) = self.write_on(member, prefix, "1").await {
                    self.writers[prefix] = member;
                    self.owed.push(key.clone());
                    return self.await_keys(&[key]).await.map(|()| true);
                }
            }
            sleep(AWAY * 2).await;
        }
        Ok(false)
    }

    pub(super) async fn must_write(&mut self, prefix: usize) -> Result<(), Violation> {
        let is_written = self.write(prefix, SETTLED_WITHIN).await?;
        is_written.then_some(()).ok_or_else(|| {
            Violation::new(PROGRESS, format!("nobody writes '{}'", PREFIXES[prefix]))
        })
    }

    async fn await_keys(&mut self, keys: &[String]) -> Result<(), Violation> {
        let until = simulated_time() + SETTLED_WITHIN;
        for member in self.running() {
            self.visitor.go_to(member);
            loop {
                let replies = self
                    .visitor
                    .ask(keys.iter().map(|key| request(["EXISTS", key])).collect())
                    .await
                    .unwrap_or_default();
                let Some(at) =
                    (0..keys.len()).find(|at| replies.get(*at) != Some(&Reply::Integer(1)))
                else {
                    break;
                };
                if simulated_time() > until {
                    return Err(Violation::new(
                        "no_lost_ack",
                        format!("n{member} answers {:?} for {}", replies.get(at), keys[at]),
                    ));
                }
                sleep(AWAY * 2).await;
            }
        }
        Ok(())
    }

    /// Waits until all members count, and serve all keys.
    pub(super) async fn settle(&mut self) -> Result<(), Violation> {
        sleep(self.down_after() * 2).await;
        let until = simulated_time() + SETTLED_WITHIN;
        while let Some(member) = self
            .running()
            .into_iter()
            .find(|member| !has_recovered(&self.disk(*member)))
        {
            if simulated_time() > until {
                return Err(Violation::new(
                    PROGRESS,
                    format!("the copy of n{member} does not count"),
                ));
            }
            sleep(AWAY).await;
        }
        self.await_keys(&self.owed.clone()).await
    }
}
