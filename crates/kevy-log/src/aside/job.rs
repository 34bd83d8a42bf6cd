//! Moves the files that a full sync replaced ([`set_checkpoint_aside`]) without blocking the event loop. The caller performs the I/O.

use super::{AsideReason, set_checkpoint_aside};
use crate::{
    DirectoryFault, Disk, DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask, Layout,
};
use kevy_proto::time::Instant;
use std::cell::RefCell;
use std::fmt;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The delay before a failed file operation is retried. The replica serves no reads meanwhile.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The last step of a full sync, which moves the replica's old files to a `kevy.replaced.*` directory.
pub struct AsideJob {
    work: Pin<Box<dyn Future<Output = Result<String, DirectoryFault>>>>,
    relay: Relay,
    is_busy: bool,
    /// When to retry the failed file operation.
    retry_at: Option<Instant>,
}

/// A `Disk` that does no I/O itself, but queues each operation for the job's caller to perform.
#[derive(Clone, Default)]
struct Relay(Rc<RefCell<Exchange>>);

#[derive(Default)]
struct Exchange {
    asked: Option<(String, DiskAction)>,
    answer: Option<DiskResult>,
}

impl Disk for Relay {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        self.0.borrow_mut().asked = Some((file.into(), action));
        let answer = || self.0.borrow_mut().answer.take();
        std::future::poll_fn(|_| answer().map_or(Poll::Pending, Poll::Ready)).await
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        Err(io::Error::from(ErrorKind::Unsupported).into())
    }
}

impl AsideJob {
    /// Starts moving the old files that the checkpoint lists to `kevy.replaced.*`. No manifest may still list any of them.
    pub fn new(layout: Layout, reason: AsideReason, unix_ms: i64) -> Self {
        let relay = Relay::default();
        let mut disk = relay.clone();
        let work = async move { set_checkpoint_aside(&mut disk, layout, reason, unix_ms).await };
        let mut job = Self {
            work: Box::pin(work),
            relay,
            is_busy: false,
            retry_at: None,
        };
        let outcome = job.advance();
        debug_assert!(outcome.is_none(), "it begins with an operation");
        job
    }

    /// Whether an operation is under way.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Returns the next file operation. The caller must have no other operation in flight for `task`.
    pub fn poll(&mut self, task: DiskTask, now: Instant) -> Option<DiskOperation> {
        if self.is_busy || self.retry_at.is_some_and(|at| now < at) {
            return None;
        }
        let (file, action) = self.relay.0.borrow().asked.clone()?;
        self.is_busy = true;
        let file = file.into();
        Some(DiskOperation { task, file, action })
    }

    /// Takes the result of the pending operation. Returns the job's outcome once it has finished.
    pub fn handle(
        &mut self,
        result: DiskResult,
        now: Instant,
    ) -> Option<Result<String, DirectoryFault>> {
        self.is_busy = false;
        let mut exchange = self.relay.0.borrow_mut();
        if let (Err(fault), Some((file, action))) = (&result, &exchange.asked)
            && !is_final(fault, file, action)
        {
            if self.retry_at.replace(now + RETRY_AFTER).is_none() {
                tracing::warn!(
                    "Cannot set the old copy aside, retrying: {file}: {fault}. {}",
                    fault.remedy()
                );
            }
            return None;
        }
        (exchange.asked, exchange.answer) = (None, Some(result));
        drop(exchange);
        self.retry_at = None;
        self.advance()
    }

    fn advance(&mut self) -> Option<Result<String, DirectoryFault>> {
        let mut context = Context::from_waker(Waker::noop());
        match self.work.as_mut().poll(&mut context) {
            Poll::Ready(outcome) => Some(outcome),
            Poll::Pending => None,
        }
    }
}

/// Whether a failed file operation is not worth retrying: the file is missing, or an older `kevy.replaced.*` directory cannot be
/// listed or removed because an operator has modified it.
fn is_final(fault: &DiskFault, file: &str, action: &DiskAction) -> bool {
    let is_of_older_copy =
        *action == DiskAction::Remove || (file.ends_with('/') && file != crate::ALL_ENTRIES);
    let is_changed = matches!(
        fault.kind,
        ErrorKind::PermissionDenied
            | ErrorKind::DirectoryNotEmpty
            | ErrorKind::NotADirectory
            | ErrorKind::IsADirectory
            | ErrorKind::ResourceBusy
            | ErrorKind::ReadOnlyFilesystem
    );
    fault.kind == ErrorKind::NotFound || (is_of_older_copy && is_changed)
}

impl fmt::Debug for AsideJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AsideJob").finish_non_exhaustive()
    }
}
