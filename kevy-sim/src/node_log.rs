//! Copies the nodes' log lines into the text of a trace, for whoever reads it. No check depends on them.

use crate::trace::Trace;
use crate::world::{current_host, simulated_time};
use std::cell::RefCell;
use std::fmt::{Debug, Write as _};
use std::rc::{Rc, Weak};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{DefaultGuard, Interest};
use tracing::{Event, Level, Metadata, Subscriber};

thread_local! {
    static TRACE: RefCell<Weak<Trace>> = const { RefCell::new(Weak::new()) };
}

/// Copies this thread's log lines into `trace` until the guard is dropped.
pub(crate) fn capture(trace: &Rc<Trace>) -> DefaultGuard {
    TRACE.set(Rc::downgrade(trace));
    tracing::subscriber::set_default(Listener)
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
        let is_said_by_a_node = ["kevy_node", "kevy_log", "kevy_member"]
            .iter()
            .any(|name| metadata.target().starts_with(name));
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
        if let (Some(trace), Some(name)) = (TRACE.with_borrow(Weak::upgrade), current_host()) {
            trace.say(simulated_time(), name, text.0.trim());
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
