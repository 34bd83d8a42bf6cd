//! The `.backlog` file, which indexes the segments that a snapshot has superseded but replicas may still need. It is
//! numbered like that snapshot, and is written before the snapshot is added to the manifest.
//!
//! ```text
//! kevy backlog 1
//! 4711 9c0f…:0:0              the snapshot's offset and history
//! segment 6 position 1000     each segment that is kept, and then the first one behind the snapshot
//! segment 7 position 9000
//! entry 4500 position 1200    the seek points
//! crc32c 1b2c3d4e
//! ```

use super::{Index, SeekPoint, Segment};
use crate::manifest::{Files, Manifest, SnapshotFile, numbers, sealed, unsealed};
use crate::{Disk, DiskAction};
use kevy_proto::replication::Position;

const TITLE: &str = "kevy backlog 1";
/// The operation that reads a whole `.backlog` file. The limits on the size of the index keep the file below this length.
pub(crate) const READ: DiskAction = DiskAction::Read {
    offset: 0,
    length: 1024 * 1024,
};

impl Index {
    /// Encodes the backlog's index for the `.backlog` file of `snapshot`, whose replication position is `state`. Returns `None` if the
    /// backlog begins after the snapshot.
    pub(crate) fn encode(&self, snapshot: SnapshotFile, state: &Position) -> Option<String> {
        let is_before = |point: &&SeekPoint| point.position < snapshot.position;
        let (first, _) = self.segment_at(self.points.front().filter(is_before)?.position)?;
        let kept = first.number..=snapshot.number;
        let segments = self
            .segments
            .iter()
            .filter(|segment| kept.contains(&segment.number));
        let points = self.points.iter().filter(is_before);
        let mut text = format!("{TITLE}\n{state}\n");
        text.extend(
            segments
                .map(|segment| format!("segment {} position {}\n", segment.number, segment.start)),
        );
        text.extend(
            points.map(|point| format!("entry {} position {}\n", point.offset, point.position)),
        );
        Some(sealed(text))
    }

    /// Decodes the index of the segments before `snapshot`. Returns `None` if the file is damaged or belongs to another snapshot.
    pub(crate) fn decode(bytes: &[u8], snapshot: SnapshotFile) -> Option<Self> {
        let lines = unsealed(str::from_utf8(bytes).ok()?, TITLE).ok()?;
        let (state, lines) = lines.split_first()?;
        let mut index = Self {
            state: Some(Position::parse(state)?),
            ..Self::default()
        };
        for line in lines {
            if let Some([number, start]) = numbers(line, "segment # position #") {
                index.segments.push_back(Segment { number, start });
            } else {
                let [offset, position] = numbers(line, "entry # position #")?;
                index.points.push_back(SeekPoint { position, offset });
            }
        }
        let (segments, points) = (&index.segments, &index.points);
        // Lookups use binary search, so reject an index that is not sorted.
        let is_ordered = segments
            .iter()
            .is_sorted_by(|a, b| a.number.checked_add(1) == Some(b.number) && a.start <= b.start)
            && (points.iter()).is_sorted_by(|a, b| a.position < b.position && a.offset <= b.offset);
        let last = segments.back()?;
        // The index must end exactly at this snapshot, and its seek points must lie within its segments.
        let fits = (last.number, last.start) == (snapshot.number, snapshot.position)
            && segments.front()?.start <= points.front()?.position
            && points.back()?.position < snapshot.position;
        (is_ordered && fits).then_some(index)
    }
}

/// The names of the current snapshot's `.backlog` file and of the segments that it lists. Empty if that file is unreadable.
pub(crate) async fn kept_files(
    disk: &mut impl Disk,
    files: Files,
    manifest: &Manifest,
) -> Vec<String> {
    let Some(snapshot) = manifest.snapshot else {
        return Vec::new();
    };
    let name = files.backlog(manifest.shard, snapshot.number);
    let bytes = disk.perform(&name, READ).await.unwrap_or_default();
    let index = Index::decode(&bytes, snapshot);
    let Some((first, _)) = index.and_then(|index| index.first_segment()) else {
        return Vec::new();
    };
    let segments = (first..snapshot.number).map(|number| files.segment(manifest.shard, number));
    segments.chain([name]).collect()
}
