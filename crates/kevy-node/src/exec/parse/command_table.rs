//! Looks up a command's metadata and handler by name.

use super::recent::Recent;
use crate::exec::commands::NodeCommand;
use crate::exec::jobs::JobKind;
use crate::exec::scripting::ENGINE_COMMANDS;
use crate::metrics::Speed;
use hashbrown::HashMap;
use kevy_engine::Command;
use kevy_proto::command::{Cost, Flags, Join, Keys, Kind, Placement, Spec};
use kevy_proto::resp::{Args, ErrorReply};
use std::sync::LazyLock;

/// Longest name of a command or subcommand.
const LONGEST_NAME: usize = 32;

/// A reference to a command, implemented either by the engine or by the node.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// Runs on keys.
    Engine(&'static Command),
    /// Runs on the session or the control plane.
    #[expect(private_interfaces, reason = "only a shard runs such a command")]
    Node(&'static NodeCommand),
}

/// The result of a command lookup.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// The command.
    pub handler: Handler,
    /// The command's index in the table, which also indexes its counters.
    pub index: usize,
}

/// Classifies a command for the single-key fast path and for batching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) enum Class {
    /// Its first argument is its only key.
    OneKey,
    /// The command needs all of its keys at once, so it cannot be split by store.
    Together,
    /// The command treats each key independently, so it can be split by store and its replies joined.
    Split(Join),
    Script,
    Multi,
    Exec,
    /// The command may wait, reach keys that it does not name, or need its session.
    Other,
}

/// The properties of a command that routing checks for every request, precomputed from its metadata.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(in crate::exec) struct Traits {
    pub(in crate::exec) class: Class,
    pub(in crate::exec) may_write: bool,
    /// The command may be refused at `maxmemory`.
    pub(in crate::exec) may_grow: bool,
    /// Whether the command may allocate far more memory than the size of its request.
    pub(in crate::exec) may_amplify: bool,
    /// The session may have to wait for another shard before its next request runs.
    pub(in crate::exec) may_ask: bool,
    pub(in crate::exec) job: JobKind,
}

impl Traits {
    fn of(named: &Named) -> Self {
        let job = match named.handler {
            Handler::Engine(command) => JobKind::of(command),
            Handler::Node(_) => JobKind::Never,
        };
        // A batch cannot wait for the job of a write.
        let class = if job == JobKind::Write {
            Class::Other
        } else {
            Class::of(named)
        };
        let flags = named.handler.flags();
        Self {
            class,
            job,
            may_ask: class == Class::Other
                && matches!(named.handler, Handler::Node(_))
                && !(flags.contains(Flags::FAST) || flags.contains(Flags::PUBSUB)),
            may_write: flags.contains(Flags::WRITE) || class == Class::Script,
            may_grow: flags.contains(Flags::DENYOOM)
                || matches!(class, Class::Script | Class::Multi),
            may_amplify: flags.contains(Flags::DENYOOM)
                && (class == Class::Together || flags.contains(Flags::AMPLIFIES)),
        }
    }
}

impl Class {
    fn of(named: &Named) -> Self {
        let command = match (named.handler.kind(), named.handler) {
            (Kind::Multi, _) => return Self::Multi,
            (Kind::Exec, _) => return Self::Exec,
            (kind, _) if kind.is_script() => return Self::Script,
            (Kind::Sort, _) | (_, Handler::Node(_)) => return Self::Other,
            (_, Handler::Engine(command)) => command,
        };
        let has = |flag| command.flags.contains(flag);
        if [
            Flags::BLOCKING,
            Flags::RUNS_SCRIPT,
            Flags::NO_MULTI,
            Flags::ADMIN,
        ]
        .into_iter()
        .any(has)
            || command.kind.renames()
        {
            return Self::Other;
        }
        match (command.placement, command.keys) {
            (
                Placement::Together,
                Keys::Range {
                    first: 1, last: 1, ..
                },
            ) if !has(Flags::MOVABLEKEYS) => Self::OneKey,
            (Placement::Together, _) => Self::Together,
            (
                Placement::Split(how),
                Keys::Range {
                    first: 1, last: -1, ..
                },
            ) => Self::Split(how),
            _ => Self::Other,
        }
    }
}

/// All commands by name.
#[derive(Debug)]
pub struct CommandTable {
    rows: &'static Rows,
    recent: Recent,
    /// The indexes of the top-level commands that count as unknown.
    disabled: Vec<usize>,
}

/// The command metadata, which is immutable and shared by the whole process.
static ROWS: LazyLock<Rows> = LazyLock::new(Rows::new);

#[derive(Debug)]
struct Rows {
    by_name: HashMap<&'static [u8], usize, foldhash::fast::FixedState>,
    /// The top-level commands and their subcommands.
    all: Vec<Named>,
    /// The routing traits of each command in `all`.
    traits: Vec<Traits>,
}

/// A command under its full name.
#[derive(Clone, Debug)]
pub(crate) struct Named {
    /// `get`, `client|id`.
    pub full_name: &'static str,
    /// The command.
    pub handler: Handler,
    /// The table indexes of the subcommands.
    pub subcommands: Vec<usize>,
}

impl Default for CommandTable {
    fn default() -> Self {
        Self::new()
    }
}

impl Rows {
    fn new() -> Self {
        let mut table = Self {
            by_name: HashMap::default(),
            all: Vec::new(),
            traits: Vec::new(),
        };
        for row in kevy_engine::commands::families().flatten() {
            table.add(row, Handler::Engine);
        }
        for row in ENGINE_COMMANDS {
            table.add(row, Handler::Engine);
        }
        for row in crate::exec::commands::families().flatten() {
            table.add(row, Handler::Node);
        }
        table.traits = table.all.iter().map(Traits::of).collect();
        table
    }

    fn add<H>(&mut self, row: &'static Spec<H>, handler: fn(&'static Spec<H>) -> Handler) {
        // The engine and the node may both define subcommands of one command, such as `MEMORY`. They are merged into one entry.
        let known = self.by_name.get(row.name.as_bytes()).copied();
        debug_assert!(
            known.is_none() || !row.subcommands.is_empty(),
            "two rows named {}",
            row.name
        );
        let index = known.unwrap_or(self.all.len());
        if known.is_none() {
            self.by_name.insert(row.name.as_bytes(), index);
            self.all.push(Named {
                full_name: row.name,
                handler: handler(row),
                subcommands: Vec::new(),
            });
        }
        for subcommand in row.subcommands {
            let number = self.all.len();
            // The leak is bounded: it happens once per subcommand, and the table lives as long as the process.
            let full_name = Box::leak(format!("{}|{}", row.name, subcommand.name).into_boxed_str());
            self.all.push(Named {
                full_name,
                handler: handler(subcommand),
                subcommands: Vec::new(),
            });
            self.all[index].subcommands.push(number);
        }
    }
}

impl CommandTable {
    /// Creates the table of all engine and node commands.
    pub fn new() -> Self {
        Self {
            rows: &ROWS,
            recent: Recent::new(),
            disabled: Vec::new(),
        }
    }

    /// Creates a table in which the commands with these names are unknown.
    pub(crate) fn without(names: &[String]) -> Self {
        let all = Self::new();
        let disabled = names
            .iter()
            .filter_map(|name| all.position(name.as_bytes()));
        Self {
            disabled: disabled.collect(),
            ..all
        }
    }

    /// All commands and subcommands, indexed by [`Found::index`].
    pub(crate) fn all(&self) -> &[Named] {
        &self.rows.all
    }

    #[inline]
    pub(in crate::exec) fn class(&self, index: usize) -> Class {
        self.traits(index).class
    }

    #[inline]
    pub(in crate::exec) fn traits(&self, index: usize) -> Traits {
        self.rows.traits[index]
    }

    #[inline]
    pub(in crate::exec) fn cost(&self, index: usize) -> Cost {
        match self.rows.all[index].handler {
            Handler::Engine(command) => command.cost,
            Handler::Node(_) => Cost::Unstated,
        }
    }

    /// The command at this table index.
    #[inline]
    pub(crate) fn found(&self, index: usize) -> Found {
        Found {
            handler: self.rows.all[index].handler,
            index,
        }
    }

    /// How long each command is expected to take.
    pub(crate) fn speeds(&self) -> Box<[Speed]> {
        let speed = |named: &Named| match named.handler {
            handler if handler.flags().contains(Flags::FAST) => Speed::Fast,
            Handler::Engine(row) if row.complexity == "O(1)" => Speed::Constant,
            // Treat `MSET` as constant-time. It is so per key, and a call with many arguments is timed individually anyway.
            Handler::Engine(row)
                if row.kind == Kind::Overwrite && matches!(row.placement, Placement::Split(_)) =>
            {
                Speed::Constant
            }
            Handler::Engine(_) | Handler::Node(_) => Speed::Other,
        };
        self.all().iter().map(speed).collect()
    }

    /// The commands and subcommands that are not disabled.
    pub(crate) fn enabled(&self) -> impl Iterator<Item = &Named> {
        self.all().iter().filter(|named| {
            let command = named.full_name.split('|').next();
            !(self.disabled.iter()).any(|index| Some(self.all()[*index].full_name) == command)
        })
    }

    /// The number of top-level commands that are not disabled.
    pub(crate) fn count(&self) -> usize {
        self.rows.by_name.len() - self.disabled.len()
    }

    /// The table index of the top-level command `name`, ignoring case.
    pub(crate) fn position(&self, name: &[u8]) -> Option<usize> {
        let mut lower = [0; LONGEST_NAME];
        self.rows
            .by_name
            .get(lower_case(name, &mut lower)?)
            .copied()
            .filter(|index| !self.disabled.contains(index))
    }

    /// The kind of the top-level command `name`.
    pub(crate) fn kind_of(&self, name: &[u8]) -> Kind {
        self.position(name)
            .map_or(Kind::Other, |index| self.found(index).handler.kind())
    }

    /// A subcommand's container, or a command itself.
    pub(in crate::exec) fn top_level(&self, named: &Named) -> Handler {
        let container = named
            .full_name
            .split_once('|')
            .map(|(name, _)| &self.all()[self.rows.by_name[name.as_bytes()]]);
        container.unwrap_or(named).handler
    }

    /// The table index of the command with this full name, such as `config|get`.
    pub(crate) fn position_of_full_name(&self, name: &str) -> Option<usize> {
        self.rows
            .all
            .iter()
            .position(|named| named.full_name == name)
    }

    /// Finds the command that `args` name and checks its arity.
    ///
    /// # Errors
    /// Unknown command or subcommand, wrong number of arguments, worded as Redis does.
    #[inline]
    pub fn find(&mut self, args: Args<'_>) -> Result<Found, ErrorReply> {
        if let Some(found) = self.recent.get(args.at(0))
            && found.accepts(args.len())
        {
            return Ok(found);
        }
        self.look_up(args)
    }

    #[inline(never)]
    fn look_up(&mut self, args: Args<'_>) -> Result<Found, ErrorReply> {
        let name = args.at(0);
        let top_level = self
            .position(name)
            .ok_or_else(|| ErrorReply::unknown_command(args))?;
        let index = self.subcommand(top_level, args)?;
        let found = self.found(index);
        if !found.accepts(args.len()) {
            return Err(ErrorReply::WrongArity(
                self.rows.all[index].full_name.to_owned(),
            ));
        }
        if self.rows.all[top_level].subcommands.is_empty() {
            self.recent.insert(name, found);
        }
        Ok(found)
    }

    fn subcommand(&self, index: usize, args: Args<'_>) -> Result<usize, ErrorReply> {
        let container = &self.rows.all[index];
        let (Some(given), false) = (args.get(1), container.subcommands.is_empty()) else {
            return Ok(index);
        };
        let matches = |number: &&usize| {
            self.rows.all[**number]
                .handler
                .name()
                .as_bytes()
                .eq_ignore_ascii_case(given)
        };
        container
            .subcommands
            .iter()
            .find(matches)
            .copied()
            .ok_or_else(|| unknown_subcommand(given, container.full_name))
    }
}

/// The error for an unknown subcommand. `DEBUG` has its own wording, since it is not a container command in Redis.
fn unknown_subcommand(given: &[u8], container: &str) -> ErrorReply {
    if container == "debug" {
        let before = "ERR unknown subcommand or wrong number of arguments for '";
        ErrorReply::quoting(before, given, "'. Try DEBUG HELP.")
    } else {
        ErrorReply::unknown_subcommand(given, container)
    }
}

impl Found {
    /// Returns the engine command. Panics if this is a node command.
    #[inline]
    pub(in crate::exec) fn on_keys(self) -> &'static Command {
        match self.handler {
            Handler::Engine(command) => command,
            Handler::Node(row) => unreachable!("{} has no keys", row.name),
        }
    }

    /// Whether `count` arguments suit the command's arity.
    fn accepts(&self, count: usize) -> bool {
        match self.handler {
            Handler::Engine(row) => row.accepts(count),
            Handler::Node(row) => row.accepts(count),
        }
    }
}

impl Handler {
    /// The command's own name, without its container's.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Engine(row) => row.name,
            Self::Node(row) => row.name,
        }
    }

    #[inline]
    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::Engine(row) => row.kind,
            Self::Node(row) => row.kind,
        }
    }

    /// The command's flags.
    pub(crate) fn flags(self) -> Flags {
        match self {
            Self::Engine(row) => row.flags,
            Self::Node(row) => row.flags,
        }
    }
}

fn lower_case<'a>(name: &[u8], lower: &'a mut [u8; LONGEST_NAME]) -> Option<&'a [u8]> {
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    Some(lower)
}
