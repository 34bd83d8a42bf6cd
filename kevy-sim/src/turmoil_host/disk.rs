//! The data directory of a simulated node, in memory. It outlives the node's crash.
//!
//! What was written but not synced may be lost when power fails: each write by itself survives whole, not at all, or torn
//! at any byte. Names are durable once their directory was synced: a new file may vanish, a removed one come back. When
//! only the process dies, what the system took stays. Operations take time, fail, and find the disk full.
//!
//! A failed sync may drop dirty pages, as on Linux: readers still see the data, even after the process has died, but no later
//! sync makes it durable unless it is written again.

use super::file::{File, Unsynced, WriteState, write_at};
use super::gray::{LOOK_EVERY, Sickness};
use crate::faults::{Stalls, Tripwire};
use crate::world::{simulated_time, sleep};
use bytes::Bytes;
use kevy_log::memory_disk::{MemoryDisk, listing};
use kevy_log::{DiskAction, DiskFault, DiskResult};
use kevy_node::host::Disk;
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// What goes wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFaults {
    /// Longest time of one operation.
    pub latency_max: Duration,
    /// Of 1,000 operations, how many fail.
    pub error_permille: u64,
    /// Bytes that all files together may have.
    pub capacity_bytes: usize,
}

impl Default for DiskFaults {
    fn default() -> Self {
        Self {
            latency_max: Duration::ZERO,
            error_permille: 0,
            capacity_bytes: usize::MAX,
        }
    }
}

/// What ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    /// The process: what the system took stays.
    Process,
    /// The machine: what is not synced may be lost.
    Power,
}

/// A disk; clones are the same disk, so that a node finds its files after a crash.
#[derive(Clone, Debug)]
pub struct SimulatedDisk {
    inner: Rc<RefCell<Inner>>,
    faults: Rc<Cell<DiskFaults>>,
    /// What is wrong with it as a whole, and until when.
    sickness: Rc<Cell<Option<(Sickness, Duration)>>>,
    /// How long every sync takes, and until when.
    slowness: Rc<Cell<(Duration, Duration)>>,
    pub(crate) stalls: Rc<Stalls>,
    pub(crate) tripwire: Rc<Tripwire>,
    /// A bit was flipped since the node last set its files aside. Damage without that is a bug, which healing must not hide.
    pub(crate) has_rotted: Rc<Cell<bool>>,
    /// Its node scrubs it about twice a second.
    pub(crate) is_scrubbed: Rc<Cell<bool>>,
}

#[derive(Debug)]
struct Inner {
    rng: Rng,
    files: BTreeMap<String, File>,
    /// Files that were removed since the directory was synced.
    removed: BTreeMap<String, File>,
}

impl SimulatedDisk {
    /// An empty disk.
    pub(crate) fn new(seed: u64, faults: DiskFaults) -> Self {
        let inner = Inner {
            rng: Rng::from_seed(seed),
            files: BTreeMap::new(),
            removed: BTreeMap::new(),
        };
        Self {
            inner: Rc::new(RefCell::new(inner)),
            faults: Rc::new(Cell::new(faults)),
            sickness: Rc::default(),
            slowness: Rc::default(),
            stalls: Rc::default(),
            tripwire: Rc::default(),
            has_rotted: Rc::default(),
            is_scrubbed: Rc::default(),
        }
    }

    /// The same disk, on which nothing fails: for what a node does before it serves.
    #[must_use]
    pub(crate) fn reliable(&self) -> Self {
        Self {
            faults: Rc::default(),
            sickness: Rc::default(),
            slowness: Rc::default(),
            ..self.clone()
        }
    }

    /// The disk as an operator's tool uses it: a crash that awaits the server does not stop that.
    pub(crate) fn offline(&self) -> Self {
        Self {
            tripwire: Rc::default(),
            ..self.reliable()
        }
    }

    /// From now on these things go wrong.
    pub(crate) fn set_faults(&self, faults: DiskFaults) {
        self.faults.set(faults);
    }

    pub(crate) fn sicken(&self, sickness: Sickness, until: Duration) {
        self.sickness.set(Some((sickness, until)));
    }

    pub(crate) fn slow_down(&self, sync: Duration, until: Duration) {
        self.slowness.set((sync, until));
    }

    pub(crate) fn cure(&self, now: Duration) {
        self.slowness.update(|(sync, until)| (sync, until.min(now)));
        self.sickness
            .update(|sick| sick.map(|(sickness, until)| (sickness, until.min(now))));
    }

    pub(super) fn was_sick_within(&self, span: Duration) -> bool {
        (self.sickness.get()).is_some_and(|(_, until)| simulated_time() < until + span)
    }

    pub(crate) fn was_full_within(&self, span: Duration) -> bool {
        self.was_sick_within(span) && matches!(self.sickness.get(), Some((Sickness::Full, _)))
    }

    pub(super) fn hung_until(&self) -> Duration {
        let hung = self.sickness.get().filter(|(of, _)| *of == Sickness::Hung);
        hung.map_or(Duration::ZERO, |(_, until)| until)
            .max(self.slowness.get().1)
    }

    fn suffers(&self, sickness: Sickness) -> bool {
        let now = self
            .sickness
            .get()
            .filter(|(_, until)| simulated_time() < *until);
        now.is_some_and(|(of, _)| of == sickness)
    }

    /// Shows what is in a file, as a reader would see it; nothing if there is none.
    pub(crate) fn look<T>(&self, name: &str, look: impl FnOnce(Option<&[u8]>) -> T) -> T {
        let inner = self.inner.borrow();
        look(inner.files.get(name).map(|file| &file.content[..]))
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.inner.borrow().files.keys().cloned().collect()
    }

    /// All files, as a reader would see them, or with `is_restored` as they were before [`rot`](Self::rot).
    pub(crate) fn copy(&self, is_restored: bool) -> MemoryDisk {
        let mut copy = MemoryDisk::default();
        for (name, file) in &self.inner.borrow().files {
            let mut content = file.content.to_vec();
            if let Some((at, bits)) = file.flipped.filter(|_| is_restored) {
                content[at] ^= bits;
            }
            copy.files.insert(name.clone(), content);
        }
        copy
    }

    /// As [`flip`](Self::flip), in a file that never changes again.
    pub(crate) fn rot(&self, name: &str, at: usize, bits: u8) {
        self.flip(name, at, bits);
        if let Some(file) = self.inner.borrow_mut().files.get_mut(name) {
            file.flipped = Some((at, bits));
        }
    }

    pub(crate) fn remove_where(&self, is_chosen: impl Fn(&str) -> bool) {
        let mut inner = self.inner.borrow_mut();
        inner.files.retain(|name, _| !is_chosen(name));
        inner.removed.retain(|name, _| !is_chosen(name));
    }

    /// Flips `bits` of a byte of a file, which has been written back by then.
    pub(crate) fn flip(&self, name: &str, at: usize, bits: u8) {
        if let Some(file) = self.inner.borrow_mut().files.get_mut(name) {
            file.content[at] ^= bits;
            *file = File::whole(&file.content);
            self.has_rotted.set(true);
        }
    }

    /// Replaces all files by those of a [`copy`](Self::copy).
    pub(crate) fn restore(&self, image: &MemoryDisk) {
        self.wipe();
        let files = image
            .files
            .iter()
            .map(|(name, bytes)| (name.clone(), File::whole(bytes)));
        self.inner.borrow_mut().files = files.collect();
    }

    /// It is a new one: nothing is on it.
    pub(crate) fn wipe(&self) {
        let mut inner = self.inner.borrow_mut();
        inner.files.clear();
        inner.removed.clear();
    }

    /// The node has crashed: leaves what a disk would have.
    ///
    /// # Panics
    /// If the simulated disk has itself lost a synced write.
    pub(crate) fn crash(&self, crash: Crash) {
        self.tripwire.disarm();
        let mut inner = self.inner.borrow_mut();
        let Inner {
            rng,
            files,
            removed,
        } = &mut *inner;
        if crash == Crash::Process {
            // What was under way has reached the system, or not.
            for file in files.values_mut() {
                file.unsynced
                    .retain(|write| write.state == WriteState::Landed);
            }
            return;
        }
        for (name, file) in std::mem::take(removed) {
            if rng.below(4) == 0 {
                files.entry(name).or_insert(file);
            }
        }
        files.retain(|_, file| file.is_named || rng.below(2) == 0);
        for file in files.values_mut() {
            let synced = file.first_unsynced();
            assert!(
                file.syncable()[..synced] == file.durable[..synced],
                "a sync has missed a write"
            );
            for Unsynced { offset, bytes, .. } in std::mem::take(&mut file.unsynced) {
                let kept = match rng.below(3) {
                    0 => 0,
                    1 => bytes.len(),
                    _ => rng.below(bytes.len() as u64 + 1) as usize,
                };
                // Blocks reach the disk in any order: sometimes it is the end that does.
                let start = if rng.below(4) == 0 {
                    bytes.len() - kept
                } else {
                    0
                };
                if kept > 0 {
                    let piece = &bytes[start..start + kept];
                    write_at(&mut file.durable, offset + start as u64, piece);
                }
            }
            file.content = file.durable.clone();
            file.undropped = None;
            file.is_named = true;
        }
    }

    /// Lets an operation take its time and perhaps fail.
    async fn operate(&self) -> io::Result<()> {
        while self.suffers(Sickness::Hung) {
            self.stalls.note(simulated_time(), LOOK_EVERY);
            sleep(LOOK_EVERY).await;
        }
        let (millis, fails) = {
            let rng = &mut self.inner.borrow_mut().rng;
            let faults = self.faults.get();
            let millis = rng.below(faults.latency_max.as_millis() as u64 + 1);
            let fails = rng.below(1000) < faults.error_permille;
            (millis, fails || self.suffers(Sickness::Failing))
        };
        self.stalls
            .note_operation(simulated_time(), Duration::from_millis(millis), fails);
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        if fails {
            return Err(io::Error::other("simulated disk error"));
        }
        Ok(())
    }

    /// As `operate`, for an operation that includes this many syncs.
    async fn operate_with_syncs(&self, syncs: u32) -> io::Result<()> {
        let (sync, until) = self.slowness.get();
        if simulated_time() < until {
            (self.stalls).note_operation(simulated_time(), sync * syncs, false);
            sleep(sync * syncs).await;
        }
        self.operate().await
    }

    /// Whether `more` bytes in `name` fit.
    fn check_room(&self, name: &str, length: usize) -> io::Result<()> {
        if self.suffers(Sickness::Full) {
            (self.stalls).note_operation(simulated_time(), Duration::ZERO, true);
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        if self.faults.get().capacity_bytes == usize::MAX {
            return Ok(());
        }
        let inner = self.inner.borrow();
        let others = inner.files.iter().filter(|(other, _)| *other != name);
        let used: usize = others.map(|(_, file)| file.content.len()).sum();
        if used.saturating_add(length) > self.faults.get().capacity_bytes {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Ok(())
    }

    async fn write(&self, name: &str, offset: u64, bytes: Bytes) -> io::Result<()> {
        let end = offset as usize + bytes.len();
        let before = self
            .inner
            .borrow()
            .files
            .get(name)
            .map_or(0, |f| f.content.len());
        self.check_room(name, end.max(before))?;
        {
            let mut inner = self.inner.borrow_mut();
            // What is under way when the power fails may be there or not.
            let file = inner.files.entry(name.to_owned()).or_default();
            file.unsynced.push(Unsynced {
                offset,
                bytes: bytes.clone(),
                state: WriteState::InFlight,
            });
        }
        let result = self.operate().await;
        if let Some(file) = self.inner.borrow_mut().files.get_mut(name) {
            if result.is_ok() {
                file.land(offset, &bytes);
            }
            let mut writes = file.unsynced.iter_mut();
            if let Some(write) = writes.find(|write| !write.has_ended() && write.offset == offset) {
                write.state = match result {
                    Ok(()) => WriteState::Landed,
                    Err(_) => WriteState::Failed,
                };
            }
        }
        result
    }

    async fn sync(&self, name: &str) -> io::Result<()> {
        let (from, tail, count) = {
            let inner = self.inner.borrow();
            let file = inner.files.get(name).ok_or(io::ErrorKind::NotFound)?;
            let ended = file.unsynced.iter().filter(|write| write.has_ended());
            // Logs are synced after each write: only what may have changed is copied.
            let from = file.first_unsynced();
            debug_assert!(file.syncable()[..from] == file.durable[..from]);
            (from, file.syncable()[from..].to_vec(), ended.count())
        };
        let result = self.operate_with_syncs(1).await;
        let mut inner = self.inner.borrow_mut();
        if result.is_err() {
            let Inner { rng, files, .. } = &mut *inner;
            if let Some(file) = files.get_mut(name) {
                file.drop_dirty_pages(rng);
            }
            return result;
        }
        let was_named = match inner.files.get_mut(name) {
            None => true,
            Some(file) => {
                write_at(&mut file.durable, from as u64, &tail);
                let mut left = count;
                file.unsynced.retain(|write| {
                    let is_durable = write.has_ended() && left > 0;
                    left -= usize::from(is_durable);
                    !is_durable
                });
                std::mem::replace(&mut file.is_named, true)
            }
        };
        if !was_named {
            inner.removed.clear();
        }
        Ok(())
    }

    async fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.check_room(name, content.len())?;
        // Until this returns only a temporary file has changed: a crash here leaves the old content.
        self.operate_with_syncs(2).await?;
        let mut inner = self.inner.borrow_mut();
        inner.files.insert(name.to_owned(), File::whole(content));
        inner.removed.clear();
        Ok(())
    }

    async fn act(&self, name: &str, action: DiskAction) -> io::Result<Bytes> {
        match action {
            DiskAction::Write { offset, bytes } => self.write(name, offset, bytes).await?,
            DiskAction::Sync => self.sync(name).await?,
            DiskAction::Replace(bytes) => self.replace(name, &bytes).await?,
            DiskAction::Cut { length } => {
                let result = self.operate_with_syncs(1).await;
                let Inner { rng, files, .. } = &mut *self.inner.borrow_mut();
                let file = files.get_mut(name).ok_or(io::ErrorKind::NotFound)?;
                result.inspect_err(|_| file.drop_dirty_pages(rng))?;
                file.cut(length as usize);
            }
            DiskAction::Remove => {
                self.operate().await?;
                let mut inner = self.inner.borrow_mut();
                if let Some(file) = inner.files.remove(name)
                    && file.is_named
                {
                    inner.removed.insert(name.to_owned(), file);
                }
            }
            DiskAction::Rename { to } => {
                self.operate_with_syncs(1).await?;
                let mut inner = self.inner.borrow_mut();
                let file = inner.files.remove(name).ok_or(io::ErrorKind::NotFound)?;
                inner.files.insert(to, file);
                inner.removed.clear();
            }
            DiskAction::Read { .. } if name.ends_with('/') => {
                self.operate().await?;
                return Ok(listing(name, self.inner.borrow().files.keys()));
            }
            DiskAction::Read { offset, length } => {
                self.operate().await?;
                let inner = self.inner.borrow();
                let file = inner.files.get(name).ok_or(io::ErrorKind::NotFound)?;
                let start = file.content.len().min(offset as usize);
                let end = file.content.len().min(start + length);
                return Ok(Bytes::copy_from_slice(&file.content[start..end]));
            }
        }
        Ok(Bytes::new())
    }
}

impl Disk for SimulatedDisk {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        if self.tripwire.blocks(&action) {
            std::future::pending::<()>().await;
        }
        self.act(file, action).await.map_err(DiskFault::from)
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        self.operate().await?;
        let mut names = self.names();
        names.retain(|name| !name.contains('/'));
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(future)
    }

    const READ: DiskAction = DiskAction::Read {
        offset: 0,
        length: 100,
    };

    fn write(offset: u64, bytes: &'static [u8]) -> DiskAction {
        let bytes = Bytes::from_static(bytes);
        DiskAction::Write { offset, bytes }
    }

    #[test]
    fn what_is_synced_survives_and_what_is_not_may_be_torn() {
        let mut outcomes = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut disk = SimulatedDisk::new(seed, DiskFaults::default());
            run(async {
                disk.perform("f", write(0, b"safe")).await.unwrap();
                disk.perform("f", DiskAction::Sync).await.unwrap();
                disk.perform("f", write(4, b"1234")).await.unwrap();
                disk.perform("g", write(0, b"x")).await.unwrap();
                assert_eq!(disk.perform("f", READ).await.unwrap(), b"safe1234"[..]);
                disk.crash(Crash::Power);
                let content = disk.perform("f", READ).await.unwrap();
                assert!(content.starts_with(b"safe"), "{content:?}");
                outcomes.insert((content, disk.perform("g", READ).await.is_ok()));
            });
        }
        let lengths: Vec<usize> = outcomes.iter().map(|(content, _)| content.len()).collect();
        assert!(
            (4..=8).all(|length| lengths.contains(&length)),
            "{outcomes:?}"
        );
        assert!(outcomes.iter().any(|(_, is_there)| !is_there));
    }

    #[test]
    fn a_power_loss_leaves_a_synced_file_as_it_was_read() {
        for seed in 0..20 {
            let failing = DiskFaults {
                error_permille: 1000,
                ..DiskFaults::default()
            };
            let mut disk = SimulatedDisk::new(seed, failing);
            run(async {
                disk.perform("f", write(0, b"1234")).await.unwrap_err();
                disk.set_faults(DiskFaults::default());
                disk.perform("f", DiskAction::Sync).await.unwrap();
                assert_eq!(disk.perform("f", READ).await.unwrap(), b""[..]);
                disk.crash(Crash::Power);
                assert_eq!(disk.perform("f", READ).await.unwrap(), b""[..]);
            });
        }
    }

    #[test]
    fn a_failed_sync_may_lose_what_is_not_written_again() {
        let mut outcomes = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let mut disk = SimulatedDisk::new(seed, DiskFaults::default());
            run(async {
                disk.perform("f", write(0, b"1234")).await.unwrap();
                disk.set_faults(DiskFaults {
                    error_permille: 1000,
                    ..DiskFaults::default()
                });
                disk.perform("f", DiskAction::Sync).await.unwrap_err();
                disk.set_faults(DiskFaults::default());
                disk.crash(Crash::Process);
                disk.perform("f", write(2, b"34")).await.unwrap();
                disk.perform("f", DiskAction::Sync).await.unwrap();
                assert_eq!(disk.perform("f", READ).await.unwrap(), b"1234"[..]);
                disk.crash(Crash::Power);
                outcomes.insert(disk.perform("f", READ).await.unwrap().to_vec());
            });
        }
        let outcomes: Vec<Vec<u8>> = outcomes.into_iter().collect();
        assert_eq!(outcomes, [[0, 0, b'3', b'4'], *b"1234"]);
    }

    #[test]
    fn the_death_of_a_process_loses_nothing_that_was_written() {
        let mut disk = SimulatedDisk::new(1, DiskFaults::default());
        run(async {
            disk.perform("f", write(0, b"1234")).await.unwrap();
            disk.crash(Crash::Process);
            assert_eq!(disk.perform("f", READ).await.unwrap(), b"1234"[..]);
        });
    }

    #[test]
    fn a_full_disk_refuses_and_keeps_what_it_has() {
        let faults = DiskFaults {
            capacity_bytes: 4,
            ..DiskFaults::default()
        };
        let mut disk = SimulatedDisk::new(1, faults);
        run(async {
            disk.perform("f", write(0, b"1234")).await.unwrap();
            let full = disk.perform("g", write(0, b"5")).await.unwrap_err();
            assert_eq!(full.kind, io::ErrorKind::StorageFull);
            disk.perform("f", write(0, b"4321")).await.unwrap();
            assert_eq!(disk.perform("f", READ).await.unwrap(), b"4321"[..]);
        });
    }
}
