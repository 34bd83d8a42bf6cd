//! What nodes write to their own logs, handed to the simulation of this thread with the name of the node that says it.
//!
//! Clients cannot see who was elected and what was discarded; the nodes say it. Texts of the log are no interface: if one
//! changes, its mark is no longer met, and a run over many seeds says so.

use crate::world::current_host;
use std::cell::RefCell;
use std::fmt::{Debug, Write as _};
use std::rc::Rc;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{DefaultGuard, Interest};
use tracing::{Event, Level, Metadata, Subscriber};

/// Gets the name of a node and what it says.
pub(crate) type Ear = Rc<dyn Fn(&str, &str)>;

thread_local! {
    static EAR: RefCell<Option<Ear>> = const { RefCell::new(None) };
}

/// Listens as long as it lives.
pub(crate) struct Listening {
    _guard: DefaultGuard,
}

impl Drop for Listening {
    fn drop(&mut self) {
        EAR.take();
    }
}

/// Listens to the nodes of this thread's simulation.
pub(crate) fn listen(ear: Ear) -> Listening {
    EAR.set(Some(ear));
    Listening {
        _guard: tracing::subscriber::set_default(Listener),
    }
}

struct Listener;

/// Puts the fields of an event into one text.
#[derive(Default)]
struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a string cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{value:?} "),
            name => write!(self.0, "{name}={value:?} "),
        };
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }
}

impl Subscriber for Listener {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.enabled(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_said_by_a_node = metadata.target().starts_with("kevy_node");
        *metadata.level() <= Level::INFO && metadata.is_event() && is_said_by_a_node
    }

    /// No span is enabled.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = Text::default();
        event.record(&mut text);
        let ear = EAR.with_borrow(Clone::clone);
        if let (Some(ear), Some(name)) = (ear, current_host()) {
            ear(name, text.0.trim());
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
