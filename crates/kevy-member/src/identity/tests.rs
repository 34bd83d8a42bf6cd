//! Tests that the members agree on one group id.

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
        let identity = Identity::new(membership.unwrap(), SHOWN_FOR, entropy);
        assert_eq!(
            identity.announce(0, &mut Announcement::default(), NOW),
            None
        );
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

    fn hello(&self, to: usize) -> Announcement {
        let mut own = Announcement::default();
        self.identity.announce(to, &mut own, NOW);
        own
    }

    fn hear(&mut self, from: usize, hello: &Announcement) -> bool {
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
        let hello = sites[from].hello(to);
        sites[to].hear(from, &hello);
        sites[to].run_disk();
    }
}

#[test]
fn members_agree_on_one_group_id_despite_crashes() {
    for seed in 0..200 {
        let (mut rng, mut sites) = (Rng::from_seed(seed), new_group(seed));
        for _ in 0..100 {
            let [from, to] = [0; 2].map(|_| rng.below(3) as usize);
            let hello = sites[from].hello(to);
            match rng.below(10) {
                0 => sites[to] = Site::start(to, sites[to].file.clone(), rng.next_u64()),
                1 => sites[to].run_disk(),
                _ => _ = sites[to].hear(from, &hello),
            }
        }
        settle(&mut sites);
        let ids = sites.map(|site| GroupFile::decode(&site.file).unwrap().id);
        assert_eq!(ids, [ids[0]; 3], "seed {seed}");
    }
}

#[test]
fn a_group_id_is_generated_only_once_every_member_runs_a_release_that_supports_group_ids() {
    let mut sites = new_group(1);
    assert!(sites[0].hear(2, &Announcement::default()));
    settle(&mut sites[..2]);
    assert_eq!(sites[0].identity.group(), None);
    settle(&mut sites);
    assert!(sites[2].identity.group().is_some());
}

#[test]
fn a_member_ignores_another_group_even_after_losing_its_disk() {
    let (mut ours, mut theirs) = (new_group(1), new_group(2));
    settle(&mut ours);
    settle(&mut theirs);
    let group = ours[0].identity.group();
    assert!(!ours[0].hear(1, &theirs[1].hello(0)));
    assert_eq!(ours[0].identity.info(NOW)[4].1, "b");
    assert!(!ours[0].hear(1, &new_group(3)[1].hello(0)));
    ours[0] = Site::start(0, Bytes::new(), 99);
    assert!(!ours[0].hear(1, &theirs[1].hello(0)));
    settle(&mut ours);
    assert_eq!(ours[0].identity.group(), group);
}
