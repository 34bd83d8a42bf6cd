//! Format 1 of `scopes.meta`: the terms that a member knows, their holders, the terms that it has given up, and the
//! keys of unfinished moves.
//!
//! ```text
//! kevy scopes 1
//! node b
//! forgotten                       only if the member has lost its memory of all scopes that do not follow
//! scope app:billing:
//! term 1 b
//! given c 1b2c3d4e00000001        only if it was; '-' instead of the move's name if nothing was moved
//! data 1                          only if it has all keys of the scope, as of this term
//! over 0                          only if it took over, without being given it: from the holder of this term
//! staged 1b2c3d4e00000001 a 0     only if keys of an unfinished move lie ready: the move, the source, the source's term
//! leftover                        only if keys are still there that were given away
//! scope ...
//! crc32c 1b2c3d4e                 of all lines before
//! ```
//!
//! A file that names another node was copied together with its data directory. That proves where the data comes from; and the ballot
//! that came with it must not be used.

use kevy_proto::election::NodeId;
use kevy_proto::number::parse_digits;
use kevy_proto::scope::{MAX_SCOPES, Prefix, Term};
use kevy_proto::sealed::unseal;
use std::fmt::{self, Write};

/// The maximum length of the file.
pub(super) const MAX_SCOPE_MEMORY_BYTES: usize = 2 * MAX_SCOPES * 512;
/// The maximum number of scopes in `scopes.meta`. It exceeds `MAX_SCOPES`, because the file also keeps scopes that were removed
/// from the configuration.
const MAX_RECORDS: usize = 2 * MAX_SCOPES + 1;

const TITLE: &str = "kevy scopes ";
const FORMAT: u32 = 1;

/// A member's durable election state for all scopes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ScopeMemory {
    /// The member that wrote this state.
    pub node: NodeId,
    /// The member has lost its state for the scopes not listed in `scopes`, and has not relearned it yet.
    pub forgotten: bool,
    /// One record for each scope that has state to store.
    pub scopes: Vec<ScopeRecord>,
}

/// A member's durable election state for one scope.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ScopeRecord {
    /// The scope.
    pub prefix: Prefix,
    /// The newest term that is known.
    pub term: Term,
    /// The member to which this one grants the scope's lease in that term.
    pub holder: NodeId,
    /// Set if the member was the scope's writer in that term, and has resigned.
    pub given: Option<Given>,
    /// The member has all keys as of this term.
    pub data: Option<Term>,
    /// Set if this member took the scope over without a handover: the election term of the writer that it replaced.
    pub over: Option<Term>,
    /// An unfinished scope move to this member, whose keys are received but not applied yet.
    pub staged: Option<Staged>,
    /// The scope has moved to another member, but the local keys are not deleted yet.
    pub leftover: bool,
}

/// The random id of one attempt to move a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MoveId(pub u64);

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Records that a scope's writer has permanently resigned its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Given {
    /// The member that should hold the next term.
    pub to: NodeId,
    /// The move that transferred the keys, or `None` if the successor already has them.
    pub by_move: Option<MoveId>,
}

/// Identifies an unfinished `MOVE-SCOPE` whose keys the target has received but not applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Staged {
    /// The move.
    pub id: MoveId,
    /// The source.
    pub from: NodeId,
    /// The election term in which the source member is the scope's writer.
    pub term: Term,
}

/// Why `scopes.meta` cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScopeMemoryFault {
    /// The checksum is missing or wrong: the file was not written to its end, or is damaged.
    Checksum,
    /// The file is of a newer format.
    Version(u32),
    /// The file's lines do not match the format.
    Malformed,
}

impl ScopeRecord {
    /// Creates a record with only a term and its holder.
    pub(crate) fn new(prefix: Prefix, term: Term, holder: NodeId) -> Self {
        Self {
            prefix,
            term,
            holder,
            given: None,
            data: None,
            over: None,
            staged: None,
            leftover: false,
        }
    }

    fn write(&self, text: &mut String) -> fmt::Result {
        writeln!(text, "scope {}", self.prefix)?;
        writeln!(text, "term {} {}", self.term, self.holder)?;
        match &self.given {
            None => {}
            Some(Given { to, by_move: None }) => writeln!(text, "given {to} -")?,
            Some(Given {
                to,
                by_move: Some(id),
            }) => writeln!(text, "given {to} {id}")?,
        }
        if let Some(term) = self.data {
            writeln!(text, "data {term}")?;
        }
        if let Some(term) = self.over {
            writeln!(text, "over {term}")?;
        }
        if let Some(Staged { id, from, term }) = self.staged {
            writeln!(text, "staged {id} {from} {term}")?;
        }
        if self.leftover {
            writeln!(text, "leftover")?;
        }
        Ok(())
    }

    /// Parses one optional line of the record. Returns `None` if it is malformed or repeated.
    fn take(&mut self, line: &str) -> Option<()> {
        let mut words = line.split(' ');
        let kind = words.next()?;
        let mut word = || words.next();
        let new = match kind {
            "given" => {
                let to = name(word()?)?;
                let by_move = match word()? {
                    "-" => None,
                    id => Some(move_id(id)?),
                };
                self.given.replace(Given { to, by_move }).is_none()
            }
            "data" => self.data.replace(Term(number(word()?)?)).is_none(),
            "over" => self.over.replace(Term(number(word()?)?)).is_none(),
            "staged" => {
                let staged = Staged {
                    id: move_id(word()?)?,
                    from: name(word()?)?,
                    term: Term(number(word()?)?),
                };
                self.staged.replace(staged).is_none()
            }
            "leftover" => !std::mem::replace(&mut self.leftover, true),
            _ => false,
        };
        (new && word().is_none()).then_some(())
    }
}

impl ScopeMemory {
    /// Creates a state without any scopes.
    pub(crate) fn empty(node: NodeId) -> Self {
        Self {
            node,
            forgotten: false,
            scopes: Vec::new(),
        }
    }

    /// The file's text.
    #[cfg(test)]
    pub(crate) fn encode(&self) -> String {
        let mut text = format!("{TITLE}{FORMAT}\n");
        self.write(&mut text);
        kevy_proto::sealed::seal(&text)
    }

    /// Appends the lines between title and checksum.
    pub(super) fn write(&self, text: &mut String) {
        text.extend(["node ", self.node.as_str(), "\n"]);
        if self.forgotten {
            text.push_str("forgotten\n");
        }
        for record in &self.scopes {
            let written = record.write(text);
            debug_assert!(written.is_ok(), "a string takes any text");
        }
    }

    /// Reads the file's text.
    ///
    /// # Errors
    /// If the file is damaged, malformed or of a newer format.
    pub(crate) fn decode(file: &[u8]) -> Result<Self, ScopeMemoryFault> {
        let body = unseal(file, MAX_SCOPE_MEMORY_BYTES).ok_or(ScopeMemoryFault::Checksum)?;
        let (title, rest) = body.split_once('\n').ok_or(ScopeMemoryFault::Malformed)?;
        let format = title.strip_prefix(TITLE).and_then(number);
        let format = format.ok_or(ScopeMemoryFault::Malformed)?;
        if format > u64::from(FORMAT) {
            return Err(ScopeMemoryFault::Version(format as u32));
        }
        Self::parse(rest).ok_or(ScopeMemoryFault::Malformed)
    }

    pub(super) fn parse(body: &str) -> Option<Self> {
        let mut lines = body.lines();
        let mut memory = Self::empty(name(lines.next()?.strip_prefix("node ")?)?);
        while let Some(line) = lines.next() {
            if line == "forgotten" && !memory.forgotten && memory.scopes.is_empty() {
                memory.forgotten = true;
                continue;
            }
            let Some(prefix) = line.strip_prefix("scope ") else {
                memory.scopes.last_mut()?.take(line)?;
                continue;
            };
            let prefix = Prefix::new(prefix).ok()?;
            let known = memory.scopes.iter().any(|record| record.prefix == prefix);
            if known || memory.scopes.len() == MAX_RECORDS {
                return None;
            }
            let (term, holder) = lines.next()?.strip_prefix("term ")?.split_once(' ')?;
            let record = ScopeRecord::new(prefix, Term(number(term)?), name(holder)?);
            memory.scopes.push(record);
        }
        Some(memory)
    }
}

fn name(text: &str) -> Option<NodeId> {
    NodeId::new(text).ok()
}

fn number(text: &str) -> Option<u64> {
    parse_digits(text.as_bytes())
}

fn move_id(text: &str) -> Option<MoveId> {
    let digits = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let fits = text.len() == 16 && text.bytes().all(digits);
    let id = u64::from_str_radix(text, 16).ok().filter(|_| fits);
    id.map(MoveId)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::log::checksum;
    use proptest::prelude::*;

    fn id(text: &str) -> NodeId {
        NodeId::new(text).unwrap()
    }

    fn ids() -> impl Strategy<Value = NodeId> {
        "[a-z0-9-]{1,32}".prop_map(|name| id(&name))
    }

    fn records() -> impl Strategy<Value = ScopeRecord> {
        let terms = || any::<u64>().prop_map(Term);
        let moves = || any::<u64>().prop_map(MoveId);
        let given =
            (ids(), prop::option::of(moves())).prop_map(|(to, by_move)| Given { to, by_move });
        let staged =
            (moves(), ids(), terms()).prop_map(|(id, from, term)| Staged { id, from, term });
        let head = ("[a-z:é*|]{1,60}", terms(), ids());
        let optional = (
            prop::option::of(given),
            prop::option::of(terms()),
            prop::option::of(terms()),
            prop::option::of(staged),
            any::<bool>(),
        );
        (head, optional).prop_map(
            |((prefix, term, holder), (given, data, over, staged, leftover))| ScopeRecord {
                given,
                data,
                over,
                staged,
                leftover,
                ..ScopeRecord::new(Prefix::new(&prefix).unwrap(), term, holder)
            },
        )
    }

    fn memories() -> impl Strategy<Value = ScopeMemory> {
        let parts = (ids(), any::<bool>(), prop::collection::vec(records(), 0..4));
        parts.prop_map(|(node, forgotten, mut scopes)| {
            scopes.sort_by(|one, other| one.prefix.cmp(&other.prefix));
            scopes.dedup_by(|one, other| one.prefix == other.prefix);
            ScopeMemory {
                node,
                forgotten,
                scopes,
            }
        })
    }

    fn sealed(body: &str) -> String {
        format!("{body}crc32c {:08x}\n", checksum(body.as_bytes()))
    }

    #[test]
    fn scopes_meta_encodes_to_the_expected_text() {
        let mut record = ScopeRecord::new(Prefix::new("app:billing:").unwrap(), Term(1), id("b"));
        record.given = Some(Given {
            to: id("c"),
            by_move: Some(MoveId(0x1b2c)),
        });
        record.leftover = true;
        let memory = ScopeMemory {
            node: id("b"),
            forgotten: true,
            scopes: [record].into(),
        };
        let body = "kevy scopes 1\nnode b\nforgotten\nscope app:billing:\nterm 1 b\ngiven c 0000000000001b2c\nleftover\n";
        assert_eq!(memory.encode(), sealed(body));
        assert_eq!(ScopeMemory::decode(sealed(body).as_bytes()), Ok(memory));
    }

    #[test]
    fn a_newer_format_and_a_damaged_file_give_different_errors() {
        let decode = |body: &str| ScopeMemory::decode(sealed(body).as_bytes());
        assert_eq!(
            decode("kevy scopes 2\nanything\n"),
            Err(ScopeMemoryFault::Version(2))
        );
        for wrong in [
            "",
            "kevy scopes 1\n",
            "kevy scopes 1\nnode\n",
            "kevy scopes 1\nnode a\ndata 1\n",
            "kevy scopes 1\nnode a\nscope p\n",
            "kevy scopes 1\nnode a\nscope p\nterm 1\n",
            "kevy scopes 1\nnode a\nscope p\nterm 1 a\ndata 1\ndata 1\n",
            "kevy scopes 1\nnode a\nscope p\nterm 1 a\ngiven b 12\n",
            "kevy scopes 1\nnode a\nscope p\nterm 1 a\ndata 1 2\n",
            "kevy scopes 1\nnode a\nscope p\nterm 1 a\nscope p\nterm 1 a\n",
        ] {
            assert_eq!(decode(wrong), Err(ScopeMemoryFault::Malformed), "{wrong}");
        }
        assert_eq!(ScopeMemory::decode(b""), Err(ScopeMemoryFault::Checksum));
    }

    #[test]
    fn the_largest_possible_scopes_meta_file_round_trips() {
        let long = "n".repeat(32);
        let record = |at: usize| {
            let prefix = format!("{at:0128}");
            let term = Term(u64::MAX);
            let mut record = ScopeRecord::new(Prefix::new(&prefix).unwrap(), term, id(&long));
            record.given = Some(Given {
                to: id(&long),
                by_move: Some(MoveId(1)),
            });
            (record.data, record.over, record.leftover) = (Some(term), Some(term), true);
            record.staged = Some(Staged {
                id: MoveId(1),
                from: id(&long),
                term,
            });
            record
        };
        let memory = ScopeMemory {
            node: id(&long),
            forgotten: true,
            scopes: (0..MAX_RECORDS).map(record).collect(),
        };
        let text = memory.encode();
        assert_eq!(ScopeMemory::decode(text.as_bytes()), Ok(memory));
    }

    proptest! {
        #[test]
        fn the_stored_scope_state_round_trips(memory in memories()) {
            prop_assert_eq!(ScopeMemory::decode(memory.encode().as_bytes()), Ok(memory));
        }

        #[test]
        fn a_truncated_or_corrupted_scopes_meta_is_refused(memory in memories(), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
            let text = memory.encode().into_bytes();
            let at = at.index(text.len());
            prop_assert_eq!(ScopeMemory::decode(&text[..at]), Err(ScopeMemoryFault::Checksum));
            let mut changed = text;
            changed[at] ^= 1 << bit;
            prop_assert_eq!(ScopeMemory::decode(&changed), Err(ScopeMemoryFault::Checksum));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(body in "(kevy scopes 1\n)?(node a\n)?[a-z0-9 \n-]{0,80}") {
            let _: Result<_, ScopeMemoryFault> = ScopeMemory::decode(sealed(&body).as_bytes());
        }
    }
}
