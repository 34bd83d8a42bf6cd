//! Caches the last successful DNS lookup of each host name, so that a failover does not depend on a name server.
//!
//! A fresh lookup is preferred, because the address may have changed. The cache is used if the lookup fails or is slow.
//! A name that no longer exists is removed, because its address may now belong to another server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// How long a connection waits for a fresh DNS lookup before it uses the cached address.
pub const LOOKUP_PATIENCE: Duration = Duration::from_millis(300);
/// How many names a process remembers.
const MAX_NAMES: usize = 4096;

/// How glibc, musl and macOS word `EAI_NONAME` and `EAI_NODATA`. The standard library passes on only the text.
const NO_SUCH_NAME: [&str; 5] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
    "nodename nor servname provided, or not known",
];

/// The DNS cache. The functions of this module use one process-wide instance.
#[derive(Debug, Default)]
pub struct Names {
    known: BTreeMap<String, Vec<SocketAddr>>,
    /// The names that [`resolve`] is looking up.
    pending: BTreeSet<String>,
}

impl Names {
    fn last_good(&self, host: &str, port: u16) -> Option<Vec<SocketAddr>> {
        let mut addresses = self.known.get(host)?.clone();
        addresses
            .iter_mut()
            .for_each(|address| address.set_port(port));
        Some(addresses)
    }

    /// Caches the result of a successful lookup, or returns the cached addresses after a failed one.
    ///
    /// # Errors
    /// The lookup's error, if the name is not cached or no longer exists.
    pub fn settle(
        &mut self,
        host: &str,
        port: u16,
        found: io::Result<Vec<SocketAddr>>,
    ) -> io::Result<Vec<SocketAddr>> {
        match found {
            Ok(addresses) if !addresses.is_empty() => {
                if self.known.len() >= MAX_NAMES && !self.known.contains_key(host) {
                    self.known.pop_first();
                }
                self.known.insert(host.into(), addresses.clone());
                Ok(addresses)
            }
            Err(error)
                if NO_SUCH_NAME
                    .iter()
                    .any(|text| error.to_string().ends_with(text)) =>
            {
                self.known.remove(host);
                Err(error)
            }
            failed => self.last_good(host, port).map_or(failed, Ok),
        }
    }
}

fn names() -> MutexGuard<'static, Names> {
    static NAMES: LazyLock<Mutex<Names>> = LazyLock::new(Mutex::default);
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The addresses that `host` had when it was last found.
pub fn last_good(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    names().last_good(host, port)
}

/// Resolves `host` with the system resolver, which may block for a long time.
///
/// # Errors
/// If that fails, and the name was never found or no longer exists.
pub fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let found = (host, port).to_socket_addrs().map(Iterator::collect);
    names().settle(host, port, found)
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
                // Sending fails if the caller has timed out. That is harmless, since `look_up` has cached the addresses for the
                // next call.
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
    fn a_failed_lookup_returns_the_cached_address_with_the_requested_port() {
        let at = |last: u8, port| vec![SocketAddr::from(([127, 0, 0, last], port))];
        let failure = || Err(io::Error::other("no name server"));
        let mut names = Names::default();
        let mut settle = |host, port, found| names.settle(host, port, found);
        assert!(settle("member", 1, failure()).is_err());
        for last in [1, 2] {
            assert_eq!(settle("member", 1, Ok(at(last, 1))).unwrap(), at(last, 1));
            assert_eq!(settle("member", 7, failure()).unwrap(), at(last, 7));
            assert_eq!(settle("member", 8, Ok(Vec::new())).unwrap(), at(last, 8));
        }
        assert_eq!(resolve("127.0.0.3", 9).unwrap(), at(3, 9));
    }

    #[test]
    fn a_cached_address_survives_a_dns_outage_but_is_dropped_once_the_host_name_does_not_exist() {
        let failure = |text| {
            Err(io::Error::other(format!(
                "failed to lookup address information: {text}"
            )))
        };
        let (mut names, address) = (Names::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        names.settle("pod", 1, Ok(vec![address])).unwrap();
        let outage = "Temporary failure in name resolution";
        assert_eq!(names.settle("pod", 1, failure(outage)).unwrap(), [address]);
        assert!(
            names
                .settle("pod", 1, failure("Name or service not known"))
                .is_err()
        );
        assert!(names.settle("pod", 1, failure(outage)).is_err());
    }
}
