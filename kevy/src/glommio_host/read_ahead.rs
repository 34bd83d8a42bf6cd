//! Reads the short requests of many connections one after the other, before the first of them runs.
//!
//! The shard can then prefetch their keys together, as it does for a pipeline, and runs them without system calls in between.
//! To the shard these bytes are still in the socket.

use super::socket::retry;
use rustix::fd::OwnedFd;
use rustix::net::{RecvFlags, recv};
use std::ops::Range;

/// The maximum number of bytes read ahead per connection. Connections whose last read was larger are skipped: they would need two reads.
pub(super) const AHEAD_BYTES: usize = 512;
/// Requests are read in a batch, before any of them runs, only if at least this many connections are ready. With fewer,
/// prefetching their keys together gains too little.
pub(super) const FEWEST_CONNECTIONS: usize = 4;
/// How many unused buffers are kept.
const SPARE_BUFFERS: usize = 256;

type Buffer = Box<[u8; AHEAD_BYTES]>;

/// A shard's pool of spare read-ahead buffers.
#[derive(Debug, Default)]
pub(super) struct ReadAhead(Vec<Buffer>);

/// What was read ahead from one connection.
#[derive(Debug)]
pub(super) struct Ahead {
    buffer: Buffer,
    unread: Range<usize>,
    /// The socket may hold more bytes, for which no further readiness event will come.
    has_more: bool,
}

impl ReadAhead {
    /// Reads ahead from `socket`. Returns `None` if there is no data; an EOF is seen again by the next regular read.
    pub(super) fn read(&mut self, socket: &OwnedFd) -> Option<Ahead> {
        let mut buffer = self.0.pop().unwrap_or_else(|| Box::new([0; AHEAD_BYTES]));
        let Ok((count @ 1.., _)) = retry(|| recv(socket, &mut *buffer, RecvFlags::empty())) else {
            self.0.push(buffer);
            return None;
        };
        Some(Ahead {
            buffer,
            unread: 0..count,
            has_more: count == AHEAD_BYTES,
        })
    }

    /// Fills `buffer` from the read-ahead bytes and then from the socket, like one `recv`. Returns the count,
    /// or 0 if nothing was read ahead.
    pub(super) fn take(
        &mut self,
        held: &mut Option<Ahead>,
        socket: &OwnedFd,
        buffer: &mut [u8],
    ) -> usize {
        let Some(ahead) = held else {
            return 0;
        };
        let mut count = ahead.unread.len().min(buffer.len());
        buffer[..count].copy_from_slice(&ahead.bytes()[..count]);
        ahead.unread.start += count;
        if ahead.has_more && count < buffer.len() {
            let more = retry(|| recv(socket, &mut buffer[count..], RecvFlags::empty()));
            count += more.map_or(0, |(more, _)| more);
        }
        if let Some(ahead) = held.take_if(|ahead| ahead.unread.is_empty())
            && self.0.len() < SPARE_BUFFERS
        {
            self.0.push(ahead.buffer);
        }
        count
    }
}

impl Ahead {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.unread.clone()]
    }

    /// Records a new readiness event, after which the socket may hold more bytes.
    pub(super) fn note_edge(&mut self) {
        self.has_more = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_short_read_means_that_all_input_reported_by_epoll_was_consumed() {
        for (first, second) in [(3, 0), (3, 700), (AHEAD_BYTES, 0), (AHEAD_BYTES + 9, 0)] {
            for room in [2, AHEAD_BYTES, 4096] {
                let (mut client, socket) = UnixStream::pair().unwrap();
                socket.set_nonblocking(true).unwrap();
                let (socket, mut spare) = (OwnedFd::from(socket), ReadAhead::default());
                let sent: Vec<u8> = (0..first + second).map(|at| at as u8).collect();
                assert!(spare.read(&socket).is_none());
                client.write_all(&sent[..first]).unwrap();
                let mut held = spare.read(&socket);
                if second > 0 {
                    client.write_all(&sent[first..]).unwrap();
                    held.as_mut().unwrap().note_edge();
                }
                let (mut received, mut buffer, mut count) = (Vec::new(), vec![0; room], room);
                while count == room {
                    count = match spare.take(&mut held, &socket, &mut buffer) {
                        0 => recv(&socket, &mut buffer[..], RecvFlags::empty())
                            .map_or(0, |received| received.0),
                        count => count,
                    };
                    received.extend_from_slice(&buffer[..count]);
                }
                assert_eq!(received, sent);
                assert_eq!(spare.0.len(), 1);
            }
        }
    }
}
