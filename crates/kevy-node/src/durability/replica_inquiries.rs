//! Probes the version and the modules of a Redis that requests a full sync, and tracks its failed syncs. Redis discards its keys before
//! it knows whether it can load the file, and retries at once after a failure.
//!
//! Redis 6, 7.0 and 7.4 have the same handshake. So the shard connects to the replica's own port, and sends
//! commands without arguments. The errors show which commands the replica knows, and need no password. The probe
//! connection is a session that executes no commands.

use super::Durability;
use crate::base::{Env, Slot};
use crate::clients::{Clients, RedisVersion, Session, State};
use bytes::BytesMut;
use kevy_engine::types::TYPES;
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::encode_request;
use kevy_proto::time::Instant;
use kevy_replicate::psync::MOST_REPLICAS;
use std::collections::BTreeMap;
use std::time::Duration;

/// The bit that marks an outgoing connection's number as a probe of a replica's version. The lower bits are a counter.
const INQUIRY: u64 = 1 << 57;
/// The commands that are sent to a replica to infer its version from which of them it knows.
/// `PEXPIRETIME` came with Redis 7.0, and `HPERSIST` with 7.4.
const VERSION_PROBES: [&str; 2] = ["PEXPIRETIME", "HPERSIST"];
/// How long a replica's `PSYNC` waits for the answers to the version probe.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a replica must wait after a failed full sync before it gets another. The wait doubles
/// with each further failure, up to `LONGEST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
/// For how many replicas failed full syncs are remembered, and for how long.
const MOST_REMEMBERED: usize = 8 * MOST_REPLICAS;
const REMEMBERED_FOR: Duration = Duration::from_mins(10);

pub(crate) fn is_of_inquiry(number: u64) -> bool {
    number >> 57 == 1
}

/// The running version probes of one shard; at most [`MOST_REPLICAS`].
#[derive(Debug, Default)]
pub(super) struct Inquiries {
    open: Vec<Inquiry>,
    count: u64,
}

#[derive(Debug)]
struct Inquiry {
    number: u64,
    replica_hello: ConnectionId,
    /// The address to probe, until the host is asked to connect to it.
    address: Option<String>,
    connection: Option<ConnectionId>,
    until: Instant,
}

/// The full syncs that have ended before their replica acknowledged anything, by the replica's address.
#[derive(Debug, Default)]
pub(crate) struct FailedSyncs(BTreeMap<(String, u16), Failures>);

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last_at: Instant,
}

impl Durability {
    /// Whether this session's `PSYNC` has to wait until the replica's version is known. The first call starts the version probe.
    pub(crate) fn awaits_redis_version(&mut self, env: &Env, session: &Session) -> bool {
        let (role_request, inquiries) = (&session.sync, &mut self.inquiries);
        // No probe is made if the answer is known, or if the replica has announced no port to connect to.
        if role_request.port == 0 || role_request.version.is_some() {
            return false;
        }
        let is_asked = inquiries
            .open
            .iter()
            .any(|inquiry| inquiry.replica_hello == session.id);
        if !is_asked && inquiries.open.len() < MOST_REPLICAS {
            let (host, port) = session.replica_address();
            let host = if host.contains(':') {
                format!("[{host}]")
            } else {
                host
            };
            inquiries.count += 1;
            inquiries.open.push(Inquiry {
                number: INQUIRY | inquiries.count,
                replica_hello: session.id,
                address: Some(format!("{host}:{port}")),
                connection: None,
                until: env.now().monotonic + ANSWER_TIMEOUT,
            });
        }
        true
    }

    /// The next connection to be made: its number and the address.
    pub(crate) fn poll_inquiry_connect(&mut self) -> Option<(u64, String)> {
        let mut open = self.inquiries.open.iter_mut();
        open.find_map(|inquiry| Some((inquiry.number, inquiry.address.take()?)))
    }

    pub(crate) fn inquiry_not_connected(&mut self, number: u64) {
        if let Some(inquiry) = self.inquiries.find(number) {
            inquiry.until = Instant::default();
        }
    }

    /// Sends the probe commands over the new connection at `slot`. Returns false if the probe is no longer needed.
    pub(crate) fn inquiry_connected(
        &mut self,
        env: &mut Env,
        clients: &mut Clients,
        slot: Slot,
        number: u64,
    ) -> bool {
        let (Some(inquiry), Some(session)) =
            (self.inquiries.find(number), clients.session_mut(slot))
        else {
            return false;
        };
        inquiry.connection = Some(session.id);
        session.state = State::Blocked;
        let mut probes = BytesMut::new();
        for name in VERSION_PROBES
            .into_iter()
            .chain(TYPES.iter().map(|known| known.probe_command()))
        {
            encode_request([name.as_bytes()], &mut probes);
        }
        session.replies.push(probes);
        clients.announce_output(env, slot);
        true
    }
}

impl Inquiries {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn find(&mut self, number: u64) -> Option<&mut Inquiry> {
        self.open
            .iter_mut()
            .find(|inquiry| inquiry.number == number)
    }

    /// Passes the results of finished version probes to the waiting replicas. Returns the sessions that must be closed.
    pub(super) fn conclude(&mut self, now: Instant, clients: &mut Clients) -> Vec<Slot> {
        let mut ended = Vec::new();
        self.open.retain(|inquiry| {
            let session = inquiry.connection.and_then(|id| clients.find_session(id));
            let version = session.and_then(|session| version_of(&session.input));
            let modules = session.and_then(|session| modules_of(&session.input));
            let is_closed = inquiry.connection.is_some()
                && session.is_none_or(|session| session.is_input_closed);
            if modules.is_none() && !is_closed && now < inquiry.until {
                return true;
            }
            ended.extend(session.map(|session| session.slot));
            if let Some(replica_hello) = clients.session_of(inquiry.replica_hello) {
                replica_hello.sync.version = Some(version.unwrap_or_default());
                // If the version is unknown, the server may give the same error for every command, so its answers prove no modules
                // either.
                replica_hello.sync.modules =
                    modules.filter(|_| version != Some(RedisVersion::Unknown));
            }
            false
        });
        ended
    }
}

/// Infers the Redis version from the replies to [`VERSION_PROBES`]. `None` until both replies are complete.
fn version_of(answers: &[u8]) -> Option<RedisVersion> {
    let lines = answers.split_inclusive(|byte| *byte == b'\n');
    let mut knows = lines.filter(|line| line.ends_with(b"\n")).map(|line| {
        let is_known = line.starts_with(b"-ERR wrong number of arguments");
        (is_known || line.starts_with(b"-ERR unknown command")).then_some(is_known)
    });
    Some(match (knows.next()?, knows.next()?) {
        (_, Some(true)) => RedisVersion::AtLeast7_4,
        (Some(false), Some(false)) => RedisVersion::Before7_0,
        (_, Some(false)) => RedisVersion::Before7_4,
        (_, None) => RedisVersion::Unknown,
    })
}

/// A bit for each module data type, such as JSON, whose command the replica recognized in the probe. `None` until all replies are
/// complete.
fn modules_of(answers: &[u8]) -> Option<u32> {
    let mut lines = answers
        .split_inclusive(|byte| *byte == b'\n')
        .skip(VERSION_PROBES.len());
    TYPES.iter().try_fold(0, |bits, known| {
        let line = lines.next().filter(|line| line.ends_with(b"\n"))?;
        // Redis looks a command up before it checks the password or its own state, so any other error proves the module.
        Some(if line.starts_with(b"-ERR unknown command") {
            bits
        } else {
            bits | known.bit()
        })
    })
}

impl FailedSyncs {
    /// How many full syncs of this replica have failed in a row.
    pub(crate) fn count(&self, address: &(String, u16), now: Instant) -> u32 {
        let recent = self
            .0
            .get(address)
            .filter(|failures| now < failures.last_at + REMEMBERED_FOR);
        recent.map_or(0, |failures| failures.count)
    }

    /// Whether it is too early for the replica's next full sync.
    pub(crate) fn is_pausing(&self, address: &(String, u16), now: Instant) -> bool {
        self.0.get(address).is_some_and(|failures| {
            debug_assert!(
                failures.count > 0,
                "a replica is listed only after a failure"
            );
            let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(failures.count - 1));
            now < failures.last_at + pause.min(LONGEST_PAUSE)
        })
    }

    pub(super) fn note_failure(&mut self, address: (String, u16), now: Instant) {
        let count = self.count(&address, now).saturating_add(1);
        self.0.insert(
            address,
            Failures {
                count,
                last_at: now,
            },
        );
        if self.0.len() > MOST_REMEMBERED {
            let oldest = self.0.iter().min_by_key(|(_, failures)| failures.last_at);
            let oldest = oldest.map(|(address, _)| address.clone());
            self.0.retain(|address, _| Some(address) != oldest.as_ref());
        }
    }

    pub(super) fn note_success(&mut self, address: &(String, u16)) {
        self.0.remove(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_has_a_module_unless_the_probe_for_it_fails_with_unknown_command() {
        let unknown = "-ERR unknown command\r\n";
        let answers = unknown.repeat(1 + TYPES.len()) + "-NOAUTH\r\n";
        assert_eq!(
            modules_of(answers.as_bytes()),
            TYPES.last().map(|known| known.bit())
        );
        assert_eq!(modules_of(answers.trim_end().as_bytes()), None);
    }

    #[test]
    fn the_redis_version_is_inferred_from_the_errors_of_two_probe_commands() {
        let known = "-ERR wrong number of arguments for 'x' command\r\n";
        let (unknown, denied) = ("-ERR unknown command `X`\r\n", "-NOAUTH\r\n");
        for (answers, version) in [
            ([known, known], Some(RedisVersion::AtLeast7_4)),
            ([known, unknown], Some(RedisVersion::Before7_4)),
            ([unknown, unknown], Some(RedisVersion::Before7_0)),
            ([denied, denied], Some(RedisVersion::Unknown)),
            ([known, "-ERR unknown command"], None),
        ] {
            assert_eq!(
                version_of(answers.concat().as_bytes()),
                version,
                "{answers:?}"
            );
        }
    }

    #[test]
    fn the_pause_between_failed_syncs_doubles_up_to_a_minute_and_resets_on_success() {
        let (mut failed, address) = (FailedSyncs::default(), ("host".to_owned(), 1));
        let mut now = Instant::default();
        for seconds in [1, 2, 4, 8, 16, 32].into_iter().chain([60; 40]) {
            failed.note_failure(address.clone(), now);
            assert!(failed.is_pausing(&address, now + Duration::from_millis(1000 * seconds - 1)));
            assert!(!failed.is_pausing(&("host".into(), 2), now));
            now = now + Duration::from_secs(seconds);
            assert!(!failed.is_pausing(&address, now));
        }
        failed.note_success(&address);
        assert_eq!(failed.count(&address, now), 0);
        (0..1000).for_each(|port| failed.note_failure(("host".into(), port), now));
        assert_eq!(failed.0.len(), MOST_REMEMBERED);
    }
}
