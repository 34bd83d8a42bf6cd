//! Handles to Lua values that Rust keeps between calls: compiled scripts and functions.

use super::ffi::{Slot, Stack};
use super::raised::Raised;
use parking_lot::Mutex;
use std::sync::Arc;

/// Keeps values alive in one Lua state's registry. The vector queues the registry references of dropped handles for `release_dropped`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Anchors(Arc<Mutex<Vec<i32>>>);

/// A handle that keeps a Lua value alive. It may be dropped on any thread.
#[derive(Debug)]
pub(crate) struct Kept {
    anchors: Anchors,
    number: i32,
}

impl Anchors {
    /// Pops a value into the registry, and returns a handle to it.
    pub(crate) fn keep(&self, stack: &mut Stack<'_>) -> Result<Kept, Raised> {
        self.release_dropped(stack);
        Ok(Kept {
            number: stack.keep()?,
            anchors: self.clone(),
        })
    }

    pub(crate) fn has(&self, kept: &Kept) -> bool {
        Arc::ptr_eq(&self.0, &kept.anchors.0)
    }

    pub(crate) fn push(&self, stack: &mut Stack<'_>, kept: &Kept) -> Result<Slot, Raised> {
        if !self.has(kept) {
            return Err(Raised::Bare("the code belongs to another Lua"));
        }
        stack.push_kept(kept.number)
    }

    /// Releases the values whose Rust handles were dropped, so that Lua can collect them.
    pub(crate) fn release_dropped(&self, stack: &mut Stack<'_>) {
        let dropped = std::mem::take(&mut *self.0.lock());
        dropped.into_iter().for_each(|number| stack.release(number));
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.anchors.0.lock().push(self.number);
    }
}
