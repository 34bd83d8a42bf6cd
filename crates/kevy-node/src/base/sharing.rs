//! Counts accesses to memory that cores share. `INFO` reports them, so that the cost of contention shows even on a
//! machine with few cores.

/// A kind of access to memory that several shards write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sharing {
    /// A shard took the global lock exclusively.
    GlobalLocks,
    LogLocks,
    TicketLocks,
    /// A shard wrote a process-wide variable: the count of unfinished commits that the next log entry waits for, the list of stores with
    /// unlogged commits, or the used memory.
    CounterWrites,
    /// A shard has locked another shard's part of the keyspace (its store).
    ForeignLatches,
    /// Batched requests were queued for another shard's store.
    QueuedParts,
    /// A message was sent to another shard, which wakes it if it sleeps.
    Messages,
}

impl Sharing {
    /// The fields of `INFO`, in the order of the variants.
    pub(crate) const FIELDS: [&str; 7] = [
        // This field was released under an earlier name of the global lock.
        "shard_permit_locks",
        "shard_log_locks",
        "shard_ticket_locks",
        "shard_counter_writes",
        "shard_foreign_latches",
        "shard_queued_parts",
        "shard_messages",
    ];
}
