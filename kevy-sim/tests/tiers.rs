//! Every change runs the routine tier. The long tier consists of the ignored tests.

/// The routine tier runs one in so many seeds of a sweep.
const ROUTINE_DIVISOR: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    /// The first seeds of each sweep, and the mutants that many seeds catch.
    Routine,
    /// The full sweeps with their required marks, and the mutants that few seeds catch.
    Long,
}

impl Tier {
    /// How many seeds of a sweep of `full` seeds this tier runs, unless `KEVY_SIM_SEEDS` says otherwise.
    pub(crate) fn seeds(self, full: u64) -> u64 {
        variable("KEVY_SIM_SEEDS").unwrap_or(self.share(full))
    }

    /// This tier's share of `full` seeds.
    pub(crate) fn share(self, full: u64) -> u64 {
        match self {
            Self::Routine => full.div_ceil(ROUTINE_DIVISOR),
            Self::Long => full,
        }
    }
}

/// The number in an environment variable, if that is set.
pub(crate) fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is not a number")),
    )
}

/// Makes the tests `routine` and `long` of a function that takes a [`Tier`].
macro_rules! in_both_tiers {
    ($test:ident) => {
        mod $test {
            #[test]
            fn routine() {
                super::$test(crate::tiers::Tier::Routine);
            }

            #[test]
            #[ignore = "long; .ci/full simulations runs it"]
            fn long() {
                super::$test(crate::tiers::Tier::Long);
            }
        }
    };
}
pub(crate) use in_both_tiers;
