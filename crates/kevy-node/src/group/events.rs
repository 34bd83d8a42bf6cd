//! Derives the consequences of a change in the group: Sentinel events, and whether clients must be disconnected after a role change.

use super::{GroupView, MemberView};
use std::sync::Arc;

/// The views of the group before and after a change.
#[derive(Debug)]
pub(crate) struct Change {
    before: Arc<GroupView>,
    after: Arc<GroupView>,
}

impl Change {
    pub(super) fn new(before: Arc<GroupView>, after: Arc<GroupView>) -> Self {
        Self { before, after }
    }

    fn has_new_primary(&self) -> bool {
        self.before.last_primary != self.after.last_primary
    }

    /// Whether this member was the primary, and now knows its successor.
    pub(crate) fn is_deposition(&self) -> bool {
        self.has_new_primary() && self.before.last_primary == Some(self.before.own)
    }

    /// Whether this member was not the last primary, and now is.
    pub(crate) fn is_promotion(&self) -> bool {
        self.has_new_primary() && self.after.last_primary == Some(self.after.own)
    }

    /// The channels and messages that Redis Sentinel would publish for this change.
    pub(crate) fn events(&self, service: &str) -> Vec<(&'static str, String)> {
        let (old, new) = (self.before.master(), self.after.master());
        let instance = |member: &MemberView, master: &MemberView| {
            let (host, port) = (&member.host, member.port);
            if member.id == master.id {
                format!("master {service} {host} {port}")
            } else {
                let master = format!("{service} {} {}", master.host, master.port);
                format!("slave {} {host} {port} @ {master}", member.address())
            }
        };
        let pairs = self.before.members.iter().zip(&self.after.members);
        let is_offered =
            |member: &MemberView| member.is_ready || (member.is_up && member.id == old.id);
        let changed =
            pairs.filter(|(was, is)| is_offered(was) != is_offered(is) && !is.is_embedded);
        let mut events: Vec<_> = changed
            .map(|(_, member)| {
                (
                    if is_offered(member) {
                        "-sdown"
                    } else {
                        "+sdown"
                    },
                    instance(member, old),
                )
            })
            .collect();
        if self.has_new_primary() {
            if self.before.last_primary.is_some() {
                let (from, to) = ((&old.host, old.port), (&new.host, new.port));
                let text = format!("{service} {} {} {} {}", from.0, from.1, to.0, to.1);
                events.push(("+switch-master", text));
            }
            let replicas = self.after.replicas();
            events.extend(replicas.map(|replica| ("+slave", instance(replica, new))));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Group, SUCCESSOR_WAIT, Status};
    use kevy_config::Settings;
    use kevy_proto::time::Instant;

    const START: Instant = Instant { nanos: 0 };

    fn group() -> Group {
        let mut settings = Settings::default();
        settings.cluster.node_id = Some("a".into());
        settings.cluster.peers = Some("a@h1:1:2,b@[::1]:3:4,c@h3:5:6".into());
        Group::new(&settings, settings.membership().unwrap().unwrap(), 1)
    }

    fn status(primary: Option<usize>, up: u32) -> Status {
        Status {
            primary,
            up,
            ..Status::default()
        }
    }

    #[test]
    fn sentinel_events_announce_a_failover_only_once_the_new_primary_is_known() {
        let group = group();
        group.update(&status(Some(2), 0b111), &[], START);
        let lost = group.update(&status(None, 0b011), &[], START);
        assert_eq!(lost.events("m"), [("+sdown", "master m h3 6".into())]);
        assert_eq!(group.view().master().port, 6);
        let elected = group.update(&status(Some(1), 0b011), &[], START);
        let expected = [
            ("+switch-master", "m h3 6 ::1 4".into()),
            ("+slave", "slave h1:2 h1 2 @ m ::1 4".into()),
            ("+slave", "slave h3:6 h3 6 @ m ::1 4".into()),
        ];
        assert_eq!(elected.events("m"), expected);
        assert!(!lost.is_deposition() && !elected.is_deposition());
    }

    #[test]
    fn sentinel_clients_of_a_follower_wait_a_limited_time_for_the_next_primary_after_a_step_down() {
        let (group, late) = (group(), START + SUCCESSOR_WAIT);
        let awaits = |primary, up, now| {
            group.update(&status(primary, up), &[], now);
            group.view().awaits_successor(now)
        };
        assert!(!awaits(None, 0b111, START), "no primary was ever known");
        assert!(!awaits(Some(2), 0b111, START));
        assert!(awaits(None, 0b111, START));
        assert!(!awaits(None, 0b101, late), "other news prolongs no wait");
        assert!(!awaits(Some(1), 0b111, late));
        assert!(!awaits(None, 0b101, late), "the primary is down");
        assert!(!awaits(Some(0), 0b111, late));
        assert!(!awaits(None, 0b111, late), "this member is fenced");
    }

    #[test]
    fn a_primary_counts_as_replaced_only_once_another_member_is_primary() {
        let group = group();
        let deposes = |primary| {
            group
                .update(&status(primary, 0b111), &[], START)
                .is_deposition()
        };
        let steps = [Some(0), None, Some(0), None, Some(1), Some(2)].map(deposes);
        assert_eq!(steps, [false, false, false, false, true, false]);
    }
}
