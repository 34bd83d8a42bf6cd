//! The commands that a session queues between `MULTI` and `EXEC`.

use kevy_proto::resp::{Args, RequestBuffer};

/// The bytes charged for each queued command in addition to its arguments.
const OVERHEAD_BYTES: usize = 104;

/// Commands of a session that wait for `EXEC`. `client_query_buffer_limit` bounds it.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    commands: Vec<Queued>,
    bytes: usize,
    tainted: bool,
}

/// A command that waits for `EXEC`.
#[derive(Debug)]
pub(crate) struct Queued {
    /// The command's index in the command table.
    pub index: usize,
    /// Its arguments.
    pub request: RequestBuffer,
}

impl Queue {
    /// Whether a command was refused while queueing, so that `EXEC` will abort.
    pub(crate) fn is_tainted(&self) -> bool {
        self.tainted
    }

    /// The estimated size of the queue in bytes.
    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes
    }

    /// How many commands wait.
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The commands, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Queued> {
        self.commands.iter()
    }

    pub(crate) fn push(&mut self, index: usize, args: Args<'_>) {
        // After a queueing error `EXEC` will abort, so later commands are not stored.
        if !self.tainted {
            let request = RequestBuffer::from_args(args);
            self.bytes += request.len_bytes() + OVERHEAD_BYTES;
            self.commands.push(Queued { index, request });
        }
    }

    pub(crate) fn taint(&mut self) {
        *self = Self {
            tainted: true,
            ..Self::default()
        };
    }
}
