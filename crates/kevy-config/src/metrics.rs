//! `[metrics] listen`. It is kept beside [`Settings`](super::Settings), where a new field would break programs' struct literals.

use super::fault::{Origin, quoted};
use super::sources::Draft;

/// Its name as a flag and in a `redis.conf`.
pub const NAME: &str = "metrics-listen";
/// Its section and its key in `kevy.toml`.
pub(super) const SECTION: &str = "metrics";
pub(super) const KEY: &str = "listen";

impl Draft {
    /// An empty text turns the endpoint off.
    pub(super) fn set_metrics_listen(&mut self, value: &str, origin: Origin) {
        match value.parse() {
            Ok(address) => self.startup.metrics_listen = Some(address),
            Err(_) if value.is_empty() => self.startup.metrics_listen = None,
            Err(_) => self.fault(
                origin,
                format!("[{SECTION}] {KEY} cannot be {}", quoted(value)),
                "give an IP address and a port, such as 127.0.0.1:9121 or [::]:9121",
            ),
        }
    }
}
