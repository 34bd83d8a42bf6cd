//! The `threads` setting of a node, which may change between two starts.

use crate::members::other_than;
use crate::turmoil_host::Node;
use crate::world::World;
use kevy_proto::rng::Rng;
use std::cell::Cell;
use std::rc::Rc;

const THREADS_MAX: usize = 4;

/// Clones share the setting.
#[derive(Clone, Debug)]
pub(crate) struct Threads(Rc<Cell<u16>>);

impl Threads {
    pub(crate) fn of(node: &Node) -> Self {
        Self(Rc::new(Cell::new(node.options.shards)))
    }

    /// Takes effect at the next start.
    pub(crate) fn set(&self, threads: u16) {
        self.0.set(threads);
    }

    pub(crate) fn draw_other(&self, rng: &mut Rng) -> u16 {
        1 + other_than(usize::from(self.0.get()) - 1, THREADS_MAX, rng) as u16
    }

    /// Adds a host that starts `node` with whatever this setting is at each start.
    pub(crate) fn host(&self, sim: &mut World, name: &'static str, node: &Node) {
        let (threads, node) = (self.clone(), node.clone());
        sim.host(name, move || threads.applied(&node).run());
    }

    /// `node` with this setting.
    pub(crate) fn applied(&self, node: &Node) -> Node {
        let mut node = node.clone();
        let options = Rc::make_mut(&mut node.options);
        options.shards = self.0.get();
        options.accept_shards = options.accept_shards.min(options.shards);
        node
    }
}
