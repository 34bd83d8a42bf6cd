//! `[metrics] listen`. It is kept beside [`Settings`](super::Settings), where a new field would break programs' struct literals.

use super::fault::{Origin, quoted};
use super::live::failed;
use super::redis;
use super::rewrite::{file_of, with_toml_key};
use super::sources::Draft;
use kevy_proto::resp::ErrorReply;

/// Its name as a flag and in a `redis.conf`.
pub const NAME: &str = "metrics-listen";
/// Its section and its key in `kevy.toml`.
pub(super) const SECTION: &str = "metrics";
pub(super) const KEY: &str = "listen";

/// Refuses a `CONFIG SET` with these names and values if it is among them.
///
/// # Errors
/// The address cannot change while the server runs.
#[doc(hidden)]
pub fn refuse_change(arguments: &[&[u8]]) -> Result<(), ErrorReply> {
    let mut names = arguments.iter().step_by(2);
    if names.any(|name| name.eq_ignore_ascii_case(NAME.as_bytes())) {
        return Err(failed(NAME, "can't set immutable config"));
    }
    Ok(())
}

/// The text of a configuration file, changed so that it gives this address, or none for an empty one.
///
/// # Errors
/// If the text is no configuration file.
#[doc(hidden)]
pub fn rewritten(text: &str, address: &str) -> Result<String, String> {
    if redis::is_redis_conf(&file_of(text)) {
        Ok(redis::with_text(text, &[NAME], address))
    } else {
        with_toml_key(text, (SECTION, KEY), address)
    }
}

impl Draft {
    pub(super) fn check_metrics_port(&mut self) {
        let port = self.settings.server.port;
        let listen = self.startup.metrics_listen;
        if port != 0 && listen.is_some_and(|address| address.port() == port) {
            self.fault(
                self.origin_of(&["port"]),
                format!("[{SECTION}] {KEY} has the port of the clients, {port}"),
                "give the metrics a port of their own",
            );
        }
    }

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
