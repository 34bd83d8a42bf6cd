//! An operator, who works on one member after another amid the other faults. Its choices have a random stream of their own.

mod files;
mod holdings;
mod neighbours;
mod replacing;

pub(crate) use files::{copies_on, has_recovered, within};
pub(super) use holdings::keep_writing;
pub(crate) use holdings::{Holdings, KEPT, keys_on};
pub(super) use neighbours::Neighbours;

use super::{Remedy, Scene, Stage, Troubles, What, name_of};
use crate::checks::Violation;
use crate::marks::Operation;
use crate::swarm::{Options, pick};
use crate::turmoil_host::{Node, SimulatedDisk};
use crate::world::World;
use kevy_config::AppendFsync;
use kevy_proto::election::BALLOT_FILE;
use kevy_proto::group::GROUP_FILE;
use kevy_proto::rng::Rng;
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use std::time::Duration;

/// The seeds below this have no operator. The tests sweep them for the mutants of elections and scopes.
pub const FIRST_OPERATOR_SEED: u64 = 1000;

/// Whether the members of this seed have an operator.
pub fn has_operator(options: &Options) -> bool {
    options.cluster.is_some() && options.seed >= FIRST_OPERATOR_SEED && options.seed % 23 < 9
}

fn works_on_files(options: &Options) -> bool {
    has_operator(options) && !crate::changes::is_chosen(options)
}

/// Until a member has started, its files may still look whole.
const SETTLES_WITHIN: Duration = Duration::from_secs(1);

/// The first delay after a failed snapshot.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(5);

/// How soon a member without clients must record that its last write is durable. Keys may go on expiring for a while.
const CONFIRMS_WITHIN: Duration = Duration::from_secs(20);

/// What is done to the directory of a stopped member.
const ON_DIRECTORIES: [Operation; 10] = [
    Operation::BitRot,
    Operation::BitRot,
    Operation::BitRot,
    Operation::Repair,
    Operation::Repair,
    Operation::Reset,
    Operation::NewDisk,
    Operation::OwnData,
    Operation::LostState,
    Operation::LostGroupId,
];

/// What a member has lost, so that it must not count as a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Some or all of its keys.
    Data,
    /// `elect.meta` or `scopes.meta`.
    State,
    /// Both.
    Disk,
}

pub(super) struct Operator {
    rng: Rng,
    next_at: Duration,
    /// What awaits the next start of a member.
    due: Option<(usize, Operation)>,
    /// A member that runs, or ran, with a rotten snapshot.
    rotten: Option<usize>,
    /// Disks that the other faults may lose once all copies are whole again. Only a minority is ever incomplete.
    withheld_wipes: u32,
}

impl Operator {
    pub(super) fn of(options: &Options, now: Duration) -> Option<Self> {
        let mut rng = Rng::from_seed(options.seed ^ 0x09e4);
        works_on_files(options).then(|| Self {
            next_at: now + Duration::from_millis(rng.below(4000)),
            rng,
            due: None,
            rotten: None,
            withheld_wipes: 0,
        })
    }
}

fn disk_of(node: &Node) -> &SimulatedDisk {
    node.disk.as_ref().expect("members have disks")
}

fn is_rotten(node: &Node) -> bool {
    disk_of(node).has_rotted.get() && !files::is_intact(disk_of(node))
}

impl<P: Scene> Stage<P> {
    /// Before the first start, gives up to two members data of their own. Returns one that must be reset before the group forms.
    pub(super) fn bring_data(&self) -> Option<usize> {
        let options = &self.play.context().options;
        let mut rng = Rng::from_seed(options.seed ^ 0xb007);
        let count = pick(&mut rng, &[0, 0, 0, 0, 1, 2]) * usize::from(works_on_files(options));
        let first = rng.below(self.nodes.len() as u64) as usize;
        let mut members = (first..first + count).map(|member| member % self.nodes.len());
        for node in &self.nodes {
            disk_of(node).is_scrubbed.set(works_on_files(options));
        }
        for member in members.clone() {
            let node = &self.nodes[member];
            import(&*self.play, node, &mut rng);
            let what = What::Trouble("brings data".into());
            self.play.findings().note_at(Duration::ZERO, member, what);
        }
        members
            .next_back()
            .filter(|_| count > 1 && options.scopes.is_none())
    }

    /// A snapshot that has failed is tried again after a delay, which doubles for as long as the faults last.
    pub(super) fn await_scrub(&self, sim: &mut World) -> Result<(), Violation> {
        let until = sim.elapsed() + self.play.options().lasts + SNAPSHOT_RETRY;
        while sim.elapsed() < until && self.nodes.iter().any(is_rotten) {
            self.step(sim)?;
        }
        Ok(())
    }

    /// Once the clients have ended, damage in the last write of a member under `always` must soon differ from a torn tail.
    pub(super) fn await_confirmation(&self, sim: &mut World) -> Result<(), Violation> {
        let options = &self.play.context().options;
        let member = options.seed as usize % self.nodes.len();
        let is_always = self.play.options().disks[member].appendfsync == AppendFsync::Always;
        let until = sim.elapsed() + CONFIRMS_WITHIN;
        while is_always
            && works_on_files(options)
            && !files::is_last_write_guarded(disk_of(&self.nodes[member]))
        {
            if sim.elapsed() > until {
                let what =
                    format!("damage in the last write of n{member} would pass for a torn tail");
                return Err(Violation::new("damage_is_found", what));
            }
            let next = sim.elapsed() + SETTLES_WITHIN;
            self.step_until(sim, SETTLES_WITHIN * 2, |sim| sim.elapsed() >= next)?;
        }
        Ok(())
    }

    /// In the end no member runs on damaged files.
    pub(super) fn check_scrubbed(&self) -> Result<(), Violation> {
        self.nodes
            .iter()
            .position(is_rotten)
            .map_or(Ok(()), |member| {
                Err(Violation::new(
                    "damage_is_found",
                    format!("the files of n{member} are still damaged"),
                ))
            })
    }

    /// The group has waited for long enough to have elected a primary.
    pub(super) fn choose_data(&self, sim: &mut World, member: usize) -> Result<(), Violation> {
        if self.play.is_writable() {
            let what = "members with unrelated data have elected a primary";
            return Err(Violation::new("unrelated_data_waits", what));
        }
        sim.crash(name_of(member));
        files::reset(disk_of(&self.nodes[member]), sim.elapsed());
        sim.restart(name_of(member));
        self.play.context().marks.perform(Operation::UnrelatedData);
        Ok(())
    }
}

/// Writes a directory as `kevy import` does, with keys under every prefix.
fn import(play: &impl Scene, node: &Node, rng: &mut Rng) {
    let (holdings, prefixes) = (&play.shared().holdings, play.prefixes());
    let keys: Vec<_> = (prefixes.iter().cycle())
        .take(prefixes.len() * (1 + rng.below(4) as usize))
        .map(|prefix| holdings.new_key(prefix))
        .collect();
    // With several shards the directory is like one of an earlier release, and is converted at the start.
    files::import(
        disk_of(node),
        node.options.shards,
        (0, &keys),
        rng.next_u64(),
    );
    keys.into_iter().for_each(|key| holdings.owe(key));
}

impl<P: Scene> Troubles<P> {
    /// A member that was reset before the first election may have lost its copy like any other.
    pub(super) fn count_first_reset(&mut self) {
        let was_reset = self
            .play
            .context()
            .marks
            .performed(Operation::UnrelatedData)
            > 0;
        if let Some(operator) = self.operator.as_mut().filter(|_| was_reset) {
            operator.withheld_wipes = std::mem::take(&mut self.wipes_left);
        }
    }

    /// Stops the next member to work on, once the last one has recovered.
    pub(super) fn operate(&mut self, sim: &mut World) {
        let now = sim.elapsed();
        self.watch_rotten(now, |_, disk| !disk.has_rotted.get());
        let is_due = |operator: &mut Operator| operator.due.is_none() && operator.next_at <= now;
        let Some(mut operator) = self.operator.take_if(is_due) else {
            return;
        };
        operator.next_at = now + Duration::from_millis(100);
        operator
            .rotten
            .take_if(|member| files::is_intact(disk_of(&self.nodes[*member])));
        if operator.rotten.is_none() && self.are_all_whole() {
            self.wipes_left += std::mem::take(&mut operator.withheld_wipes);
            match operator.rng.below(48) {
                0..6 => self.stop_for_work(sim, &mut operator),
                6 | 7 => self.rot_while_running(sim, &mut operator),
                _ => {}
            }
        }
        self.operator = Some(operator);
    }

    fn rot_while_running(&mut self, sim: &World, operator: &mut Operator) {
        let member = operator.rng.below(self.nodes.len() as u64) as usize;
        if let Some(place) = files::rot_snapshot(disk_of(&self.nodes[member]), &mut operator.rng) {
            operator.rotten = Some(member);
            operator.withheld_wipes = std::mem::take(&mut self.wipes_left);
            self.play
                .context()
                .marks
                .perform(Operation::RotWhileRunning);
            self.record(sim, Operation::RotWhileRunning.name(), member, &place);
        }
    }

    /// A member loses its copy if it starts before the scrub has replaced its rotten snapshot.
    fn watch_rotten(&mut self, now: Duration, is_lost: impl Fn(usize, &SimulatedDisk) -> bool) {
        let is_lost = |member: &mut usize| is_lost(*member, disk_of(&self.nodes[*member]));
        if let Some(operator) = &mut self.operator
            && let Some(member) = operator.rotten.take_if(is_lost)
        {
            operator.next_at = now + SETTLES_WITHIN;
            self.play.lost(now, member, Loss::Data);
        }
    }

    fn are_all_whole(&self) -> bool {
        let is_wipe = |(_, remedy): &(_, Remedy)| matches!(remedy, Remedy::Lose(..));
        self.play.is_writable()
            && !self.remedies.iter().any(is_wipe)
            && self.nodes.iter().all(|node| has_recovered(disk_of(node)))
            // One that was paused at its start has not found its damage yet.
            && !self.nodes.iter().any(is_rotten)
    }

    fn stop_for_work(&mut self, sim: &mut World, operator: &mut Operator) {
        let rng = &mut operator.rng;
        let prefix = rng.below(self.play.prefixes().len() as u64) as usize;
        let writer = self.play.writer_of(prefix).filter(|_| rng.below(2) == 0);
        let member = writer.unwrap_or(rng.below(self.nodes.len() as u64) as usize);
        let longest = pick(rng, &[50, 2_000, 12_000]) / u64::from(self.play.options().haste);
        let down_for = Duration::from_millis(1 + rng.below(longest));
        operator.due = Some((member, pick(rng, &ON_DIRECTORIES)));
        operator.withheld_wipes = std::mem::take(&mut self.wipes_left);
        if rng.below(3) == 0 {
            self.crash_for(
                sim,
                member,
                crate::turmoil_host::Crash::Process,
                false,
                down_for,
            );
        } else {
            self.terminate(sim, member, down_for);
        }
    }

    /// Does what awaits the start of this member.
    pub(super) fn work_on(&mut self, sim: &World, member: usize) {
        self.play.shared().holdings.collect(member);
        self.watch_rotten(sim.elapsed(), |rotten, disk| {
            rotten == member && !files::is_intact(disk)
        });
        let Some(mut operator) = self.operator.take() else {
            return;
        };
        if let Some((_, operation)) = operator.due.take_if(|(due, _)| *due == member) {
            if let Some(detail) = self.perform(sim, member, operation, &mut operator.rng) {
                self.play.context().marks.perform(operation);
                self.record(sim, operation.name(), member, &detail);
            }
            operator.next_at = sim.elapsed() + SETTLES_WITHIN;
        }
        self.operator = Some(operator);
    }

    /// Returns what the timeline adds to the name of the operation, unless that was not possible.
    fn perform(
        &self,
        sim: &World,
        member: usize,
        operation: Operation,
        rng: &mut Rng,
    ) -> Option<String> {
        let (node, holdings, now) = (
            &self.nodes[member],
            &self.play.shared().holdings,
            sim.elapsed(),
        );
        let disk = disk_of(node);
        let mut detail = String::new();
        let loss = match operation {
            Operation::BitRot | Operation::Repair => {
                let has_exited = self.exited.contains(&member);
                match holdings.destroy(member, || files::rot(disk, has_exited, rng)) {
                    Ok(place) => detail = format!(" {}", place?),
                    Err(violation) => self.play.accuse(violation),
                }
                if operation == Operation::Repair {
                    files::repair(disk, now, rng.next_u64());
                }
                Loss::Data
            }
            Operation::Reset => {
                files::reset(disk, now);
                Loss::Disk
            }
            Operation::NewDisk | Operation::OwnData => {
                holdings.destroy(member, || disk.wipe());
                if operation == Operation::OwnData {
                    import(&*self.play, node, rng);
                }
                Loss::Disk
            }
            Operation::LostState => {
                disk.remove_where(|name| [BALLOT_FILE, SCOPE_MEMORY_FILE].contains(&name));
                Loss::State
            }
            Operation::LostGroupId => {
                disk.remove_where(|name| name == GROUP_FILE);
                return Some(detail);
            }
            Operation::UnrelatedData
            | Operation::RotWhileRunning
            | Operation::ReusedAddress
            | Operation::Takeover
            | Operation::ScopesEdit
            | Operation::Restore
            | Operation::OldImage
            | Operation::Swap
            | Operation::StartAlone
            | Operation::ColdStart
            | Operation::OverlappingStops
            | Operation::CrashInFullSync
            | Operation::RestoreToTime
            | Operation::MissingVolumes
            | Operation::FirstOrLastScope
            | Operation::PeersChange => return None,
        };
        self.play.lost(now, member, loss);
        Some(detail)
    }
}
