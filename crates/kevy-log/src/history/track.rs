//! Continuous backup. A *track* is a copy of one snapshot of a server, and of the log that follows that snapshot.
//!
//! The frames keep their log positions, but are stored in short, separately numbered segments. Each header records the server's segment
//! number and run id, which suffices to resume after a restart. Only the last segment changes, and only by appending.

use super::reader::FrameReader;
use super::{Form, Listing, Name, empty_snapshot};
use crate::directory::{perform, replace};
use crate::manifest::{numbers, sealed, unsealed};
use crate::pieces::framed;
use crate::texts::read_text;
use crate::{DirectoryFault, Disk, DiskAction, PIECE_BYTES, SEGMENT_BYTES};
use kevy_proto::log::{Frame, SEGMENT_HEADER_BYTES, SegmentHeader, checksum};

/// The file that records the time up to which the backup is complete.
const PROGRESS_FILE: &str = "kevy.progress";
const PROGRESS_TITLE: &str = "kevy progress 1";
/// The maximum time span of one backup segment, in milliseconds.
const SEGMENT_MS: u64 = 60_000;

/// The extent of a server's files that a continuous backup may copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The generation in the names of the server's files.
    pub generation: u64,
    /// The number of the oldest snapshot. 0 stands for the empty beginning of the log.
    pub oldest_snapshot: u64,
    /// The number of the newest snapshot.
    pub snapshot: u64,
    /// The number of the last segment.
    pub segment: u64,
    /// The position up to which the log is durable. Later data may be lost in a crash.
    pub position: u64,
    /// Everything logged up to this time lies before `position`. 0 if unknown.
    pub time: u64,
}

const HEAD_FORM: &str = "generation # snapshots # to # segment # position # time #";

impl Head {
    /// The reply to `BACKUP.HEAD`.
    pub fn encode(self) -> String {
        let Self {
            generation,
            oldest_snapshot,
            snapshot,
            segment,
            position,
            time,
        } = self;
        format!(
            "generation {generation} snapshots {oldest_snapshot} to {snapshot} segment {segment} position {position} time {time}"
        )
    }

    /// Parses the reply to `BACKUP.HEAD`.
    pub fn parse(text: &str) -> Option<Self> {
        let [
            generation,
            oldest_snapshot,
            snapshot,
            segment,
            position,
            time,
        ] = numbers(text, HEAD_FORM)?;
        Some(Self {
            generation,
            oldest_snapshot,
            snapshot,
            segment,
            position,
            time,
        })
    }
}

/// The outcome of [`Track::follow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Followed {
    /// The backup has all of the server's durable log.
    CaughtUp,
    /// The server's log no longer continues this backup. A new backup can start from the snapshot with this number.
    Ended(u64),
}

/// Appends a server's log to a continuous backup. After an error it must be [resumed](Track::resume).
#[derive(Debug)]
pub struct Track {
    /// The last segment, and its header.
    name: Name,
    header: SegmentHeader,
    /// Where the next frame begins.
    position: u64,
    unwritten: Vec<u8>,
    /// The time of the segment's first frame.
    since: Option<u64>,
    /// The position, time and checksum of the last frame copied before resuming. Cleared once the server proves to have that frame.
    unverified: Option<Identity>,
    /// The server's number for the snapshot that this backup starts from.
    snapshot: u64,
    /// The time up to which the backup is complete.
    time: u64,
}

type Identity = (u64, u64, u32);

fn identity(frame: &Frame<'_>) -> Identity {
    (frame.position, frame.time(), checksum(frame.entries))
}

/// Returns the time of a segment's first frame, and the identity of its last intact one.
async fn read_to_end(
    disk: &mut impl Disk,
    reader: &mut FrameReader,
) -> Result<Option<(u64, Identity)>, DirectoryFault> {
    let mut found = None;
    loop {
        match reader.next(disk).await {
            Ok(Some(frame)) => {
                found = Some((
                    found.map_or(frame.time(), |(since, _)| since),
                    identity(&frame),
                ));
            }
            // Anything after the last intact frame is copied from the server again.
            Ok(None) | Err(DirectoryFault::Load(_)) => return Ok(found),
            Err(fault) => return Err(fault),
        }
    }
}

/// Reads the progress file. A copy taken of a running backup may lack the file, and then ends at its last frame.
pub(super) async fn read_progress(disk: &mut impl Disk) -> Result<(u64, u64), DirectoryFault> {
    let text = read_text(disk, PROGRESS_FILE).await?.unwrap_or_default();
    let found = unsealed(&text, PROGRESS_TITLE)
        .ok()
        .and_then(|lines| numbers(lines.first()?, "time # position #"));
    Ok(found.unwrap_or_default().into())
}

impl Track {
    /// Copies the snapshot of this number from `server` to an empty `disk`.
    ///
    /// # Errors
    /// If reading from `server` or writing to `disk` fails.
    pub async fn begin(
        disk: &mut impl Disk,
        server: &mut impl Disk,
        generation: u64,
        snapshot: u64,
    ) -> Result<Self, DirectoryFault> {
        let file = Name::snapshot(generation, 1).with(Form::Kept).to_string();
        let header = FrameReader::open(server, Name::segment(generation, snapshot.max(1)))
            .await?
            .header;
        if snapshot == 0 {
            perform(disk, &file, DiskAction::Replace(empty_snapshot())).await?;
        } else {
            let mut reader =
                FrameReader::open(server, Name::snapshot(generation, snapshot)).await?;
            perform(
                disk,
                &file,
                DiskAction::Write {
                    offset: 0,
                    bytes: reader.header.encode().to_vec().into(),
                },
            )
            .await?;
            let start = reader.position;
            while let Some(frame) = reader.next(server).await? {
                let (offset, bytes) = (
                    SEGMENT_HEADER_BYTES as u64 + frame.position - start,
                    framed(frame.position, frame.synced, 0, frame.entries),
                );
                perform(disk, &file, DiskAction::Write { offset, bytes }).await?;
            }
            perform(disk, &file, DiskAction::Sync).await?;
        }
        let track = Self::at(Name::segment(generation, 1), header, snapshot);
        perform(
            disk,
            &track.name.to_string(),
            DiskAction::Replace(header.encode().to_vec().into()),
        )
        .await?;
        Ok(track)
    }

    fn at(name: Name, header: SegmentHeader, snapshot: u64) -> Self {
        Self {
            name,
            header,
            position: header.position,
            unwritten: Vec::new(),
            since: None,
            unverified: None,
            snapshot,
            time: 0,
        }
    }

    /// Resumes a backup after its last intact frame. Returns `None` if the backup is finished or lacks a file.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn resume(disk: &mut impl Disk) -> Result<Option<Self>, DirectoryFault> {
        let listing = Listing::read(disk).await?;
        let [
            first,
            ..,
            name @ Name {
                form: Form::Live, ..
            },
        ] = listing.names[..]
        else {
            return Ok(None);
        };
        // Nothing after a missing file could be restored. A complete backup has one snapshot, and segments numbered from 1.
        if first.is_segment || listing.names.len() as u64 - 1 != name.number {
            return Ok(None);
        }
        let mut reader = FrameReader::open(disk, name).await?;
        let mut track = Self::at(
            name,
            reader.header,
            FrameReader::open(disk, first).await?.header.segment,
        );
        (track.since, track.unverified) = read_to_end(disk, &mut reader).await?.unzip();
        if track.unverified.is_none() && name.number > 1 {
            // The last frame is in the previous segment, if that was closed while the server was idle.
            let mut previous = FrameReader::open(
                disk,
                Name {
                    number: name.number - 1,
                    ..name
                },
            )
            .await?;
            if previous.header.segment == reader.header.segment {
                track.unverified = read_to_end(disk, &mut previous)
                    .await?
                    .map(|(_, last)| last);
            }
        }
        (track.position, track.time) = (reader.position, listing.complete_until.0);
        perform(
            disk,
            &name.to_string(),
            DiskAction::Cut {
                length: track.length(),
            },
        )
        .await?;
        Ok(Some(track))
    }

    /// The server's number for the snapshot that this backup starts from.
    pub fn snapshot(&self) -> u64 {
        self.snapshot
    }

    /// The segment that is growing. All earlier ones are complete.
    pub fn last_segment(&self) -> Name {
        self.name
    }

    fn length(&self) -> u64 {
        SEGMENT_HEADER_BYTES as u64 + self.position - self.header.position
    }

    /// Copies the frames up to `head`, durably.
    ///
    /// # Errors
    /// If `disk` or `server` fails.
    pub async fn follow(
        &mut self,
        disk: &mut impl Disk,
        server: &mut impl Disk,
        head: Head,
    ) -> Result<Followed, DirectoryFault> {
        let before = (self.time, self.position);
        let followed = match self.copy(disk, server, head).await {
            Err(DirectoryFault::Missing(_)) if head.oldest_snapshot > self.header.segment => {
                Followed::Ended(head.oldest_snapshot)
            }
            // The server's file is damaged or missing. A new backup from the same snapshot would fail in the same way, so wait until the
            // server's background checksum scan triggers a newer snapshot.
            Err(DirectoryFault::Missing(_) | DirectoryFault::Load(_))
                if self.unverified.is_some() || head.snapshot > self.header.segment =>
            {
                Followed::Ended(head.snapshot)
            }
            Err(DirectoryFault::Disk(_, fault))
                if fault.is_loss() && head.snapshot > self.header.segment =>
            {
                Followed::Ended(head.snapshot)
            }
            copied => copied?,
        };
        if self.position != before.1 {
            self.sync(disk).await?;
        }
        if followed == Followed::CaughtUp && head.time > 0 {
            self.time = head.time;
            // A write-once copy gets a segment only when that is complete, so the last writes must not wait for further ones.
            if self.is_due(head.time) {
                self.roll(disk, self.next_header(), &[]).await?;
            }
        }
        if (self.time, self.position) != before {
            replace(
                disk,
                PROGRESS_FILE,
                sealed(format!(
                    "{PROGRESS_TITLE}\ntime {} position {}\n",
                    self.time, self.position
                )),
            )
            .await?;
        }
        Ok(followed)
    }

    async fn copy(
        &mut self,
        disk: &mut impl Disk,
        server: &mut impl Disk,
        head: Head,
    ) -> Result<Followed, DirectoryFault> {
        let generation = self.name.generation;
        if head.generation != generation
            || head.segment < self.header.segment
            || head.position < self.position
        {
            return Ok(Followed::Ended(head.snapshot));
        }
        let mut reader =
            FrameReader::open(server, Name::segment(generation, self.header.segment)).await?;
        // If the server's directory was restored, repaired or reset, the same file names now hold different frames. Detect that
        // by the run id and the last copied frame, and end this backup.
        if reader.header.run != self.header.run || !self.verify(server, &mut reader).await? {
            return Ok(Followed::Ended(head.snapshot));
        }
        reader.seek(self.position);
        loop {
            while self.position < head.position
                && let Some(frame) = reader.next(server).await?
            {
                self.append(disk, &frame).await?;
            }
            if self.header.segment == head.segment {
                break;
            }
            let number = self.header.segment + 1;
            if number <= head.snapshot
                && replaces_keys(server, Name::snapshot(generation, number)).await?
            {
                return Ok(Followed::Ended(number));
            }
            reader = FrameReader::open(server, Name::segment(generation, number)).await?;
            if (reader.header.segment, reader.position) != (number, self.position) {
                return Ok(Followed::Ended(head.snapshot));
            }
            self.roll(disk, reader.header, &[]).await?;
        }
        if self.position < head.position {
            return Err(reader.fault(crate::LoadReason::Incomplete));
        }
        Ok(Followed::CaughtUp)
    }

    /// Whether the server still has the last frame that was copied to the backup.
    async fn verify(
        &mut self,
        server: &mut impl Disk,
        reader: &mut FrameReader,
    ) -> Result<bool, DirectoryFault> {
        if let Some(last) = self.unverified {
            reader.seek(last.0);
            let found = reader.next(server).await?;
            self.unverified
                .take_if(|_| found.as_ref().map(identity) == Some(last));
        }
        Ok(self.unverified.is_none())
    }

    /// Whether the last segment should be closed at `time`.
    fn is_due(&self, time: u64) -> bool {
        self.length() >= SEGMENT_BYTES
            || self
                .since
                .is_some_and(|since| since.abs_diff(time) >= SEGMENT_MS)
    }

    /// The header of a segment that goes on with the same segment of the server.
    fn next_header(&self) -> SegmentHeader {
        SegmentHeader {
            position: self.position,
            ..self.header
        }
    }

    async fn append(
        &mut self,
        disk: &mut impl Disk,
        frame: &Frame<'_>,
    ) -> Result<(), DirectoryFault> {
        let bytes = framed(frame.position, frame.synced, frame.time(), frame.entries);
        if self.is_due(frame.time()) {
            self.roll(disk, self.next_header(), &bytes).await?;
        } else {
            self.unwritten.extend_from_slice(&bytes);
        }
        self.position += bytes.len() as u64;
        (self.since, self.time) = (self.since.or(Some(frame.time())), frame.time());
        if self.unwritten.len() >= PIECE_BYTES {
            self.write(disk).await?;
        }
        Ok(())
    }

    async fn write(&mut self, disk: &mut impl Disk) -> Result<(), DirectoryFault> {
        let (offset, bytes) = (
            self.length() - self.unwritten.len() as u64,
            std::mem::take(&mut self.unwritten).into(),
        );
        perform(
            disk,
            &self.name.to_string(),
            DiskAction::Write { offset, bytes },
        )
        .await
        .map(drop)
    }

    async fn sync(&mut self, disk: &mut impl Disk) -> Result<(), DirectoryFault> {
        self.write(disk).await?;
        perform(disk, &self.name.to_string(), DiskAction::Sync)
            .await
            .map(drop)
    }

    async fn roll(
        &mut self,
        disk: &mut impl Disk,
        header: SegmentHeader,
        frame: &[u8],
    ) -> Result<(), DirectoryFault> {
        self.sync(disk).await?;
        (self.name.number, self.header, self.since) = (self.name.number + 1, header, None);
        perform(
            disk,
            &self.name.to_string(),
            DiskAction::Replace([&header.encode(), frame].concat().into()),
        )
        .await
        .map(drop)
    }
}

/// Whether this snapshot exists and does not follow from the preceding log, as after a full sync.
pub(super) async fn replaces_keys(
    server: &mut impl Disk,
    snapshot: Name,
) -> Result<bool, DirectoryFault> {
    match FrameReader::open(server, snapshot).await {
        Err(DirectoryFault::Missing(_)) => Ok(false),
        reader => Ok(!reader?.stamp(server).await?.continues),
    }
}
