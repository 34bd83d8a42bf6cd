//! Hooks for the simulator: contended latches, an event listener, and deliberate bugs that prove that its checks work.

use super::events::NodeEvent;
use super::{Env, Mutation};
use kevy_proto::ids::ShardId;
use std::fmt;

/// Whether each event-loop iteration ends with a check of all invariants, as in debug builds and in the simulator.
pub(crate) const CHECKS_INVARIANTS: bool = cfg!(any(debug_assertions, feature = "mutations"));

type IsContended = dyn FnMut(&[ShardId]) -> bool;

/// What a host injects into a shard. Without the feature `mutations` it has no effect.
#[derive(Default)]
pub struct Injection {
    pub(super) mutation: Option<Mutation>,
    is_contended: Option<Box<IsContended>>,
    listener: Option<fn(NodeEvent<'_>)>,
    large_value_bytes: Option<usize>,
    needs_values: bool,
    forces_spooling: bool,
}

impl Injection {
    /// Injects the bug `mutation`, if any. `is_contended` simulates lock contention: it decides whether an attempt to lock the given
    /// stores fails. Called with no stores, it decides whether even a short pipeline runs as a parallel batch.
    pub fn new(
        mutation: Option<Mutation>,
        is_contended: impl FnMut(&[ShardId]) -> bool + 'static,
    ) -> Self {
        Self {
            mutation,
            is_contended: Some(Box::new(is_contended)),
            listener: None,
            large_value_bytes: None,
            needs_values: false,
            forces_spooling: false,
        }
    }

    /// Reports the shard's events to `listener`.
    #[must_use]
    pub fn with_listener(mut self, listener: fn(NodeEvent<'_>)) -> Self {
        self.listener = Some(listener);
        self
    }

    /// Makes a replica ask its primary for the results of commands such as `COPY`, instead of the commands themselves.
    #[must_use]
    pub fn needing_values(mut self, needs_values: bool) -> Self {
        self.needs_values = needs_values;
        self
    }

    /// Makes a primary treat every full sync as one over a slow link, so that even a small snapshot goes through the spool file.
    #[must_use]
    pub fn forcing_spooling(mut self, forces_spooling: bool) -> Self {
        self.forces_spooling = forces_spooling;
        self
    }

    /// Overrides the size at which a value counts as large.
    #[must_use]
    pub fn with_large_value_bytes(mut self, bytes: Option<usize>) -> Self {
        self.large_value_bytes = bytes;
        self
    }
}

impl fmt::Debug for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Injection")
            .field("mutation", &self.mutation)
            .finish_non_exhaustive()
    }
}

impl Env {
    pub(crate) fn inject(&mut self, injection: Injection) {
        self.injection = injection;
    }

    /// Whether the simulator pretends that another thread has locked these stores, so that the attempt to lock them fails.
    #[inline]
    pub(crate) fn is_contended(&mut self, stores: &[ShardId]) -> bool {
        cfg!(any(test, feature = "mutations"))
            && self
                .injection
                .is_contended
                .as_mut()
                .is_some_and(|ask| ask(stores))
    }

    /// Whether the simulator forces requests into a batch even though there are too few for batching to pay off.
    #[inline]
    pub(crate) fn forces_batch(&mut self) -> bool {
        self.is_contended(&[])
    }

    pub(crate) fn needs_values(&self) -> bool {
        cfg!(feature = "mutations") && self.injection.needs_values
    }

    #[inline]
    pub(crate) fn forces_spooling(&self) -> bool {
        cfg!(feature = "mutations") && self.injection.forces_spooling
    }

    pub(crate) fn large_value_bytes(&self) -> Option<usize> {
        let bytes = self.injection.large_value_bytes;
        bytes.filter(|_| cfg!(feature = "mutations"))
    }

    /// Reports `event` if `has_happened`, which a server never evaluates.
    #[inline]
    pub(crate) fn emit_if(&self, event: NodeEvent<'_>, has_happened: impl FnOnce() -> bool) {
        if cfg!(feature = "mutations") && has_happened() {
            self.emit(event);
        }
    }

    #[inline]
    pub(crate) fn emit(&self, event: NodeEvent<'_>) {
        if cfg!(feature = "mutations")
            && let Some(listener) = self.injection.listener
        {
            listener(event);
        }
    }
}
