//! What else befalls a group whose configuration changes. A seed has one kind of incident at most.

use super::{PREFIXES, Play};
use crate::checks::Violation;
use crate::marks::Operation;
use crate::members::{AWAY, Scene, Troubles, Visitor, What, has_orchestrator, name_of};
use crate::replication::backups;
use crate::reply::{Reply, request};
use crate::swarm::{Options, pick};
use crate::world::{World, simulated_time, sleep, timeout};
use kevy_elect::scope::UNSCOPED;
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

const CLIENT: u32 = 705;
/// How long the operator waits for a backup.
const BACKUP_WITHIN: Duration = Duration::from_secs(5);
/// A smaller group has no majority once a disk is lost.
const FEWEST_TO_LOSE_A_DISK: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    None,
    /// A member that restarts for a change comes back with an empty disk.
    LostDisk,
    /// `SCOPE TAKEOVER` goes to any member at any time.
    HastyTakeover,
    /// All members get new directories, and the last backup.
    Restore,
    /// The orchestrator's seeds may lose a disk after an edit. A take-over may be needed then, but excuses no loss.
    FailedDisk,
}

pub(super) struct Incidents {
    kind: Kind,
    /// The host whose disk is to be lost at its next restart, and how many hosts are members before the change.
    doomed: Cell<Option<(usize, usize)>>,
    has_lost_disk: Cell<bool>,
    has_forced: Cell<bool>,
    /// The keys of a backup, and the host that is to get them.
    backup: RefCell<Option<(Vec<String>, usize)>>,
    /// The last backup that was restored, and when.
    restored: RefCell<(Vec<String>, Duration)>,
}

impl Incidents {
    pub(super) fn new(options: &Options) -> Self {
        use Kind::{FailedDisk, HastyTakeover, LostDisk, None, Restore};
        let mut rng = Rng::from_seed(options.seed ^ 0x1c1d);
        Self {
            kind: if has_orchestrator(options) {
                FailedDisk
            } else {
                pick(
                    &mut rng,
                    &[None, None, LostDisk, LostDisk, HastyTakeover, Restore],
                )
            },
            doomed: Cell::default(),
            has_lost_disk: Cell::default(),
            has_forced: Cell::default(),
            backup: RefCell::default(),
            restored: RefCell::default(),
        }
    }

    pub(super) fn has_lost_disk(&self) -> bool {
        self.has_lost_disk.get()
    }

    pub(super) fn has_forced(&self) -> bool {
        self.has_forced.get() && self.kind != Kind::FailedDisk
    }

    pub(super) fn note_failed_disk(&self) {
        self.has_lost_disk.set(true);
    }

    pub(super) fn restored_at(&self) -> Duration {
        self.restored.borrow().1
    }

    /// A group of `members` begins a safe change, which restarts the first `restarted` hosts.
    pub(super) fn begin_change(&self, members: usize, restarted: usize, rng: &mut Rng) {
        if self.kind == Kind::LostDisk && members >= FEWEST_TO_LOSE_A_DISK {
            let host = rng.below(members.min(restarted) as u64) as usize;
            self.doomed.set(Some((host, members)));
        }
    }

    /// The change is in force.
    pub(super) fn end_change(&self) {
        self.doomed.set(None);
    }
}

/// Does to the disks what is due. Called after each step.
pub(super) fn react(troubles: &mut Troubles<Play>, sim: &mut World) {
    let play = Rc::clone(&troubles.play);
    let incidents = &play.incidents;
    if let Some((host, members)) = incidents.doomed.get()
        && play.rollout.is_outdated(host)
        && troubles.replace_disk(sim, host, members)
    {
        incidents.doomed.set(None);
        incidents.has_lost_disk.set(true);
    }
    if let Some((keys, host)) = incidents.backup.take() {
        troubles.restore(sim, &keys, host);
        incidents.restored.replace((keys, sim.elapsed()));
        play.begin_anew();
    }
}

/// Between two changes, the operator may take a backup of one of the `members`, and restore it. Returns whether it has.
pub(super) async fn restore(play: &Play, members: usize, rng: &mut Rng) -> bool {
    if play.incidents.kind != Kind::Restore {
        return false;
    }
    let [source, target] = [0; 2].map(|_| rng.below(members as u64) as usize);
    // A member may be down, or refuse because it lacks a scope.
    let Ok(Some(file)) = timeout(BACKUP_WITHIN, backups::fetch(name_of(source))).await else {
        return false;
    };
    let databases = match backups::read(&file) {
        Ok(databases) => databases,
        Err(fault) => {
            play.findings.accuse("backup_is_whole", &fault.to_string());
            return false;
        }
    };
    let database = u64::from(play.context().options.database());
    let keys = databases
        .get(&database)
        .into_iter()
        .flat_map(|table| table.keys());
    let keys = keys
        .filter(|key| key.contains(crate::members::KEPT))
        .cloned()
        .collect();
    play.incidents.backup.replace(Some((keys, target)));
    while play.incidents.backup.borrow().is_some() {
        sleep(AWAY).await;
    }
    true
}

/// `restore_is_whole`: the writers have every key of the last backup that was restored.
pub(super) async fn audit(play: &Rc<Play>) -> Result<(), Violation> {
    let keys = play.incidents.restored.borrow().0.clone();
    let mut worker = super::clients::Worker::new(play, CLIENT);
    for key in keys {
        let prefix = PREFIXES.iter().rposition(|prefix| key.starts_with(prefix));
        let write = request(["SETNX", &key, "1"]);
        if worker
            .insist(prefix.expect("each key has one"), write)
            .await?
            != Reply::Integer(0)
        {
            let what = format!("{key} is in the backup, and not in the restored group");
            return Err(Violation::new("restore_is_whole", what));
        }
    }
    Ok(())
}

/// A hasty operator relies on the members to refuse `SCOPE TAKEOVER`. After a lost disk, any operator may need it.
pub(super) async fn take_over(play: Rc<Play>) {
    let (mut visitor, incidents) = (Visitor::new(&play, CLIENT + 1), &play.incidents);
    let (hosts, down_after) = (play.options().members, play.options().timing().down_after);
    let names = PREFIXES.map(|prefix| if prefix == "other:" { UNSCOPED } else { prefix });
    let mut calm_since = Duration::ZERO;
    while !play.is_over() && ![Kind::None, Kind::Restore].contains(&incidents.kind) {
        sleep(down_after.mul_f64(visitor.rng.unit_f64())).await;
        let is_healed = play.shared.is_healed.get();
        if !is_healed || play.rollout.is_restarting() {
            calm_since = simulated_time();
        }
        let count = match incidents.kind {
            Kind::HastyTakeover => usize::from(!is_healed),
            Kind::LostDisk | Kind::FailedDisk
                if incidents.has_lost_disk() && simulated_time() > calm_since + down_after * 4 =>
            {
                hosts
            }
            Kind::LostDisk | Kind::FailedDisk | Kind::None | Kind::Restore => 0,
        };
        for _ in 0..count {
            visitor.go_to((visitor.node + 1) % hosts);
            let requests = names.map(|name| request(["SCOPE", "TAKEOVER", name]));
            // It may take effect before its reply comes, or without one.
            let had_forced = incidents.has_forced.replace(true);
            let replies = visitor.ask(requests.into()).await;
            let accepted = replies.iter().flatten().zip(names).filter(
                |(reply, _)| matches!(reply, Reply::Simple(text) if text.starts_with(b"OK")),
            );
            let accepted: Vec<_> = accepted.map(|(_, name)| name).collect();
            if !accepted.is_empty() {
                play.context().marks.perform(Operation::Takeover);
                let what = What::Trouble(format!("SCOPE TAKEOVER {accepted:?}"));
                play.findings.note(visitor.node, what);
            } else if replies.is_some() {
                incidents.has_forced.set(had_forced);
            }
        }
    }
}
