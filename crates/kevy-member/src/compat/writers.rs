//! Notices that `scopes` names another writer than at the last start, by `writers.meta`.

use crate::compat::context::Context;
use kevy_log::{DiskOperation, DiskResult, DiskTask, SmallFile, SmallFileEvent};
use kevy_proto::scope::{MAX_WRITERS_BYTES, WRITERS_FILE, decode_writers, encode_writers};
use kevy_proto::time::Instant;

#[derive(Debug, Default)]
pub(crate) struct Writers {
    file: SmallFile,
    /// The new text. It waits until `scopes.meta` has the changes, or a crash would lose them.
    unsaved: Option<String>,
}

impl Writers {
    pub(crate) fn read(&mut self) {
        self.file.read(WRITERS_FILE, MAX_WRITERS_BYTES);
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.file.is_busy()
    }

    pub(crate) fn poll_disk(&mut self, cx: &Context, now: Instant) -> Option<DiskOperation> {
        let mut scopes = cx.router.table().iter();
        let is_due = |_: &mut String| scopes.all(|(scope, _)| cx.ownership.is_copy_saved(scope));
        if let Some(text) = self.unsaved.take_if(is_due) {
            self.file.replace(WRITERS_FILE, text);
        }
        self.file.poll(DiskTask::Scopes, now)
    }

    pub(crate) fn handle_disk(&mut self, cx: &mut Context, result: &DiskResult, now: Instant) {
        let Some(SmallFileEvent::Read(bytes)) = self.file.handle(result, now) else {
            return;
        };
        let (old, table) = (decode_writers(&bytes), cx.router.table());
        for (prefix, former) in old.iter().flatten() {
            if let Some(scope) = table.find(prefix.as_bytes())
                && let writer = table.scope(scope).writer
                && writer != *former
            {
                tracing::info!(
                    "The configured writer of scope '{prefix}' is now {writer}, and was {former}"
                );
                cx.ownership.note_writer_changed(scope, now);
            }
        }
        let named = table
            .iter()
            .filter(|(scope, _)| table.unscoped() != Some(*scope));
        let new: Vec<_> = named
            .map(|(_, row)| (row.prefix.clone(), row.writer))
            .collect();
        self.unsaved = (old.as_ref() != Some(&new)).then(|| encode_writers(&new));
    }
}
