//! Host names, with the last good answer for each, so that a failover does not depend on a name server.
//!
//! A fresh answer is preferred, because a name may have moved. The last one stands in if the lookup fails or is slow.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// How long a connection waits for a fresh answer if there is an earlier one.
pub const LOOKUP_PATIENCE: Duration = Duration::from_millis(300);
/// How many names a process remembers.
const MAX_NAMES: usize = 4096;

struct Names {
    known: BTreeMap<String, Vec<SocketAddr>>,
    /// Those that [`resolve`] is looking up.
    pending: BTreeSet<String>,
}

fn names() -> MutexGuard<'static, Names> {
    static NAMES: Mutex<Names> = Mutex::new(Names {
        known: BTreeMap::new(),
        pending: BTreeSet::new(),
    });
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The addresses that `host` had when it was last found.
pub fn last_good(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let mut addresses = names().known.get(host)?.clone();
    addresses.iter_mut().for_each(|of| of.set_port(port));
    Some(addresses)
}

/// Asks the system, which may block for long.
///
/// # Errors
/// If that fails, and the name was never found.
pub fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = (host, port).to_socket_addrs().map(Iterator::collect);
    settle(host, port, found)
}

fn settle(
    host: &str,
    port: u16,
    found: io::Result<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    match found {
        Ok(addresses) if !addresses.is_empty() => {
            let known = &mut names().known;
            if known.len() >= MAX_NAMES && !known.contains_key(host) {
                known.pop_first();
            }
            known.insert(host.into(), addresses.clone());
            Ok(addresses)
        }
        failed => last_good(host, port).map_or(failed, Ok),
    }
}

/// As [`look_up`], but blocks for [`LOOKUP_PATIENCE`] at most. A slower lookup goes on in the background, for the next call.
///
/// # Errors
/// If there is no address yet.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let (sender, found) = mpsc::channel();
    if names().pending.insert(host.into()) {
        let name = host.to_owned();
        let started = std::thread::Builder::new()
            .name("name lookup".into())
            .spawn(move || {
                let addresses = look_up(&name, port);
                names().pending.remove(&name);
                // The caller may have stopped waiting.
                let _ = sender.send(addresses);
            });
        if started.is_err() {
            names().pending.remove(host);
        } else if let Ok(addresses) = found.recv_timeout(LOOKUP_PATIENCE) {
            return addresses;
        }
    }
    let is_slow = || {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{host}: the DNS lookup is slow"),
        )
    };
    last_good(host, port).ok_or_else(is_slow)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_good_answer_stands_in_for_a_failed_lookup_on_any_port() {
        let at = |last: u8, port| vec![SocketAddr::from(([127, 0, 0, last], port))];
        let failure = || Err(io::Error::other("no name server"));
        assert!(settle("member", 1, failure()).is_err());
        for last in [1, 2] {
            assert_eq!(settle("member", 1, Ok(at(last, 1))).unwrap(), at(last, 1));
            assert_eq!(settle("member", 7, failure()).unwrap(), at(last, 7));
            assert_eq!(settle("member", 8, Ok(Vec::new())).unwrap(), at(last, 8));
        }
        assert_eq!(resolve("127.0.0.3", 9).unwrap(), at(3, 9));
    }
}
