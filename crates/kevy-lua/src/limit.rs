//! For how long a script runs: a bound in instructions that none can pass, and a moment after which the server is busy.

use kevy_proto::time::Instant;
use std::time::Duration;

/// How many instructions of Lua a script has; then it is ended, whatever it has done. Many seconds of plain loops.
pub(crate) const SCRIPT_INSTRUCTIONS: u64 = 20_000_000_000;
/// How long a script may run, where there is a clock; then it is ended, whatever it has done.
pub(crate) const SCRIPT_TIME: Duration = Duration::from_mins(10);
/// How many instructions the code of a library has while it is loaded.
const LOAD_INSTRUCTIONS: u64 = 1_000_000_000;
/// How long the code of a library may run while it is loaded, where there is a clock.
const LOAD_TIME: Duration = Duration::from_millis(500);
/// How long other clients wait at least between two looks at what they sent, once a script is slow.
const BUSY_INTERVAL: Duration = Duration::from_millis(2);
/// How many instructions run between two checks of a script's time limit.
pub(crate) const INSTRUCTIONS_PER_LOOK: u16 = 1000;

/// Why a script is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A client asked for it.
    Killed,
    /// It has run for too long.
    Overdue,
    /// The code of a library has run for too long while it was loaded.
    LoadOverdue,
}

impl End {
    /// The error text for the client, without the script location.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Killed => "ERR Script killed by user with SCRIPT KILL...",
            Self::LoadOverdue => "ERR FUNCTION LOAD timeout",
            Self::Overdue => "ERR Script ended: it ran for longer than any script may",
        }
    }
}

/// Counts what the running script uses.
#[derive(Debug)]
pub(crate) struct Limit {
    clock: Option<fn() -> Instant>,
    instructions: u64,
    began: Instant,
    /// When other clients are next served. `None` while a library loads, which has lower limits on instructions and time.
    busy_at: Option<Instant>,
    end: Option<End>,
}

impl Limit {
    /// Starts the limits for a script that counts as slow after `patience`, or without that for loading a library.
    pub(crate) fn begin(clock: Option<fn() -> Instant>, patience: Option<Duration>) -> Self {
        let began = clock.map_or_else(Instant::default, |read| read());
        Self {
            clock,
            instructions: 0,
            began,
            busy_at: patience.map(|patience| began + patience),
            end: None,
        }
    }

    /// The reading of the clock; zero where there is none.
    pub(crate) fn clock(&self) -> Duration {
        let now = self.clock.map_or(self.began, |read| read());
        now.saturating_since(Instant::default())
    }

    /// Why the script was ended, if it was.
    pub(crate) fn ended(&self) -> Option<End> {
        self.end
    }

    /// Checks the limits after [`INSTRUCTIONS_PER_LOOK`] more instructions. If the script is slow, `attend` gets its
    /// running time, and decides whether to kill it.
    pub(crate) fn look(&mut self, attend: impl FnOnce(Duration) -> bool) {
        self.instructions += u64::from(INSTRUCTIONS_PER_LOOK);
        let now = self.clock.map_or(self.began, |read| read());
        let elapsed = now.saturating_since(self.began);
        let (instructions, time, overdue) = match self.busy_at {
            None => (LOAD_INSTRUCTIONS, LOAD_TIME, End::LoadOverdue),
            Some(_) => (SCRIPT_INSTRUCTIONS, SCRIPT_TIME, End::Overdue),
        };
        if self.instructions > instructions || elapsed > time {
            self.end = Some(overdue);
        } else if let Some(read) = self.clock
            && self.busy_at.is_some_and(|at| now >= at)
        {
            self.end = attend(elapsed).then_some(End::Killed);
            self.busy_at = Some(read() + BUSY_INTERVAL);
        }
    }
}
