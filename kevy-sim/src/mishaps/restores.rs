//! `restores_the_past`: a member's history gives the keys that the group had at an earlier time of that member's clock.
//!
//! The operator changes a database of its own, amid snapshots, failovers, full syncs and clock steps, and notes times in between.

use super::episodes::BACKLOG_BYTES;
use super::operator::Operator;
use super::{PREFIXES, SETTLED_WITHIN};
use crate::checks::Violation;
use crate::marks::Operation;
use crate::members::{AWAY, Scene};
use crate::reply::Reply;
use crate::reply::request;
use crate::swarm::pick;
use crate::world::{simulated_time, sleep};
use kevy_log::history::{Listing, Moment, Timeline, restore};
use kevy_log::{Opener, at_once};
use kevy_proto::time::Now;
use std::collections::BTreeSet;
use std::time::Duration;

const CHECK: &str = "restores_the_past";
const DATABASE: u32 = 13;
const STEPS: usize = 12;
/// The keys under no scope have a writer while any one member is down.
const PREFIX: usize = PREFIXES.len() - 1;

type Keys = BTreeSet<Vec<u8>>;

/// A time of a member's clock, and the keys then.
struct Probe {
    member: usize,
    time: u64,
    keys: Keys,
}

impl Operator {
    pub(super) async fn go_back_in_time(&mut self) -> Result<(), Violation> {
        let (mut keys, mut probes, members) =
            (Keys::new(), Vec::new(), self.play.options().members);
        for step in 0..STEPS {
            // Every running member logs a write right before and right after each probe, so no clock step hides its time.
            self.must_write(PREFIX).await?;
            let member = {
                let running = self.running();
                pick(&mut self.rng, &running)
            };
            let time = self.time_of(member).await;
            probes.extend(time.map(|time| Probe {
                member,
                time,
                keys: keys.clone(),
            }));
            self.change(&mut keys, step).await?;
            self.must_write(PREFIX).await?;
            self.disturb(member).await?;
        }
        self.start(&(0..members).collect::<Vec<_>>()).await;
        probes
            .iter()
            .try_for_each(|probe| self.check_restore(probe))
    }

    async fn time_of(&mut self, member: usize) -> Option<u64> {
        sleep(Duration::from_millis(2 + self.rng.below(1000))).await;
        self.visitor.go_to(member);
        let replies = self.visitor.ask(vec![request(["TIME"])]).await?;
        sleep(Duration::from_millis(2) + self.play.options().tick).await;
        let [Reply::Array(words)] = &replies[..] else {
            return None;
        };
        let [Reply::Bulk(seconds), Reply::Bulk(micros)] = &words[..] else {
            return None;
        };
        let number = |word: &[u8]| str::from_utf8(word).ok()?.parse::<u64>().ok();
        Some(number(seconds)? * 1000 + number(micros)? / 1000)
    }

    /// Sets a key, perhaps after a flush. That is repeated until it is acknowledged, which changes nothing more.
    async fn change(&mut self, keys: &mut Keys, step: usize) -> Result<(), Violation> {
        let (key, flushes) = (
            format!("{}past{step}", PREFIXES[PREFIX]),
            self.rng.below(4) == 0,
        );
        keys.retain(|_| !flushes);
        keys.insert(key.clone().into_bytes());
        let mut requests = vec![request(["SELECT", &DATABASE.to_string()])];
        requests.extend(flushes.then(|| request(["FLUSHDB", "LOCAL"])));
        let home = self.play.context().options.database().to_string();
        requests.extend([request(["SET", &key, "1"]), request(["SELECT", &home])]);
        let until = simulated_time() + SETTLED_WITHIN;
        while simulated_time() < until {
            self.visitor.go_to(self.writers[PREFIX]);
            if self.visitor.ask(requests.clone()).await == Some(vec![Reply::OK; requests.len()]) {
                return Ok(());
            }
            sleep(AWAY).await;
            self.must_write(PREFIX).await?;
        }
        Err(Violation::new(CHECK, format!("nobody writes {key}")))
    }

    async fn disturb(&mut self, member: usize) -> Result<(), Violation> {
        match self.rng.below(8) {
            0..=2 => {
                self.visitor.go_to(member);
                self.visitor.ask(vec![request(["BGSAVE"])]).await;
            }
            3 => {
                let millis = pick(&mut self.rng, &[-60_000, -5000, 0, 5000, 60_000]);
                self.order(move |troubles, sim| troubles.step_clock(sim, member, millis));
                sleep(AWAY + self.play.options().tick).await;
            }
            4 => {
                let writer = [self.writers[PREFIX]];
                self.stop_or_kill(&writer).await;
                if self.write(PREFIX, self.down_after() * 3).await? && self.toss() {
                    self.write_on(
                        self.writers[PREFIX],
                        PREFIX,
                        &"x".repeat(2 * BACKLOG_BYTES as usize),
                    )
                    .await;
                    self.write(PREFIX, self.down_after()).await?;
                }
                self.start(&writer).await;
                self.settle().await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// A time that the clock has shown more than once has several places, and the operator chooses. A resync may have set it aside.
    fn check_restore(&self, Probe { member, time, keys }: &Probe) -> Result<(), Violation> {
        let (image, mut found) = (self.disk(*member).copy(false), Vec::new());
        let opener = Opener {
            run: 0,
            seed: 0,
            now: Now::default(),
        };
        let fault = |what: String| Violation::new(CHECK, format!("n{member} at {time}: {what}"));
        for directory in image
            .files
            .keys()
            .filter_map(|name| name.strip_suffix(kevy_log::LAYOUT_FILE))
        {
            let disk = &mut crate::members::within(&image, directory);
            let mut listing =
                at_once(Listing::read(disk)).map_err(|error| fault(error.to_string()))?;
            listing.end_with_last_frame();
            for cut in at_once(Timeline::scan(
                disk,
                &listing,
                Some(Moment::Until(*time)),
                None,
            ))
            .cuts
            {
                let state = at_once(restore(disk, &cut, Some(&opener)))
                    .map_err(|error| fault(error.to_string()))?;
                found.push(
                    state
                        .keyspace
                        .iter()
                        .flat_map(|keyspace| keyspace.entries_of(DATABASE))
                        .map(|entry| entry.key().to_vec())
                        .collect::<Keys>(),
                );
            }
        }
        self.play.context().marks.perform(Operation::RestoreToTime);
        let sizes: Vec<_> = found.iter().map(Keys::len).collect();
        found.contains(keys).then_some(()).ok_or_else(|| {
            fault(format!(
                "it had {} keys, and the restores have {sizes:?} others",
                keys.len()
            ))
        })
    }
}
