//! The node addresses that a cluster client has seen, and the order in which it asks them for the topology.
//!
//! Nodes are asked round-robin, because a node that is partitioned from the others could return a stale topology forever.

use std::collections::BTreeMap;

use super::Address;

/// How many addresses are remembered besides the seed. Those that were learned least recently are dropped first.
const MAX_INFORMANTS: usize = 4096;

/// How far a node that timed out moves back in the order of topology requests: this many ticks of `count` for each known address, where
/// one refresh takes about four. Until its turn comes, it is asked only if the others fail.
const SILENT_EVENTS: u64 = 16;

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The node's place in the order of asking. The lowest is asked first.
    turn: u64,
    /// The value of `count` when this address was last passed to `learn`. The address with the lowest is forgotten first.
    named: u64,
}

#[derive(Debug)]
pub(crate) struct TopologySources {
    seed: Address,
    all: BTreeMap<Address, Entry>,
    /// A logical clock, which advances when addresses are learned or a node is asked.
    count: u64,
}

impl TopologySources {
    pub(crate) fn new(seed: Address) -> Self {
        let entry = Entry { turn: 1, named: 1 };
        Self {
            all: BTreeMap::from([(seed.clone(), entry)]),
            seed,
            count: 1,
        }
    }

    /// Remembers addresses. New ones join the end of the round-robin order.
    pub(crate) fn learn(&mut self, addresses: &[Address]) {
        let named = self.count + 1;
        for address in addresses {
            let entry = self.all.entry(address.clone()).or_insert_with(|| {
                self.count += 1;
                let turn = self.count;
                Entry { turn, named }
            });
            entry.named = named;
        }
        self.count += 1;
        if self.all.len() > MAX_INFORMANTS + 1 {
            let mut all: Vec<_> = std::mem::take(&mut self.all).into_iter().collect();
            all.sort_by_key(|(address, entry)| (*address == self.seed, entry.named));
            self.all = all.into_iter().rev().take(MAX_INFORMANTS + 1).collect();
        }
    }

    pub(crate) fn in_order(&self) -> Vec<Address> {
        let mut all: Vec<_> = self.all.iter().collect();
        all.sort_by_key(|(_, entry)| entry.turn);
        all.into_iter().map(|(node, _)| node.clone()).collect()
    }

    /// Moves a node that was asked to the end of the order.
    pub(crate) fn note_asked(&mut self, address: &Address, was_silent: bool) {
        self.count += 1;
        let rest = u64::from(was_silent) * SILENT_EVENTS * self.all.len() as u64;
        if let Some(entry) = self.all.get_mut(address) {
            entry.turn = self.count + rest;
        }
    }

    /// Makes the next topology refresh ask this node first.
    pub(crate) fn prefer(&mut self, address: &Address) {
        if let Some(entry) = self.all.get_mut(address) {
            entry.turn = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(port: u16) -> Address {
        Address::new("h", port)
    }

    /// The node that each of several refreshes asks first, if `silent` does not answer.
    fn asked(topology_sources: &mut TopologySources, refreshes: usize, silent: u16) -> Vec<u16> {
        let ask = |_| {
            let first = topology_sources.in_order().remove(0);
            topology_sources.note_asked(&first, first.port() == silent);
            first.port()
        };
        (0..refreshes).map(ask).collect()
    }

    #[test]
    fn topology_requests_rotate_over_the_nodes_and_skip_an_unresponsive_one_for_a_while() {
        let mut topology_sources = TopologySources::new(node(9));
        topology_sources.learn(&[2, 1, 2].map(node));
        assert_eq!(asked(&mut topology_sources, 4, 0), [9, 2, 1, 9]);
        let ports = asked(&mut topology_sources, 52, 2);
        assert_eq!(ports, [&[2], &[1, 9].repeat(24)[..], &[1, 2, 9]].concat());
        topology_sources.prefer(&node(2));
        assert_eq!(asked(&mut topology_sources, 2, 0), [2, 1]);
    }

    #[test]
    fn a_full_list_of_nodes_to_ask_for_the_topology_keeps_the_seed_and_the_newest_addresses() {
        let mut topology_sources = TopologySources::new(node(0));
        topology_sources.learn(&[node(1)]);
        let latest: Vec<_> = (2..).take(MAX_INFORMANTS).map(node).collect();
        topology_sources.learn(&latest);
        assert_eq!(
            topology_sources.in_order(),
            [&[node(0)], &latest[..]].concat()
        );
    }
}
