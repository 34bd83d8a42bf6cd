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

    /// The channels and messages that Redis Sentinel would publish for this change, in its order.
    pub(crate) fn events(&self, service: &str) -> Vec<Event> {
        let (before, after) = (&*self.before, &*self.after);
        let (old, new) = (before.master(), after.master());
        let mut events = self.changes_of_health(service);
        let is_down =
            |view: &GroupView| view.primary.is_none() && !view.master().is_up && view.has_quorum();
        let master = instance(service, old, old);
        if is_down(after) && !is_down(before) {
            events.push((
                "+odown",
                format!("{master} #quorum {}/{}", after.up(), after.quorum()),
            ));
        } else if is_down(before) && !is_down(after) && !self.has_new_primary() {
            events.push(("-odown", master.clone()));
        }
        if after.is_failing_over() && !before.is_failing_over() && !self.has_new_primary() {
            events.push(("+try-failover", master.clone()));
        }
        if !self.has_new_primary() {
            return events;
        }
        if before.last_primary.is_some() {
            let addresses = format!(
                "{service} {} {} {} {}",
                old.host, old.port, new.host, new.port
            );
            events.extend([
                ("+new-epoch", after.epoch.to_string()),
                ("+promoted-slave", instance(service, new, old)),
                ("+failover-end", master),
                ("+switch-master", addresses),
            ]);
        }
        events.extend(
            after
                .replicas()
                .map(|replica| ("+slave", instance(service, replica, new))),
        );
        let failed = after
            .replicas()
            .filter(|replica| replica.id == old.id && !replica.is_up);
        events.extend(failed.map(|replica| ("+sdown", instance(service, replica, new))));
        events
    }

    /// `+sdown` and `-sdown`. Each member is a Sentinel too.
    fn changes_of_health(&self, service: &str) -> Vec<Event> {
        let (master, mut events) = (self.before.master(), Vec::new());
        let channel = |is_healthy| if is_healthy { "-sdown" } else { "+sdown" };
        let is_offered =
            |member: &MemberView| member.is_ready || (member.is_up && member.id == master.id);
        for (was, is) in self
            .before
            .members
            .iter()
            .zip(&self.after.members)
            .filter(|(_, is)| !is.is_embedded)
        {
            // A successor stops being a ready replica, which is no failure.
            let is_promoted = self.has_new_primary() && is.id == self.after.master().id;
            if is_offered(was) != is_offered(is) && (is_offered(is) || !is_promoted) {
                events.push((channel(is_offered(is)), instance(service, is, master)));
            }
            if was.is_up != is.is_up {
                let (id, port) = (is.run_id(), is.sentinel_port.unwrap_or(is.port));
                let text = format!(
                    "sentinel {id} {} {port} @ {service} {} {}",
                    is.host, master.host, master.port
                );
                events.push((channel(is.is_up), text));
            }
        }
        events
    }
}

/// A channel and a message.
type Event = (&'static str, String);

/// How Sentinel's events name a server.
fn instance(service: &str, member: &MemberView, master: &MemberView) -> String {
    let (host, port) = (&member.host, member.port);
    if member.id == master.id {
        format!("master {service} {host} {port}")
    } else {
        format!(
            "slave {} {host} {port} @ {service} {} {}",
            member.address(),
            master.host,
            master.port
        )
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
        let sentinel = format!("sentinel {} h3 6 @ m h3 6", group.view().master().run_id());
        let expected = [
            ("+sdown", "master m h3 6".into()),
            ("+sdown", sentinel),
            ("+odown", "master m h3 6 #quorum 2/2".into()),
            ("+try-failover", "master m h3 6".into()),
        ];
        assert_eq!(lost.events("m"), expected);
        assert_eq!(group.view().master().port, 6);
        let elected = group.update(&status(Some(1), 0b011), &[], START);
        let expected = [
            ("+new-epoch", "0".into()),
            ("+promoted-slave", "slave [::1]:4 ::1 4 @ m h3 6".into()),
            ("+failover-end", "master m h3 6".into()),
            ("+switch-master", "m h3 6 ::1 4".into()),
            ("+slave", "slave h1:2 h1 2 @ m ::1 4".into()),
            ("+slave", "slave h3:6 h3 6 @ m ::1 4".into()),
            ("+sdown", "slave h3:6 h3 6 @ m ::1 4".into()),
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
