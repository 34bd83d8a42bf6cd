//! Format 2 of `scopes.meta`, which adds the state of the member's local copy of each scope.
//!
//! ```text
//! kevy scopes 2
//! prefixes 1b2c3d4e                 checksum of the prefixes in the table of scopes
//! copy app:billing: 3.2 3.1 rl      newest generation known; that of the complete copy, or '-'; flags, or '-'
//! copy ...
//! node b                            from here on as in format 1
//! ```

use super::memory::{MAX_SCOPE_MEMORY_BYTES, ScopeMemory, ScopeMemoryFault};
use kevy_proto::number::parse_digits;
use kevy_proto::scope::{MAX_SCOPES, Prefix, Term};
use kevy_proto::sealed::{seal, unseal};
use std::fmt;

/// The longest file of either format.
const MAX_SCOPE_STATE_BYTES: usize = 2 * MAX_SCOPE_MEMORY_BYTES;

const TITLE: &str = "kevy scopes 2\n";
/// The letters that represent the flags in the file, in the order of [`CopyState::flags`].
const FLAGS: [char; 5] = ['r', 'l', 'u', 'b', 'c'];

/// The version of a scope's data. Within one version, the set of followers whose acknowledgements the writer waits for only grows. A copy
/// at some generation has every write acknowledged under `min_replicas_to_write` in that generation or earlier. Number 0 is never
/// announced, and means "before the first generation".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation {
    /// The term.
    pub term: Term,
    /// The generation's number within the term, from 1.
    pub number: u64,
}

/// The durable state of a member's local copy of one scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags of a file")]
pub struct CopyState {
    /// The newest data version (generation) that any writer is known to have announced.
    pub newest: Generation,
    /// The data version of the local copy, if that copy is complete.
    pub complete: Option<Generation>,
    /// The keys were replicated from a writer, so a resync may replace them without backing them up.
    pub is_received: bool,
    /// A full sync or a deletion has begun and not ended.
    pub is_loading: bool,
    /// The keys were written before kevy replicated scopes between members, so the scope's writer may lack them.
    pub is_unmerged: bool,
    /// This member is the scope's configured writer but has lost its keys. It asks to take over again from the member that stood in.
    pub wants_back: bool,
    /// The data directory was copied from another member, so its keys are not the ones that this member wrote.
    pub is_copied_directory: bool,
}

/// The content of `scopes.meta`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ScopeState {
    /// The election term and lease holder of each scope.
    pub memory: ScopeMemory,
    /// A checksum of the prefixes that the `scopes` setting had when the file was written.
    pub prefixes: u32,
    /// The state of the local copy of each scope, and of each removed prefix not yet merged into its enclosing scope; empty if the file
    /// has format 1.
    pub copies: Vec<(Prefix, CopyState)>,
}

impl CopyState {
    fn flags(&mut self) -> [&mut bool; FLAGS.len()] {
        [
            &mut self.is_received,
            &mut self.is_loading,
            &mut self.is_unmerged,
            &mut self.wants_back,
            &mut self.is_copied_directory,
        ]
    }

    fn line(mut self, prefix: &Prefix) -> String {
        let set = self.flags().into_iter().zip(FLAGS).filter(|(is, _)| **is);
        let flags: String = set.map(|(_, letter)| letter).collect();
        let flags = if flags.is_empty() { "-" } else { &flags };
        let complete = self
            .complete
            .map_or("-".into(), |generation| generation.to_string());
        format!("copy {prefix} {} {complete} {flags}\n", self.newest)
    }

    fn parse(line: &str) -> Option<(Prefix, Self)> {
        let words: Vec<&str> = line.split(' ').collect();
        let [prefix, newest, complete, flags] = words[..] else {
            return None;
        };
        let mut state = Self {
            newest: Generation::parse(newest)?,
            complete: match complete {
                "-" => None,
                text => Some(Generation::parse(text)?),
            },
            ..Self::default()
        };
        for letter in flags.chars().filter(|_| flags != "-") {
            let at = FLAGS.iter().position(|known| *known == letter)?;
            *state.flags()[at] = true;
        }
        Some((Prefix::new(prefix).ok()?, state))
    }
}

impl Generation {
    fn parse(text: &str) -> Option<Self> {
        let (term, number) = text.split_once('.')?;
        Some(Self {
            term: Term(parse_digits(term.as_bytes())?),
            number: parse_digits(number.as_bytes())?,
        })
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.number)
    }
}

impl ScopeState {
    /// Records that keys may be missing. Terms are kept, but no copy is complete any more, and a resync backs
    /// up the keys that it replaces.
    pub fn mark_incomplete(&mut self) {
        for record in &mut self.memory.scopes {
            let is_holder = record.holder == self.memory.node && record.given.is_none();
            (record.data, record.staged) = (None, None);
            record.over = record.over.or(is_holder.then_some(record.term));
        }
        for (_, copy) in &mut self.copies {
            copy.wants_back |= copy.complete.is_some() && !copy.is_received;
            copy.is_loading |= copy.complete.take().is_some();
            copy.is_received = false;
        }
    }

    /// The file's text.
    pub fn encode(&self) -> String {
        let mut text = format!("{TITLE}prefixes {:08x}\n", self.prefixes);
        text.extend(self.copies.iter().map(|(prefix, copy)| copy.line(prefix)));
        self.memory.write(&mut text);
        seal(&text)
    }

    /// Reads a file of format 1 or 2.
    ///
    /// # Errors
    /// As for [`ScopeMemory::decode`].
    pub(crate) fn decode(file: &[u8]) -> Result<Self, ScopeMemoryFault> {
        let body = unseal(file, MAX_SCOPE_STATE_BYTES).ok_or(ScopeMemoryFault::Checksum)?;
        match body.strip_prefix(TITLE) {
            Some(rest) => Self::parse(rest).ok_or(ScopeMemoryFault::Malformed),
            None => ScopeMemory::decode(file).map(|memory| Self {
                memory,
                prefixes: 0,
                copies: Vec::new(),
            }),
        }
    }

    fn parse(body: &str) -> Option<Self> {
        let (prefixes, mut rest) = body.strip_prefix("prefixes ")?.split_once('\n')?;
        let mut copies = Vec::new();
        while let Some(lines) = rest.strip_prefix("copy ") {
            let (line, after) = lines.split_once('\n')?;
            copies.push(CopyState::parse(line)?);
            rest = after;
        }
        let state = Self {
            memory: ScopeMemory::parse(rest)?,
            prefixes: u32::from_str_radix(prefixes, 16).ok()?,
            copies,
        };
        (1..=2 * MAX_SCOPES + 1)
            .contains(&state.copies.len())
            .then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::election::NodeId;

    #[test]
    fn scopes_meta_formats_1_and_2_are_decoded() {
        let memory = ScopeMemory::empty(NodeId::new("a").unwrap());
        let old = ScopeState::decode(memory.encode().as_bytes()).unwrap();
        assert_eq!((&old.memory, old.copies.len()), (&memory, 0));
        let end = Generation {
            term: Term(3),
            number: u64::MAX,
        };
        let mut copies = vec![(Prefix::new("*").unwrap(), CopyState::default())];
        for at in 0..FLAGS.len() {
            let mut copy = CopyState {
                newest: end,
                complete: Some(end),
                ..CopyState::default()
            };
            *copy.flags()[at] = true;
            copies.push((Prefix::new(&format!("p{at}")).unwrap(), copy));
        }
        let state = ScopeState {
            memory,
            prefixes: 7,
            copies,
        };
        let text = state.encode();
        assert_eq!(ScopeState::decode(text.as_bytes()), Ok(state));
        let for_release = ScopeMemory::decode(text.as_bytes());
        assert_eq!(for_release, Err(ScopeMemoryFault::Version(2)));
    }
}
