//! Tests whether the other members' replication ports can be reached. Heartbeats use another port, so a firewall can leave a member
//! electable although nobody could follow it. Such a member does not stand for election, and resigns if it is the primary.

use super::{Context, Elector};
use kevy_elect::group::Duty;
use kevy_member::LinkId;
use kevy_proto::time::Instant;

/// The pause before a failed test is repeated, as a fraction of `down_after`.
const RETRIES_PER_INTERVAL: u32 = 5;

#[derive(Debug)]
pub(super) struct Reachability {
    /// The state of each member's port, by member index.
    ports: Vec<Port>,
    probe: Option<Probe>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Port {
    due: Instant,
    /// When the first of a series of tests failed.
    failed_at: Option<Instant>,
    is_closed: bool,
}

/// The test that is under way. There is one at a time, so that hanging connects do not use up the host's.
#[derive(Clone, Copy, Debug)]
struct Probe {
    member: usize,
    link: LinkId,
    until: Instant,
}

impl Reachability {
    pub(super) fn new(members: usize) -> Self {
        Self {
            ports: vec![Port::default(); members],
            probe: None,
        }
    }

    /// Whether the replication port of `member` cannot be reached from here, although that member is up.
    pub(super) fn is_closed(&self, member: usize) -> bool {
        self.ports[member].is_closed
    }
}

impl Elector {
    /// Tests the ports in turn, and acts on what the members have found.
    pub(super) fn drive_reachability(&mut self, cx: &Context<'_>, now: Instant) {
        self.finish_probe(now);
        for index in self.members().others() {
            if !self.is_reachable(index) {
                self.reachability.ports[index] = Port::default();
            }
        }
        self.begin_probe(now);
        let closed = (self.members().others()).filter(|index| self.reachability.is_closed(*index));
        self.discovery.own_mut().unreachable =
            closed.map(|index| self.members().id(index)).collect();

        if matches!(self.domain().duty(), Duty::Fetch(fetch) if self.reachability.is_closed(fetch.from))
        {
            self.group.domain_mut(0).0.abandon_fetch();
        }
        // A firewall may let established connections live. The primary stays for as long as a member follows it over one.
        let window = self.members().config().timing.down_after / 2;
        let since = Instant::from_nanos(now.nanos.saturating_sub(window.as_nanos() as u64));
        if self.leads() && self.is_unreachable() && !cx.replication.has_heard_member(since) {
            tracing::error!(
                "Resigning, because no member can reach this member's replication port, {}. Check the firewall",
                cx.env.settings().replication_port_base()
            );
            self.domain_mut().resign();
        }
    }

    fn begin_probe(&mut self, now: Instant) {
        let (ports, primary) = (&self.reachability.ports, self.primary());
        let due = (self.members().others())
            .filter(|index| self.is_reachable(*index) && ports[*index].due <= now)
            .min_by_key(|index| (Some(*index) != primary, ports[*index].due));
        if let Some(member) = due.filter(|_| self.reachability.probe.is_none())
            && let Some(upstream) = self.upstream_of(&self.members().id(member))
        {
            self.reachability.probe = Some(Probe {
                member,
                link: self.links.probe(upstream.to_string(), now),
                until: now + self.members().config().timing.down_after / 2,
            });
        }
    }

    fn finish_probe(&mut self, now: Instant) {
        let Some(Probe {
            member,
            link,
            until,
        }) = self.reachability.probe
        else {
            return;
        };
        let Some(is_open) = (self.links.probe_result(link)).or((until <= now).then_some(false))
        else {
            return;
        };
        self.links.remove(link);
        self.reachability.probe = None;
        let interval = self.members().config().timing.down_after;
        let (id, heard_after) = (self.members().id(member), self.domain().heard_after(member));
        let port = &mut self.reachability.ports[member];
        // A heartbeat between two failures shows that the member has not simply crashed or been cut off.
        let is_closed = !is_open && port.failed_at.is_some_and(|at| heard_after > Some(at));
        if is_closed && !port.is_closed {
            tracing::warn!(
                "The replication port of member {id} cannot be reached, so this member could not follow it. Check the firewall"
            );
        }
        let is_certain = is_open || is_closed;
        *port = Port {
            due: now
                + if is_certain {
                    interval
                } else {
                    interval / RETRIES_PER_INTERVAL
                },
            failed_at: port.failed_at.or(Some(now)).filter(|_| !is_open),
            is_closed,
        };
    }

    /// Whether no other member can reach this one's replication port, while they could elect one of themselves without it.
    pub(super) fn is_unreachable(&self) -> bool {
        let (members, own) = (self.members(), self.membership.own().id);
        let voters = (members.others()).filter(|index| members.quorum().is_voter(*index));
        let up = voters.filter_map(|index| Some((index, self.status(index)?)));
        let complains = |index: usize| {
            let heard = self.discovery.heard()[index].as_ref();
            heard.is_some_and(|heard| heard.unreachable.contains(&own))
        };
        let intact = up.clone().filter(|(_, status)| status.ballot.is_trusted);
        up.clone().all(|(index, _)| complains(index))
            && members.quorum().is_met_by(intact.map(|(index, _)| index))
            && up.into_iter().any(|(index, status)| {
                status.preferences.priority.is_some() && !self.reachability.is_closed(index)
            })
    }

    /// The names of the members whose replication port cannot be reached from here, separated by commas.
    pub(super) fn closed_members(&self) -> String {
        let closed = (self.members().others()).filter(|index| self.reachability.is_closed(*index));
        let names: Vec<_> = closed
            .map(|index| self.members().id(index).to_string())
            .collect();
        names.join(",")
    }
}
