//! Rebuilds the data as of a point in the history.

use super::changes::Positions;
use super::reader::FrameReader;
use super::{Cut, Listing, Name};
use crate::counting::Counting;
use crate::notes::Notes;
use crate::pieces::Joiner;
use crate::replay::replay_selected;
use crate::{DirectoryFault, Disk, LoadReason, Opener, changes_libraries};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::domain::Copies;
use kevy_proto::log::{Entry, Item, Requests, SegmentHeader};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;

/// A callback that gets the effects of an entry, and may fail with the description of one.
type VisitEffects<'a> = dyn FnMut(&Requests<'_>) -> Result<(), String> + 'a;

/// A server's data, restored to a point in time.
#[derive(Debug, Default)]
pub struct State {
    /// The keys, including those that have expired since that time.
    pub keyspace: Option<Keyspace>,
    /// The `FUNCTION` commands that rebuild the function libraries.
    pub libraries: Vec<RequestBuffer>,
    now: Now,
    counting: Counting,
    notes: Notes,
    /// The id of the server run that wrote the last-read file.
    run: u64,
    /// How many keys the snapshot says that it has.
    said_keys: Option<u64>,
    /// The first request that could not be applied.
    failed: Option<String>,
}

/// Replays the files up to the restore point `cut`. Without an `opener`, it computes only replication positions and loads no keys.
///
/// # Errors
/// If a file is damaged or missing, and the restore point cannot be reached from an earlier snapshot either.
pub async fn restore(
    disk: &mut impl Disk,
    cut: &Cut,
    opener: Option<&Opener>,
) -> Result<State, DirectoryFault> {
    let mut end = cut.files.len();
    loop {
        let base = cut.files[..end]
            .iter()
            .rposition(|name| !name.is_segment)
            .unwrap_or(0);
        let (mut state, mut joiner) = (State::default(), Joiner::default());
        if let Some(opener) = opener {
            state
                .keyspace
                .insert(Keyspace::new(opener.seed))
                .set_expiry_mode(ExpiryMode::Ignore);
            state.now = opener.now;
        }
        match state
            .read_file(disk, cut.files[base], cut.before, &mut joiner, &mut |_| {
                Ok(())
            })
            .await
        {
            // The snapshot is unusable, so retry from an earlier one and replay more segments.
            Err(_) if base > 0 => {
                end = base;
                continue;
            }
            read => read?,
        }
        for name in cut.files[base + 1..].iter().filter(|name| name.is_segment) {
            state
                .read_file(disk, *name, cut.before, &mut joiner, &mut |_| Ok(()))
                .await?;
        }
        return Ok(state);
    }
}

/// Reads every snapshot to its end, and returns what is wrong with them.
pub async fn verify_snapshots(disk: &mut impl Disk, listing: &Listing) -> Vec<DirectoryFault> {
    let mut faults = Vec::new();
    for name in listing.names.iter().filter(|name| !name.is_segment) {
        faults.extend(
            State::default()
                .read_file(disk, *name, 0, &mut Joiner::default(), &mut |_| Ok(()))
                .await
                .err(),
        );
    }
    faults
}

impl State {
    /// The state's position in the replication stream, if it has one.
    pub fn position(&self) -> Option<&Position> {
        self.counting.position()
    }

    /// The replication state of each scope, if the server that wrote the files had scopes.
    pub fn copies(&self) -> Option<&Copies> {
        self.notes.copies.as_ref()
    }

    /// Applies a whole snapshot, or the entries of a segment that lie `before` a position. `visit` gets their effects too.
    pub(super) async fn read_file(
        &mut self,
        disk: &mut impl Disk,
        name: Name,
        before: u64,
        joiner: &mut Joiner,
        visit: &mut VisitEffects<'_>,
    ) -> Result<(), DirectoryFault> {
        let (mut reader, before) = (
            FrameReader::open(disk, name).await?,
            if name.is_segment { before } else { u64::MAX },
        );
        self.enter(&reader.header);
        while reader.position < before
            && let Some(frame) = reader.next(disk).await?
        {
            let mut positions = Positions::of(&frame);
            // Only the frame with the restore point needs its positions counted.
            let is_whole = frame.position + frame.len_bytes() as u64 <= before;
            let read = joiner.read_items(frame.entries, |item| {
                let position = match &item {
                    Item::Entry(Entry::Effects(requests) | Entry::Part(_, requests))
                        if !is_whole =>
                    {
                        positions.take(requests).start
                    }
                    Item::Entry(_) | Item::Note(_) => positions.next(),
                };
                if position < before {
                    self.take(item, name.is_segment, visit);
                }
                Ok(())
            });
            read.map_err(|fault| reader.fault(LoadReason::Entry(fault)))?;
            if let Some(request) = self.failed.take() {
                return Err(DirectoryFault::Request(name.to_string(), request));
            }
        }
        match (
            self.said_keys,
            self.keyspace.as_ref().map(|keys| keys.len() as u64),
        ) {
            _ if name.is_segment => Ok(()),
            (None, _) => Err(reader.fault(LoadReason::Incomplete)),
            (Some(said), Some(found)) if said != found => {
                Err(reader.fault(LoadReason::Keys { said, found }))
            }
            (Some(_), _) => Ok(()),
        }
    }

    pub(super) fn notes(&self) -> &Notes {
        &self.notes
    }

    /// Notes that the next items come from the file with this header.
    pub(super) fn enter(&mut self, header: &SegmentHeader) {
        if std::mem::replace(&mut self.run, header.run) != header.run {
            // The server restarted here. `pending` is replication metadata about the next entry, and a crash may have lost that entry.
            self.notes.pending = None;
        }
    }

    /// Applies one log item. Returns whether it contained writes.
    pub(super) fn take(
        &mut self,
        item: Item<'_>,
        in_log: bool,
        visit: &mut VisitEffects<'_>,
    ) -> bool {
        match item {
            Item::Note(note) => self.notes.take_note(note),
            Item::Entry(Entry::Position(position)) => self.counting.restart(&position),
            Item::Entry(Entry::SnapshotEnd { keys }) => self.said_keys = Some(keys),
            Item::Entry(Entry::Effects(requests) | Entry::Part(_, requests)) => {
                if in_log {
                    self.counting.count(true, false, false);
                    self.notes.count_entry();
                }
                self.apply(&requests);
                self.failed = self.failed.take().or_else(|| visit(&requests).err());
                return true;
            }
            Item::Entry(_) => {}
        }
        false
    }

    fn apply(&mut self, requests: &Requests<'_>) {
        if let Some(keyspace) = self.keyspace.as_mut().filter(|_| self.failed.is_none()) {
            let applied = replay_selected(keyspace, self.now, requests, None, |effect| {
                self.libraries
                    .extend(changes_libraries(effect).then(|| RequestBuffer::from_args(effect)));
                !changes_libraries(effect)
            });
            self.failed = applied.err();
        }
    }
}
