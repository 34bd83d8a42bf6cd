//! The work that a worker does for a call. A [`Reader`] is written for a disk that it can await, so it runs as a future which is
//! suspended for each read of a file.

use kevy_log::history::feed::{Batch, Horizon, Obstacle, Reader, SharedValues};
use kevy_log::{Disk, DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask};
use kevy_proto::changes::{Cursor, LogCursor};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// One step of a call. It takes no longer than decoding one piece of a file, or encoding one reply.
#[derive(Debug)]
pub(crate) struct Task {
    number: u64,
    work: Work,
    inbox: Arc<Inbox>,
}

#[derive(Debug)]
enum Work {
    Read(Reading),
    Encode(Box<Batch>, Cursor, Box<SharedValues>, LogCursor),
}

#[derive(Debug)]
pub(super) enum Outcome {
    WantsRead(Reading),
    Read(Box<Reader>, Box<Batch>, Result<(), Obstacle>),
    /// A reply with values, its cursor, and the place in the log at which the values were read.
    Encoded(Vec<u8>, Cursor, LogCursor),
}

/// The outcomes of tasks, by the numbers of their calls. A call has one task at a time.
#[derive(Debug, Default)]
pub(super) struct Inbox(Mutex<VecDeque<(u64, Outcome)>>);

impl Inbox {
    pub(super) fn pop(&self) -> Option<(u64, Outcome)> {
        self.0.lock().pop_front()
    }

    pub(super) fn has_news(&self) -> bool {
        !self.0.lock().is_empty()
    }
}

impl Task {
    pub(super) fn read(number: u64, reading: Reading, inbox: &Arc<Inbox>) -> Self {
        Self {
            number,
            work: Work::Read(reading),
            inbox: Arc::clone(inbox),
        }
    }

    pub(super) fn encode(
        number: u64,
        (batch, cursor): (Box<Batch>, Cursor),
        (values, at): (SharedValues, LogCursor),
        inbox: &Arc<Inbox>,
    ) -> Self {
        Self {
            number,
            work: Work::Encode(batch, cursor, Box::new(values), at),
            inbox: Arc::clone(inbox),
        }
    }

    /// Does the work, and leaves the outcome for shard 0.
    pub(crate) fn run(self) {
        let outcome = match self.work {
            Work::Read(mut reading) => {
                match (reading.future.as_mut()).poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(outcome) => outcome,
                    Poll::Pending => Outcome::WantsRead(reading),
                }
            }
            Work::Encode(mut batch, cursor, values, at) => {
                let cursor = values.complete(&mut batch, cursor);
                Outcome::Encoded(batch.into_reply(cursor), cursor, at)
            }
        };
        self.inbox.0.lock().push_back((self.number, outcome));
    }
}

/// A reader that is filling a batch.
pub(super) struct Reading {
    future: Pin<Box<dyn Future<Output = Outcome> + Send>>,
    disk: RelayedDisk,
}

impl Reading {
    pub(super) fn new(mut reader: Box<Reader>, batch: Batch, horizon: Horizon) -> Self {
        let disk = RelayedDisk::default();
        let (mut own_disk, mut batch) = (disk.clone(), Box::new(batch));
        let future = Box::pin(async move {
            let result = reader.read(&mut own_disk, &horizon, &mut batch).await;
            Outcome::Read(reader, batch, result)
        });
        Self { future, disk }
    }

    /// The read for which the reader was suspended.
    pub(super) fn operation(&self) -> DiskOperation {
        let operation = self.disk.0.lock().operation.take();
        operation.expect("a reader awaits only its disk")
    }

    pub(super) fn supply(&self, result: DiskResult) {
        self.disk.0.lock().result = Some(result);
    }
}

impl fmt::Debug for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reading")
    }
}

/// A disk whose operations the shard passes on to its host.
#[derive(Clone, Default)]
struct RelayedDisk(Arc<Mutex<Exchange>>);

#[derive(Default)]
struct Exchange {
    operation: Option<DiskOperation>,
    result: Option<DiskResult>,
}

impl Disk for RelayedDisk {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        self.0.lock().operation = Some(DiskOperation {
            task: DiskTask::Load,
            file: file.into(),
            action,
        });
        std::future::poll_fn(|_| {
            self.0
                .lock()
                .result
                .take()
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        unreachable!("a reader knows the names of its files")
    }
}
