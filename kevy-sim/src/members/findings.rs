//! What an observer of members has seen: the timeline, and the first violation.

use super::{Moment, What};
use crate::checks::Violation;
use crate::world::simulated_time;
use std::cell::{OnceCell, RefCell};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Findings {
    pub(super) moments: RefCell<Vec<Moment>>,
    violation: OnceCell<Violation>,
}

impl Findings {
    pub(crate) fn violation(&self) -> Option<Violation> {
        self.violation.get().cloned()
    }

    pub(crate) fn accuse(&self, check: &'static str, what: &str) {
        self.accuse_at(simulated_time(), check, what);
    }

    pub(crate) fn accuse_at(&self, at: Duration, check: &'static str, what: &str) {
        let at = at.as_secs_f64();
        self.violation
            .get_or_init(|| Violation::new(check, format!("at {at:.3} s {what}")));
    }

    pub(crate) fn note(&self, member: usize, what: What) {
        self.note_at(simulated_time(), member, what);
    }

    /// Something happened to a member, or to all if there is none of this number.
    pub(crate) fn note_at(&self, at: Duration, member: usize, what: What) {
        self.moments.borrow_mut().push(Moment { at, member, what });
    }
}
