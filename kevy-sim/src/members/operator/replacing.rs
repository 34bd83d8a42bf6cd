//! New directories for members whose configuration changes.

use super::{disk_of, files};
use crate::marks::Operation;
use crate::members::{Scene, Troubles};
use crate::turmoil_host::Crash;
use crate::world::World;

impl<P: Scene> Troubles<P> {
    /// Empties the disk of `member`, if that is down and the first so many `members` all have whole copies. Returns whether it did.
    pub(crate) fn replace_disk(&self, sim: &World, member: usize, members: usize) -> bool {
        let mut disks = self.nodes[..members].iter().map(disk_of);
        if !self.down.contains(&member) || !disks.all(files::has_recovered) {
            return false;
        }
        let holdings = &self.play.shared().holdings;
        holdings.destroy(member, || disk_of(&self.nodes[member]).wipe());
        self.play.context().marks.perform(Operation::NewDisk);
        self.record(sim, Operation::NewDisk.name(), member, "");
        true
    }

    /// Kills all members and empties their directories. `target` gets the `keys` of a backup.
    pub(crate) fn restore(&mut self, sim: &mut World, keys: &[String], target: usize) {
        let count = self.nodes.len();
        for member in 0..count {
            let down_for = self.downtime();
            self.crash_for(sim, member, Crash::Process, false, down_for);
        }
        let (run, options) = (self.rng.next_u64(), &self.play.context().options);
        for member in (target..target + count).map(|member| member % count) {
            let disk = disk_of(&self.nodes[member]);
            self.play.shared().holdings.destroy(member, || {
                disk.wipe();
                if member == target {
                    files::import(disk, options.shards, (options.database(), keys), run);
                }
            });
        }
        self.play.context().marks.perform(Operation::Restore);
        self.record(sim, Operation::Restore.name(), target, "");
    }
}
