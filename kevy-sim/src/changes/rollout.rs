//! The operator pushes a configuration to all members, and restarts them at once or in turn. One that crashes meanwhile gets it early.

use super::{Play, incidents};
use crate::cluster::MEMBERS_MAX;
use crate::marks::Operation;
use crate::members::{AWAY, PROGRESS, Scene, Visitor, What, has_orchestrator};
use crate::reply::{Reply, request};
use crate::swarm::{Options, pick};
use crate::world::{simulated_time, sleep};
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Going from one to another adds, nests and removes prefixes, and changes writers and fallbacks.
pub(super) const TABLES: [Option<&str>; 7] = [
    None,
    None,
    Some("a:=n1"),
    Some("a:=n2|n0, b:=n1"),
    Some("a:=n0|n1, b:=n0|n2, c:=n0"),
    Some("a:=n2|n0, b:=n1, b:in:=n1|n2"),
    Some("a:=n0|n1, b:=n1|n2, c:=n2, a:in:=n1"),
];
/// Tables in which every scope has a fallback, so that the members need not follow all scopes. An edit then changes who has the copies.
pub(super) const PAIRED_TABLES: [&str; 3] = [
    "a:=n0|n1, b:=n1|n2, b:in:=n2|n1",
    "a:=n0|n1, b:=n1|n2, c:=n2|n0, a:in:=n2|n0",
    "a:=n0|n2, b:=n1|n0, c:=n2|n1",
];
/// How many members the tables name.
pub(super) const NAMED_MEMBERS: usize = 3;
/// Simulated time within which a change is in force once all members have it and everything is healed.
pub(super) const IN_FORCE_WITHIN: Duration = Duration::from_secs(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Configuration {
    /// `peers` has the first so many hosts. The others run no server.
    pub(super) members: usize,
    pub(super) scopes: Option<&'static str>,
    /// A new number makes a member restart although its settings stay.
    pub(super) revision: u32,
}

pub(super) struct Rollout {
    /// Else it changes `peers`.
    pub(super) edits_scopes: bool,
    /// By host: what its next start reads, and what it runs with.
    pub(super) pushed: RefCell<[Configuration; MEMBERS_MAX]>,
    running: RefCell<[Configuration; MEMBERS_MAX]>,
    /// Members to shut down, and for how long.
    pub(super) orders: RefCell<Vec<(usize, Duration)>>,
    /// Those with the new configuration are to be cut off from the others.
    pub(super) wants_split: Cell<bool>,
    /// How many members the group has at least.
    pub(super) fewest: usize,
    pub(super) is_done: Cell<bool>,
}

impl Rollout {
    pub(super) fn new(options: &Options, hosts: usize) -> Self {
        let mut rng = Rng::from_seed(options.seed ^ 0x2011);
        let scopes = options.scopes.map(|scopes| scopes.table);
        let edits_scopes = match scopes {
            Some(_) => hosts == NAMED_MEMBERS || rng.below(2) == 0,
            None => rng.below(3) == 0,
        };
        let is_alone = options
            .cluster
            .is_some_and(|cluster| cluster.min_replicas == 0)
            && !has_orchestrator(options)
            && scopes.is_none();
        let members = match rng.below(3) {
            _ if edits_scopes => hosts,
            0 if is_alone && hosts == 3 => 1,
            0 if hosts == NAMED_MEMBERS && has_orchestrator(options) => hosts,
            0 => hosts - 1,
            _ => hosts,
        };
        let first = [Configuration {
            members,
            scopes,
            revision: 0,
        }; MEMBERS_MAX];
        Self {
            edits_scopes,
            pushed: RefCell::new(first),
            running: RefCell::new(first),
            orders: RefCell::default(),
            wants_split: Cell::new(false),
            fewest: members.min(hosts - 1),
            is_done: Cell::new(false),
        }
    }

    /// What a host that starts now runs with.
    pub(super) fn start(&self, host: usize) -> Configuration {
        let configuration = self.pushed.borrow()[host];
        self.running.borrow_mut()[host] = configuration;
        configuration
    }

    /// Whether a host has not started with what it was given.
    pub(super) fn is_outdated(&self, host: usize) -> bool {
        self.running.borrow()[host] != self.pushed.borrow()[host]
    }

    pub(super) fn is_restarting(&self) -> bool {
        (0..MEMBERS_MAX)
            .any(|host| self.is_outdated(host) && host < self.pushed.borrow()[host].members)
    }

    /// The hosts that run with what the first one was last given, one bit each.
    pub(super) fn changed(&self) -> u32 {
        let (newest, running) = (self.pushed.borrow()[0], self.running.borrow());
        (0..MEMBERS_MAX)
            .filter(|host| running[*host] == newest)
            .map(|host| 1 << host)
            .sum()
    }
}

/// Makes at least one change, and more until the faults end.
pub(super) async fn change(play: Rc<Play>, number: u32) {
    let (mut visitor, hosts) = (Visitor::new(&play, number), play.options().members);
    while !play.is_writable() {
        sleep(AWAY).await;
    }
    while !play.rollout.is_done.get() {
        let rng = &mut visitor.rng;
        sleep(Duration::from_millis(rng.below(3000))).await;
        let old = play.rollout.pushed.borrow()[0];
        if incidents::restore(&play, old.members, rng).await {
            await_restored(&play).await;
        }
        let mut new = old;
        if play.rollout.edits_scopes {
            while new == old {
                new.scopes = pick(rng, &TABLES);
            }
        } else if old.members < hosts {
            new.members = hosts;
        } else if rng.below(3) == 0 && (old.scopes.is_none() || hosts - 2 >= NAMED_MEMBERS) {
            // Several at once are unsafe. The members keep their list, and the operator takes the change back.
            new.members = if old.scopes.is_some() { hosts - 2 } else { 1 };
            roll_out(&play, rng, new, new.members).await;
            play.rollout.wants_split.set(play.options().troubles > 0);
            sleep(play.options().timing().down_after * 3).await;
            new = old;
        } else {
            new.members -= 1;
        }
        if new != old {
            play.incidents.begin_change(old.members, new.members, rng);
        }
        roll_out(&play, rng, new, new.members).await;
        await_in_force(&mut visitor, new).await;
        play.incidents.end_change();
        if new.members < old.members {
            play.rollout.pushed.borrow_mut().fill(new);
            restart(&play, &[new.members], Duration::ZERO).await;
        }
        play.context().marks.perform(if play.rollout.edits_scopes {
            Operation::ScopesEdit
        } else {
            Operation::PeersChange
        });
        play.rollout.is_done.set(play.shared.is_healed.get());
    }
    play.writers.iter().for_each(|writer| writer.set(None));
}

/// Gives the first `count` hosts a configuration.
async fn roll_out(play: &Play, rng: &mut Rng, new: Configuration, count: usize) {
    play.rollout.pushed.borrow_mut()[..count].fill(new);
    play.findings
        .note(MEMBERS_MAX, What::Trouble(format!("{new:?}")));
    let mut members: Vec<_> = (0..count).collect();
    members.rotate_left(rng.below(count as u64) as usize);
    let (at_once, down_after) = (rng.below(3) == 0, play.options().timing().down_after);
    for turn in members.chunks(if at_once { count } else { 1 }) {
        restart(
            play,
            turn,
            down_after.mul_f64(rng.unit_f64() * pick(rng, &[0.1, 1.5])),
        )
        .await;
        // Without `min_replicas_to_write`, a restart loses nothing only if the last member has caught up.
        let is_hasty = play.options().min_replicas > 0 && rng.below(2) == 0;
        sleep(down_after.mul_f64(if is_hasty { rng.unit_f64() } else { 2.0 })).await;
    }
}

/// Returns when these hosts run with what they were given.
pub(super) async fn restart(play: &Play, hosts: &[usize], down_for: Duration) {
    let rollout = &play.rollout;
    loop {
        let orders: Vec<_> = hosts
            .iter()
            .filter(|host| rollout.is_outdated(**host))
            .map(|host| (*host, down_for))
            .collect();
        if orders.is_empty() {
            return;
        }
        rollout.orders.replace(orders);
        sleep(AWAY).await;
    }
}

/// Waits until a restored group has opened. The faults go on meanwhile.
async fn await_restored(play: &Play) {
    let mut until = simulated_time() + IN_FORCE_WITHIN;
    while !play.is_writable() {
        if !play.shared.is_healed.get() {
            until = simulated_time() + IN_FORCE_WITHIN;
        } else if simulated_time() > until {
            return play
                .findings
                .accuse(PROGRESS, &format!("after a restore: {}", play.state()));
        }
        sleep(AWAY).await;
    }
}

/// Waits until no member reports a change under way.
pub(super) async fn await_in_force(visitor: &mut Visitor<Play>, new: Configuration) {
    let play = Rc::clone(&visitor.play);
    let mut until = simulated_time() + IN_FORCE_WITHIN;
    for member in 0..new.members {
        visitor.go_to(member);
        loop {
            let replies = visitor.ask(vec![request(["INFO", "replication"])]).await;
            let text = replies.iter().flatten().find_map(Reply::as_bytes);
            let text = text.map(|text| String::from_utf8_lossy(text));
            if text.as_ref().is_some_and(|text| is_in_force(new, text)) {
                break;
            }
            if !play.shared.is_healed.get() {
                until = simulated_time() + IN_FORCE_WITHIN;
            } else if simulated_time() > until {
                let what = format!("{new:?} is not in force on n{member}: {text:?}");
                return play.findings.accuse(PROGRESS, &what);
            }
            sleep(AWAY * 3).await;
        }
    }
}

fn is_in_force(new: Configuration, info: &str) -> bool {
    let is_waiting = |line: &str| match line.split_once(':') {
        Some(("group_change", state)) => state != "none",
        Some(("group_members", names)) => names.split(',').count() != new.members,
        Some((
            "scopes_differing_members" | "scopes_missing_prefixes" | "scopes_awaited_members",
            names,
        )) => !names.is_empty(),
        Some(_) | None => false,
    };
    !info.lines().any(is_waiting)
}
