//! Values that are compressed in memory. In some seeds the servers compress them, and the checks of every workload must hold.

use crate::swarm::Options;
use kevy_config::Settings;
use kevy_proto::rng::Rng;
use std::cell::Cell;

/// Earlier seeds compress nothing. Pinned seeds are among them.
pub const FIRST_SEED: u64 = 30_000_000;

thread_local! {
    /// The options of a group's nodes have seeds of their own, so the choice is kept here.
    static IS_CHOSEN: Cell<bool> = const { Cell::new(false) };
}

/// Whether servers compress values in the simulation with these options.
pub fn is_chosen(options: &Options) -> bool {
    options.seed >= FIRST_SEED && Rng::from_seed(options.seed ^ 0xc0de).below(2) == 0
}

pub(crate) fn with_compression<T>(is_chosen: bool, simulate: impl FnOnce() -> T) -> T {
    let before = IS_CHOSEN.replace(is_chosen);
    let result = simulate();
    IS_CHOSEN.set(before);
    result
}

/// Draws the settings of the server with this seed. Most are eager, because few values of a simulation are long enough otherwise.
pub(crate) fn configure(settings: &mut Settings, seed: u64) {
    if IS_CHOSEN.get() {
        settings.memory.value_compression = true;
        settings.memory.value_compression_eager = Rng::from_seed(seed ^ 0xea6e).below(4) > 0;
    }
}
