//! The data directory as the machines' callers see it, one operation after the other.

use crate::operation::{DiskAction, DiskFault, DiskResult};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// Files of the data directory, one operation after the other: at the start, and for tools. Each name is a plain file name
/// inside of it, except when data is set aside ([`ALL_ENTRIES`](crate::ALL_ENTRIES)).
pub trait Disk {
    /// Does something with a file.
    ///
    /// # Errors
    /// As the file system says; [`std::io::ErrorKind::NotFound`] if a file that is to be read is not there.
    fn perform(&mut self, file: &str, action: DiskAction) -> impl Future<Output = DiskResult>;

    /// Names of the files there are, in byte order.
    ///
    /// # Errors
    /// As the file system says.
    fn list(&mut self) -> impl Future<Output = Result<Vec<String>, DiskFault>>;
}

/// The value of a future that awaits nothing but a [`Disk`] whose operations end at once.
///
/// # Panics
/// If it has to wait.
#[doc(hidden)]
pub fn at_once<F: Future>(future: F) -> F::Output {
    let mut context = Context::from_waker(Waker::noop());
    match pin!(future).poll(&mut context) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("at_once needs a disk that completes operations synchronously"),
    }
}
