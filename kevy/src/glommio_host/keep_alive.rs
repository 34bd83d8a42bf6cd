//! Serves each keep-alive connection to another member on its own thread, so that pings keep renewing leases while shards run slow
//! commands.

use super::clock::HostClock;
use kevy_node::host::KeepAlive;
use rustix::fd::OwnedFd;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

/// Starts the thread of a keep-alive connection. `unread` holds bytes already read from the socket that `link` has not seen.
pub(super) fn spawn(socket: OwnedFd, link: KeepAlive, unread: Vec<u8>) {
    let thread = std::thread::Builder::new().name("keep-alive".into());
    // A failure is not fatal, since shard 0 replaces any keep-alive connection that ends.
    if let Err(error) = thread.spawn(move || serve(socket.into(), link, unread)) {
        tracing::warn!("Cannot start a thread for keep-alives: {error}");
    }
}

fn serve(mut stream: TcpStream, mut link: KeepAlive, mut input: Vec<u8>) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    let (mut buffer, mut output) = ([0; 256], Vec::new());
    while let Some(wait) = link.step(&input, &mut output, HostClock::read_now) {
        stream.set_write_timeout(Some(wait))?;
        stream.write_all(&std::mem::take(&mut output))?;
        stream.set_read_timeout(Some(wait))?;
        input = match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => buffer[..count].to_vec(),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Vec::new()
            }
            Err(error) => return Err(error),
        };
    }
    Ok(())
}
