//! System calls on one connected socket.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{RecvFlags, Shutdown, recv, shutdown};

/// The maximum unread input that is discarded before a close, so that the client gets our last reply and EOF instead of a TCP reset.
const DISCARDED_AT_CLOSE_BYTES: usize = 256 * 1024;

/// Retries `call` on `EINTR`.
pub(super) fn retry<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            result => return result,
        }
    }
}

/// Whether the peer has closed its side, or the connection is broken. Unread input makes no difference.
pub(super) fn has_hung_up(socket: &OwnedFd) -> bool {
    let mut watched = [PollFd::new(socket, PollFlags::RDHUP)];
    retry(|| poll(&mut watched, Some(&Timespec::default()))) == Ok(1)
}

/// Shuts down the write side and discards unread input. Closing a socket with unread bytes sends a reset,
/// which can overtake our last reply.
pub(super) fn end_stream(socket: &OwnedFd) {
    // This fails only if the peer is gone, which needs no handling.
    let _ = shutdown(socket, Shutdown::Write);
    let mut discarded = 0;
    let mut buffer = [0; 4096];
    while discarded < DISCARDED_AT_CLOSE_BYTES {
        match recv(socket, &mut buffer, RecvFlags::DONTWAIT) {
            Ok((0, _)) | Err(_) => return,
            Ok((count, _)) => discarded += count,
        }
    }
}
