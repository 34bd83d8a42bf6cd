//! `Always` while one of two logs fails.

use super::start_worker;
use crate::core::Core;
use crate::reach::Reach;
use crate::{AppendFsync, Config, KevyError, KevyResult, Reply, Transaction};
use kevy_proto::resp::RequestBuffer;
use std::sync::Arc;
use std::thread::JoinHandle;

/// Key `b` is on shard 0, which works. Key `a` is on shard 1, which fails.
struct Failing {
    core: Arc<Core>,
    workers: Vec<JoinHandle<()>>,
    _directory: tempfile::TempDir,
}

impl Failing {
    /// `is_faulty` stays unset, as calls saw it that began just before the fault.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let config = Config::default().with_persist(&directory).with_shards(2);
        let core = Arc::new(Core::open(config.with_appendfsync(AppendFsync::Always)).unwrap());
        let log = core.log.clone().unwrap();
        {
            let (journal, now) = (&mut log.shards[1].lock().journal, log.clock.monotonic());
            let task = journal.poll_operation(now).unwrap().task;
            journal.handle_done(task, Err(std::io::Error::other("broken").into()), now);
        }
        Self {
            workers: vec![start_worker(Arc::clone(&core), log, 0).unwrap()],
            core,
            _directory: directory,
        }
    }

    fn recover(&mut self) {
        let log = self.core.log.as_ref().unwrap();
        let worker = start_worker(Arc::clone(&self.core), Arc::clone(log), 1);
        self.workers.push(worker.unwrap());
        let mut state = log.shards[1].lock();
        while state.journal.fault().is_some() {
            state = log.shards[1].await_progress(state);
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
        self.core.log.as_ref().unwrap().stop(false);
        for worker in self.workers.drain(..) {
            worker.join().unwrap();
        }
    }
}

#[test]
fn no_write_builds_on_a_transaction_that_recovery_could_drop() {
    let mut store = Failing::new();
    store.assert_not_durable(&["MSET a 1 b 1", "APPEND b 2", "SETNX b 3", "GET b"]);
    assert!(Transaction::begin(&store.core, &Reach::One(0)).is_err());
    assert_eq!(store.run("EXISTS {a}2 {b}2").unwrap(), Reply::Integer(0));
    store.recover();
    assert_eq!(store.run("INCR b").unwrap(), Reply::Integer(2));
}

#[test]
fn only_reads_that_could_see_an_undurable_write_fail() {
    let mut store = Failing::new();
    store.assert_not_durable(&["SET a 1", "GET a", "MGET b a", "DBSIZE", "SORT b GET *"]);
    let transaction = Transaction::begin(&store.core, &Reach::One(1)).unwrap();
    assert!(transaction.abort().is_err());
    assert_eq!(store.run("EXISTS {a}2 b").unwrap(), Reply::Integer(0));
    store.recover();
    assert_eq!(store.run("EXISTS a").unwrap(), Reply::Integer(1));
}

#[test]
fn an_undurable_flush_fails_reads_of_any_key() {
    Failing::new().assert_not_durable(&["SET a 1", "FLUSHALL", "GET {a}2"]);
}
