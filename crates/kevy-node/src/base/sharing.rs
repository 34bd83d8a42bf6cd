//! Counts accesses to memory that cores share. `INFO` reports them, so that the cost of contention shows even on a
//! machine with few cores.

/// A kind of access to memory that several shards write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sharing {
    /// The permit was taken by one shard alone.
    PermitLocks,
    LogLocks,
    TicketLocks,
    /// A counter of the whole process was written: the pins of an epoch, the list of lanes with commits, or the used memory.
    CounterWrites,
    /// A shard has latched another shard's store.
    ForeignLatches,
    /// A part was queued for another shard's store.
    QueuedParts,
    /// A message was sent to another shard, which wakes it if it sleeps.
    Messages,
}

impl Sharing {
    /// The fields of `INFO`, in the order of the variants.
    pub(crate) const FIELDS: [&str; 7] = [
        "shard_permit_locks",
        "shard_log_locks",
        "shard_ticket_locks",
        "shard_counter_writes",
        "shard_foreign_latches",
        "shard_queued_parts",
        "shard_messages",
    ];
}
