//! Names and lists the snapshots and segments used for point-in-time recovery.

use super::reader::FrameReader;
use super::{Stamp, track};
use crate::directory::{files, list, perform};
use crate::rollback::read_checkpoint;
use crate::texts::{read_manifest, read_text};
use crate::{DirectoryFault, Disk, DiskAction, LAYOUT_FILE, Layout, SnapshotWriter, read_layout};
use bytes::Bytes;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{FileKind, SegmentHeader};
use std::{fmt, io};

/// The stages of a log file's life, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// Crash recovery or the replication backlog still needs the file.
    Live,
    /// Only the history for point-in-time recovery needs the file.
    Kept,
    /// As `Kept`, but known to be [compressed](crate::compressed). Snapshots are compressed internally, and never reach this stage.
    Compressed,
}

/// The name of a snapshot or a segment. Names sort in the order in which the files are replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The generation of the file set, which increases when the directory is converted to another number of logs.
    pub generation: u64,
    /// The number of the snapshot or the segment.
    pub number: u64,
    /// Whether the file is a segment. Otherwise it is a snapshot.
    pub is_segment: bool,
    /// Whether the file is in use, retained for point-in-time recovery, or also compressed. Its suffix shows this.
    pub form: Form,
}

impl Name {
    pub(crate) fn snapshot(generation: u64, number: u64) -> Self {
        Self {
            generation,
            number,
            is_segment: false,
            form: Form::Live,
        }
    }

    pub(crate) fn segment(generation: u64, number: u64) -> Self {
        Self {
            is_segment: true,
            ..Self::snapshot(generation, number)
        }
    }

    /// Parses a file name. Returns `None` unless it is the name of a snapshot or a segment.
    pub fn parse(text: &str) -> Option<Self> {
        let (generation, rest) = text.split_once(".shard-0.")?;
        let (number, kind) = rest.split_once('.')?;
        let name = Self {
            is_segment: kind.starts_with("log"),
            ..Self::snapshot(generation.parse().ok()?, number.parse().ok()?)
        };
        name.forms().find(|name| name.to_string() == text)
    }

    /// The name of the same file with the suffix of `form`, such as `.kept`.
    #[must_use]
    pub fn with(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// This name, followed by the names that the file gets at later stages (`.kept`, `.zst`).
    pub(super) fn forms(self) -> impl Iterator<Item = Self> {
        let later = [Form::Live, Form::Kept, Form::Compressed]
            .into_iter()
            .filter(move |form| *form >= self.form);
        later.map(move |form| self.with(form))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_segment { "log" } else { "snapshot" };
        let suffix = match self.form {
            Form::Live => "",
            Form::Kept => ".kept",
            Form::Compressed => ".zst",
        };
        write!(
            f,
            "{}.shard-0.{}.{kind}{suffix}",
            self.generation, self.number
        )
    }
}

/// Whether the named file is kept only for point-in-time recovery.
pub fn is_kept(name: &str) -> bool {
    Name::parse(name).is_some_and(|name| name.form != Form::Live)
}

/// The snapshots and segments of a data directory, or of a [continuous backup](super::Track).
#[derive(Clone, Debug)]
pub struct Listing {
    /// The files in replay order, each under only one of its names.
    pub names: Vec<Name>,
    /// The first segment starts from an empty keyspace, so it needs no snapshot.
    pub begins_empty: bool,
    /// The files are those of a continuous backup.
    pub(super) is_track: bool,
    /// A time and a log position: everything logged up to that time lies before the position.
    pub(super) complete_until: (u64, u64),
}

impl Listing {
    /// Lists the files. This is safe while a server is using the directory.
    ///
    /// # Errors
    /// If the layout or the manifest cannot be read.
    pub async fn read(disk: &mut impl Disk) -> Result<Self, DirectoryFault> {
        let (mut live, mut complete_until) = (None, (u64::MAX, 0));
        if read_text(disk, LAYOUT_FILE).await?.is_none() {
            complete_until = track::read_progress(disk).await?;
        } else if let Some(layout) = read_layout(disk).await? {
            if layout.shards != 1 {
                let why = "an earlier release wrote this directory, and its logs have no times";
                return Err(DirectoryFault::Disk(
                    LAYOUT_FILE.into(),
                    io::Error::other(why).into(),
                ));
            }
            live = Some((layout, read_manifest(disk, layout, ShardId(0)).await?));
        }
        // List the directory twice, because one listing can miss a file that is being renamed.
        let mut all = [list(disk).await?, list(disk).await?].concat();
        // Include the manifest's files even if they are missing, or the log would seem to end earlier.
        all.extend(
            live.iter()
                .flat_map(|(layout, manifest)| files(*layout).named_by(manifest)),
        );
        let mut names: Vec<_> = all.iter().filter_map(|name| Name::parse(name)).collect();
        if let Some((layout, manifest)) = live {
            let last = |name: &Name| {
                if name.is_segment {
                    manifest.segments.1
                } else {
                    manifest.segments.0
                }
            };
            names.retain(|name| name.generation == layout.generation && name.number <= last(name));
        }
        names.sort_unstable();
        // The last form of a file is complete. A copy of a backup can also hold an earlier one, from when the segment was growing.
        names.reverse();
        names.dedup_by_key(|name| name.with(Form::Live));
        names.reverse();
        Ok(Self {
            names,
            begins_empty: live.is_some_and(|(_, manifest)| manifest.snapshot.is_none()),
            is_track: live.is_none(),
            complete_until,
        })
    }

    /// Makes the last logged frame the latest restorable point. This is for directories that no server writes to, such as
    /// `kevy.replaced.*`.
    pub fn end_with_last_frame(&mut self) {
        self.complete_until = (0, 0);
    }

    /// Makes a backup end with its last frame if it goes on beyond its progress file, as a copy may that was not updated.
    pub async fn ignore_outdated_progress(&mut self, disk: &mut impl Disk) {
        let (last, (time, position)) = (
            self.names.last().filter(|name| name.is_segment),
            self.complete_until,
        );
        if let Some(last) = last.filter(|_| (1..u64::MAX).contains(&time))
            && let Ok(mut reader) = FrameReader::open(disk, *last).await
        {
            reader.seek(position);
            if reader.position > position || !matches!(reader.next(disk).await, Ok(None)) {
                self.end_with_last_frame();
            }
        }
    }

    /// The earliest time that the files cover, and the time up to which they are known to be complete. Only first
    /// frames are read.
    pub async fn bounds(&self, disk: &mut impl Disk) -> (u64, u64) {
        (self.stamp_at(disk, 0).await.time, self.complete_until.0)
    }

    /// The start time and data size of the file at `index`. If it records none, the time comes from the next frame with a timestamp.
    pub(super) async fn stamp_at(&self, disk: &mut impl Disk, index: usize) -> Stamp {
        for (at, name) in self.names.iter().enumerate().skip(index) {
            let Ok(mut reader) = FrameReader::open(disk, *name).await else {
                continue;
            };
            match reader.stamp(disk).await {
                Ok(stamp) if stamp.time > 0 => {
                    return Stamp {
                        continues: stamp.continues && at == index,
                        ..stamp
                    };
                }
                Ok(_) | Err(_) => {}
            }
        }
        Stamp::default()
    }
}

/// Encodes a snapshot without keys, which represents the beginning of the log.
pub(crate) fn empty_snapshot() -> Bytes {
    let header = SegmentHeader {
        kind: FileKind::Snapshot,
        shard: ShardId(0),
        shards: 1,
        segment: 1,
        position: 0,
        run: 0,
    };
    let (mut writer, mut file) = (
        SnapshotWriter::new("".into(), &header, &[], false, None),
        Vec::new(),
    );
    writer.complete(0);
    while let Some(DiskAction::Write { bytes, .. }) = writer.poll_action() {
        file.extend_from_slice(&bytes);
        writer.handle_done();
    }
    file.into()
}

/// Renames the last run's leftover files from before the newest snapshot to `*.kept`, for point-in-time recovery. Opening the directory
/// would delete them.
///
/// # Errors
/// If a file operation fails.
pub async fn adopt_superseded(disk: &mut impl Disk) -> Result<(), DirectoryFault> {
    let Some(layout @ Layout { shards: 1, .. }) = read_layout(disk).await? else {
        return Ok(());
    };
    let (manifest, names) = (
        read_manifest(disk, layout, ShardId(0)).await?,
        list(disk).await?,
    );
    // An interrupted full sync still needs its old files, to roll back or to move them to `kevy.replaced.*`.
    if !read_checkpoint(disk, layout).await?.is_empty()
        || names
            .iter()
            .any(|name| crate::aside::parse_commit(name).is_some())
    {
        return Ok(());
    }
    let backlog = crate::backlog::file::kept_files(disk, files(layout), &manifest).await;
    for name in names
        .iter()
        .filter(|name| !backlog.contains(name))
        .filter_map(|name| Name::parse(name))
    {
        if (name.generation, name.form) == (layout.generation, Form::Live)
            && name.number < manifest.segments.0
        {
            perform(
                disk,
                &name.to_string(),
                DiskAction::Rename {
                    to: name.with(Form::Kept).to_string(),
                },
            )
            .await?;
        }
    }
    Ok(())
}
