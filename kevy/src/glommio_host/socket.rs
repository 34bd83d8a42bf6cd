//! System calls on one connected socket.

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{RecvFlags, Shutdown, recv, shutdown};

/// How many bytes that a client still sends are thrown away at a close, so that it gets the end of the stream after our
/// reply, and not a reset in place of it.
const DISCARDED_AT_CLOSE_BYTES: usize = 256 * 1024;

/// Calls again if a signal came in between.
pub(super) fn retry<T>(mut call: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
    loop {
        match call() {
            Err(Errno::INTR) => {}
            result => return result,
        }
    }
}

/// Sends the end of the stream, and throws away what the peer has sent: a socket closed over unread bytes sends a reset,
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
