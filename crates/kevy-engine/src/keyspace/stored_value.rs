//! The value of an `Object`, of any type.

use super::entry::{Value, ValueRef};
use crate::mover::Mover;
use crate::value::Collection;

/// A value as the keyspace holds it. A new type of value gets a variant here and in [`ValueRef`].
#[derive(Clone, Debug)]
pub(super) enum StoredValue {
    /// One of Redis's six core types. New types cannot be added to the public enum [`Value`],
    /// because downstream code matches it exhaustively. A real `Value` must be stored here, because
    /// public methods return `&Value`.
    Core(Value),
}

impl StoredValue {
    #[inline]
    pub(super) fn contents(&self) -> ValueRef<'_> {
        match self {
            Self::Core(value) => value.into(),
        }
    }

    #[inline]
    pub(super) fn collection<T: Collection>(&self) -> Option<&T> {
        match self {
            Self::Core(value) => T::view(value),
        }
    }

    #[inline]
    pub(super) fn collection_mut<T: Collection>(&mut self) -> Option<&mut T> {
        match self {
            Self::Core(value) => T::view_mut(value),
        }
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Core(value) => value.heap_bytes(),
        }
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match self {
            Self::Core(value) => value.relocate(mover),
        }
    }
}
