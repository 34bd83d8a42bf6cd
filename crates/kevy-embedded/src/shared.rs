//! What the handles of a store share: its threads begin with the first of them, and end with the last.

use crate::KevyResult;
use crate::background::{Stop, reaper};
use crate::core::{Core, lock};
use crate::log;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

/// What ends with the last handle.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) core: Arc<Core>,
    stop: Arc<Stop>,
    threads: Threads,
}

#[derive(Debug, Default)]
struct Threads {
    /// That of the log, which ends last.
    workers: Mutex<Vec<JoinHandle<()>>>,
    others: Mutex<Vec<JoinHandle<()>>>,
    /// Those that serve replicas and followers, which end when nobody writes any more.
    writers: Mutex<Vec<JoinHandle<()>>>,
}

impl Shared {
    /// Of a store that has not begun.
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self {
            core,
            stop: Arc::default(),
            threads: Threads::default(),
        }
    }

    /// Begins the store's threads.
    ///
    /// # Errors
    /// If the system has none to give.
    pub(crate) fn start(&self) -> KevyResult<()> {
        self.start_worker()?;
        self.start_writer()?;
        let core = &self.core;
        if let Some(member) = &core.member {
            let thread = member.start(Arc::clone(core))?;
            lock(&self.threads.writers).push(thread);
        }
        if let Some(replica) = &core.replica {
            // The primary says when a key goes.
            let follower = replica.start(Arc::clone(core))?;
            lock(&self.threads.others).push(follower);
        } else if let Some(interval) = core.config.reaper_interval {
            let reaper = reaper(Arc::clone(core), Arc::clone(&self.stop), interval)?;
            lock(&self.threads.others).push(reaper);
        }
        Ok(())
    }

    /// That of the log: before it nothing becomes durable.
    pub(crate) fn start_worker(&self) -> KevyResult<()> {
        if let Some(log) = &self.core.log {
            let worker = log::start_worker(Arc::clone(&self.core), Arc::clone(log))?;
            lock(&self.threads.workers).push(worker);
        }
        Ok(())
    }

    /// That which serves replicas.
    pub(crate) fn start_writer(&self) -> KevyResult<()> {
        if let Some(writer) = &self.core.writer {
            let thread = writer.start(Arc::clone(&self.core))?;
            lock(&self.threads.writers).push(thread);
        }
        Ok(())
    }

    /// Ends the store, once; who comes second waits for the first.
    ///
    /// # Errors
    /// If something could not be made durable.
    pub(crate) fn end(&self) -> KevyResult<()> {
        self.core.close();
        self.stop.tell();
        if let Some(replica) = &self.core.replica {
            replica.stop();
        }
        // Nothing is written any more when the log ends: who holds a shard now is waited for.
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

/// Waits for threads to end. One that panicked has said so.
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
