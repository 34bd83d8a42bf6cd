//! For how long a script runs: a bound in instructions that none can pass, and a moment after which the server is busy.

use super::raised::Raised;
use crossbeam_utils::atomic::AtomicCell;
use kevy_proto::time::Instant;
use mlua::{Function, HookTriggers, Lua, VmState};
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
/// The name under which a run keeps its function for a script that is slow.
pub(super) const WHILE_BUSY: &str = "kevy.while_busy";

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
    /// What the client that ran it is told, without the place.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Killed => "ERR Script killed by user with SCRIPT KILL...",
            Self::LoadOverdue => "ERR FUNCTION LOAD timeout",

            Self::Overdue => "ERR Script ended: it ran for longer than any script may",
        }
    }
}

/// Counts what the script at work uses.
#[derive(Debug)]
pub(crate) struct Limit {
    clock: Option<fn() -> Instant>,
    instructions: AtomicCell<u64>,
    /// It is the code of a library, which has less of both instructions and time.
    is_load: AtomicCell<bool>,
    began: AtomicCell<Instant>,
    /// When others are looked at next.
    busy_at: AtomicCell<Option<Instant>>,
    end: AtomicCell<Option<End>>,
}

impl Limit {
    pub(super) fn new(clock: Option<fn() -> Instant>) -> Self {
        Self {
            clock,
            instructions: AtomicCell::new(0),
            is_load: AtomicCell::new(false),
            began: AtomicCell::new(Instant::default()),
            busy_at: AtomicCell::new(None),
            end: AtomicCell::new(None),
        }
    }

    fn now(&self) -> Instant {
        self.clock.map_or_else(Instant::default, |read| read())
    }

    pub(super) fn begin(&self) {
        self.instructions.store(0);
        self.is_load.store(false);
        self.end.store(None);
        self.busy_at.store(None);
        self.began.store(self.now());
    }

    /// The code of a library is loaded: it has little time.
    pub(super) fn be_quick(&self) {
        self.is_load.store(true);
    }

    /// A run is over; whether it was ended.
    pub(super) fn end(&self) -> bool {
        self.busy_at.store(None);
        self.end.take().is_some()
    }

    /// From `patience` after the beginning on, others are looked at.
    pub(super) fn be_busy_after(&self, patience: Duration) {
        if self.clock.is_some() {
            self.busy_at.store(Some(self.began.load() + patience));
        }
    }

    /// Why the script was ended, if it was.
    pub(crate) fn ended(&self) -> Option<End> {
        self.end.load()
    }

    /// How long the script at work has run.
    pub(crate) fn elapsed(&self) -> Duration {
        self.now().saturating_since(self.began.load())
    }

    /// Ends the script when it is looked at next.
    pub(crate) fn kill(&self) {
        self.end.store(Some(End::Killed));
    }

    /// So many instructions more have run.
    ///
    /// # Errors
    /// The script is to end.
    pub(super) fn look(&self, lua: &Lua, instructions: u64) -> mlua::Result<()> {
        let used = self.instructions.load() + instructions;
        self.instructions.store(used);
        if self.end.load().is_none() {
            let now = self.now();
            let is_load = self.is_load.load();
            let (instructions, time) = if is_load {
                (LOAD_INSTRUCTIONS, LOAD_TIME)
            } else {
                (SCRIPT_INSTRUCTIONS, SCRIPT_TIME)
            };
            if used > instructions || now.saturating_since(self.began.load()) > time {
                self.end.store(Some(if is_load {
                    End::LoadOverdue
                } else {
                    End::Overdue
                }));
            } else if self.busy_at.load().is_some_and(|at| now >= at) {
                let busy: Function = lua.named_registry_value(WHILE_BUSY)?;
                busy.call::<()>(())?;
                self.busy_at.store(Some(self.now() + BUSY_INTERVAL));
            }
        }
        match self.end.load() {
            None => Ok(()),
            Some(end) => {
                end_everywhere(lua, end)?;
                Err(Raised::reply(end.text()))
            }
        }
    }
}

/// From now on every instruction fails, so that no `pcall` can go on.
fn end_everywhere(lua: &Lua, end: End) -> mlua::Result<()> {
    let every = HookTriggers::new().every_nth_instruction(1);
    lua.set_hook(every, move |_, debug| {
        // What tells of the error must be able to.
        if debug.source().source.as_deref() == Some("=sandbox") {
            return Ok(VmState::Continue);
        }
        Err(Raised::reply(end.text()))
    })
}
