//! The declaration of a command, which stands next to its handler.

use super::{Flags, Keys, Kind, Placement};
use crate::resp::Args;

/// The metadata of one command, or of one subcommand of a container such as `OBJECT`. `H` is the type of its handler.
#[derive(Debug)]
pub struct Spec<H: 'static> {
    /// Lower-case name; for a subcommand its own name only (`encoding` in `OBJECT ENCODING`).
    pub name: &'static str,
    /// Number of arguments including the name(s); negative: at least that many.
    pub arity: i32,
    /// The Redis command flags, such as `write` and `noscript`.
    pub flags: Flags,
    /// What the command does.
    pub kind: Kind,
    /// The positions of the command's keys among its arguments.
    pub keys: Keys,
    /// Which shards run the command, and how their replies are merged.
    pub placement: Placement,
    /// The group of Redis's documentation (`string`, `generic`, `server`, ...).
    pub group: &'static str,
    /// The Redis version that introduced it.
    pub since: &'static str,
    /// Its time complexity.
    pub complexity: &'static str,
    /// How a server can predict its running time.
    pub cost: Cost,
    /// What it does, in one line.
    pub summary: &'static str,
    /// The arguments after the name, for `COMMAND DOCS`. CONTRIBUTING.md has the notation.
    pub syntax: &'static str,
    /// The tips of `COMMAND INFO`, in Redis's order.
    pub tips: &'static [Tip],
    /// The handler that runs the command.
    pub run: H,
    /// The subcommands, if this is a command such as `OBJECT`; then `run` is never reached.
    pub subcommands: &'static [Spec<H>],
}

impl<H> Spec<H> {
    /// Whether `count` arguments (names included) suit the arity.
    #[inline]
    pub fn accepts(&self, count: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 {
            count >= wanted
        } else {
            count == wanted
        }
    }

    /// Whether the command may change the key space.
    pub fn is_write(&self) -> bool {
        self.flags.contains(Flags::WRITE)
    }

    /// Sets the command's kind.
    ///
    /// # Panics
    /// If the kind was set before.
    #[must_use]
    pub const fn of(mut self, kind: Kind) -> Self {
        assert!(matches!(self.kind, Kind::Other), "a command has one kind");
        self.kind = kind;
        self
    }

    /// Adds flags.
    #[must_use]
    pub const fn with(mut self, flags: Flags) -> Self {
        self.flags = self.flags.with(flags);
        self
    }

    /// Sets the cost.
    #[must_use]
    pub const fn cost(mut self, cost: Cost) -> Self {
        self.cost = cost;
        self
    }

    /// Sets the syntax.
    #[must_use]
    pub const fn syntax(mut self, syntax: &'static str) -> Self {
        self.syntax = syntax;
        self
    }

    /// Sets the tips.
    #[must_use]
    pub const fn tips(mut self, tips: &'static [Tip]) -> Self {
        self.tips = tips;
        self
    }
}

/// What the running time of a command depends on. The server runs the long requests of most kinds as jobs, away from its shards.
#[derive(Clone, Copy, Debug)]
pub enum Cost {
    /// Only a command that is O(1) or has the flag [`Flags::FAST`] may leave its cost unstated.
    Unstated,
    /// The size of the request bounds the time, apart from a logarithm.
    Request,
    /// The time grows with the data, but the command never runs as a job. The manual must list it.
    InPlace,
    /// The command goes through all values that it reads.
    Values,
    /// The command goes through the smallest value that it reads, and looks into the others.
    Smallest,
    /// The time is the product of the lengths of the values.
    Product,
    /// The command goes through a part of the first value that it reads. The function gives the number of these elements from the
    /// arguments and the length of the value, if that is possible.
    Part(fn(Args<'_>, usize) -> Option<usize>),
    /// The command goes through the names of the keys.
    Keyspace,
    /// The command runs a script, whose time is known only from its earlier runs.
    Script,
    /// The command searches an index.
    Query,
}

/// Tells cluster clients how to route a command and join its replies (<https://redis.io/docs/latest/develop/reference/command-tips/>).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tip {
    /// The reply may differ for the same data.
    RandomOutput,
    /// The order within the reply may differ for the same data.
    RandomOrder,
    /// Send the command to every primary and replica.
    AllNodes,
    /// Send the command to every primary.
    AllShards,
    /// Split the command by the slots of its keys.
    MultiShard,
    /// The client needs code of its own to route the command.
    SpecialRequest,
    /// The command succeeds if it does on every node.
    AllSucceeded,
    /// The command succeeds if it does on one node.
    OneSucceeded,
    /// Add the replies.
    Sum,
    /// Take the smallest reply.
    Min,
    /// Combine the replies, element by element, with a logical and.
    LogicalAnd,
    /// The client needs code of its own to join the replies.
    SpecialResponse,
}

impl Tip {
    /// The tip as `COMMAND INFO` shows it.
    pub fn name(self) -> &'static str {
        match self {
            Self::RandomOutput => "nondeterministic_output",
            Self::RandomOrder => "nondeterministic_output_order",
            Self::AllNodes => "request_policy:all_nodes",
            Self::AllShards => "request_policy:all_shards",
            Self::MultiShard => "request_policy:multi_shard",
            Self::SpecialRequest => "request_policy:special",
            Self::AllSucceeded => "response_policy:all_succeeded",
            Self::OneSucceeded => "response_policy:one_succeeded",
            Self::Sum => "response_policy:agg_sum",
            Self::Min => "response_policy:agg_min",
            Self::LogicalAnd => "response_policy:agg_logical_and",
            Self::SpecialResponse => "response_policy:special",
        }
    }

    /// Whether the tip is a `request_policy` or a `response_policy`.
    pub fn is_policy(self) -> bool {
        !matches!(self, Self::RandomOutput | Self::RandomOrder)
    }
}
