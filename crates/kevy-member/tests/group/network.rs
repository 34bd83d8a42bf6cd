//! The members of a script, the connections between them, and the description of what they do.

use super::site::{Disk, Process, Settings, id};
use super::transcript::{Part, Scripted, World, member};
use kevy_elect::scope::{Answer, Mutation, ScopeIndex, ScopeRole};
use kevy_member::group::Written;
use kevy_member::{Action, LinkId};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Members {
    pub(crate) world: World,
    pub(crate) settings: Settings,
    pub(crate) disks: Vec<Disk>,
    pub(crate) running: BTreeMap<usize, Running>,
}

pub(crate) struct Running {
    pub(crate) process: Process,
    /// The other end of each connection. Bytes stay in the sender's output until they can be delivered, as with TCP.
    links: BTreeMap<LinkId, (usize, LinkId)>,
    /// The keys of the writes whose clients wait for a reply.
    pub(crate) pending: Vec<(String, Written)>,
    pub(crate) is_stopping: bool,
    /// The state of each scope as the output last showed it.
    shown: BTreeMap<ScopeIndex, String>,
}

impl Scripted for Members {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn turn(&mut self, own: usize) -> bool {
        let Some(mut running) = self.running.remove(&own) else {
            return false;
        };
        let (now, mut actions) = (self.world.now, Vec::new());
        let mut is_busy = self.receive(own, &mut running);
        let disk = Some(&mut self.disks[own]).filter(|_| !self.world.is_stalled(own, Part::Disk));
        is_busy |= running.process.turn(disk, &mut actions, now);
        running.report_scopes(own, &mut self.world);
        running.reply(own, &mut self.world);
        for action in actions {
            self.carry_out(own, &mut running, action);
        }
        let may_exit = !is_busy && running.may_exit(&self.world);
        self.running.insert(own, running);
        self.check_writers(own);
        if may_exit {
            self.world.report(own, "exits");
            self.crash(own);
        }
        is_busy || may_exit
    }

    fn run_own(&mut self, words: &[&str]) {
        self.run_command(words);
    }
}

impl Members {
    pub(crate) fn new(mutation: Mutation) -> Self {
        let mut members = Self::default();
        members.settings.mutation = mutation;
        members
    }

    pub(crate) fn start(&mut self, own: usize) {
        let running = Running {
            process: Process::start(own, &self.settings, &self.disks[own], self.world.now),
            links: BTreeMap::new(),
            pending: Vec::new(),
            is_stopping: false,
            shown: BTreeMap::new(),
        };
        assert!(self.running.insert(own, running).is_none(), "it runs");
    }

    pub(crate) fn sync(&mut self, own: usize) {
        if let Some(running) = self.running.get(&own) {
            self.disks[own].log = running.process.store.log();
        }
    }

    pub(crate) fn crash(&mut self, own: usize) {
        self.sync(own);
        self.running.remove(&own);
    }

    /// Delivers what the other members have sent to `own`, and tells it of closed connections. Returns whether there was anything.
    fn receive(&mut self, own: usize, running: &mut Running) -> bool {
        let (machine, mut is_busy) = (&mut running.process.member, false);
        running.links.retain(|link, (from, theirs)| {
            if !self.world.reaches(*from, own) {
                return true;
            }
            let sender = self.running.get_mut(from);
            let Some(sender) =
                sender.filter(|sender| sender.links.get(theirs) == Some(&(own, *link)))
            else {
                machine.links_mut().fail(*link, "it was closed".into());
                is_busy = true;
                return false;
            };
            let bytes = sender.process.member.links().output(*theirs).to_vec();
            if !bytes.is_empty() {
                sender.process.member.handle_sent(*theirs, bytes.len());
                machine.handle_bytes(*link, &bytes, self.world.now);
                is_busy = true;
            }
            true
        });
        is_busy
    }

    fn carry_out(&mut self, own: usize, running: &mut Running, action: Action) {
        if let Action::Connect(link, address) = action {
            let (to, links) = (member(&address[..1]), running.process.member.links_mut());
            let peer = self.running.get_mut(&to);
            let Some(peer) = peer.filter(|_| self.world.reaches(own, to)) else {
                return links.fail(link, "it is unreachable".into());
            };
            if links.handle_connected(link) {
                let theirs = peer.process.member.links_mut().accept("", self.world.now);
                peer.links.insert(theirs, (own, link));
                running.links.insert(link, (to, theirs));
            }
        } else if let Action::Close(link) = action {
            running.links.remove(&link);
        } else if let Action::MoveEnded(result) = action {
            let reply = result.err().unwrap_or_else(|| "OK".into());
            self.world.report(own, format!("MOVE-SCOPE: {reply}"));
        }
    }

    /// The members that accept a write to `key` now.
    pub(crate) fn writers_of(&self, key: &str) -> Vec<usize> {
        let writers = self.running.iter().filter(|(_, running)| {
            let Process { router, view, .. } = &running.process;
            let both = view.as_ref().zip(router.table().lookup(key.as_bytes()));
            both.is_some_and(|(view, scope)| view.answer(scope, self.world.now) == Answer::Here)
        });
        writers.map(|(member, _)| *member).collect()
    }

    fn check_writers(&self, own: usize) {
        for (_, row) in self.running[&own].process.router.table().iter() {
            let writers = self.writers_of(row.prefix.as_str());
            assert!(writers.len() <= 1, "{writers:?} write '{}'", row.prefix);
        }
    }
}

impl Running {
    fn report_scopes(&mut self, own: usize, world: &mut World) {
        let (Some(view), table) = (&self.process.view, self.process.router.table()) else {
            return;
        };
        for (scope, row) in table.iter() {
            let state = match view.answer(scope, world.now) {
                Answer::Here => "open".into(),
                Answer::Misdirected(to) => format!("redirects to {to}"),
                Answer::Quiesced(_) if view.scope_role(scope) == ScopeRole::FirstWrite => {
                    "taken over, awaits a first write".into()
                }
                Answer::Quiesced(to) if to == id(own) => "about to open".into(),
                Answer::Quiesced(to) => format!("quiesced, moving to {to}"),
                Answer::Fenced if view.is_vacant(scope) => "vacant".into(),
                Answer::Fenced => "fenced".into(),
            };
            let is_shown = table.unscoped() != Some(scope);
            if is_shown && self.shown.get(&scope) != Some(&state) {
                world.report(own, format!("{} {state}", row.prefix));
                self.shown.insert(scope, state);
            }
        }
    }

    /// Answers the writes that enough followers have, and those whose lease is over.
    pub(crate) fn reply(&mut self, own: usize, world: &mut World) {
        let Process {
            router,
            view,
            store,
            policy,
            ..
        } = &self.process;
        self.pending.retain(|(key, written)| {
            let (view, scope) = view
                .as_ref()
                .zip(router.table().lookup(key.as_bytes()))
                .expect("it was admitted");
            let reply = if !view.may_acknowledge(scope, world.now) {
                "unconfirmed"
            } else if !policy.awaits_followers()
                || store.feeds.is_replicated(written, policy.least_followers())
            {
                "OK"
            } else {
                return true;
            };
            world.report(own, format!("SET {key}: {reply}"));
            false
        });
    }

    /// Advances a shutdown as the real hosts do: followers catch up, then the scopes are handed over.
    fn may_exit(&mut self, world: &World) -> bool {
        let machine = &mut self.process.member;
        self.is_stopping && !machine.is_follower_behind() && {
            machine.resign(world.now);
            !machine.awaits_successor()
        }
    }
}
