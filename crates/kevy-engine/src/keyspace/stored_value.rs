//! The value of an `Object`, of any type.

use super::entry::{Value, ValueRef};
use crate::mover::Mover;
use crate::types::Stored;
use crate::value::Collection;
use crate::value::capture::Capturable;
use alloc::boxed::Box;

/// A value as the keyspace holds it.
#[derive(Clone, Debug)]
pub(crate) enum StoredValue {
    /// One of Redis's six core types. New types cannot be added to the public enum [`Value`],
    /// because downstream code matches it exhaustively. A real `Value` must be stored here, because
    /// public methods return `&Value`.
    Core(Value),
    /// Any of the types in [`crate::types`].
    Module(Box<Stored>),
}

impl StoredValue {
    #[inline]
    pub(super) fn contents(&self) -> ValueRef<'_> {
        match self {
            Self::Core(value) => value.into(),
            Self::Module(stored) => ValueRef::Module(stored),
        }
    }

    #[inline]
    pub(super) fn collection<T: Collection>(&self) -> Option<&T> {
        match self {
            Self::Core(value) => T::view(value),
            Self::Module(_) => None,
        }
    }

    #[inline]
    pub(super) fn collection_mut<T: Collection>(&mut self) -> Option<&mut T> {
        match self {
            Self::Core(value) => T::view_mut(value),
            Self::Module(_) => None,
        }
    }

    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Core(value) => value.heap_bytes(),
            Self::Module(stored) => stored.heap_bytes(),
        }
    }

    /// The value, if it supports incremental serialization.
    pub(super) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        match self {
            Self::Core(value) => value.capturable(),
            Self::Module(stored) => Some(stored),
        }
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match self {
            Self::Core(value) => value.relocate(mover),
            Self::Module(stored) => stored.relocate(mover),
        }
    }
}
