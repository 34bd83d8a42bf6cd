//! What `INFO` says about the group.

use super::{Identity, SHOWN_FOR};
use kevy_elect::Change;
use kevy_proto::group::join_names;
use kevy_proto::time::Instant;

impl Identity {
    /// The fields of `INFO replication`.
    pub fn info(&self, now: Instant) -> [(&'static str, String); 5] {
        let stranger = self.stranger.filter(|(_, at)| now < *at + SHOWN_FOR);
        let members = self
            .group()
            .map(|_| join_names(&self.members.list().members));
        let (change, names) = match self.members.change(now) {
            _ if self.group().is_none() => ("", Vec::new()),
            Change::Pending(names) => ("pending", names),
            Change::Conflict(names) => ("conflict", names),
            Change::Refused => ("refused", Vec::new()),
            Change::None => ("none", Vec::new()),
        };
        [
            ("group_members", members.unwrap_or_default()),
            ("group_change", change.into()),
            ("group_change_awaits", join_names(&names)),
            (
                "group_id",
                self.group().map(|id| id.to_string()).unwrap_or_default(),
            ),
            (
                "group_stranger",
                stranger
                    .map(|(name, _)| name.to_string())
                    .unwrap_or_default(),
            ),
        ]
    }
}
