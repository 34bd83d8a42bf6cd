//! Checks the identity of an upstream, and rate-limits the logging of refused handshakes, which a replica retries for ever.

use kevy_proto::group::Addressee;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The minimum interval between two identical log messages.
const INTERVAL: Duration = Duration::from_mins(1);
/// The most distinct messages that are logged per interval.
const MAX_MESSAGES: usize = 16;

pub(crate) const STRANGER: &str = "The server at the upstream's address";

/// Whether a server that identifies itself as `found` is the `expected` one. If either has no member name, only the groups are
/// compared: the server itself refuses a handshake that names another member.
pub(crate) fn is_expected(expected: Addressee, found: Addressee) -> bool {
    found.check(Some(expected)).is_ok() || expected.check(Some(found)).is_ok()
}

/// The error text if the server that identified itself as `found` is not the `expected` one.
pub(crate) fn stranger(expected: Addressee, found: Option<Addressee>) -> Option<String> {
    let found = match found {
        None => "is in no group".into(),
        Some(found) if is_expected(expected, found) => return None,
        Some(found) => format!("is {found}"),
    };
    Some(format!(
        "{STRANGER} {found}, but this replica follows the group {expected} and keeps its data. Check the address. \
         To follow another group, send REPLICAOF or run `kevy reset` on the replica's directory; open an embedded store again"
    ))
}

/// The error text if the primary has lost data that this replica has. `how` says what shows that.
pub(crate) fn lost_data(how: &str) -> String {
    format!(
        "This replica keeps its copy, because the primary has lost data: {how}. Start the primary on its data, or promote this replica with \
         REPLICAOF NO ONE. To give up the copy and follow the primary as it is, repeat REPLICAOF host port"
    )
}

/// The messages that were logged lately.
#[derive(Debug, Default)]
pub struct RateLimit(Vec<(String, Instant)>);

impl RateLimit {
    /// Whether `message` is to be logged now.
    pub fn admits(&mut self, message: &str, now: Instant) -> bool {
        self.0.retain(|(_, at)| now < *at + INTERVAL);
        let is_due = self.0.len() < MAX_MESSAGES && self.0.iter().all(|(old, _)| old != message);
        if is_due {
            self.0.push((message.into(), now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_rate_limiter_drops_duplicate_and_excess_messages_until_the_next_interval() {
        let (mut limit, now) = (RateLimit::default(), Instant::default());
        let logged = (0..100).filter(|count| limit.admits(&(count / 2).to_string(), now));
        assert_eq!(logged.count(), MAX_MESSAGES);
        assert!(limit.admits("0", now + INTERVAL));
    }
}
