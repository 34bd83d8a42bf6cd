//! Connections that move between shards. The host moves them at random, far more often than the production host does, and the checks
//! of every workload must hold. On a single node an administrator also checks what no workload looks at.

mod administrator;

use crate::swarm::{Options, pick};
use crate::workloads::Workload;
pub(crate) use administrator::administer;
use kevy_node::host::{Slot, Spread};
use kevy_proto::rng::Rng;
use std::cell::Cell;

/// Connections stay on their shards in earlier seeds, in which the other mutants are looked for.
const FIRST_SEED: u64 = 1000;
/// In one of so many turns a shard changes its number of active shards, and in as many an idle connection is to move.
const TURNS_PER_CHANGE: u64 = 40;

thread_local! {
    /// The options of a group's nodes have seeds of their own, which do not tell.
    static HAS_MOVES: Cell<bool> = const { Cell::new(false) };
}

/// Whether connections move in the simulation with these options.
pub fn is_chosen(options: &Options) -> bool {
    options.seed >= FIRST_SEED && matches!(options.seed % 43, ..15 | 41..)
}

/// Whether that simulation has an administrator. Its tracking prevents batches, and its blocked client would be taken for one of
/// the serializable workload's.
pub fn has_administrator(options: &Options) -> bool {
    is_chosen(options)
        && options.disk.is_none()
        && options.workload != Workload::Serializable
        && Rng::from_seed(options.seed ^ 0xad31).below(2) == 0
}

pub(crate) fn with_moves<T>(has_moves: bool, simulate: impl FnOnce() -> T) -> T {
    let before = HAS_MOVES.replace(has_moves);
    let result = simulate();
    HAS_MOVES.set(before);
    result
}

/// Chooses the moves of one shard.
#[derive(Debug)]
pub(crate) struct Mover {
    rng: Rng,
    /// Of 1,000 reads and writes, after how many the connection is to move.
    permille: u64,
    chosen: Vec<Slot>,
}

impl Mover {
    /// `None` if connections do not move in the present simulation.
    pub(crate) fn new(seed: u64) -> Option<Self> {
        let mut rng = Rng::from_seed(seed ^ 0x30fe);
        HAS_MOVES.get().then(|| Self {
            permille: pick(&mut rng, &[10, 100, 500]),
            rng,
            chosen: Vec::new(),
        })
    }

    pub(crate) fn note_traffic(&mut self, slot: Slot) {
        if self.rng.below(1000) < self.permille {
            self.chosen.push(slot);
        }
    }

    /// As [`Transport::balance`](kevy_node::host::Transport::balance), on a shard with so many slots. Shards do not even agree on
    /// the spread.
    pub(crate) fn balance(
        &mut self,
        (shards, slots): (u16, usize),
        leaving: &mut Vec<Slot>,
    ) -> Option<Spread> {
        leaving.append(&mut self.chosen);
        match self.rng.below(TURNS_PER_CHANGE) {
            0 if slots > 0 => leaving.push(Slot(self.rng.below(slots as u64) as u32)),
            1 => {
                return Some(Spread {
                    active_shards: 1 + self.rng.below(shards.into()) as u16,
                    reason: "random",
                    core: None,
                });
            }
            _ => {}
        }
        None
    }

    /// Any of the `accepting` shards, perhaps the one that has the connection.
    pub(crate) fn destination(&mut self, accepting: u16) -> u16 {
        self.rng.below(accepting.into()) as u16
    }
}
