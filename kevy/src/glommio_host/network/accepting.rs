//! Accepts connections, limited per loop iteration and by the available file descriptors.

use super::super::listener::{Accepted, Listener, set_tcp_options};
use super::{Arrival, FIRST_LISTENER, Network};
use kevy_node::host::{ConnectionKind, Event, Peer};
use mio::unix::SourceFd;
use mio::{Interest, Token};
use rustix::fd::AsRawFd;
use rustix::io::Errno;
use socket2::SockRef;
use std::io;
use std::time::{Duration, Instant};

/// Connections that one listener accepts before others have their turn.
const ACCEPTS_PER_LOOK: usize = 512;
/// How long accepting stops when the process or the machine has no more descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl Network {
    /// Registers the listeners with the poller, except those of the main port while the shard is inactive. epoll reports connections that
    /// are already pending on a newly registered listener.
    pub(super) fn watch_listeners(&mut self) -> io::Result<()> {
        let is_inactive = self.is_inactive();
        let all = self.listeners.iter().zip(&mut self.is_watched);
        for (index, (listener, is_watched)) in all.enumerate() {
            let is_ours = listener.door() != ConnectionKind::Main || !is_inactive;
            let source = &mut SourceFd(&listener.socket().as_raw_fd());
            if is_ours && !*is_watched {
                let token = Token(FIRST_LISTENER + index);
                (self.poll.registry()).register(source, token, Interest::READABLE)?;
            } else if *is_watched && !is_ours {
                self.poll.registry().deregister(source)?;
            }
            *is_watched = is_ours;
        }
        Ok(())
    }

    /// Sets the keep-alive time of new connections. Accepted ones inherit it from their listener.
    pub(crate) fn set_tcp_keepalive(&mut self, seconds: u32) {
        self.connecting.set_keepalive(seconds);
        let is_tcp = |listener: &&Listener| listener.door() != ConnectionKind::Unix;
        for listener in self.listeners.iter().filter(is_tcp) {
            if let Err(error) = set_tcp_options(&SockRef::from(listener.socket()), seconds) {
                tracing::warn!(
                    "Cannot set tcp-keepalive on {}: {error}",
                    listener.address()
                );
            }
        }
    }

    pub(super) fn resume_accepting(&mut self, events: &mut Vec<Event>) {
        if self.unfinished_listeners.is_empty() {
            return;
        }
        if self.accept_again_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        self.accept_again_at = None;
        for index in std::mem::take(&mut self.unfinished_listeners) {
            self.accept_from(index, events);
        }
    }

    /// Accepts the pending connections of one listener, up to [`ACCEPTS_PER_LOOK`].
    pub(super) fn accept_from(&mut self, index: usize, events: &mut Vec<Event>) {
        for _ in 0..ACCEPTS_PER_LOOK {
            let Some(listener) = self.listeners.get(index) else {
                return;
            };
            match listener.accept() {
                Ok(accepted) => {
                    let door = listener.door();
                    let is_surplus =
                        accepted.socket.as_raw_fd() as u64 >= self.reserve.ceiling(door);
                    if is_surplus && !door.is_for_clients() {
                        return self.pause_accepting(index, Errno::MFILE);
                    }
                    self.admit(accepted, door, is_surplus, events);
                    if is_surplus {
                        // This client's socket occupies a file descriptor that is reserved for the log and for peers. Stop
                        // accepting until the shard has rejected and closed it, so that further clients cannot use up the
                        // reserve.
                        break;
                    }
                }
                Err(Errno::WOULDBLOCK) => {
                    self.has_accept_fault = false;
                    return;
                }
                Err(error @ (Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS)) => {
                    return self.pause_accepting(index, error);
                }
                // The connection was aborted before it was accepted, or a signal arrived. Try the next one.
                Err(_) => {}
            }
        }
        self.resume_later(index);
    }

    fn pause_accepting(&mut self, index: usize, error: Errno) {
        if !self.has_accept_fault {
            self.has_accept_fault = true;
            tracing::warn!(
                "Accepting connections: {error}; trying every {} ms until it works. Check `ulimit -n` and free memory",
                ACCEPT_PAUSE.as_millis()
            );
        }
        self.accept_again_at = Some(Instant::now() + ACCEPT_PAUSE);
        self.resume_later(index);
    }

    fn resume_later(&mut self, index: usize) {
        if !self.unfinished_listeners.contains(&index) {
            self.unfinished_listeners.push(index);
        }
    }

    fn admit(
        &mut self,
        accepted: Accepted,
        door: ConnectionKind,
        is_surplus: bool,
        events: &mut Vec<Event>,
    ) {
        let counted = door.is_for_clients().then(|| self.count.enter());
        let (counted, connected_total) = counted.unzip();
        let peer = Peer {
            door,
            address: accepted.address,
            local_address: accepted.local_address,
            local_ip: accepted.local_ip,
            connected_total: if is_surplus {
                usize::MAX
            } else {
                connected_total.unwrap_or_default()
            },
        };
        let arrival = Arrival {
            socket: accepted.socket,
            peer,
            counted,
        };
        if matches!(door, ConnectionKind::Main | ConnectionKind::Unix) && !is_surplus {
            self.place(arrival, events);
        } else {
            self.register(arrival, None, events);
        }
    }
}
