//! Decides from the scopes of a command's keys whether it may run on this member. A refused command has no effect.

use crate::group::Definitions;
use crate::is_read;
use kevy_elect::Membership;
use kevy_elect::scope::{Answer, ScopeIndex, ScopeRole, ScopeTable, Touched, View};
use kevy_engine::Command;
use kevy_engine::commands::{is_local_flush, sort_prefixes};
use kevy_engine::keyspace::ForeignKeys;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::election::NodeId;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use kevy_proto::time::Instant;

/// The members and scopes of a cluster.
#[derive(Debug)]
pub struct Router {
    membership: Membership,
    table: ScopeTable,
}

/// Why a command is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member at this address is the writer of the command's keys.
    Misdirected(String),
    /// This fallback must persist its takeover of the scope before it accepts a write. Call
    /// [`Member::handle_first_write`](crate::Member::handle_first_write), and reply with this error.
    FirstWrite(ScopeIndex, ErrorReply),
    /// Any other reason.
    Other(ErrorReply),
}

impl Refusal {
    /// The error of a writer that has lost its lease.
    pub const FENCED: ErrorReply =
        ErrorReply::text("NOREPLICAS primary lost quorum; writes fenced");
}

impl From<Refusal> for ErrorReply {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Misdirected(address) => {
                Self::Other(format!("MISDIRECTED writer is {address}").into())
            }
            Refusal::FirstWrite(_, error) | Refusal::Other(error) => error,
        }
    }
}

/// The name of the index whose documents a command reads, if it is a search command.
pub fn searched_index(kind: Kind, args: Args<'_>) -> Option<&[u8]> {
    let at = if kind == Kind::QueryCursor { 2 } else { 1 };
    matches!(kind, Kind::Query | Kind::QueryCursor | Kind::DescribeIndex).then(|| args.get(at))?
}

impl Router {
    /// Creates the router, and adds a scope to `table` for the keys under no prefix.
    pub fn new(membership: Membership, table: ScopeTable) -> Self {
        Self {
            membership,
            table: table.with_unscoped(),
        }
    }

    /// Logs warnings about the `scopes` setting.
    pub(crate) fn log_warnings(&self) {
        let (membership, table) = (self.membership(), self.table());
        if let Some(warning) = table.warning(membership.members().len()) {
            tracing::warn!("[cluster] {warning}");
        }
        for (row, id) in table.absent_members(|id| membership.index_of(id).is_some()) {
            let (role, result) = if id == row.writer {
                (
                    "writer",
                    "Writes to it are refused, unless a member holds it already",
                )
            } else {
                ("fallback", "It has none")
            };
            tracing::warn!(
                "[cluster] the {role} of scope '{}', {id}, is not in peers. {result}",
                row.prefix
            );
        }
    }

    /// The members.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The scopes.
    pub fn table(&self) -> &ScopeTable {
        &self.table
    }

    /// The keys that a store must not expire or evict: those of the scopes for which `is_own` is false.
    pub fn foreign_keys(&self, is_own: impl Fn(ScopeIndex) -> bool) -> ForeignKeys {
        ForeignKeys::new(self.table.iter().map(|(scope, row)| {
            let prefix = if self.table.unscoped() == Some(scope) {
                Vec::new()
            } else {
                row.prefix.as_bytes().to_vec()
            };
            (prefix, !is_own(scope))
        }))
    }

    /// Checks that a command may run on this member at `now`, and returns the scopes of its keys.
    ///
    /// # Errors
    /// The reason why the command may not run.
    pub fn check(
        &self,
        view: &View,
        command: &Command,
        args: Args<'_>,
        now: Instant,
    ) -> Result<Touched, Refusal> {
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        let mut touched = self.table.touched(positions.iter().map(|at| args.at(*at)));
        let answer = if command.group == "scripting" {
            // Always let a script start, since it need not use the keys that it declares. Each `redis.call` is checked instead.
            Ok(Answer::Here)
        } else if !command.is_write() {
            view.answer_all_reads(&touched)
        } else if positions.is_empty() {
            Ok(self.answer_flush(view, &mut touched, now))
        } else {
            view.answer_all(&touched, now)
        };
        let own = self.membership.own().id;
        let other = |text: String| Refusal::Other(ErrorReply::Other(text.into()));
        let mut scopes = touched.scopes.iter().copied();
        Err(match answer {
            Ok(Answer::Here) => match (self.unreadable_by_pattern(view, args))
                .or_else(|| self.spared_by_flush(command, args, &touched))
            {
                Some(text) => other(text),
                None => return Ok(touched),
            },
            Err(split) => other(split.text(&self.table, own)),
            Ok(Answer::Misdirected(writer)) => Refusal::Misdirected(self.address(&writer)),
            Ok(Answer::Fenced) => match scopes.find(|scope| view.is_vacant(*scope)) {
                Some(scope) => other(self.text_of_vacancy(scope)),
                None => Refusal::Other(Refusal::FENCED),
            },
            Ok(Answer::Quiesced(to)) => {
                let text = format!("QUIESCED migrating to {}", self.address(&to));
                let first = scopes.find(|scope| view.scope_role(*scope) == ScopeRole::FirstWrite);
                match first.filter(|_| to == own) {
                    Some(scope) => Refusal::FirstWrite(scope, ErrorReply::Other(text.into())),
                    None => other(text),
                }
            }
        })
    }

    /// Whether a read could show keys of a scope for which this member [lacks its lease](View::lacks_lease) at `now`. Of a script, only
    /// the declared keys count.
    pub fn reads_unleased(
        &self,
        (view, definitions): (&View, &Definitions),
        command: &Command,
        args: Args<'_>,
        now: Instant,
    ) -> bool {
        if !is_read(command) || !view.lacks_any_lease(now) {
            return false;
        }
        let is_unleased =
            |key: &[u8]| (self.table.lookup(key)).is_some_and(|scope| view.lacks_lease(scope, now));
        if let Some(index) = searched_index(command.kind, args) {
            return (self.sample_keys(&definitions.prefixes(index))).any(is_unleased);
        }
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        // The other search commands show only definitions, which belong to no scope.
        let reads_all_keys = positions.is_empty()
            && !command.flags.contains(Flags::RUNS_SCRIPT)
            && command.group != "search";
        reads_all_keys
            || positions.iter().any(|at| is_unleased(args.at(*at)))
            || self.sample_keys(&sort_prefixes(args)).any(is_unleased)
    }

    /// The error for a `SORT` whose `BY` or `GET` patterns may match keys that this member lacks, and would treat as missing.
    fn unreadable_by_pattern(&self, view: &View, args: Args<'_>) -> Option<String> {
        let scope = self.unreadable_under(view, &sort_prefixes(args))?;
        Some(format!(
            "CROSSSCOPE a pattern leads to keys of scope '{}', of which this member has no copy",
            self.table.scope(scope).prefix
        ))
    }

    /// The error for a flush that would leave the keys of other writers, unless it asks for that.
    fn spared_by_flush(
        &self,
        command: &Command,
        args: Args<'_>,
        flushed: &Touched,
    ) -> Option<String> {
        if !matches!(command.kind, Kind::FlushAll | Kind::FlushDatabase) || is_local_flush(args) {
            return None;
        }
        let mut scopes = self.table.iter();
        let (_, spared) = scopes.find(|(scope, _)| !flushed.scopes.contains(scope))?;
        Some(format!(
            "CROSSSCOPE this member does not write scope '{}', so it cannot flush all keys; send {} LOCAL to each writer",
            spared.prefix,
            command.name.to_ascii_uppercase()
        ))
    }

    /// Refuses a query of a search index over `prefixes` if this member lacks some of its documents.
    ///
    /// # Errors
    /// The error names a scope of which this member has no complete copy.
    pub fn check_query(&self, view: &View, prefixes: &[Vec<u8>]) -> Result<(), ErrorReply> {
        self.unreadable_under(view, prefixes).map_or(Ok(()), |scope| {
            let prefix = &self.table.scope(scope).prefix;
            Err(ErrorReply::Other(format!("CROSSSCOPE the index covers keys of scope '{prefix}', of which this member has no copy").into()))
        })
    }

    /// Refuses to delete the documents of a search index over `prefixes` unless this member may write all of them.
    ///
    /// # Errors
    /// The error that `DEL` would get for those keys.
    pub fn check_deletion(
        &self,
        view: &View,
        prefixes: &[Vec<u8>],
        now: Instant,
    ) -> Result<(), Refusal> {
        if prefixes.is_empty() {
            return Ok(());
        }
        let request =
            RequestBuffer::from_slices([&b"DEL"[..]].into_iter().chain(self.sample_keys(prefixes)));
        let command = kevy_log::COMMANDS
            .find(request.args())
            .map_err(Refusal::Other)?;
        self.check(view, command, request.args(), now).map(drop)
    }

    /// Yields a representative key for each scope that overlaps `prefixes`, perhaps with repetitions. That lets a check of keys cover
    /// whole prefixes.
    pub fn sample_keys<'a>(
        &'a self,
        prefixes: &'a [impl AsRef<[u8]>],
    ) -> impl Iterator<Item = &'a [u8]> {
        prefixes.iter().map(AsRef::as_ref).flat_map(|prefix| {
            let all = self.table.iter().map(|(_, row)| row.prefix.as_bytes());
            all.filter(move |inner| inner.starts_with(prefix))
                .chain([prefix])
        })
    }

    fn unreadable_under(&self, view: &View, prefixes: &[impl AsRef<[u8]>]) -> Option<ScopeIndex> {
        let mut reached = self
            .sample_keys(prefixes)
            .filter_map(|key| self.table.lookup(key));
        reached.find(|scope| view.answer_read(*scope) != Answer::Here)
    }

    /// `FLUSHALL` applies to the scopes that this member writes, and is refused unless all of them accept writes.
    fn answer_flush(&self, view: &View, touched: &mut Touched, now: Instant) -> Answer {
        let is_held = |scope: &ScopeIndex| match view.scope_role(*scope) {
            ScopeRole::Open | ScopeRole::FirstWrite => true,
            ScopeRole::Fenced => !view.is_vacant(*scope),
            ScopeRole::Moving(_) => view.is_leased(*scope),
            ScopeRole::Elsewhere(_) => false,
        };
        let scopes = self.table.iter().map(|(scope, _)| scope);
        touched.scopes = scopes.filter(is_held).collect();
        let mut answers = touched.scopes.iter().map(|scope| view.answer(*scope, now));
        let refusal = answers.find(|answer| *answer != Answer::Here);
        refusal.unwrap_or(Answer::Here)
    }

    fn text_of_vacancy(&self, scope: ScopeIndex) -> String {
        if self.table.unscoped() == Some(scope) {
            return "NOREPLICAS no primary is elected for keys under no scope; retry later".into();
        }
        let row = self.table.scope(scope);
        if self.membership.index_of(&row.writer).is_none() {
            return format!(
                "NOREPLICAS the writer of scope '{}', {}, is not in [cluster] peers; add it there, or name another in scopes",
                row.prefix, row.writer
            );
        }
        format!(
            "NOREPLICAS this member lacks keys of scope '{}' and cannot be its writer; retry later, or see SCOPE LIST",
            self.table.scope(scope).prefix
        )
    }

    /// `host:port` at which clients reach a member.
    pub fn address(&self, id: &NodeId) -> String {
        let index = self.membership.index_of(id);
        let member = index.map(|index| &self.membership.members()[index]);
        member.map_or_else(String::new, |member| {
            format!("{}:{}", member.host, member.client_port)
        })
    }

    /// The `host:port` of the election port of the member at `index`.
    pub(crate) fn peer_address(&self, index: usize) -> String {
        let member = &self.membership.members()[index];
        format!("{}:{}", member.host, member.elect_port)
    }
}
