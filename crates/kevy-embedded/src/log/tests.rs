//! Tests of `AppendFsync::Always` while the log fails.

use super::start_worker;
use crate::core::Core;
use crate::reach::Reach;
use crate::{AppendFsync, Config, KevyError, KevyResult, Reply, Transaction};
use kevy_proto::resp::RequestBuffer;
use std::sync::Arc;
use std::thread::JoinHandle;

/// A store with a failing log. Key `b` is on shard 0, and key `a` on shard 1.
struct Failing {
    core: Arc<Core>,
    worker: Option<JoinHandle<()>>,
    _directory: tempfile::TempDir,
}

impl Failing {
    /// Injects a disk error, but leaves `is_faulty` unset, so that calls behave as if they had begun just before the error.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = Config::default().with_persist(&directory).with_shards(2);
        let core = Arc::new(Core::open(config.with_appendfsync(AppendFsync::Always)).unwrap());
        let log = core.log.clone().unwrap();
        {
            let (journal, now) = (&mut log.lock().journal, log.clock.monotonic());
            let task = journal.poll_operation(now).unwrap().task;
            journal.handle_done(task, Err(std::io::Error::other("broken").into()), now);
        }
        Self {
            worker: None,
            core,
            _directory: directory,
        }
    }

    fn recover(&mut self) {
        let log = self.core.log.as_ref().unwrap();
        let worker = start_worker(Arc::clone(&self.core), Arc::clone(log));
        self.worker = Some(worker.unwrap());
        let mut state = log.lock();
        while state.journal.fault().is_some() {
            state = log.await_progress(state);
        }
    }

    fn run(&self, line: &str) -> KevyResult<Reply> {
        let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
        self.core.execute(request.args())
    }

    fn assert_not_durable(&self, lines: &[&str]) {
        for line in lines {
            let result = self.run(line);
            assert!(
                matches!(result, Err(KevyError::NotDurable(_))),
                "{line}: {result:?}"
            );
        }
    }
}

impl Drop for Failing {
    fn drop(&mut self) {
        self.core.log.as_ref().unwrap().stop();
        if let Some(worker) = self.worker.take() {
            worker.join().unwrap();
        }
    }
}

#[test]
fn calls_that_depend_on_an_unsynced_multi_shard_write_fail() {
    let mut store = Failing::new();
    store.assert_not_durable(&["MSET a 1 b 1", "APPEND b 2", "SETNX b 3", "GET b"]);
    let transaction = Transaction::begin(&store.core, &Reach::One(0)).unwrap();
    assert!(transaction.commit().is_err());
    assert_eq!(store.run("EXISTS {a}2 {b}2").unwrap(), Reply::Integer(0));
    store.recover();
    // The log has kept the failed writes, in their order.
    assert_eq!(store.run("INCR b").unwrap(), Reply::Integer(13));
}

#[test]
fn while_the_disk_fails_only_reads_that_could_see_an_unsynced_write_fail() {
    let mut store = Failing::new();
    store.assert_not_durable(&["SET a 1", "GET a", "MGET b a", "DBSIZE", "SORT b GET *"]);
    let transaction = Transaction::begin(&store.core, &Reach::One(1)).unwrap();
    assert!(transaction.abort().is_err());
    assert_eq!(store.run("EXISTS {a}2 b").unwrap(), Reply::Integer(0));
    store.recover();
    assert_eq!(store.run("EXISTS a").unwrap(), Reply::Integer(1));
}

#[test]
fn while_the_disk_fails_an_unsynced_flush_makes_reads_of_any_key_fail() {
    Failing::new().assert_not_durable(&["SET a 1", "FLUSHALL", "GET {a}2"]);
}
