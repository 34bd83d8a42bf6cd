//! Static analysis of a script: every command that it can call, and which arguments are declared keys.
//!
//! It is sound because `KEYS` is a new table in each run, everything else that scripts share is read-only (`sandbox.lua`), and
//! the parser gives up on any use of a global that it does not know to be harmless.

mod lexer;
mod parser;
#[cfg(test)]
mod tests;

use crate::flags;

/// Outlines the source of an `EVAL` script in linear time; `None` if the analysis cannot tell what it calls.
///
/// An outline does not imply that the script compiles.
pub fn outline(source: &[u8]) -> Option<Outline> {
    let (_, code) = flags::of_script(source).ok()?;
    parser::parse(code)
}

/// Outlines all functions of a library together; `None` if the analysis cannot tell what they call, or if they may keep state.
#[doc(hidden)]
#[must_use]
pub fn outline_library(source: &[u8]) -> Option<Outline> {
    let (_, code) = flags::of_library(source).ok()?;
    parser::parse_library(code)
}

/// What a script can do in any run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    calls: Vec<CallSite>,
    may_loop: bool,
    repeats_strings: bool,
}

/// A `redis.call` or `redis.pcall` in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallSite {
    command: Box<[u8]>,
    /// For each fixed argument, whether it is a declared key.
    is_declared: Box<[bool]>,
    tail: Tail,
}

/// What follows the fixed values of an expression list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    Nothing,
    Keys,
    Unknown,
}

impl Outline {
    /// Every command that the script calls matches one of these.
    pub fn calls(&self) -> &[CallSite] {
        &self.calls
    }

    /// Whether it has a loop or defines a function. If not, each call site runs at most once.
    pub fn may_loop(&self) -> bool {
        self.may_loop
    }

    /// Whether it names `string.rep`, by which a short script can make a long value.
    #[doc(hidden)]
    #[must_use]
    pub fn repeats_strings(&self) -> bool {
        self.repeats_strings
    }
}

impl CallSite {
    /// The command's name, as it is written.
    pub fn command(&self) -> &[u8] {
        &self.command
    }

    /// The number of fixed arguments, including the name. A last argument that may expand does not count.
    #[allow(clippy::len_without_is_empty, reason = "there is always a name")]
    pub fn len(&self) -> usize {
        self.is_declared.len()
    }

    /// Whether the last argument is a call or `...`, so that any number of values may follow the fixed ones.
    pub fn is_open(&self) -> bool {
        self.tail != Tail::Nothing
    }

    /// Whether the argument at `position` is certainly an element of the original `KEYS`, or nil. The name is at 0.
    ///
    /// From [`len`](Self::len) on, this holds only if the last argument is exactly `unpack(KEYS)`.
    pub fn is_declared_key(&self, position: usize) -> bool {
        let fixed = self.is_declared.get(position).copied();
        fixed.unwrap_or(self.tail == Tail::Keys)
    }
}
