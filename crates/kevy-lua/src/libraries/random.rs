//! `math.random` and `math.randomseed`: the generator of POSIX's `drand48` family, so that a script that sets the seed draws
//! the same numbers on every machine.

use super::super::raised::Raised;
use super::Arguments;
use crossbeam_utils::atomic::AtomicCell;
use mlua::{Function, Lua, MultiValue};
use std::sync::Arc;

const MULTIPLIER: u64 = 0x5_deec_e66d;
const INCREMENT: u64 = 0xb;
const MASK: u64 = (1 << 48) - 1;
/// `lrand48` gives 31 bits.
const LARGEST: i32 = i32::MAX;

/// The generator that all scripts of a shard draw from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Random(Arc<AtomicCell<u64>>);

impl Random {
    /// Begins anew, as `srand48` does.
    pub(crate) fn seed(&self, seed: i32) {
        self.0.store(u64::from(seed.cast_unsigned()) << 16 | 0x330e);
    }

    /// A number below 2^31, as `lrand48` gives it.
    fn draw(&self) -> i32 {
        let next = self
            .0
            .load()
            .wrapping_mul(MULTIPLIER)
            .wrapping_add(INCREMENT)
            & MASK;
        self.0.store(next);
        (next >> 17) as i32
    }

    /// `math.random`.
    pub(crate) fn function(&self, lua: &Lua) -> mlua::Result<Function> {
        let random = self.clone();
        lua.create_function(move |lua, values: MultiValue| {
            let drawn = f64::from(random.draw() % LARGEST) / f64::from(LARGEST);
            let count = values.len();
            let mut arguments = Arguments::new(lua, "random", values);
            match count {
                0 => Ok(drawn),
                1 => {
                    let upper = arguments.number()?.trunc();
                    if upper < 1.0 {
                        return Err(arguments.fault("interval is empty"));
                    }
                    Ok((drawn * upper).floor() + 1.0)
                }
                2 => {
                    let lower = arguments.number()?.trunc();
                    let upper = arguments.number()?.trunc();
                    if lower > upper {
                        return Err(arguments.fault("interval is empty"));
                    }
                    Ok((drawn * (upper - lower + 1.0)).floor() + lower)
                }
                _ => Err(Raised::located(lua, "wrong number of arguments")),
            }
        })
    }

    /// `math.randomseed`.
    pub(crate) fn seed_function(&self, lua: &Lua) -> mlua::Result<Function> {
        let random = self.clone();
        lua.create_function(move |lua, values: MultiValue| {
            let seed = Arguments::new(lua, "randomseed", values).number()?;
            random.seed(seed as i64 as i32);
            Ok(())
        })
    }
}
