//! A small file that is read once and then changed as a whole. A failed operation is retried, and stops nothing else.

use crate::{Disk, DiskAction, DiskOperation, DiskResult, DiskTask, RETRY_AFTER};
use bytes::Bytes;
use kevy_proto::slotted::{self, Version};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::io::ErrorKind;

/// The pending read or change of one small file.
#[derive(Debug, Default)]
pub struct SmallFile {
    /// The next job. A newer one replaces it.
    due: Option<(&'static str, Job)>,
    running: Option<Running>,
    not_before: Instant,
    /// The durable version of a file with slots.
    version: Option<Version>,
}

#[derive(Debug)]
enum Job {
    Read(usize),
    /// The file has slots, and was read. See [`rewrite_slots`].
    Rewrite(Bytes),
    Replace(Bytes),
    Overwrite(String),
}

#[derive(Debug)]
struct Running {
    name: &'static str,
    job: Job,
    /// The operations that are left. The first is in flight if `is_busy`.
    steps: VecDeque<DiskAction>,
    is_busy: bool,
    /// The file's version once all steps have succeeded.
    version: Option<Version>,
}

/// The result of a successful read or change.
#[derive(Debug)]
pub enum SmallFileEvent {
    /// The content; empty if there is no file.
    Read(Bytes),
    /// The new content is durable.
    Replaced,
}

/// Makes the `content` of a file with slots durable. The last process may have died between writing a slot and syncing it.
pub async fn rewrite_slots(disk: &mut impl Disk, name: &str, content: &Bytes) {
    if slotted::newest(content).is_some() {
        for action in rewrite(content) {
            // A failing disk must not keep a member from starting. It cannot store a further vote then.
            _ = disk.perform(name, action).await;
        }
    }
}

/// The bytes are written again because the kernel drops the pages that a failed sync could not write.
fn rewrite(content: &Bytes) -> [DiskAction; 2] {
    let bytes = content.clone();
    [DiskAction::Write { offset: 0, bytes }, DiskAction::Sync]
}

impl SmallFile {
    /// Requests the file's content. One byte more than `most_bytes` is read, so that an oversized file can be detected.
    pub fn read(&mut self, name: &'static str, most_bytes: usize) {
        self.due = Some((name, Job::Read(most_bytes + 1)));
    }

    /// Requests that the file be replaced with `text`, which takes two syncs.
    pub fn replace(&mut self, name: &'static str, text: String) {
        self.due = Some((name, Job::Replace(text.into())));
    }

    /// Requests that `text` be stored in [slots](slotted). That takes one sync if the file was read, and has slots of a sufficient size.
    pub fn overwrite(&mut self, name: &'static str, text: String) {
        self.due = Some((name, Job::Overwrite(text)));
    }

    /// Whether an operation is under way.
    pub fn is_busy(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.is_busy)
    }

    /// Whether every operation that was asked for has succeeded.
    pub fn is_idle(&self) -> bool {
        self.due.is_none() && self.running.is_none()
    }

    /// Returns the next file operation. The caller must have no other operation in flight for `task`.
    pub fn poll(&mut self, task: DiskTask, now: Instant) -> Option<DiskOperation> {
        if self.running.is_none() {
            let (name, job) = self.due.take_if(|_| self.not_before <= now)?;
            self.begin(name, job);
        }
        let running = self.running.as_mut().filter(|running| !running.is_busy)?;
        running.is_busy = true;
        let (file, action) = (running.name.into(), running.steps.front()?.clone());
        Some(DiskOperation { task, file, action })
    }

    fn begin(&mut self, name: &'static str, job: Job) {
        // The version is unknown until the job has succeeded, so a retry replaces the file.
        let known = self.version.take();
        let (version, steps) = match &job {
            &Job::Read(length) => (None, [DiskAction::Read { offset: 0, length }].into()),
            Job::Rewrite(content) => {
                let version = slotted::newest(content).map(|(version, _)| version);
                (version, rewrite(content).into())
            }
            Job::Replace(text) => (None, [DiskAction::Replace(text.clone())].into()),
            Job::Overwrite(text) => {
                if let Some((version, slot, offsets)) = known.and_then(|known| known.next(text)) {
                    let slot = Bytes::from(slot);
                    let [first, second] = offsets.map(|offset| DiskAction::Write {
                        offset,
                        bytes: slot.clone(),
                    });
                    (Some(version), [first, second, DiskAction::Sync].into())
                } else {
                    let (version, file) = slotted::create(text);
                    (Some(version), [DiskAction::Replace(file.into())].into())
                }
            }
        };
        self.running = Some(Running {
            name,
            job,
            steps,
            is_busy: false,
            version,
        });
    }

    /// Takes the result of the pending operation. A failed one is retried later.
    pub fn handle(&mut self, result: &DiskResult, now: Instant) -> Option<SmallFileEvent> {
        let running = self.running.as_mut()?;
        running.is_busy = false;
        running.steps.pop_front();
        let is_over = |running: &mut Running| result.is_err() || running.steps.is_empty();
        let Running {
            name, job, version, ..
        } = self.running.take_if(is_over)?;
        self.version = version.filter(|_| result.is_ok());
        match (result, job) {
            (Ok(content), Job::Read(_)) if slotted::newest(content).is_some() => {
                self.begin(name, Job::Rewrite(content.clone()));
                None
            }
            (Ok(content), Job::Read(_)) => Some(SmallFileEvent::Read(content.clone())),
            (Err(fault), Job::Read(_)) if fault.kind == ErrorKind::NotFound => {
                Some(SmallFileEvent::Read(Bytes::new()))
            }
            (Ok(_), Job::Rewrite(content)) => Some(SmallFileEvent::Read(content)),
            (Ok(_), _) => Some(SmallFileEvent::Replaced),
            (Err(fault), job) => {
                tracing::warn!("{name}: {fault}; retrying");
                self.due.get_or_insert((name, job));
                self.not_before = now + RETRY_AFTER;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::at_once;
    use crate::memory_disk::MemoryDisk;

    /// Performs the file's operations until it has an event or one fails. Returns how many syncs they take.
    fn run(file: &mut SmallFile, disk: &mut MemoryDisk) -> (Option<SmallFileEvent>, u32) {
        let (now, mut syncs) = (Instant::default(), 0);
        while let Some(operation) = file.poll(DiskTask::Ballot, now) {
            syncs += u32::from(operation.action == DiskAction::Sync)
                + 2 * u32::from(matches!(operation.action, DiskAction::Replace(_)));
            let result = at_once(disk.perform(&operation.file, operation.action));
            if let Some(event) = file.handle(&result, now) {
                return (Some(event), syncs);
            }
        }
        (None, syncs)
    }

    fn opened(disk: &mut MemoryDisk) -> (SmallFile, Vec<u8>) {
        let mut file = SmallFile::default();
        file.read("f", slotted::most_bytes(10_000));
        let (Some(SmallFileEvent::Read(content)), _) = run(&mut file, disk) else {
            panic!("it is not read");
        };
        (file, slotted::content(&content).to_vec())
    }

    #[test]
    fn a_text_takes_one_sync_once_the_file_has_slots_that_fit() {
        let (mut disk, long) = (MemoryDisk::default(), "x".repeat(5000));
        disk.files.insert("f".into(), b"plain".into());
        let mut last = "plain";
        for (text, expected) in [("a", 2), ("b", 1), ("c", 1), (&long, 2), ("d", 1)] {
            let (mut file, content) = opened(&mut disk);
            assert_eq!(content, std::mem::replace(&mut last, text).as_bytes());
            file.overwrite("f", text.into());
            let (event, syncs) = run(&mut file, &mut disk);
            assert!(matches!(event, Some(SmallFileEvent::Replaced)));
            assert_eq!(syncs, expected);
        }
    }

    #[test]
    fn a_crash_at_any_step_of_an_overwrite_leaves_the_old_text_or_the_new_one() {
        for (changes, expected) in [(0, "old"), (1, "new"), (2, "new")] {
            let mut disk = MemoryDisk::default();
            disk.files
                .insert("f".into(), slotted::create("old").1.into());
            let (mut file, _) = opened(&mut disk);
            disk.changes_left = Some(changes);
            file.overwrite("f", "new".into());
            run(&mut file, &mut disk);
            disk.changes_left = None;
            assert_eq!(opened(&mut disk).1, expected.as_bytes());
        }
    }
}
