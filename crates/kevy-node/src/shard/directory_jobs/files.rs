//! The file operations of saves and log switches.

use super::{Job, Step};
use crate::durability::{DataDirectory, Dump, Listing, SWITCHED_FILE, UNFINISHED_FILE};
use crate::exec::{Answer, DirectoryPhase, DirectoryRequest};
use crate::shard::Shard;
use bytes::Bytes;
use kevy_log::{DiskAction, Files, LAYOUT_FILE, Layout, TEMPORARY_SUFFIX, is_shard_file};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// The dump pauses once this many bytes are waiting for the disk.
const UNWRITTEN_BYTES: usize = 1024 * 1024;
/// How long automatic saves (the `save` setting) pause after a failed one, as in Redis.
const RETRY_AFTER_FAILURE: Duration = Duration::from_secs(5);
/// The delay before a dump is retried while the stores do not hold a complete dataset.
const RETRY_AFTER_CHANGE: Duration = Duration::from_millis(1);

/// An RDB dump that is being written to the temporary file.
#[derive(Debug)]
pub(super) struct DumpFile {
    dump: Dump,
    unwritten: Vec<u8>,
    offset: u64,
}

impl DumpFile {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let has_room = self.unwritten.len() < UNWRITTEN_BYTES;
        self.dump.deadline().filter(|_| has_room)
    }
}

/// The steps that retire a log. Renaming `kevy.layout` to the marker file makes the next start treat the log's files as leftovers.
pub(super) fn retirement(listing: &Listing) -> Vec<Step> {
    let to = UNFINISHED_FILE.to_owned();
    let rename = Step::File(LAYOUT_FILE.into(), DiskAction::Rename { to });
    Vec::from_iter(listing.generation.map(|_| rename))
}

pub(super) fn sweep(listing: &Listing) -> Vec<Step> {
    let is_stale = |name: &&String| match listing.generation {
        Some(generation) => is_shard_file(name) && Files::generation_of(name) != Some(generation),
        None => is_shard_file(name) || *name == SWITCHED_FILE,
    };
    let stale = listing.names.iter().filter(is_stale);
    let mut steps: Vec<_> = stale.map(|name| remove(name)).collect();
    if listing.names.iter().any(|name| name == UNFINISHED_FILE) {
        // The marker file tells the next start that stray log files are harmless, so their removal must be durable before its own.
        // Creating the marker again achieves that, because it syncs the directory.
        steps.extend([create(UNFINISHED_FILE), remove(UNFINISHED_FILE)]);
    }
    steps
}

fn create(name: &str) -> Step {
    Step::File(name.into(), DiskAction::Replace(Bytes::new()))
}

fn remove(name: &str) -> Step {
    Step::File(name.into(), DiskAction::Remove)
}

impl Shard {
    pub(super) fn claim_directory(&self) -> Result<Listing, String> {
        self.data_directory()?.claim()
    }

    pub(super) fn data_directory(&self) -> Result<&dyn DataDirectory, String> {
        let directory = self.durability.saving().directory.get();
        Ok(&**directory.ok_or("there is no data directory")?)
    }

    fn dump_file(&self) -> &str {
        let directory = self.durability.saving().directory.get();
        directory.map_or("", |directory| directory.dump_file())
    }

    fn temporary_file(&self) -> String {
        format!("{}{TEMPORARY_SUFFIX}", self.dump_file())
    }

    pub(super) fn steps_of_save(&self) -> VecDeque<Step> {
        let (temporary, to) = (self.temporary_file(), self.dump_file().to_owned());
        let mut steps = VecDeque::from([
            Step::BeginDump,
            remove(&temporary),
            Step::WriteDump,
            Step::File(temporary.clone(), DiskAction::Sync),
        ]);
        let rename = Step::File(temporary, DiskAction::Rename { to });
        steps.extend(if self.durability.saves_dumps() {
            [rename, Step::RetireLog, Step::Sweep]
        } else {
            [Step::KeepLog, rename, Step::Snapshots]
        });
        steps
    }

    pub(super) fn steps_after_failed_save(&self, job: &Job) -> VecDeque<Step> {
        // If another server has locked the directory, the temporary file may belong to it and must stay.
        let is_ours = self.claim_directory().is_ok();
        let mut steps = VecDeque::from_iter(is_ours.then(|| remove(&self.temporary_file())));
        if job.request == (DirectoryRequest::Shutdown { is_forced: false }) {
            steps.push_back(Step::All(DirectoryPhase::Resume));
        }
        steps
    }

    /// Starts the job's dump. Returns false if it has to be tried again.
    pub(super) fn begin_dump(&mut self, job: &mut Job) -> Result<bool, String> {
        let now = self.env.now().monotonic;
        let status = &self.durability.saving().status;
        status.lock().running_since.get_or_insert(now);
        self.claim_directory()?;
        if let Some(refusal) = self.refusal_of_dump() {
            return Err(refusal.to_string());
        }
        let Some((dump, changes)) = self.dump_now() else {
            self.lifecycle.directory_jobs.retry_at = now + RETRY_AFTER_CHANGE;
            return Ok(false);
        };
        job.changes = changes;
        job.dump = Some(DumpFile {
            dump,
            unwritten: Vec::new(),
            offset: 0,
        });
        Ok(true)
    }

    /// Advances the dump and writes its output. Returns whether all of it has been passed to the host.
    pub(super) fn write_dump(&mut self, job: &mut Job) -> bool {
        let Some(file) = &mut job.dump else {
            return true;
        };
        if file.deadline().is_some() {
            self.stores.release();
            let bytes = file.dump.advance(&self.env, &mut self.stores);
            let mut bytes = bytes.expect("a dump without a limit is not outrun");
            if file.unwritten.is_empty() {
                file.unwritten = bytes;
            } else {
                // Reserve a fixed size, so that the buffer is not reallocated as it fills.
                let room_bytes = (2 * UNWRITTEN_BYTES).saturating_sub(file.unwritten.len());
                file.unwritten.reserve_exact(room_bytes);
                file.unwritten.append(&mut bytes);
            }
        }
        if !self.lifecycle.directory_jobs.is_disk_busy && !file.unwritten.is_empty() {
            let (offset, bytes) = (file.offset, std::mem::take(&mut file.unwritten));
            file.offset += bytes.len() as u64;
            let (name, bytes) = (self.temporary_file(), bytes.into());
            let directory_jobs = &mut self.lifecycle.directory_jobs;
            directory_jobs.start(&name, DiskAction::Write { offset, bytes });
        }
        let is_done = |file: &mut DumpFile| file.dump.is_complete() && file.unwritten.is_empty();
        job.dump.take_if(is_done).is_some()
    }

    /// Records and logs the outcome of an RDB save.
    pub(super) fn note_saved(&mut self, job: &Job) {
        let now = self.env.now();
        let mut status = self.durability.saving().status.lock();
        let Some(since) = status.running_since.take() else {
            return;
        };
        status.last_took = Some(now.monotonic.saturating_since(since));
        status.has_failed = job.fault.is_some();
        if let Some(fault) = &job.fault {
            tracing::error!("Saving {} failed: {fault}", self.dump_file());
            self.lifecycle.directory_jobs.retry_at = now.monotonic + RETRY_AFTER_FAILURE;
        } else {
            tracing::info!("DB saved on disk: {}", self.dump_file());
            status.last_save_seconds = now.unix.0 / 1000;
            status.changes_saved = job.changes;
            status.saves += 1;
        }
        drop(status);
        self.publish_admission();
    }

    /// Shuts down after the final save. As in Redis, the server keeps running if the save failed, unless the shutdown is forced.
    pub(super) fn end_last_save(&mut self, job: &Job, is_forced: bool) -> Option<ErrorReply> {
        self.note_saved(job);
        if job.fault.is_some() && !is_forced {
            tracing::error!(
                "Not shutting down, since the data could not be saved. SHUTDOWN NOSAVE stops the server without it"
            );
            self.lifecycle.stop_flags.is_aborted = true;
            let text = "ERR Errors trying to SHUTDOWN. Check logs.";
            return Some(ErrorReply::text(text));
        }
        self.shut_all_down();
        for (request, caller) in std::mem::take(&mut self.lifecycle.directory_jobs.waiting) {
            match (request, caller) {
                (DirectoryRequest::Shutdown { .. }, Some(caller)) => {
                    self.reply(caller, Answer::Done);
                }
                (_, Some(caller)) => self.refuse_caller(caller, "ERR The server is shutting down"),
                (_, None) => {}
            }
        }
        None
    }

    /// Lists the steps that switch the log on, with a new generation number in its file names. The directory's old contents stay valid
    /// until `kevy.layout` is replaced.
    pub(super) fn plan_log(&mut self) -> Result<Vec<Step>, String> {
        let listing = self.claim_directory()?;
        let names = listing.names.iter();
        let newest = names.filter_map(|name| Files::generation_of(name)).max();
        let directory_jobs = &mut self.lifecycle.directory_jobs;
        // Generation 1 is skipped, because the process may have started with a log of that generation.
        let last = directory_jobs.generation.max(newest.unwrap_or(0)).max(1);
        directory_jobs.generation = last.saturating_add(1);
        let (generation, run) = (directory_jobs.generation, self.env.rng().next_u64());
        let layout = Layout {
            generation,
            shards: 1,
        }
        .to_string();
        Ok(vec![
            create(UNFINISHED_FILE),
            create(SWITCHED_FILE),
            Step::All(DirectoryPhase::BeginLog { generation, run }),
            // The snapshot comes after all shards have begun to log, since any of them can write to any store.
            Step::Snapshots,
            Step::File(LAYOUT_FILE.into(), DiskAction::Replace(layout.into())),
            Step::AdoptLog,
            Step::Sweep,
        ])
    }
}
