//! `math.random` and `math.randomseed`: the generator of POSIX's `drand48` family, so that a script that sets the seed draws
//! the same numbers on every machine.

use super::Arguments;
use crate::call::Context;
use crate::ffi::Stack;
use crate::raised::Raised;
use crate::value::Value;

const MULTIPLIER: u64 = 0x5_deec_e66d;
const INCREMENT: u64 = 0xb;
const MASK: u64 = (1 << 48) - 1;
/// The largest value of `lrand48`, which returns 31 bits.
const LARGEST: i32 = i32::MAX;

/// The generator that all scripts of a shard draw from.
#[derive(Debug, Default)]
pub(crate) struct Random(u64);

impl Random {
    /// Reseeds the generator, like `srand48`.
    pub(crate) fn seed(&mut self, seed: i32) {
        self.0 = u64::from(seed.cast_unsigned()) << 16 | 0x330e;
    }

    /// Returns the next number below 2^31, like `lrand48`.
    fn draw(&mut self) -> i32 {
        self.0 = self.0.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & MASK;
        (self.0 >> 17) as i32
    }
}

/// `math.random`.
pub(crate) fn random(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    let drawn = f64::from(context.lasting.random.draw() % LARGEST) / f64::from(LARGEST);
    let mut arguments = Arguments::new(stack);
    let lower = match stack.arguments() {
        0 => return stack.result(Value::Number(drawn)),
        1 => 1.0,
        2 => arguments.number()?.trunc(),
        _ => return Err(Raised::text("wrong number of arguments")),
    };
    let upper = arguments.number()?.trunc();
    if lower > upper {
        return Err(arguments.fault("interval is empty"));
    }
    stack.result(Value::Number(
        (drawn * (upper - lower + 1.0)).floor() + lower,
    ))
}

/// `math.randomseed`.
pub(crate) fn randomseed(stack: &mut Stack<'_>, context: &mut Context<'_>) -> Result<i32, Raised> {
    let seed = Arguments::new(stack).number()?;
    context.lasting.random.seed(seed as i64 as i32);
    Ok(0)
}
