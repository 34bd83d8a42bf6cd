//! Released items that kevy no longer uses. They served a log and a stream for each shard.
//!
//! The modules that compare such logs also serve the conversion, the check and the repair of old directories.
#![deprecated(note = "a server has one log and one stream")]
#![expect(deprecated, reason = "released items have to keep working")]

pub(crate) mod consistent_cut;
pub(crate) mod decisions;
pub(crate) mod names;
pub(crate) mod prerequisites;
pub(crate) mod survey;

pub use survey::{Judgement, OpenParts, Survey, judge};

use crate::replay::{changes_libraries, replay_selected};
use crate::{Journal, Loader, SnapshotReader};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry, Requests, SurveyedRun, key_of_effect};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::Now;

/// A primary's snapshot while it arrives.
#[derive(Debug)]
#[deprecated(note = "use `SnapshotReader` and `replay`")]
pub struct IncomingSnapshot {
    reader: SnapshotReader,
    content: ReceivedSnapshot,
    /// The key count in its last entry.
    keys: Option<u64>,
    has_skipped_keys: bool,
    fault: Option<String>,
}

/// What a primary's snapshot holds.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    /// Its keys, in [`ExpiryMode::Ignore`].
    pub keyspace: Keyspace,
    /// Requests that load its function libraries.
    pub libraries: Vec<RequestBuffer>,
    /// The cross-shard transactions in it.
    pub run: SurveyedRun,
    /// The offsets at which the other shards have their parts of these.
    pub reached: Vec<(ShardId, u64)>,
}

impl IncomingSnapshot {
    /// Loads into `keyspace`, which is empty.
    pub fn new(mut keyspace: Keyspace) -> Self {
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        Self {
            reader: SnapshotReader::default(),
            content: ReceivedSnapshot {
                keyspace,
                libraries: Vec::new(),
                run: SurveyedRun::default(),
                reached: Vec::new(),
            },
            keys: None,
            has_skipped_keys: false,
            fault: None,
        }
    }

    /// Loads the keys of the next chunk that `owns` accepts. [`IncomingSnapshot::finish`] reports a fault.
    pub fn take(&mut self, chunk: &[u8], now: Now, owns: impl Fn(&[u8]) -> bool) {
        if self.fault.is_none() {
            let mut reader = std::mem::take(&mut self.reader);
            let read = reader.take(chunk, |entry| self.take_entry(entry, now, &owns));
            (self.reader, self.fault) = (reader, read.err());
        }
    }

    fn take_entry(
        &mut self,
        entry: &Entry<'_>,
        now: Now,
        owns: impl Fn(&[u8]) -> bool,
    ) -> Result<(), String> {
        let content = &mut self.content;
        match entry {
            Entry::Effects(requests) => {
                let selects = |args: Args<'_>| {
                    if changes_libraries(args) {
                        content.libraries.push(RequestBuffer::from_args(args));
                        return false;
                    }
                    let is_own = key_of_effect(args).is_none_or(&owns);
                    self.has_skipped_keys |= !is_own;
                    is_own
                };
                replay_selected(&mut content.keyspace, now, requests, selects)
                    .map_err(|request| format!("cannot apply the command {request}"))?;
            }
            Entry::SnapshotBegin(runs) => content.run = runs.first().cloned().unwrap_or_default(),
            Entry::Reached(reached) => content.reached.clone_from(reached),
            Entry::SnapshotEnd { keys } => self.keys = Some(*keys),
            Entry::Part(..)
            | Entry::Piece(_)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::Position(_)
            | Entry::EarlierRunsSettled => return Err("it has an unexpected entry type".into()),
        }
        Ok(())
    }

    /// The last chunk has arrived.
    ///
    /// # Errors
    /// Why the snapshot is unusable.
    pub fn finish(self) -> Result<ReceivedSnapshot, String> {
        let found = self.content.keyspace.len() as u64;
        let is_share = self.has_skipped_keys && self.keys > Some(found);
        let is_complete = self.reader.is_whole() && (self.keys == Some(found) || is_share);
        match self.fault {
            Some(fault) => Err(fault),
            None if is_complete => Ok(self.content),
            None => Err(format!("it is incomplete after {found} keys")),
        }
    }
}

impl Journal {
    /// Hands out what was appended and is not known to be durable; `None` for what is too long to stand in one frame.
    #[deprecated(note = "keep the effects until `Journal::synced` has passed them")]
    pub fn for_each_undurable(&self, mut take: impl FnMut(Option<Requests<'_>>)) {
        for entry in self.writer.undurable().flat_map(Entries::of).flatten() {
            match entry {
                Entry::Effects(requests) | Entry::Part(_, requests) => take(Some(requests)),
                // Its first pieces may be durable, and gone from here.
                Entry::Piece(_) => take(None),
                Entry::Dropped { .. }
                | Entry::Skipped { .. }
                | Entry::EarlierRunsSettled
                | Entry::Position(_)
                | Entry::Reached(_)
                | Entry::SnapshotBegin(_)
                | Entry::SnapshotEnd { .. } => {}
            }
        }
    }
}

impl Loader {
    /// Whether [`Loader::recover`] has found that some log lacks writes which preceded those of another.
    #[deprecated(note = "one log is never rolled back")]
    pub fn rolls_back(&self) -> bool {
        self.ends().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotFrames;
    use kevy_proto::log::{push_effects, push_snapshot_end};

    fn load(lines: &[&str], keys: u64, owns: fn(&[u8]) -> bool) -> Result<(usize, usize), String> {
        let mut frames = SnapshotFrames::default();
        for line in lines {
            let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
            push_effects(frames.entries(), std::iter::once(request.args()));
        }
        push_snapshot_end(frames.entries(), keys);
        let mut incoming = IncomingSnapshot::new(Keyspace::new(1));
        for chunk in frames.seal(0).concat().chunks(7) {
            incoming.take(chunk, Now::default(), owns);
        }
        let received = incoming.finish()?;
        Ok((received.keyspace.len(), received.libraries.len()))
    }

    #[test]
    fn only_a_complete_snapshot_is_accepted() {
        let lines = ["FUNCTION LOAD x", "SET a 1", "SET b 2"];
        assert_eq!(load(&lines, 2, |_| true), Ok((2, 1)));
        assert_eq!(load(&lines, 2, |key| key == b"a"), Ok((1, 1)));
        let incomplete = "it is incomplete after 2 keys";
        assert_eq!(load(&lines, 3, |_| true), Err(incomplete.into()));
        let unknown = "cannot apply the command NEWER a";
        assert_eq!(load(&["NEWER a"], 0, |_| true), Err(unknown.into()));
    }
}
