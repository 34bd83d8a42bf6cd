//! Redis's dialect of JSONPath, and its legacy paths.
//!
//! The log holds paths without filters as clients sent them, so the meaning of such a path must never change.

mod patterns;
mod syntax;
mod targets;
mod walk;

pub(crate) use patterns::Patterns;
pub use targets::{Target, Targets};

use crate::limits::PATH_TOO_LONG;
use crate::{Budget, Document, Kind, Value};
use alloc::borrow::Cow;
use alloc::vec::Vec;
use kevy_proto::resp::ErrorReply;
use smallvec::SmallVec;

/// A parsed path.
#[derive(Debug)]
pub struct Path<'a> {
    selectors: Vec<Selector<'a>>,
}

/// The values that a path matches.
pub type Matches<'v> = SmallVec<[Value<'v>; 1]>;

/// One step of a path, which leads from a value to any number of values.
#[derive(Debug)]
enum Selector<'a> {
    Name(Cow<'a, [u8]>),
    Index(i64),
    /// Several names or several indexes.
    Union(Vec<Self>),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    /// The value itself and everything within it.
    Descendants,
    Filter(alloc::boxed::Box<Condition<'a>>),
}

#[derive(Debug)]
enum Condition<'a> {
    Any(Vec<Self>),
    All(Vec<Self>),
    Exists(Operand<'a>),
    Compare(Operand<'a>, Operator, Operand<'a>),
}

#[derive(Debug)]
enum Operand<'a> {
    Literal(Document),
    /// A path from `@`.
    Current(Vec<Selector<'a>>),
    /// A path from `$`.
    Root(Vec<Selector<'a>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}

/// How a path ends, which decides whether `JSON.SET` can create its value.
#[derive(Debug)]
pub enum Ending<'a> {
    /// The path names one member of the object at `parent`.
    Member {
        parent: Path<'a>,
        name: Cow<'a, [u8]>,
    },
    /// The path names one element, or the root.
    Other,
    /// The path can match several values.
    Indefinite,
}

impl<'a> Path<'a> {
    pub fn parse(text: &'a [u8], budget: &mut Budget) -> Result<Self, ErrorReply> {
        if text.len() > crate::limits::MAX_PATH_BYTES && budget.is_limited() {
            return Err(PATH_TOO_LONG);
        }
        budget.spend(text.len() / 2)?;
        syntax::parse(text).map(|selectors| Self { selectors })
    }

    /// Whether `text` is a legacy path, for which commands reply with one result instead of a list.
    #[inline]
    pub fn is_legacy(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    #[inline]
    pub fn is_root(text: &[u8]) -> bool {
        matches!(text, b"$" | b".")
    }

    /// The JSONPath that `text` stands for, as errors quote it.
    pub fn modernize(text: &[u8]) -> Vec<u8> {
        match text {
            _ if !Self::is_legacy(text) => text.to_vec(),
            b"." => b"$".to_vec(),
            [b'.', ..] => [b"$", text].concat(),
            _ => [b"$.", text].concat(),
        }
    }

    /// The values that the path matches, in Redis's order.
    #[inline]
    pub fn select<'v>(
        &self,
        root: Value<'v>,
        budget: &mut Budget,
    ) -> Result<Matches<'v>, ErrorReply> {
        self.select_until(root, budget, &|| Ok(()))
    }

    /// Like [`Path::select`], but calls `check` now and then, and fails if that does.
    #[inline]
    pub fn select_until<'v>(
        &self,
        root: Value<'v>,
        budget: &mut Budget,
        check: &dyn Fn() -> Result<(), ErrorReply>,
    ) -> Result<Matches<'v>, ErrorReply> {
        let mut walk = walk::Walk::new(root, budget, check);
        let bytes = |_: &[u32]| size_of::<Value<'_>>();
        let (values, _) = walk.collect(&self.selectors, bytes, |value, _, _| Some(value))?;
        Ok(values)
    }

    pub fn into_ending(mut self) -> Ending<'a> {
        if !self.selectors.iter().all(Selector::is_definite) {
            return Ending::Indefinite;
        }
        match self.selectors.pop() {
            Some(Selector::Name(name)) => Ending::Member { parent: self, name },
            _ => Ending::Other,
        }
    }
}

impl Selector<'_> {
    /// Whether the selector leads to at most one value.
    fn is_definite(&self) -> bool {
        matches!(self, Self::Name(_) | Self::Index(_))
    }
}

/// The path that matches only the value at `location`.
pub fn path_to(
    root: Value<'_>,
    location: &[u32],
    budget: &mut Budget,
) -> Result<Vec<u8>, ErrorReply> {
    let (mut path, mut value) = (b"$".to_vec(), root);
    for position in location {
        value = push_step(&mut path, value, *position as usize);
    }
    budget.allocate(size_of::<Vec<u8>>() + path.capacity())?;
    Ok(path)
}

/// Extends the path of `parent` to its item at `position`, and returns the item's value.
pub(crate) fn push_step<'v>(path: &mut Vec<u8>, parent: Value<'v>, position: usize) -> Value<'v> {
    let (name, value) = parent
        .item(position)
        .expect("the position is that of an item");
    if parent.kind() == Kind::Object {
        push_name(path, name);
    } else {
        path.push(b'[');
        path.extend_from_slice(itoa::Buffer::new().format(position).as_bytes());
        path.push(b']');
    }
    value
}

/// Extends the path of an object to its member `name`.
pub fn push_name(path: &mut Vec<u8>, name: &[u8]) {
    // Redis cannot write through a path with escapes, so the quote is chosen to avoid them.
    let quote = if name.contains(&b'"') { b'\'' } else { b'"' };
    path.extend([b'[', quote]);
    for byte in name {
        path.extend((*byte == quote || *byte == b'\\').then_some(b'\\'));
        path.push(*byte);
    }
    path.extend([quote, b']']);
}
