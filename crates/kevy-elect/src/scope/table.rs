//! The table of scopes: which member writes which prefix of keys. It changes only with a restart.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use kevy_proto::election::{NodeId, NodeIdFault};
use kevy_proto::scope::{MAX_SCOPES, Prefix, PrefixFault};

/// The table of scopes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopeTable {
    /// The scopes, sorted by prefix. There is always at least one, which may be the catch-all scope.
    scopes: Vec<Scope>,
    /// The catch-all scope for keys that match no prefix, if any. It is always last in `scopes`, regardless of the sort order.
    unscoped: Option<ScopeIndex>,
    /// The first eight bytes of each configured prefix as a number, and a mask of the bytes that the prefix has.
    heads: Vec<(u64, u64)>,
}

/// The placeholder prefix of the keys outside any scope. No configured prefix may end with it.
pub const UNSCOPED: &str = "*";

/// Tables with up to this many scopes are searched linearly.
const SCANNED_SCOPES: usize = 16;

/// One scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    /// The prefix of the scope's keys. A key belongs to the scope with the longest matching prefix.
    pub prefix: Prefix,
    /// The configured writer.
    pub writer: NodeId,
    /// The member that takes over while the writer is down.
    pub fallback: Option<NodeId>,
    /// The scope with the longest prefix that this scope's prefix begins with.
    enclosing: Option<ScopeIndex>,
}

/// The index of a scope in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScopeIndex(pub(crate) u16);

impl ScopeIndex {
    /// The zero-based index.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Which scopes the keys of a command are in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    /// The distinct scopes, in table order.
    pub scopes: Vec<ScopeIndex>,
    /// Some keys are in no scope.
    pub unscoped: bool,
}

/// Why a `scopes` setting is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeFault {
    /// An entry is not `prefix=writer` or `prefix=writer|fallback`.
    #[error("'{0}' in scopes is not <prefix>=<writer> or <prefix>=<writer>|<fallback>")]
    Shape(String),
    /// An entry's prefix is invalid.
    #[error("'{0}' in scopes: {1}")]
    Prefix(String, PrefixFault),
    /// An entry's prefix ends with `*`, as if it were a pattern.
    #[error("'{0}*' in scopes: a prefix is not a pattern; write '{0}'")]
    Pattern(String),
    /// An entry has an invalid member name.
    #[error("'{0}' in scopes: {1}")]
    Id(String, NodeIdFault),
    /// An entry names a member that is not in the table of members. This is no longer an error: see [`ScopeTable::absent_members`].
    #[error("'{0}' in scopes: '{1}' is not in peers")]
    Unknown(String, NodeId),
    /// An entry's fallback is its writer.
    #[error("'{0}' in scopes: the fallback is the writer itself; name another member, or none")]
    OwnFallback(String),
    /// Two entries have this prefix, and the same writer and fallback.
    #[error("'{0}' is listed twice in scopes")]
    Duplicate(Prefix),
    /// Two entries assign this prefix to different writers or fallbacks. Holds the two members.
    #[error(
        "'{0}' is listed twice in scopes, for '{1}' and for '{2}': a prefix has one writer and at most one fallback"
    )]
    Contested(Prefix, NodeId, NodeId),
    /// There are more scopes than [`MAX_SCOPES`].
    #[error("scopes has {0} entries; the maximum is {MAX_SCOPES}")]
    TooMany(usize),
}

/// A warning about a valid table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScopeWarning {
    /// There are fewer than three members, so a fallback cannot get a majority while the writer is down.
    TooFewForFallbacks,
}

/// The first eight bytes as a little-endian number, padded with zeros.
#[inline]
fn head_of(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(head) => u64::from_le_bytes(*head),
        None => bytes
            .iter()
            .rfold(0, |head, byte| head << 8 | u64::from(*byte)),
    }
}

impl ScopeTable {
    /// Parses `prefix=writer[|fallback], ...`. Returns `None` if there are no scopes. The names need not be members.
    ///
    /// # Errors
    /// The first problem found in the setting.
    pub fn parse(setting: &str, _members: &[NodeId]) -> Result<Option<Self>, ScopeFault> {
        let entries = setting.split(',').map(str::trim);
        let entries = entries.filter(|entry| !entry.is_empty());
        let scopes: Result<Vec<_>, _> = entries.map(Scope::parse).collect();
        let mut scopes = scopes?;
        if scopes.len() > MAX_SCOPES {
            return Err(ScopeFault::TooMany(scopes.len()));
        }
        scopes.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        for pair in scopes.windows(2) {
            check_pair(&pair[0], &pair[1])?;
        }
        Ok((!scopes.is_empty()).then(|| Self::of_sorted(scopes)))
    }

    fn of_sorted(mut scopes: Vec<Scope>) -> Self {
        for at in 0..scopes.len() {
            scopes[at].enclosing = enclosing(&scopes, at);
        }
        let unscoped = None;
        let prefixes = scopes.iter().map(|scope| scope.prefix.as_bytes());
        let heads = prefixes
            .map(|prefix| (head_of(prefix), u64::MAX >> (64 - 8 * prefix.len().min(8))))
            .collect();
        Self {
            scopes,
            unscoped,
            heads,
        }
    }

    /// Builds a table without writers, only for mapping keys to `prefixes` or to [`UNSCOPED`].
    pub fn of_prefixes<'a>(prefixes: impl IntoIterator<Item = &'a Prefix>) -> Self {
        let named = prefixes
            .into_iter()
            .filter(|prefix| prefix.as_str() != UNSCOPED);
        let mut scopes: Vec<_> = named.cloned().map(Scope::without_writer).collect();
        scopes.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        scopes.dedup();
        Self::of_sorted(scopes).with_unscoped()
    }

    /// Adds the catch-all scope [`UNSCOPED`] for keys that match no prefix. It has no configured writer, so its writer is elected.
    #[must_use]
    pub fn with_unscoped(mut self) -> Self {
        if let (None, Ok(prefix)) = (self.unscoped, Prefix::new(UNSCOPED)) {
            self.unscoped = Some(ScopeIndex(self.scopes.len() as u16));
            self.scopes.push(Scope::without_writer(prefix));
        }
        self
    }

    /// The scope that [`ScopeTable::with_unscoped`] has added.
    pub fn unscoped(&self) -> Option<ScopeIndex> {
        self.unscoped
    }

    /// The configured scopes.
    fn named(&self) -> &[Scope] {
        &self.scopes[..self.unscoped.map_or(self.scopes.len(), ScopeIndex::index)]
    }

    /// The scope of a key: the one with the longest prefix that the key begins with.
    #[inline]
    pub fn lookup(&self, key: &[u8]) -> Option<ScopeIndex> {
        if self.heads.len() > SCANNED_SCOPES {
            return self.search(key);
        }
        // A prefix has no zero bytes, so the padding of a short key matches none. Of those that match, the longest sorts last.
        let of_key = head_of(key);
        let mut heads = self.heads.iter().enumerate();
        let longest = heads.rfind(|&(at, &(head, mask))| {
            of_key & mask == head
                && (mask != u64::MAX || key.starts_with(self.scopes[at].prefix.as_bytes()))
        });
        longest
            .map(|(at, _)| ScopeIndex(at as u16))
            .or(self.unscoped)
    }

    /// As [`ScopeTable::lookup`], by a binary search.
    fn search(&self, key: &[u8]) -> Option<ScopeIndex> {
        let after = self
            .named()
            .partition_point(|scope| scope.prefix.as_bytes() <= key);
        // Start at the last prefix that sorts at or before the key. Every prefix that matches the key is also a prefix of that one, so
        // following the `enclosing` links finds the longest match.
        let mut candidate = after.checked_sub(1).map(|at| ScopeIndex(at as u16));
        while let Some(index) = candidate {
            let scope = self.scope(index);
            if key.starts_with(scope.prefix.as_bytes()) {
                return Some(index);
            }
            candidate = scope.enclosing;
        }
        self.unscoped
    }

    /// The scopes of several keys.
    pub fn touched<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) -> Touched {
        let mut touched = Touched::default();
        for key in keys {
            match self.lookup(key) {
                None => touched.unscoped = true,
                Some(index) => {
                    if let Err(at) = touched.scopes.binary_search(&index) {
                        touched.scopes.insert(at, index);
                    }
                }
            }
        }
        touched
    }

    /// The scope with exactly this prefix.
    pub fn find(&self, prefix: &[u8]) -> Option<ScopeIndex> {
        if prefix == UNSCOPED.as_bytes() {
            return self.unscoped;
        }
        let found = self
            .named()
            .binary_search_by(|scope| scope.prefix.as_bytes().cmp(prefix));
        found.ok().map(|at| ScopeIndex(at as u16))
    }

    /// Finds a scope whose keys overlap those under `prefix`, because either prefix starts with the other.
    pub fn overlapping(&self, prefix: &[u8]) -> Option<ScopeIndex> {
        let inside = |scope: &Scope| scope.prefix.as_bytes().starts_with(prefix);
        let at = self.named().iter().position(inside);
        let outside = self.lookup(prefix).filter(|at| Some(*at) != self.unscoped);
        outside.or(at.map(|at| ScopeIndex(at as u16)))
    }

    /// The scope at `index`.
    ///
    /// # Panics
    /// If `index` comes from a different, larger table.
    pub fn scope(&self, index: ScopeIndex) -> &Scope {
        &self.scopes[index.index()]
    }

    /// All scopes, in the order of their prefixes.
    pub fn iter(&self) -> impl Iterator<Item = (ScopeIndex, &Scope)> {
        let scopes = self.scopes.iter().enumerate();
        scopes.map(|(at, scope)| (ScopeIndex(at as u16), scope))
    }

    /// How many scopes there are.
    #[expect(clippy::len_without_is_empty, reason = "a table is never empty")]
    pub fn len(&self) -> usize {
        self.scopes.len()
    }

    /// The writers and fallbacks for which `is_member` does not hold, each with its scope.
    pub fn absent_members(&self, is_member: impl Fn(&NodeId) -> bool) -> Vec<(&Scope, NodeId)> {
        let named = self.named().iter().flat_map(|row| {
            let ids = [row.writer].into_iter().chain(row.fallback);
            ids.map(move |id| (row, id))
        });
        named.filter(|(_, id)| !is_member(id)).collect()
    }

    /// The warning to log, if any, for using this table in a group of `members` members.
    pub fn warning(&self, members: usize) -> Option<ScopeWarning> {
        let fallbacks = self.scopes.iter().any(|scope| scope.fallback.is_some());
        (fallbacks && members < 3).then_some(ScopeWarning::TooFewForFallbacks)
    }
}

/// Finds a scope's enclosing scope. The scopes are sorted, so each comes after all of its prefixes.
fn enclosing(scopes: &[Scope], at: usize) -> Option<ScopeIndex> {
    let prefix = scopes[at].prefix.as_bytes();
    let encloses = |scope: &Scope| prefix.starts_with(scope.prefix.as_bytes());
    let found = scopes[..at].iter().rposition(encloses);
    found.map(|at| ScopeIndex(at as u16))
}

fn check_pair(one: &Scope, other: &Scope) -> Result<(), ScopeFault> {
    if one.prefix != other.prefix {
        return Ok(());
    }
    let prefix = one.prefix.clone();
    if one.writer != other.writer {
        return Err(ScopeFault::Contested(prefix, one.writer, other.writer));
    }
    match (one.fallback, other.fallback) {
        (Some(one), Some(other)) if one != other => Err(ScopeFault::Contested(prefix, one, other)),
        _ => Err(ScopeFault::Duplicate(prefix)),
    }
}

/// A placeholder id that stands for no writer.
pub(crate) fn nobody() -> NodeId {
    NodeId::new(UNSCOPED).expect("it is a valid name")
}

impl Scope {
    fn without_writer(prefix: Prefix) -> Self {
        Self {
            prefix,
            writer: nobody(),
            fallback: None,
            enclosing: None,
        }
    }

    fn parse(entry: &str) -> Result<Self, ScopeFault> {
        let (prefix, owners) = entry
            .split_once('=')
            .ok_or_else(|| ScopeFault::Shape(entry.to_string()))?;
        let (prefix, owners) = (prefix.trim(), owners.trim());
        let text = prefix;
        let prefix =
            Prefix::new(prefix).map_err(|fault| ScopeFault::Prefix(entry.to_string(), fault))?;
        if text.ends_with('*') {
            return Err(ScopeFault::Pattern(text.trim_end_matches('*').to_string()));
        }
        let member = |name: &str| {
            NodeId::new(name.trim()).map_err(|fault| ScopeFault::Id(entry.to_string(), fault))
        };
        let (writer, fallback) = match owners.split_once('|') {
            Some((writer, fallback)) => (member(writer)?, Some(member(fallback)?)),
            None => (member(owners)?, None),
        };
        if fallback == Some(writer) {
            return Err(ScopeFault::OwnFallback(entry.to_string()));
        }
        Ok(Self {
            prefix,
            writer,
            fallback,
            enclosing: None,
        })
    }
}

impl fmt::Display for ScopeWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewForFallbacks => f.write_str(
                "scopes has fallbacks, but peers has fewer than three members: without the writer there is no majority, so none can take over",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use proptest::prelude::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn parse(setting: &str) -> Result<Option<ScopeTable>, ScopeFault> {
        ScopeTable::parse(setting, &[id("a"), id("b"), id("c")])
    }

    fn fault(setting: &str) -> String {
        parse(setting).unwrap_err().to_string()
    }

    fn found<'a>(table: &'a ScopeTable, key: &str) -> Option<&'a str> {
        let index = table.lookup(key.as_bytes())?;
        Some(table.scope(index).prefix.as_str())
    }

    #[test]
    fn a_key_belongs_to_the_longest_configured_prefix_that_matches_it() {
        let table = parse("app:=a, app:billing:=b|c, app:b=c,z=a")
            .unwrap()
            .unwrap();
        for (key, prefix) in [
            ("app:x", Some("app:")),
            ("app:", Some("app:")),
            ("app:billing:7", Some("app:billing:")),
            ("app:billing", Some("app:b")),
            ("app:c", Some("app:")),
            ("app:billing;", Some("app:b")),
            ("app", None),
            ("y", None),
            ("zebra", Some("z")),
            ("", None),
        ] {
            assert_eq!(found(&table, key), prefix, "{key}");
        }
        let keys = ["z1", "app:x", "z2", "q"].map(str::as_bytes);
        let touched = table.touched(keys);
        let scopes = touched.scopes.iter().map(|index| index.index());
        assert_eq!(scopes.collect::<Vec<_>>(), [0, 3]);
        assert!(touched.unscoped);
        assert!(table.find(b"app:b").is_some() && table.find(b"app:bi").is_none());
        let overlaps = |prefix: &[u8]| {
            let index = table.overlapping(prefix)?;
            Some(table.scope(index).prefix.as_str())
        };
        assert_eq!(overlaps(b"app:bi"), Some("app:b"));
        assert_eq!(overlaps(b"ap"), Some("app:"));
        assert_eq!(overlaps(b"q"), None);
    }

    #[test]
    fn an_empty_scopes_setting_gives_no_table() {
        assert_eq!(parse(""), Ok(None));
        assert_eq!(parse(" , "), Ok(None));
    }

    #[test]
    fn errors_in_the_scopes_setting_say_how_to_fix_them() {
        for (setting, text) in [
            (
                "app:",
                "'app:' in scopes is not <prefix>=<writer> or <prefix>=<writer>|<fallback>",
            ),
            ("=a", "'=a' in scopes: the prefix is empty"),
            (
                "app:*=a",
                "'app:*' in scopes: a prefix is not a pattern; write 'app:'",
            ),
            ("app:=a|", "'app:=a|' in scopes: the name is empty"),
            (
                "x=a|a",
                "'x=a|a' in scopes: the fallback is the writer itself; name another member, or none",
            ),
            ("x=a,y=b,x=a", "'x' is listed twice in scopes"),
            (
                "x=a,x=b",
                "'x' is listed twice in scopes, for 'a' and for 'b': a prefix has one writer and at most one fallback",
            ),
        ] {
            assert_eq!(fault(setting), text);
        }
        let many: Vec<_> = (0..65).map(|at| format!("p{at}=a")).collect();
        assert_eq!(
            fault(&many.join(",")),
            "scopes has 65 entries; the maximum is 64"
        );
        assert!(parse(&many[1..].join(",")).is_ok());
    }

    #[test]
    fn configuring_a_fallback_writer_in_a_group_of_only_two_members_gives_a_warning() {
        let table = parse("x=a|b").unwrap().unwrap();
        assert!(table.warning(2).is_some());
        assert!(table.warning(3).is_none());
        assert!(parse("x=a").unwrap().unwrap().warning(2).is_none());
    }

    proptest! {
        #[test]
        fn the_longest_prefix_lookup_agrees_with_a_linear_search(
            prefixes in prop::collection::btree_set("(aaaaaa)?[ab]{1,4}", 1..32),
            key in "(aaaaaa)?[abc\\x00]{0,6}",
        ) {
            let entries: Vec<_> = prefixes.iter().map(|prefix| format!("{prefix}=a")).collect();
            let table = parse(&entries.join(",")).unwrap().unwrap();
            let longest = prefixes.iter().filter(|prefix| key.starts_with(*prefix)).max_by_key(|prefix| prefix.len());
            prop_assert_eq!(found(&table, &key), longest.map(|prefix| &**prefix));
        }
    }
}
