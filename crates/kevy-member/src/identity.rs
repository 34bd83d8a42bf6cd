//! How the members of a group, with or without scopes, agree on its id and keep other groups out (decision 0022).

use kevy_elect::Membership;
use kevy_log::{DiskOperation, DiskResult, DiskTask, SmallFile, SmallFileEvent};
use kevy_proto::election::NodeId;
use kevy_proto::group::{GROUP_FILE, GroupId, Hello, MAX_GROUP_FILE_BYTES};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How often a stranger is logged.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);
/// For how long after its last message it is shown in `INFO`.
const SHOWN_FOR: Duration = Duration::from_secs(5);

/// One member's knowledge of its group's id.
#[derive(Debug)]
pub struct Identity {
    membership: Membership,
    state: State,
    rng: Rng,
    nonce: u64,
    /// In the order of the table.
    peers: Vec<Peer>,
    file: SmallFile,
    /// The last member of another group that was heard, and when.
    stranger: Option<(NodeId, Instant)>,
    report_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reading,
    Unknown,
    /// Nobody hears of it before it is durable: after a crash this member would draw another.
    Drawn(GroupId),
    Known(GroupId),
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    nonce: u64,
    said: Said,
}

/// The last that a member has said of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Said {
    #[default]
    Nothing,
    /// Its release has no ids.
    NoHello,
    NoId,
    OurId,
}

impl Identity {
    /// Begins to read the file. `entropy`: other random bits at each start.
    pub fn new(membership: Membership, entropy: u64) -> Self {
        let (mut rng, mut file) = (Rng::from_seed(entropy), SmallFile::default());
        file.read(GROUP_FILE, MAX_GROUP_FILE_BYTES);
        Self {
            peers: vec![Peer::default(); membership.members().len()],
            membership,
            state: State::Reading,
            nonce: rng.next_u64() | 1,
            rng,
            file,
            stranger: None,
            report_at: Instant::default(),
        }
    }

    /// Once known, it never changes.
    pub fn group(&self) -> Option<GroupId> {
        match self.state {
            State::Known(group) => Some(group),
            State::Reading | State::Unknown | State::Drawn(_) => None,
        }
    }

    /// The id to present to a member, unless its release has none.
    pub(crate) fn group_for(&self, member: usize) -> Option<GroupId> {
        self.group()
            .filter(|_| self.peers[member].said != Said::NoHello)
    }

    /// Whether a member has the id, and so has to present it.
    pub(crate) fn is_known_to(&self, member: usize) -> bool {
        self.peers[member].said == Said::OurId
    }

    /// What goes with a message to a member. While there is none, nothing may be sent.
    pub fn hello(&self, to: usize) -> Option<Hello> {
        let mut hello = Hello::default();
        (hello.group, hello.nonce, hello.echo) = (self.group(), self.nonce, self.peers[to].nonce);
        (self.state != State::Reading).then_some(hello)
    }

    /// Whether a message is to be handled, given its sender, receiver and table, and what came with it.
    pub fn admit(
        &mut self,
        (from, to, table): (NodeId, NodeId, u32),
        hello: Option<Hello>,
        now: Instant,
    ) -> bool {
        let (ours, theirs) = (self.group(), hello.and_then(|hello| hello.group));
        if self.state == State::Reading {
            return false;
        }
        if let Some((ours, theirs)) = ours.zip(theirs).filter(|(ours, theirs)| ours != theirs) {
            self.report_stranger(from, ours, theirs, now);
            return false;
        }
        let is_meant =
            to == self.membership.own().id && from != to && table == self.membership.checksum();
        let Some(from) = self.membership.index_of(&from).filter(|_| is_meant) else {
            // The caller reports and drops it.
            return true;
        };
        let peer = &mut self.peers[from];
        let Some(hello) = hello else {
            peer.said = Said::NoHello;
            return true;
        };
        // Anybody can reach this member by a stale address. The echo shows that it also reaches the sender, at the one in its own table.
        let is_verified = hello.echo == self.nonce || (ours.is_some() && ours == theirs);
        if is_verified || theirs.is_none() {
            peer.nonce = hello.nonce;
        }
        if !is_verified {
            return ours == theirs;
        }
        peer.said = theirs.map_or(Said::NoId, |_| Said::OurId);
        match (ours, theirs) {
            (None, Some(group)) => {
                tracing::info!("Joined the group {group}");
                self.state = State::Known(group);
                self.file.replace(GROUP_FILE, group.encode_file());
            }
            (None, None) => self.draw_if_due(),
            (Some(_), _) => {}
        }
        true
    }

    /// Only the first member draws an id, and only when all others have said that they have none.
    fn draw_if_due(&mut self) {
        if self.state == State::Unknown
            && self.membership.own_index() == 0
            && self.peers[1..].iter().all(|peer| peer.said == Said::NoId)
        {
            let bits = u128::from(self.rng.next_u64()) << 64 | u128::from(self.rng.next_u64());
            let group = GroupId::from_bytes(bits.to_be_bytes());
            self.state = State::Drawn(group);
            self.file.replace(GROUP_FILE, group.encode_file());
        }
    }

    fn report_stranger(&mut self, name: NodeId, ours: GroupId, theirs: GroupId, now: Instant) {
        self.stranger = Some((name, now));
        if self.report_at <= now {
            self.report_at = now + REPORT_INTERVAL;
            tracing::warn!(
                "Ignoring member {name} of the group {theirs}: this is the group {ours}. Check the addresses in [cluster] peers. \
                 To move a member to another group, stop it and run `kevy reset` on its directory"
            );
        }
    }

    /// Whether an operation on the file is under way.
    pub fn is_busy(&self) -> bool {
        self.file.is_busy()
    }

    /// The next operation on the file. No other of `task` may be under way.
    pub fn poll_disk(&mut self, task: DiskTask, now: Instant) -> Option<DiskOperation> {
        self.file.poll(task, now)
    }

    /// It has ended.
    pub fn handle_disk(&mut self, result: &DiskResult, now: Instant) {
        match (self.file.handle(result, now), self.state) {
            (Some(SmallFileEvent::Read(bytes)), _) => {
                self.state = GroupId::decode_file(&bytes).map_or(State::Unknown, State::Known);
                if self.state == State::Unknown && !bytes.is_empty() {
                    tracing::warn!(
                        "{GROUP_FILE} is damaged: this member learns the id from the others"
                    );
                }
                self.draw_if_due();
            }
            (Some(SmallFileEvent::Replaced), State::Drawn(group)) => {
                tracing::info!("Formed the group {group}");
                self.state = State::Known(group);
            }
            _ => {}
        }
    }

    /// The fields of `INFO replication`.
    pub fn info(&self, now: Instant) -> [(&'static str, String); 2] {
        let stranger = self.stranger.filter(|(_, at)| now < *at + SHOWN_FOR);
        [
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

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use kevy_log::DiskAction;

    const NOW: Instant = Instant { nanos: 0 };

    struct Site {
        identity: Identity,
        file: Bytes,
    }

    impl Site {
        fn start(index: usize, file: Bytes, entropy: u64) -> Self {
            let membership = Membership::parse(
                NodeId::new(["a", "b", "c"][index]).unwrap(),
                "a@h:1,b@h:2,c@h:3",
            );
            let identity = Identity::new(membership.unwrap(), entropy);
            assert_eq!(identity.hello(0), None);
            let mut site = Self { identity, file };
            site.run_disk();
            site
        }

        fn run_disk(&mut self) {
            if let Some(operation) = self.identity.poll_disk(DiskTask::Ballot, NOW) {
                if let DiskAction::Replace(bytes) = operation.action {
                    self.file = bytes;
                }
                self.identity.handle_disk(&Ok(self.file.clone()), NOW);
            }
        }

        fn hear(&mut self, from: usize, hello: Option<Hello>) -> bool {
            let table = &self.identity.membership;
            let parties = (table.members()[from].id, table.own().id, table.checksum());
            self.identity.admit(parties, hello, NOW)
        }
    }

    fn new_group(entropy: u64) -> [Site; 3] {
        [0, 1, 2].map(|index| Site::start(index, Bytes::new(), entropy * 3 + index as u64))
    }

    fn settle(sites: &mut [Site]) {
        for step in 0..40 {
            let (from, to) = (step % sites.len(), step / sites.len() % sites.len());
            let hello = sites[from].identity.hello(to);
            sites[to].hear(from, hello);
            sites[to].run_disk();
        }
    }

    #[test]
    fn crashes_never_leave_two_ids() {
        for seed in 0..200 {
            let (mut rng, mut sites) = (Rng::from_seed(seed), new_group(seed));
            for _ in 0..100 {
                let [from, to] = [0; 2].map(|_| rng.below(3) as usize);
                let hello = sites[from].identity.hello(to);
                match rng.below(10) {
                    0 => sites[to] = Site::start(to, sites[to].file.clone(), rng.next_u64()),
                    1 => sites[to].run_disk(),
                    _ => _ = sites[to].hear(from, hello),
                }
            }
            settle(&mut sites);
            let ids = sites.map(|site| GroupId::decode_file(&site.file).unwrap());
            assert_eq!(ids, [ids[0]; 3], "seed {seed}");
        }
    }

    #[test]
    fn an_upgrade_draws_the_id_after_its_last_member() {
        let mut sites = new_group(1);
        assert!(sites[0].hear(2, None));
        settle(&mut sites[..2]);
        assert_eq!(sites[0].identity.group(), None);
        settle(&mut sites);
        assert!(sites[2].identity.group().is_some());
    }

    #[test]
    fn a_member_with_or_without_its_disk_ignores_another_group() {
        let (mut ours, mut theirs) = (new_group(1), new_group(2));
        settle(&mut ours);
        settle(&mut theirs);
        let group = ours[0].identity.group();
        assert!(!ours[0].hear(1, theirs[1].identity.hello(0)));
        assert_eq!(ours[0].identity.info(NOW)[1].1, "b");
        assert!(!ours[0].hear(1, new_group(3)[1].identity.hello(0)));
        ours[0] = Site::start(0, Bytes::new(), 99);
        assert!(!ours[0].hear(1, theirs[1].identity.hello(0)));
        settle(&mut ours);
        assert_eq!(ours[0].identity.group(), group);
    }
}
