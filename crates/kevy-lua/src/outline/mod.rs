//! Static analysis of a script. Its result, an outline, lists every command that the script can call, and
//! which arguments come from `KEYS`.
//!
//! It is sound because `KEYS` is a new table in each run, everything else that scripts share is read-only (`sandbox.lua`), and
//! the parser gives up on any use of a global that it does not know to be harmless.

mod lexer;
mod parser;
#[cfg(test)]
mod tests;

use crate::flags;

/// Analyzes the source of an `EVAL` script in linear time. Returns `None` if it cannot determine which commands the script calls.
///
/// A successful analysis does not imply that the script compiles.
pub fn outline(source: &[u8]) -> Option<Outline> {
    let (_, code) = flags::of_script(source).ok()?;
    parser::parse(code)
}

/// Analyzes all functions of a library together. Returns `None` if it cannot determine which commands they
/// call, or if they may keep state between calls.
#[must_use]
pub fn outline_library(source: &[u8]) -> Option<Outline> {
    let (_, code) = flags::of_library(source).ok()?;
    parser::parse_library(code)
}

/// The result of static analysis: the commands that a script may call in any run, and whether it may loop.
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
    /// For each fixed argument, whether it is known to be an element of `KEYS`.
    is_declared: Box<[bool]>,
    tail: Tail,
}

/// The variable-length end of an expression list: nothing, `unpack(KEYS)`, or unknown values from a call or `...`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    Nothing,
    Keys,
    Unknown,
}

impl Outline {
    /// Returns the script's call sites. Every command that it runs comes from one of them.
    pub fn calls(&self) -> &[CallSite] {
        &self.calls
    }

    /// Whether the script has a loop or defines a function. If not, each call site runs at most once.
    pub fn may_loop(&self) -> bool {
        self.may_loop
    }

    /// Whether the script mentions `string.rep`, with which a short script can build a large value.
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

    /// The number of fixed arguments, including the command name. It excludes a final call or `...`, which may expand to several values.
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
