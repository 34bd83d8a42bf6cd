//! What nodes write to their own logs: the situations they were in, and what they find wrong themselves.
//!
//! Clients cannot see whether a replica continued or was sent everything; the nodes say it. Texts of the log are no interface:
//! if one changes, its mark is no longer met, and a run over many seeds says so.

use super::options::REPLICAS_MAX;
use crate::listening::{self, Listening};
use crate::marks::{Mark, Marks};
use crate::trace::Trace;
use crate::world::simulated_time;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// What was overheard in one simulation.
#[derive(Debug, Default)]
pub(super) struct Overheard {
    /// Which nodes have no state to show because a snapshot comes, or is put in place.
    pub(super) installing: [Cell<bool>; REPLICAS_MAX + 1],
    /// What nodes found wrong that cannot be wrong here.
    pub(super) faults: RefCell<Vec<String>>,
    /// Where it is written down, if it is.
    pub(super) trace: Option<Rc<Trace>>,
}

/// By a word of what is said, what it means.
const MEANINGS: [(&str, Mark); 5] = [
    ("a replica has come and gets a snapshot", Mark::FullSync),
    ("a replica has come and continues", Mark::PartialSync),
    ("more than replication_buffer_size keeps", Mark::FellOut),
    (
        "a snapshot took longer than replication_buffer_size lasts",
        Mark::SnapshotOutrun,
    ),
    ("not of this history: it discards them", Mark::Forked),
];

/// What never comes of lost connections, crashes and cut links: only of a mistake.
const FAULTS: [&str; 7] = [
    "cannot be carried out",
    "cannot be used",
    "OffsetGap",
    "SnapshotDamaged",
    "Entry(",
    "Protocol",
    "FalseAcknowledgement",
];

/// Listens to the nodes of this thread's simulation as long as the result lives.
pub(super) fn listen(overheard: &Rc<Overheard>, marks: &Rc<Marks>) -> Listening {
    let (overheard, marks) = (Rc::clone(overheard), Rc::clone(marks));
    listening::listen(Rc::new(move |name, text| {
        overheard.hear(name, text, &marks);
    }))
}

impl Overheard {
    fn hear(&self, name: &str, text: &str, marks: &Marks) {
        if let Some(trace) = &self.trace {
            trace.say(simulated_time(), name, text);
        }
        for (_, mark) in MEANINGS.iter().filter(|(words, _)| text.contains(words)) {
            marks.meet(*mark);
        }
        let installing = &self.installing[super::number_of(name).min(REPLICAS_MAX)];
        if text.contains("the primary sends a snapshot") {
            installing.set(true);
        } else if text.contains("it is shown") {
            installing.set(false);
        }
        if FAULTS.iter().any(|words| text.contains(words)) {
            let mut faults = self.faults.borrow_mut();
            faults.push(format!("{name} says: {text}"));
        }
    }
}
