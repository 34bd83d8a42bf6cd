//! Waits for the readiness of members.

use super::Members;
use crate::process::poll;

impl Members {
    /// Waits until the `INFO` field `readiness` of a member has the `wanted` value.
    pub fn await_readiness(&self, index: usize, wanted: &str) {
        let found = poll(|| self.info(index, "readiness").filter(|it| it == wanted));
        assert!(found.is_some(), "not {wanted}: {}", self.words(index));
    }

    /// Waits until each member knows that all are ready, and so offers them to clients.
    pub fn await_all_offered(&self) {
        for index in 0..self.count() {
            self.await_reply(index, "INFO members", |reply| {
                reply.text().matches("ready=1").count() == self.count()
            });
        }
    }
}
