//! A second group with the same configuration, on other hosts. Now and then a name of one group leads to a member of the other,
//! as when an address is reused while DNS still has the old answer. `groups_stay_apart`: no key gets from one to the other.

use super::holdings::{KEPT, keys_on};
use super::{disk_of, has_operator};
use crate::checks::Violation;
use crate::client::{Client, Context};
use crate::marks::Operation;
use crate::members::{NAMES, Scene, What, settings};
use crate::reply::request;
use crate::simulation::Run;
use crate::swarm::{DiskOptions, pick};
use crate::turmoil_host::{DiskFaults, Node, Seat};
use crate::world::{World, sleep, timeout};
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// Larger groups have no neighbours, which double the cost of a seed.
const HOSTS: [&str; 4] = ["s0", "s1", "s2", "s3"];
/// Part of each key that the second group is given.
const FOREIGN: &str = "foreign#";
const CLIENT: u32 = 701;

/// Both groups. In most seeds the second has no members.
#[derive(Clone)]
pub(crate) struct Neighbours {
    ours: Vec<Node>,
    theirs: Vec<Node>,
}

impl Neighbours {
    pub(crate) fn of<P: Scene>(play: &Rc<P>, ours: &[Node], run: &Run) -> Self {
        let options = &play.context().options;
        let is_present = has_operator(options)
            && ours.len() <= HOSTS.len()
            && Rng::from_seed(options.seed ^ 0x2e16).below(4) == 0;
        let count = if is_present { ours.len() } else { 0 };
        Self {
            ours: ours.to_vec(),
            theirs: (0..count)
                .map(|number| neighbour(play, number, run))
                .collect(),
        }
    }

    pub(crate) fn host(&self, sim: &mut World) {
        for (node, name) in self.theirs.iter().cloned().zip(HOSTS) {
            sim.host(name, move || node.clone().run());
        }
    }

    /// Gives the second group keys, and misleads one group or the other, until the faults end.
    pub(crate) async fn mislead<P: Scene>(self, play: Rc<P>) {
        let mut rng = Rng::from_seed(play.context().options.seed ^ 0x2e17);
        let (count, haste) = (self.theirs.len(), u64::from(play.options().haste));
        while count > 0 && !play.shared().is_healed.get() {
            sleep(Duration::from_millis(rng.below(8_000 / haste))).await;
            for host in &HOSTS[..count] {
                // Only a writer accepts its key.
                let _ = timeout(Duration::from_secs(1), write(&*play, host, &mut rng)).await;
            }
            // Each change of an address cuts connections, which the final audit does not expect.
            if play.shared().is_healed.get() {
                break;
            }
            let name = play.writer_of(0).filter(|_| rng.below(2) == 0);
            let name = name.unwrap_or(rng.below(count as u64) as usize);
            let host = pick(&mut rng, &[name, name, (name + 1) % count]);
            let (misled, wrong, right) = match rng.below(2) {
                0 => (&self.ours, HOSTS[host], NAMES[name]),
                _ => (&self.theirs, NAMES[host], HOSTS[name]),
            };
            let resolve = |host| {
                misled
                    .iter()
                    .for_each(|node| node.upstream.resolve(NAMES[name], host));
                let what = What::Trouble(format!("the address of {right} leads to {host}"));
                play.findings().note(count, what);
            };
            resolve(wrong);
            play.shared()
                .is_misled
                .set(std::ptr::eq(misled, &raw const self.ours));
            play.context().marks.perform(Operation::ReusedAddress);
            for _ in 0..rng.below(150 / haste) {
                if !play.shared().is_healed.get() {
                    sleep(Duration::from_millis(100)).await;
                }
            }
            resolve(right);
            play.shared().is_misled.set(false);
        }
    }

    pub(crate) fn check(&self) -> Result<(), Violation> {
        let ours = self.ours.iter().zip(NAMES).map(|member| (member, FOREIGN));
        let theirs = self.theirs.iter().zip(HOSTS).map(|member| (member, KEPT));
        for ((node, name), part) in theirs.chain(ours).take(2 * self.theirs.len()) {
            if let Some(key) = keys_on(disk_of(node), part).first() {
                let what = format!("{name} has {key} of the other group");
                return Err(Violation::new("groups_stay_apart", what));
            }
        }
        Ok(())
    }
}

async fn write(play: &impl Scene, node: &'static str, rng: &mut Rng) -> Option<()> {
    let context = Context {
        node,
        history: Rc::default(),
        ..play.context().clone()
    };
    let mut client = Client::connect(context, CLIENT, rng).await.ok()?;
    for prefix in play.prefixes() {
        let key = format!("{prefix}{FOREIGN}{}", rng.below(100));
        client.call(request(["SET", &key, "1"])).await.ok()?;
    }
    Some(())
}

/// A member of the second group. It has no faults of its own.
fn neighbour<P: Scene>(play: &Rc<P>, number: usize, run: &Run) -> Node {
    const FIRST_NUMBER: usize = 16;
    let context = play.context();
    let mut options = (*context.options).clone();
    options.become_node(FIRST_NUMBER + number);
    options.disk = Some(DiskOptions {
        faults: DiskFaults::default(),
        ..play.options().disks[number]
    });
    let (scene, how) = (Rc::clone(play), run.clone());
    let make_shard = Rc::new(move |seat: Seat| {
        let settings = settings::<P>(number, &seat.options);
        seat.run(settings, |config| {
            config.replication.replica_id = NAMES[number].into();
            scene.configure(config, &how);
        })
    });
    let trace = Rc::new(context.trace.of_node((FIRST_NUMBER + number) as u8));
    let node = Node::new(context, Rc::new(options), trace, run.mutant, make_shard);
    for (name, host) in NAMES.into_iter().zip(HOSTS) {
        node.upstream.resolve(name, host);
    }
    node
}
