//! Reads a running server's log in order, from one of its snapshots on, and goes on as the log grows.

use super::reader::FrameReader;
use super::track::replaces_keys;
use super::{Head, Name, State};
use crate::pieces::Joiner;
use crate::{DirectoryFault, Disk, LoadReason};
use kevy_proto::log::{Entry, Item, Requests};

/// What [`Tail::read`] comes across.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// An entry with effects.
    Entry {
        /// When it was logged, in Unix milliseconds.
        time: u64,
        /// Its position, as [`Timeline`](super::Timeline) counts it.
        position: u64,
        /// Its effects.
        requests: Requests<'a>,
    },
    /// The keys have changed here in ways that are not logged, as by a full sync.
    Gap,
}

/// A place in a server's log.
#[derive(Debug)]
pub struct Tail {
    /// The snapshot at which reading began, unless that was the empty beginning of the log.
    snapshot: Option<Name>,
    /// The time of that snapshot, or 0 if it has none.
    since: u64,
    segment: Name,
    /// Where the next frame begins.
    position: u64,
    joiner: Joiner,
    /// It counts the replication positions, and has no keys.
    state: State,
}

impl Tail {
    /// Begins at the newest snapshot whose time and position `is_early` accepts, or else at the oldest.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub async fn find(
        server: &mut impl Disk,
        head: Head,
        is_early: impl Fn(u64, u64) -> bool,
    ) -> Result<Self, DirectoryFault> {
        let mut found = (head.snapshot == 0).then_some((None, 0, 0));
        for number in (head.oldest_snapshot.max(1)..=head.snapshot).rev() {
            let name = Name::snapshot(head.generation, number);
            let mut reader = match FrameReader::open(server, name).await {
                // Not every segment begins with a snapshot, and the history thins its snapshots out.
                Err(DirectoryFault::Missing(_)) => continue,
                reader => reader?,
            };
            let (time, position) = (reader.stamp(server).await?.time, reader.header.position);
            found = Some((Some(name), time, position));
            if is_early(time, position) {
                break;
            }
        }
        let (snapshot, since, position) =
            found.ok_or_else(|| DirectoryFault::Missing("the newest snapshot".into()))?;
        let segment = Name::segment(head.generation, snapshot.map_or(1, |name| name.number));
        Ok(Self::at(snapshot, since, segment, position))
    }

    fn at(snapshot: Option<Name>, since: u64, segment: Name, position: u64) -> Self {
        Self {
            snapshot,
            since,
            segment,
            position,
            joiner: Joiner::default(),
            state: State::default(),
        }
    }

    /// Another reader at the same place. This one must not have read anything yet.
    #[must_use]
    pub fn twin(&self) -> Self {
        Self::at(self.snapshot, self.since, self.segment, self.position)
    }

    /// The time of the snapshot at which reading began, in Unix milliseconds. It is 0 if the keys had no earlier state in this log.
    pub fn since(&self) -> u64 {
        self.since
    }

    /// The position up to which the log has been read.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The replication positions up to which the log has been read. They are known only after [`Tail::read_snapshot`].
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Passes the effects of the first snapshot to `visit`, which may fail with the description of one.
    ///
    /// # Errors
    /// If the file cannot be read, or `visit` fails.
    pub async fn read_snapshot(
        &mut self,
        server: &mut impl Disk,
        visit: &mut dyn FnMut(&Requests<'_>) -> Result<(), String>,
    ) -> Result<(), DirectoryFault> {
        let Some(name) = self.snapshot else {
            return Ok(());
        };
        (self.state)
            .read_file(server, name, 0, &mut Joiner::default(), visit)
            .await
    }

    /// Passes what is logged up to `head` to `visit`. It stops soon after that has returned false, and cannot go on then.
    ///
    /// # Errors
    /// If a file cannot be read. It can go on after a failure of `server`.
    pub async fn read(
        &mut self,
        server: &mut impl Disk,
        head: Head,
        visit: &mut dyn FnMut(Step<'_>) -> bool,
    ) -> Result<(), DirectoryFault> {
        let (mut reader, mut goes_on) = (FrameReader::open(server, self.segment).await?, true);
        reader.seek(self.position);
        loop {
            self.state.enter(&reader.header);
            while self.position < head.position
                && goes_on
                && let Some(frame) = reader.next(server).await?
            {
                let (time, mut position, state) = (frame.epoch, frame.position, &mut self.state);
                let read = self.joiner.read_items(frame.entries, |item| {
                    if let Item::Entry(Entry::Effects(requests) | Entry::Part(_, requests)) = item {
                        goes_on = goes_on
                            && visit(Step::Entry {
                                time,
                                position,
                                requests,
                            });
                        position += 1;
                    }
                    state.take(item, true, &mut |_| Ok(()));
                    Ok(())
                });
                read.map_err(|fault| reader.fault(LoadReason::Entry(fault)))?;
                self.position = reader.position;
            }
            if !goes_on || self.segment.number >= head.segment {
                return Ok(());
            }
            let (generation, number) = (self.segment.generation, self.segment.number + 1);
            let is_replaced = number <= head.snapshot
                && replaces_keys(server, Name::snapshot(generation, number)).await?;
            reader = FrameReader::open(server, Name::segment(generation, number)).await?;
            if is_replaced || reader.position != self.position {
                self.joiner = Joiner::default();
                goes_on = visit(Step::Gap);
            }
            (self.segment.number, self.position) = (number, reader.position);
        }
    }
}
