//! A test cluster on a network without latency, whose links can be disconnected.

use crate::cluster::{Cluster, Options, id, index_of};
use kevy_elect::{Election, Mutation, Timing};
use kevy_proto::election::{Ballot, Envelope};
use kevy_proto::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(50);

/// A simulated cluster and its network.
pub(crate) struct Table {
    pub(crate) cluster: Cluster,
    pub(crate) options: Options,
    /// The links that drop all messages, as sender and receiver.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// The members and shards whose replication is stalled.
    pub(crate) stalled: BTreeSet<(usize, u16)>,
    /// Whether election winners are allowed to fetch missing entries.
    pub(crate) fetches: bool,
    /// All messages sent since this list was cleared.
    pub(crate) said: Vec<Envelope>,
}

impl Table {
    /// Members of a new cluster, which have just started.
    pub(crate) fn new(members: usize, shards: u16) -> Self {
        let options = Options {
            members,
            shards,
            timing: Timing::default(),
            mutation: Mutation::None,
        };
        Self {
            cluster: Cluster::new(&options, Instant::from_nanos(0)),
            options,
            cut: BTreeSet::new(),
            stalled: BTreeSet::new(),
            fetches: true,
            said: Vec::new(),
        }
    }

    /// Members whose primary is `a`, in epoch 1.
    pub(crate) fn settled(members: usize, shards: u16) -> Self {
        let mut table = Self::new(members, shards);
        table.pass(8_000);
        assert_eq!(table.primary(), Some(0));
        assert_eq!(table.election(0).epoch().0, 1);
        table.said.clear();
        table
    }

    pub(crate) fn election(&self, member: usize) -> &Election {
        self.cluster.election(member)
    }

    pub(crate) fn now(&self, member: usize) -> Instant {
        self.cluster.sites[member].now
    }

    /// Advances time, while messages are delivered and entries replicated.
    pub(crate) fn pass(&mut self, millis: u64) {
        for _ in 0..millis / STEP.as_millis() as u64 {
            self.step();
        }
    }

    /// Advances time until `holds`, by at most `most` milliseconds. Returns how long it took, in
    /// milliseconds.
    pub(crate) fn until(&mut self, most: u64, holds: impl Fn(&Self) -> bool) -> u64 {
        let mut passed = 0;
        while !holds(self) {
            assert!(passed < most, "not within {most} ms");
            self.step();
            passed += STEP.as_millis() as u64;
        }
        passed
    }

    fn step(&mut self) {
        for member in 0..self.options.members {
            let site = &mut self.cluster.sites[member];
            site.now = site.now + STEP;
            let election = site.election.as_ref();
            if election.is_some_and(|election| election.deadline() <= site.now) {
                self.cluster.tick(member, 0);
            }
        }
        self.exchange();
        for member in 0..self.options.members {
            for shard in 0..self.options.shards {
                if !self.stalled.contains(&(member, shard)) && self.streams(member) {
                    self.cluster.replicate(member, shard, 100);
                }
            }
            self.cluster.acknowledge(member);
        }
        self.cluster.check();
        assert_eq!(self.cluster.violation, None);
    }

    /// Whether the connection between a member and its primary works both ways.
    fn streams(&self, member: usize) -> bool {
        let following = self.cluster.sites[member].following;
        following.is_some_and(|(primary, _)| {
            !self.cut.contains(&(primary, member)) && !self.cut.contains(&(member, primary))
        })
    }

    /// Delivers messages until none is left.
    pub(crate) fn exchange(&mut self) {
        loop {
            let mut said = Vec::new();
            for member in 0..self.options.members {
                self.cluster.persist(member);
                if self.fetches {
                    let cut = self.cut.clone();
                    let reaches = |holder| !cut.contains(&(holder, member));
                    self.cluster.catch_up(member, reaches);
                }
                said.extend(self.cluster.messages(member));
            }
            if said.is_empty() {
                return;
            }
            for envelope in said {
                let ends = (index_of(envelope.from), index_of(envelope.to));
                if !self.cut.contains(&ends) {
                    self.cluster.deliver(&envelope);
                }
                self.said.push(envelope);
            }
        }
    }

    /// Cuts all links from and to a member.
    pub(crate) fn isolate(&mut self, member: usize) {
        for other in 0..self.options.members {
            self.cut.extend([(member, other), (other, member)]);
        }
    }

    pub(crate) fn restart(&mut self, member: usize) {
        self.cluster.crash(member);
        self.cluster.start(member, &self.options);
    }

    /// The one member that may acknowledge writes, if any.
    pub(crate) fn primary(&self) -> Option<usize> {
        let may = |member: &usize| {
            let up = self.cluster.is_up(*member);
            up && self.election(*member).may_acknowledge(self.now(*member))
        };
        (0..self.options.members).find(may)
    }

    pub(crate) fn ballot(&self, member: usize) -> Ballot {
        *self.election(member).ballot().expect("it has one")
    }

    /// Whether all running members regard `primary` as the primary.
    pub(crate) fn all_follow(&self, primary: usize) -> bool {
        let mut up = (0..self.options.members).filter(|member| self.cluster.is_up(*member));
        up.all(|member| self.election(member).primary() == Some(id(primary)))
    }
}
