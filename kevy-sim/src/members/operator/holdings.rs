//! `no_erased_write`: an acknowledged write that some intact disk holds is never erased from all of them.
//!
//! A further client sets keys that nobody changes again. In the end each must be on some disk: in a member's data, in a directory
//! that was set aside, or in a file of unreplicated keys. The only excuse is that the simulator destroyed its last copy.

use super::files::{load, within};
use crate::checks::Violation;
use crate::members::{Scene, Visitor};
use crate::reply::{Reply, request};
use crate::turmoil_host::SimulatedDisk;
use crate::world::{simulated_time, sleep};
use kevy_log::{ASIDE_PREFIX, LAYOUT_FILE, MOST_COPIES_ASIDE, at_once, check_rollback};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Part of each such key.
pub(crate) const KEPT: &str = "kept#";
const CLIENT: u32 = 700;

/// Does nothing until it is given disks to watch.
#[derive(Default)]
pub(crate) struct Holdings {
    disks: OnceCell<Vec<SimulatedDisk>>,
    count: Cell<u64>,
    /// When each key was acknowledged.
    owed: RefCell<BTreeMap<String, Duration>>,
    destroyed: RefCell<BTreeSet<String>>,
}

impl Holdings {
    pub(crate) fn watch(&self, disks: Vec<SimulatedDisk>) {
        self.disks.get_or_init(|| disks);
    }

    pub(crate) fn new_key(&self, prefix: &str) -> String {
        self.count.update(|count| count + 1);
        format!("{prefix}{KEPT}{}", self.count.get())
    }

    pub(crate) fn owe(&self, key: String) {
        self.owed.borrow_mut().insert(key, simulated_time());
    }

    /// Lets the simulator `damage` a member's disk, which excuses the keys that no disk has afterwards.
    pub(crate) fn destroy<T>(&self, member: usize, damage: impl FnOnce() -> T) -> T {
        let Some(disks) = self.disks.get() else {
            return damage();
        };
        let mut lost = keys_on(&disks[member], KEPT);
        let result = damage();
        for disk in disks.iter().cycle().skip(member).take(disks.len()) {
            if !lost.is_empty() {
                lost = &lost - &keys_on(disk, KEPT);
            }
        }
        self.destroyed.borrow_mut().append(&mut lost);
        result
    }

    /// A member keeps only so many copies aside. Once it has that many, the operator takes them away.
    pub(super) fn collect(&self, member: usize) {
        let Some(disk) = self.disks.get().map(|disks| &disks[member]) else {
            return;
        };
        let names = disk.names();
        let copies = names
            .iter()
            .filter_map(|name| name.strip_suffix(LAYOUT_FILE));
        let copies: Vec<_> = copies
            .filter(|name| name.starts_with(ASIDE_PREFIX))
            .collect();
        if copies.len() >= MOST_COPIES_ASIDE {
            // The newest may still be on its way.
            let is_taken = |name: &str| {
                copies[..copies.len() - 1]
                    .iter()
                    .any(|copy| name.starts_with(copy))
            };
            self.destroy(member, || disk.remove_where(is_taken));
        }
    }

    pub(crate) fn check(&self) -> Result<(), Violation> {
        let disks = self.disks.get().into_iter().flatten();
        let held: BTreeSet<_> = disks.flat_map(|disk| keys_on(disk, KEPT)).collect();
        let (owed, destroyed) = (self.owed.borrow(), self.destroyed.borrow());
        let is_erased = |(key, _): &(&String, _)| !held.contains(*key) && !destroyed.contains(*key);
        let erased: Vec<_> = owed.iter().filter(is_erased).collect();
        let Some((key, at)) = erased.iter().min_by_key(|(_, at)| **at) else {
            return Ok(());
        };
        let (count, at) = (erased.len(), at.as_secs_f64());
        let what = format!("{count} keys are on no disk, first {key}, acknowledged at {at:.3} s");
        Err(Violation::new("no_erased_write", what))
    }
}

/// The keys with `part` in their names that an operator could get from a disk.
pub(crate) fn keys_on(disk: &SimulatedDisk, part: &str) -> BTreeSet<String> {
    let (mut keys, mut directories) = (BTreeSet::new(), BTreeSet::from([String::new()]));
    let mut add = |key: &[u8]| {
        if let Some(key) = str::from_utf8(key).ok().filter(|key| key.contains(part)) {
            keys.insert(key.to_owned());
        }
    };
    // A start finishes what a crash has left half moved. What a member writes behind a rotten snapshot is not erased by kevy.
    let mut files = disk.copy(true);
    let _ = at_once(check_rollback(&mut files, true));
    for (name, bytes) in &files.files {
        if name.starts_with("unreplicated-") {
            bytes
                .split(|byte| b"\r\n".contains(byte))
                .for_each(&mut add);
        } else if let Some((directory, _)) = name.split_once('/')
            && directory.starts_with(ASIDE_PREFIX)
        {
            directories.insert(format!("{directory}/"));
        }
    }
    let loaded = directories
        .iter()
        .filter_map(|name| load(within(&files, name)));
    for keyspace in loaded.flatten() {
        for database in keyspace.databases() {
            keyspace
                .entries_of(database)
                .for_each(|entry| add(entry.key()));
        }
    }
    keys
}

/// Sets new keys under every prefix. It stays with a member for as long as that acknowledges, even if it has been replaced.
pub(crate) async fn keep_writing<P: Scene>(play: Rc<P>) {
    let (mut visitor, prefixes) = (Visitor::new(&play, CLIENT), play.prefixes());
    let mut writers = vec![0; prefixes.len()];
    for index in (0..prefixes.len()).cycle().take_while(|_| !play.is_over()) {
        sleep(Duration::from_millis(visitor.rng.below(300))).await;
        let key = play.shared().holdings.new_key(&prefixes[index]);
        visitor.go_to(writers[index]);
        if visitor.ask(vec![request(["SET", &key, "1"])]).await == Some(vec![Reply::OK]) {
            play.shared().holdings.owe(key);
        } else {
            visitor.go_elsewhere();
            writers[index] = play.writer_of(index).unwrap_or(visitor.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::files::import;
    use super::*;
    use crate::turmoil_host::DiskFaults;

    #[test]
    fn only_the_destruction_of_the_last_copy_excuses_a_key() {
        for destroys_both in [false, true] {
            let holdings = Holdings::default();
            let disks = [0, 1].map(|seed| SimulatedDisk::new(seed, DiskFaults::default()));
            let keys = [holdings.new_key("a:")];
            disks.iter().for_each(|disk| import(disk, 2, (0, &keys), 1));
            holdings.watch(disks.to_vec());
            holdings.owe(keys[0].clone());
            holdings.destroy(0, || disks[0].wipe());
            assert_eq!(holdings.check(), Ok(()));
            if destroys_both {
                holdings.destroy(1, || disks[1].wipe());
            }
            disks[1].wipe();
            assert_eq!(holdings.check().is_ok(), destroys_both);
        }
    }
}
