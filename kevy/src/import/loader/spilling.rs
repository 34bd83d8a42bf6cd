//! Keeps an import at the start of a server within that server's `maxmemory`.

use super::{Loader, Refusal};
use crate::import::preload::spill_above;
use kevy_proto::resp::Args;
use std::path::Path;

/// Whether the importer looks at the key of a command, or at its result, so that it cannot run later.
fn is_inspected(args: Args<'_>) -> bool {
    let name = args.at(0).to_ascii_uppercase();
    name.starts_with(b"JSON.") || matches!(&name[..], b"XCLAIM" | b"XGROUP")
}

impl Loader {
    /// Sets the keys that exceed `limit_bytes` aside in `directory`, unless they can be written to their snapshot at once.
    pub(in crate::import) fn within(mut self, limit_bytes: usize, directory: &Path) -> Self {
        self.memory_bytes = self.memory_bytes.min(limit_bytes / 4);
        self.spill = Some(spill_above(limit_bytes, directory));
        self
    }

    pub(super) fn set_aside_if_exceeded(&mut self, key: &[u8]) {
        if let Some(spill) = &mut self.spill {
            let database = self.keyspace.database();
            spill.set_aside_if_exceeded(&mut self.keyspace, self.now, database, key);
        }
    }

    pub(super) fn fetch_if_inspected(&mut self, args: Args<'_>) -> Result<(), Refusal> {
        if is_inspected(args) {
            self.fetch(args)
        } else {
            Ok(())
        }
    }

    /// Brings the keys of a command back into memory.
    pub(super) fn fetch(&mut self, args: Args<'_>) -> Result<(), Refusal> {
        let Some(spill) = &mut self.spill else {
            return Ok(());
        };
        let database = self.keyspace.database();
        (spill.fetch_for(&mut self.keyspace, self.now, database, args)).map_err(Refusal::Spilled)
    }

    /// Returns whether the command was set aside with its key.
    pub(super) fn defer(&mut self, args: Args<'_>) -> Result<bool, Refusal> {
        let Some(spill) = self.spill.as_mut().filter(|_| !is_inspected(args)) else {
            return Ok(false);
        };
        let database = self.keyspace.database();
        (spill.intercept(&mut self.keyspace, self.now, (database, args))).map_err(Refusal::Spilled)
    }
}
