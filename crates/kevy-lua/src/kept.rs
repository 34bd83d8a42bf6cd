//! Values of Lua that Rust refers to beyond one call: compiled scripts and functions.

use super::ffi::{Slot, Stack};
use super::raised::Raised;
use parking_lot::Mutex;
use std::sync::Arc;

/// Keeps values of one state alive. Holds the numbers of those that nobody refers to any more.
#[derive(Clone, Debug, Default)]
pub(crate) struct Anchors(Arc<Mutex<Vec<i32>>>);

/// A value that is kept until this is dropped, on whatever thread.
#[derive(Debug)]
pub(crate) struct Kept {
    anchors: Anchors,
    number: i32,
}

impl Anchors {
    /// Pops a value and keeps it.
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
