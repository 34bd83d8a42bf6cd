//! Starts a store's background threads when it is opened, and stops them when its last handle is dropped.

use crate::KevyResult;
use crate::background::{Stop, reaper};
use crate::core::{Core, lock};
use crate::log;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

/// The state that is shut down when the last handle is dropped.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) core: Arc<Core>,
    stop: Arc<Stop>,
    threads: Threads,
}

#[derive(Debug, Default)]
struct Threads {
    /// The log's thread, which ends last.
    workers: Mutex<Vec<JoinHandle<()>>>,
    others: Mutex<Vec<JoinHandle<()>>>,
    /// The threads that serve replicas and followers. They end after writes have stopped.
    writers: Mutex<Vec<JoinHandle<()>>>,
}

impl Shared {
    /// Creates the state of a store whose threads are not started yet.
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self {
            core,
            stop: Arc::default(),
            threads: Threads::default(),
        }
    }

    /// Starts the store's threads.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub(crate) fn start(&self) -> KevyResult<()> {
        self.start_worker()?;
        self.start_writer()?;
        let core = &self.core;
        if let Some(member) = &core.member {
            let thread = member.start(Arc::clone(core))?;
            lock(&self.threads.writers).push(thread);
        }
        if let Some(replica) = &core.replica {
            // A replica needs no expiry thread, since its primary expires the keys.
            let follower = replica.start(Arc::clone(core))?;
            lock(&self.threads.others).push(follower);
        } else if let Some(interval) = core.config.reaper_interval {
            let reaper = reaper(Arc::clone(core), Arc::clone(&self.stop), interval)?;
            lock(&self.threads.others).push(reaper);
        }
        Ok(())
    }

    /// Starts the log's thread, without which nothing becomes durable.
    pub(crate) fn start_worker(&self) -> KevyResult<()> {
        if let Some(log) = &self.core.log {
            let worker = log::start_worker(Arc::clone(&self.core), Arc::clone(log))?;
            lock(&self.threads.workers).push(worker);
        }
        Ok(())
    }

    /// Starts the thread that serves replicas.
    pub(crate) fn start_writer(&self) -> KevyResult<()> {
        if let Some(writer) = &self.core.writer {
            let thread = writer.start(Arc::clone(&self.core))?;
            lock(&self.threads.writers).push(thread);
        }
        Ok(())
    }

    /// Shuts the store down once. A concurrent caller waits for the first.
    ///
    /// # Errors
    /// If some writes could not be synced to disk.
    pub(crate) fn end(&self) -> KevyResult<()> {
        self.core.close();
        self.stop.tell();
        if let Some(replica) = &self.core.replica {
            replica.stop();
        }
        // Wait for all users of the shards first, so that nothing is written after the log closes.
        join(&self.threads.others);
        for index in 0..self.core.shards.len() {
            drop(self.core.lock_shard(index));
        }
        self.core.writer.iter().for_each(|writer| writer.stop());
        self.core.member.iter().for_each(|member| member.stop());
        join(&self.threads.writers);
        let Some(log) = &self.core.log else {
            return Ok(());
        };
        log.stop();
        join(&self.threads.workers);
        log.check_end()
    }
}

/// Joins threads. A panic is ignored, since it has already been printed.
fn join(threads: &Mutex<Vec<JoinHandle<()>>>) {
    for thread in lock(threads).drain(..) {
        let _ = thread.join();
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            tracing::error!("Closing the store failed: {error}");
        }
    }
}
