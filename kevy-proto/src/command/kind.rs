//! Classifies commands by behaviour that their flags and key positions do not express.

/// What a command does. It decides the flags of its keys and any special treatment, so no code compares names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Reads its keys, or reads and changes them.
    #[default]
    Other,
    /// Looks at a key without returning its contents.
    Inspect,
    /// Reads strings of many keys.
    MultiGet,
    /// Reads a value, and may update a cache stored in it, as `PFCOUNT` does.
    CachedRead,
    /// Reads a stream for a consumer group.
    GroupRead,
    /// Lists or counts all keys.
    Enumerate,
    /// Sets keys that do not exist.
    Create,
    /// Replaces whole values.
    Overwrite,
    /// Replaces a value; options make it compare or return the old one.
    Set,
    /// Reads or changes a value, as its options say.
    Bitfield,
    /// Adds to a value.
    Insert,
    /// Changes a value without returning it.
    Update,
    /// Removes elements.
    Trim,
    /// Updates and removes elements.
    UpdateAndTrim,
    /// Removes and returns elements.
    Pop,
    /// Moves an element to a second key.
    Transfer,
    /// Removes keys.
    Delete,
    /// Removes a key; options make it compare the value.
    DeleteIf,
    /// Replaces the first key with a result from the others.
    Store,
    /// Like `Store`, but Redis's key specification flags the destination as updated instead of overwritten.
    StoreAsUpdate,
    /// Adds the other keys to the first.
    Merge,
    /// Reads the first key, and may store the result in another.
    Search,
    /// `SORT`: like `Search`, but its `BY` and `GET` patterns may read further keys.
    Sort,
    /// Copies a value, perhaps to another database.
    Copy,
    /// Renames a key.
    Rename,
    /// Renames a key, unless the new name exists.
    RenameIfAbsent,
    /// Moves a key to another database.
    Move,
    /// Exchanges two databases.
    SwapDatabases,
    /// Empties the selected database.
    FlushDatabase,
    /// Empties all databases.
    FlushAll,
    /// Runs a script by its source.
    Eval,
    /// Runs a script by its digest.
    EvalSha,
    /// Runs a function of a library.
    Function,
    /// Begins a transaction.
    Multi,
    /// Runs a transaction.
    Exec,
    /// Ends a transaction without running it, and perhaps the session.
    Discard,
    /// Watches keys.
    Watch,
    /// Chooses a database.
    Select,
    /// Publishes to a channel.
    Publish,
    /// Publishes to a shard channel.
    ShardPublish,
    /// Begins subscriptions.
    Subscribe,
    /// Ends subscriptions.
    Unsubscribe,
    /// Makes the session a monitor.
    Monitor,
    /// Acts on the connection, although Redis documents it in another command group.
    Connection,
    /// Reads no keys, so within a transaction it gives the same result on whichever server runs it.
    Stateless,
    /// Reads the clock.
    Time,
    /// Waits until the session's writes are replicated or durable.
    Wait,
    /// Reads or waits for a position in the replication stream.
    Position,
    /// Reports server status to operators, but lacks the `ADMIN` flag.
    Status,
    /// Must run with all shards locked, although it names no keys.
    Exclusive,
    /// Chooses a primary to follow.
    ReplicaOf,
    /// May give up the primary role.
    StepDown,
    /// Changes the definition of a search index, or an alias.
    DefineIndex,
    /// Reads the documents of the search index at argument 1.
    Query,
    /// Continues a query of the search index at argument 2.
    QueryCursor,
    /// Reports the size of the search index at argument 1.
    DescribeIndex,
}

impl Kind {
    /// Whether the command gives a value another key or database.
    pub const fn renames(self) -> bool {
        matches!(self, Self::Rename | Self::RenameIfAbsent | Self::Move)
    }

    /// Whether the command runs Lua code on keys.
    pub const fn is_script(self) -> bool {
        matches!(self, Self::Eval | Self::EvalSha | Self::Function)
    }

    /// Whether the command publishes a message.
    pub const fn publishes(self) -> bool {
        matches!(self, Self::Publish | Self::ShardPublish)
    }
}
