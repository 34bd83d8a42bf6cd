//! Finds free ports on loopback.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;

use crate::error::{Doing, Error};

/// How often a run of free ports is looked for, in the ephemeral range and then in [`SPARE_PORTS`].
const PORT_ATTEMPTS: usize = 1000;
/// These ports lie below the ephemeral range, which a long benchmark can fill with connections in `TIME_WAIT`.
const SPARE_PORTS: Range<u16> = 7000..10_000;

/// The first of `count` consecutive ports that nobody listens on now. Another process may take one at any time.
pub(crate) fn free_ports(count: u16) -> Result<u16, Error> {
    let (first, listeners) = bind_run(count, 0)?;
    for listener in listeners {
        // Closing is not enough: a process that another thread is starting has a copy of the socket until `exec`.
        let stopped = rustix::net::shutdown(listener, rustix::net::Shutdown::Both);
        stopped
            .map_err(std::io::Error::from)
            .doing(|| "free a port".to_owned())?;
    }
    Ok(first)
}

/// Listens on `count` consecutive ports, and returns the first. A `preferred` first port of 0 lets the kernel choose.
fn bind_run(count: u16, preferred: u16) -> Result<(u16, Vec<TcpListener>), Error> {
    let spare = std::iter::repeat_with(|| fastrand::u16(SPARE_PORTS)).take(PORT_ATTEMPTS);
    for candidate in std::iter::repeat_n(preferred, PORT_ATTEMPTS).chain(spare) {
        let first = match bind(candidate) {
            Ok(first) => first,
            Err(error) if error.kind() == ErrorKind::AddrInUse => continue,
            Err(error) => return Err(error).doing(|| format!("bind port {candidate}")),
        };
        let port = first
            .local_addr()
            .doing(|| "read a port".to_owned())?
            .port();
        let Some(last) = port.checked_add(count - 1) else {
            continue;
        };
        let others = (port..=last).skip(1).map(bind);
        if let Ok(listeners) = std::iter::once(Ok(first)).chain(others).collect() {
            return Ok((port, listeners));
        }
    }
    Err(Error::Usage(format!("no {count} consecutive free ports")))
}

fn bind(port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_of_ports_is_consecutive() {
        let (first, listeners) = bind_run(3, 0).unwrap();
        let ports = listeners
            .iter()
            .map(|listener| listener.local_addr().unwrap().port());
        assert!(ports.eq(first..=first + 2));
    }

    #[test]
    fn a_spare_port_is_used_if_the_preferred_one_is_taken() {
        let (taken, _listeners) = bind_run(1, 0).unwrap();
        assert!(SPARE_PORTS.contains(&bind_run(3, taken).unwrap().0));
    }
}
