//! Validates `[metrics] listen`.

use super::sources::Draft;

/// The name of `[metrics] listen` as a flag and in a `redis.conf`.
pub(crate) const NAME: &str = "metrics-listen";

impl Draft {
    pub(super) fn check_metrics_port(&mut self) {
        let port = self.settings.server.port;
        let listen = self.settings.metrics.listen;
        if port != 0 && listen.is_some_and(|address| address.port() == port) {
            self.fault(
                self.origin_of(&["port"]),
                format!("[metrics] listen has the port of the clients, {port}"),
                "give the metrics a port of their own",
            );
        }
    }
}
