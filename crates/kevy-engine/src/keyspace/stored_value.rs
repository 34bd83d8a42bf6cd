//! The value of an `Object`, of any type.

use super::entry::{Value, ValueRef};
use crate::mover::Mover;
use crate::types::Stored;
use crate::value::Collection;
use crate::value::capture::Capturable;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A value as the keyspace holds it.
#[derive(Debug)]
pub(crate) enum StoredValue {
    /// One of Redis's six core types.
    Core(Value),
    /// Any of the types in [`crate::types`].
    Module(Box<Stored>),
    /// A value that a [scratch keyspace](super::Scratch) holds too, or once held. It is copied before a change while that is so.
    Shared(Arc<Shared>),
}

/// Invariant: `value` is not itself shared, and no snapshot or transfer captures it while a second reference exists.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    value: StoredValue,
    /// The size that the keyspace has counted. A copy may be smaller, since it has no spare capacity.
    heap_bytes: usize,
    is_capturable: bool,
}

impl Clone for StoredValue {
    /// Copies a shared value too. Otherwise two keys could hold it, and a snapshot could not capture it for either.
    fn clone(&self) -> Self {
        match self {
            Self::Core(value) => Self::Core(value.clone()),
            Self::Module(stored) => Self::Module(stored.clone()),
            Self::Shared(shared) => shared.value.clone(),
        }
    }
}

impl StoredValue {
    /// The value itself, whether it is shared or not.
    #[inline]
    pub(super) fn plain(&self) -> &Self {
        match self {
            Self::Shared(shared) => &shared.value,
            Self::Core(_) | Self::Module(_) => self,
        }
    }

    /// Like [`StoredValue::plain`], but copies the value if another keyspace holds it. The counted size stays as it is.
    #[inline]
    fn plain_mut(&mut self) -> &mut Self {
        match self {
            Self::Shared(shared) => copy_if_shared(shared),
            Self::Core(_) | Self::Module(_) => self,
        }
    }

    #[inline]
    pub(super) fn contents(&self) -> ValueRef<'_> {
        match self.plain() {
            Self::Core(value) => value.into(),
            Self::Module(stored) => ValueRef::Module(stored),
            Self::Shared(_) => unreachable!("a value is shared only once"),
        }
    }

    #[inline]
    pub(super) fn collection<T: Collection>(&self) -> Option<&T> {
        match self.plain() {
            Self::Core(value) => T::view(value),
            Self::Module(_) | Self::Shared(_) => None,
        }
    }

    /// The caller must call [`StoredValue::unshare`] first, unless the collection's size stays the same.
    #[inline]
    pub(super) fn collection_mut<T: Collection>(&mut self) -> Option<&mut T> {
        match self.plain_mut() {
            Self::Core(value) => T::view_mut(value),
            Self::Module(_) | Self::Shared(_) => None,
        }
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Core(value) => value.heap_bytes(),
            Self::Module(stored) => stored.heap_bytes(),
            Self::Shared(shared) => shared.heap_bytes,
        }
    }

    /// The value, if it supports incremental serialization.
    pub(super) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        if matches!(self, Self::Shared(shared) if !shared.is_capturable) {
            return None;
        }
        match self.plain_mut() {
            Self::Core(value) => value.capturable(),
            Self::Module(stored) => Some(stored),
            Self::Shared(_) => None,
        }
    }

    /// Whether [`StoredValue::capturable`] gives a value. Unlike that method, this never copies.
    pub(super) fn is_capturable(&mut self) -> bool {
        match self {
            Self::Shared(shared) => shared.is_capturable,
            Self::Core(_) | Self::Module(_) => self.capturable().is_some(),
        }
    }

    /// Whether a snapshot or transfer is in the middle of this value.
    pub(super) fn is_captured(&mut self) -> bool {
        !matches!(self, Self::Shared(shared) if Arc::strong_count(shared) > 1)
            && self
                .capturable()
                .is_some_and(|value| value.capture().is_in_use())
    }

    /// Returns a second reference to the value, which must not be [captured](StoredValue::is_captured).
    pub(super) fn share(&mut self) -> Self {
        debug_assert!(!self.is_captured());
        let shared = if let Self::Shared(shared) = self {
            Arc::clone(shared)
        } else {
            let (heap_bytes, is_capturable) = (self.heap_bytes(), self.is_capturable());
            Arc::new(Shared {
                value: self.take(),
                heap_bytes,
                is_capturable,
            })
        };
        *self = Self::Shared(Arc::clone(&shared));
        Self::Shared(shared)
    }

    /// Prepares the value for a change. That may alter its counted size.
    #[inline]
    pub(super) fn unshare(&mut self) {
        if let Self::Shared(shared) = self {
            *self = copy_if_shared(shared).take();
        }
    }

    /// Whether both are references to one value, which therefore has not changed since it was shared.
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Shared(one), Self::Shared(other)) if Arc::ptr_eq(one, other))
    }

    pub(super) fn take(&mut self) -> Self {
        core::mem::replace(self, Self::Core(Value::String(Vec::new())))
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match self {
            Self::Core(value) => value.relocate(mover),
            Self::Module(stored) => stored.relocate(mover),
            Self::Shared(shared) => {
                if let Some(shared) = Arc::get_mut(shared) {
                    shared.value.relocate(mover);
                }
            }
        }
    }
}

#[cold]
fn copy_if_shared(shared: &mut Arc<Shared>) -> &mut StoredValue {
    &mut Arc::make_mut(shared).value
}
