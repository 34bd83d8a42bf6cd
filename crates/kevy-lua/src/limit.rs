//! The limits on a running script: hard limits on instructions and time, and the threshold after which the server replies `BUSY`.

use kevy_proto::time::Instant;
use std::time::Duration;

/// The number of Lua instructions after which a script is aborted, even if it has written. A plain loop needs many seconds to reach it.
pub(crate) const SCRIPT_INSTRUCTIONS: u64 = 20_000_000_000;
/// The time after which a script is aborted, even if it has written. It applies only if the VM has a clock.
pub(crate) const SCRIPT_TIME: Duration = Duration::from_mins(10);
/// The instruction limit for a library's top-level code during `FUNCTION LOAD`.
const LOAD_INSTRUCTIONS: u64 = 1_000_000_000;
/// The time limit for a library's top-level code during `FUNCTION LOAD`. It applies only if the VM has a clock.
const LOAD_TIME: Duration = Duration::from_millis(500);
/// The minimum interval at which a slow script is interrupted to check other clients' requests, such as `SCRIPT KILL`.
const BUSY_INTERVAL: Duration = Duration::from_millis(2);
/// How many instructions run between two checks of a script's time limit.
pub(crate) const INSTRUCTIONS_PER_LOOK: u16 = 1000;

/// The reason why a script was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A client sent `SCRIPT KILL` or `FUNCTION KILL`.
    Killed,
    /// The script exceeded its instruction or time limit.
    Overdue,
    /// A library exceeded its instruction or time limit during `FUNCTION LOAD`.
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

/// Tracks the instructions and the time that a running script has used.
#[derive(Debug)]
pub(crate) struct Limit {
    clock: Option<fn() -> Instant>,
    instructions: u64,
    began: Instant,
    /// When the script is next interrupted so that the server can answer other clients. `None` while a library loads, which has lower
    /// limits on instructions and time.
    busy_at: Option<Instant>,
    end: Option<End>,
}

impl Limit {
    /// Starts tracking a run. A script counts as slow after `patience`. `None` selects the lower limits for loading a library.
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

    /// Returns the current monotonic time, or zero if the VM has no clock.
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
