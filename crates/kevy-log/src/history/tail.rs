//! Reads a running server's log in order, from one of its snapshots on, and goes on as the log grows.

use super::changes::Positions;
use super::reader::FrameReader;
use super::track::replaces_keys;
use super::{Changes, Head, Name, State};
use crate::notes::Notes;
use crate::pieces::Joiner;
use crate::{DirectoryFault, Disk, LoadReason};
use kevy_proto::domain::{Contents, Copies, Note, Regions};
use kevy_proto::log::{Entry, Item, Requests, Scoped, key_of_effect};
use kevy_proto::resp::Args;

/// What [`Tail::read`] comes across.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// An entry with effects.
    Entry(Logged<'a>),
    /// All keys have changed here in ways that are not logged, as by a full sync.
    Gap,
    /// The server has stopped following the scope with this prefix, or its copy does not continue the earlier one. The second field has
    /// all scopes.
    ScopeGap(&'a str, &'a Copies),
}

/// An entry with effects.
#[derive(Clone, Copy, Debug)]
pub struct Logged<'a> {
    /// When it was logged, in Unix milliseconds.
    pub time: u64,
    /// The position of its first unit, as [`Timeline`](super::Timeline) counts it.
    pub position: u64,
    requests: Requests<'a>,
    notes: &'a Notes,
}

impl Logged<'_> {
    /// Its effects. Those that only maintain the server's copy of a scope have the cause [`Cause::Sync`](super::Cause::Sync).
    pub fn changes(&self) -> Changes<'_> {
        let mut changes = Changes::of(&self.requests);
        changes.set_sync(|effect| self.is_of_sync(effect));
        changes
    }

    /// Whether an effect changes a scope in which this entry has no replication position.
    fn is_of_sync(&self, effect: Args<'_>) -> bool {
        let (Some(Note::Records(positions) | Note::Written(positions)), Some(copies)) =
            (&self.notes.pending, &self.notes.copies)
        else {
            return false;
        };
        let scopes = copies
            .0
            .iter()
            .map(|(shape, regions)| (*shape, regions.stem().as_bytes()));
        let has_position = |shape| positions.iter().any(|(other, _)| *other == shape);
        if let Some(key) = key_of_effect(effect) {
            let own = scopes
                .filter(|(_, stem)| key.starts_with(stem))
                .max_by_key(|(_, stem)| stem.len());
            own.is_some_and(|(shape, _)| !has_position(shape))
        } else {
            Scoped::parse(effect).is_some_and(|scoped| {
                !scopes
                    .into_iter()
                    .any(|(shape, stem)| scoped.selects(stem) && has_position(shape))
            })
        }
    }
}

/// The prefixes of the scopes whose copy in `after` is not the one in `before`, or a continuation of it.
fn broken_scopes<'a>(before: &Copies, after: &'a Copies) -> impl Iterator<Item = &'a str> {
    let history =
        |regions: &'_ Regions<Contents>| regions.only().and_then(Contents::history).cloned();
    let broken = after.0.iter().filter(move |(shape, regions)| {
        let earlier = before.0.iter().find(|(other, _)| other == shape);
        let histories = earlier
            .and_then(|(_, earlier)| history(earlier))
            .zip(history(regions));
        histories.is_none_or(|(earlier, later)| !later.includes(earlier.position()))
    });
    broken.map(|(_, regions)| &**regions.stem())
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
            // A full sync can have set the earlier files aside, and left one of their snapshots behind.
            let segment = FrameReader::open(server, Name::segment(head.generation, number)).await;
            if matches!(segment, Err(DirectoryFault::Missing(_))) {
                break;
            }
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

    /// A reader at a late frame whose time and position `is_early` accepts, or else at the same place. Little of the log is read to find
    /// it, so its [state](Tail::state) is unknown. This reader must not have read anything.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub async fn skip(
        &self,
        server: &mut impl Disk,
        head: Head,
        is_early: impl Fn(u64, u64) -> bool,
    ) -> Result<Self, DirectoryFault> {
        /// How much of the log is searched first, and how closely the frame is found.
        const STEP_BYTES: u64 = 64 * 1024;
        let mut found = Self::at(self.snapshot, self.since, self.segment, self.position);
        // A bisection finds the last segment that begins early.
        let (mut last, mut end) = (head.segment, head.position);
        while found.segment.number < last {
            let name = Name {
                number: last - (last - found.segment.number) / 2,
                ..found.segment
            };
            let reader = FrameReader::open(server, name).await?;
            let start = reader.position;
            match reader.find_frame(server, start..start + 1).await? {
                Some((time, position)) if is_early(time, position) => {
                    (found.segment, found.position) = (name, start);
                }
                Some(_) | None => (last, end) = (name.number - 1, start),
            }
        }
        // The wanted time is usually recent, so the search within the segment goes back from its end in growing steps.
        let (reader, mut step) = (FrameReader::open(server, found.segment).await?, STEP_BYTES);
        while found.position + STEP_BYTES < end {
            let middle = found.position.midpoint(end).max(end.saturating_sub(step));
            step = step.saturating_mul(2);
            match reader.find_frame(server, middle..end).await? {
                Some((time, position)) if is_early(time, position) => found.position = position,
                Some(_) | None => end = middle,
            }
        }
        Ok(found)
    }

    /// Another reader at the same place, which knows the scopes without reading the whole snapshot. This one must not have read anything.
    ///
    /// # Errors
    /// If the snapshot cannot be read.
    pub async fn twin(&self, server: &mut impl Disk) -> Result<Self, DirectoryFault> {
        let mut twin = Self::at(self.snapshot, self.since, self.segment, self.position);
        let Some(name) = self.snapshot else {
            return Ok(twin);
        };
        let (mut reader, mut joiner, mut has_keys) = (
            FrameReader::open(server, name).await?,
            Joiner::default(),
            false,
        );
        // The note of the scopes comes before the keys.
        while !has_keys && let Some(frame) = reader.next(server).await? {
            let read = joiner.read_items(frame.entries, |item| {
                has_keys |= twin.state.take(item, false, &mut |_| Ok(()));
                Ok(())
            });
            read.map_err(|fault| reader.fault(LoadReason::Entry(fault)))?;
        }
        Ok(twin)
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
                let (time, mut positions, state) =
                    (frame.time(), Positions::of(&frame), &mut self.state);
                let read = self.joiner.read_items(frame.entries, |item| {
                    let mut before = None;
                    if let Item::Entry(Entry::Effects(requests) | Entry::Part(_, requests)) = item {
                        let (notes, position) = (state.notes(), positions.take(&requests).start);
                        goes_on = goes_on
                            && visit(Step::Entry(Logged {
                                time,
                                position,
                                requests,
                                notes,
                            }));
                    } else if let Item::Note(Note::All(_) | Note::One(..)) = item {
                        before = Some(state.copies().cloned().unwrap_or_default());
                    }
                    state.take(item, true, &mut |_| Ok(()));
                    if let Some((before, after)) = before.as_ref().zip(state.copies()) {
                        goes_on = goes_on
                            && broken_scopes(before, after)
                                .all(|stem| visit(Step::ScopeGap(stem, after)));
                    }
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
