//! Sequential access to the files of the data directory.

use crate::operation::{DiskAction, DiskFault, DiskResult};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// Sequential file access, for startup and offline tools. Names are plain file names in the data directory, except when
/// data is moved to a subdirectory (see [`ALL_ENTRIES`](crate::ALL_ENTRIES)).
pub trait Disk {
    /// Performs `action` on `file`.
    ///
    /// # Errors
    /// Any I/O error. Reading a missing file fails with [`std::io::ErrorKind::NotFound`].
    fn perform(&mut self, file: &str, action: DiskAction) -> impl Future<Output = DiskResult>;

    /// Lists the file names, in byte order.
    ///
    /// # Errors
    /// If the directory cannot be read.
    fn list(&mut self) -> impl Future<Output = Result<Vec<String>, DiskFault>>;
}

/// Polls `future` once and returns its output. The future may only await a [`Disk`] whose operations complete immediately.
///
/// # Panics
/// If the future is pending.
pub fn at_once<F: Future>(future: F) -> F::Output {
    let mut context = Context::from_waker(Waker::noop());
    match pin!(future).poll(&mut context) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("at_once needs a disk that completes operations synchronously"),
    }
}
