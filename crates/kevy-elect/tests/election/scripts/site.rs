//! One member of a script: its disk, and a minimal host that drives its election and describes what happens.

use super::transcript::{Part, World};
use crate::id;
use kevy_elect::Event;
use kevy_elect::group::{Config, Domain, Duty, Group};
use kevy_elect::{Mutation, Timing};
use kevy_proto::domain::{Ballot, Copy, Placement, Position, Regions, Status};
use kevy_proto::election::Vote;

#[derive(Default)]
pub(super) struct Disk {
    ballot: Option<Ballot>,
    pub(super) log: Vec<Position>,
    pub(super) is_half_synced: bool,
}

impl Disk {
    pub(super) fn position(&self) -> Position {
        self.log.last().copied().unwrap_or_default()
    }

    pub(super) fn append(&mut self, term: u64) -> Position {
        self.log.push(Position {
            term,
            offset: self.log.len() as u64 + 1,
            branch: term,
        });
        self.position()
    }
}

pub(super) struct Process {
    pub(super) group: Group,
    /// For a primary: the position that each follower has acknowledged.
    pub(super) acks: Vec<Position>,
    /// For a primary: the writes whose clients wait for a reply.
    pub(super) pending: Vec<Position>,
    /// The duty and the lease as the output last showed them.
    shown_duty: Option<String>,
    is_lease_shown: bool,
}

impl Process {
    pub(super) fn start(own: usize, disk: &Disk, mutation: Mutation, world: &World) -> Self {
        let config = Config {
            members: (0..world.members).map(id).collect(),
            own,
            stems: vec!["".into()],
            stream_port: Some(1),
            timing: Timing::default(),
            mutation,
        };
        Self {
            group: Group::new(config, disk.ballot.as_slice(), world.now.nanos, world.now),
            acks: vec![Position::default(); world.members],
            pending: Vec::new(),
            shown_duty: None,
            is_lease_shown: false,
        }
    }

    pub(super) fn domain(&self) -> &Domain {
        &self.group.domains()[0]
    }

    pub(super) fn domain_mut(&mut self) -> &mut Domain {
        self.group.domain_mut(0).0
    }

    /// Drives the election one step, as a server does. Returns whether another step is needed.
    pub(super) fn advance(&mut self, disk: &mut Disk, world: &mut World) -> bool {
        let (own, local) = (self.group.peers().own(), self.domain_mut().local_mut());
        let copy = Copy {
            position: Some(disk.position()),
            is_installing: disk.is_half_synced,
            ..Copy::default()
        };
        local.copies = Regions::uniform(local.copies.stem(), copy);
        (local.synced, local.is_withdrawn) = (copy.position, disk.is_half_synced);
        local.preferences.priority = Some(0);
        // After a lost election, each member backs off 0.5 s longer than the one before it.
        self.group.advance(own as u64 * 500_000_000, world.now);
        self.report_changes(own, world);
        let (domain, peers) = self.group.domain_mut(0);
        if domain.duty() == Duty::Ready {
            domain.begin_opening();
            let start = disk.append(domain.term());
            domain.open(peers, start, Vec::new(), Placement::default());
            self.pending.clear();
        } else if domain.unsaved().is_some() && !world.is_stalled(own, Part::Disk) {
            disk.ballot = Some(domain.ballot().clone());
            domain.handle_stored(domain.ballot().clone());
        } else {
            return false;
        }
        true
    }

    fn report_changes(&mut self, own: usize, world: &mut World) {
        while let Some(event) = self.domain_mut().poll_event() {
            world.report(own, describe_event(event));
        }
        let duty = match self.domain().duty() {
            Duty::Follow(writer) => Some(format!("following {}", id(writer))),
            Duty::Fetch(fetch) => {
                let target = shown(fetch.target.unwrap_or_default());
                Some(format!("fetching up to {target} from {}", id(fetch.from)))
            }
            Duty::Wait | Duty::Ready | Duty::Open | Duty::Write => None,
        };
        if std::mem::replace(&mut self.shown_duty, duty.clone()) != duty
            && let Some(duty) = duty
        {
            world.report(own, duty);
        }
        let has_lease = self.domain().may_acknowledge(world.now);
        match (
            std::mem::replace(&mut self.is_lease_shown, has_lease),
            has_lease,
        ) {
            (false, true) => world.report(own, "accepting writes"),
            (true, false) => world.report(own, "no longer accepting writes"),
            _ => {}
        }
    }

    pub(super) fn describe(&self, disk: &Disk, world: &World) -> String {
        let domain = self.domain();
        let mut words = vec![format!("{:?}", domain.role()).to_lowercase()];
        words.extend(describe_ballot(domain.ballot()));
        words.push(format!("at {}", shown(disk.position())));
        let lease = domain.lease().end().filter(|_| world.members > 1);
        words.extend(lease.map(|end| format!("lease until {}", world.shown(end))));
        words.join(", ")
    }
}

pub(super) fn shown(position: Position) -> String {
    format!("{}:{}", position.term, position.offset)
}

pub(super) fn describe_heartbeat(status: &Status) -> String {
    let mut words = vec![format!("sends: {:?}", status.role).to_lowercase()];
    words.extend(describe_ballot(&status.ballot));
    let position = status.copies.outer().position;
    words.extend(position.map(|position| format!("at {}", shown(position))));
    words.extend(status.is_free.then(|| "free to vote".into()));
    words.extend(status.promise.map(|_| "promise".into()));
    if let Some(successor) = status.resignation.successor {
        let term = status.resignation.term;
        words.push(format!("term {term} resigned for {}", successor.id));
    }
    words.join(", ")
}

fn describe_ballot(ballot: &Ballot) -> Vec<String> {
    let mut words = vec![format!("term {}", ballot.term)];
    words.extend(match ballot.vote {
        Vote::For(id) => Some(format!("vote {id}")),
        Vote::Unknown if ballot.term > 0 => Some("vote unknown".into()),
        Vote::Unknown | Vote::None => None,
    });
    words.extend((!ballot.is_trusted).then(|| "untrusted".into()));
    words
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the state machine emits no other event"
)]
fn describe_event(event: Event) -> String {
    match event {
        Event::Recovered(term) => format!("learned term {term} from the others"),
        Event::Trusted(_) => "trusted again".into(),
        Event::Stood(term) => format!("stood in term {term}"),
        Event::Voted(term, id) => format!("voted for {id} in term {term}"),
        Event::Refused(term, id) => format!("refused {id} in term {term}: it is behind"),
        Event::Lost(term, votes) => format!("lost term {term}, votes: {votes}"),
        Event::Won(term) => format!("won term {term}"),
        Event::Skipped(_, id) => format!("stopped waiting for the data of {id}"),
        Event::GaveUp(term) => format!("gave up term {term}"),
        Event::Deposed(term) => format!("deposed from term {term}"),
        Event::Conflict(term, id) => format!("{id} knows another winner of term {term}"),
        _ => unreachable!("{event:?} comes from a server"),
    }
}
