//! Which files make up the state: one [`Layout`] for the process, one [`Manifest`] for each shard.
//!
//! Both are short texts, replaced as a whole, that end with a checksum line:
//!
//! ```text
//! kevy layout 1                 kevy shard 1
//! generation 3                  shard 0 of 4
//! shards 4                      snapshot 5 position 123456
//! crc32c 1b2c3d4e               segments 6 to 9
//!                               crc32c 9e8d7c6b
//! ```
//!
//! A *generation* is a complete set of files. Converting to a different number of logs writes the next generation beside the old one, and
//! commits it by replacing the layout. Files of any other generation are leftovers from a crash during a conversion.

use kevy_proto::ids::ShardId;
use kevy_proto::log::checksum;
use std::fmt::{self, Write};
use std::str::FromStr;

/// The name of the layout's file.
pub const LAYOUT_FILE: &str = "kevy.layout";

const LAYOUT_TITLE: &str = "kevy layout 1";
const MANIFEST_TITLE: &str = "kevy shard 1";
/// The title of a manifest that announces the next segment. Earlier releases refuse it, since they would delete that segment.
const ANNOUNCING_TITLE: &str = "kevy shard 2";

/// The content of `kevy.layout`, which selects the current set of files in the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The number in the names of the current files. Each conversion to another number of logs increments it.
    pub generation: u64,
    /// The number of shards that have their own log.
    pub shards: u16,
}

/// Which files make up a shard's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The shard that owns the files.
    pub shard: ShardId,
    /// How many shards there are.
    pub shards: u16,
    /// The snapshot to load before the segments. Without one, the segments start from an empty shard.
    pub snapshot: Option<SnapshotFile>,
    /// The numbers of the first and the last segment.
    pub segments: (u64, u64),
}

/// A complete snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The number in the snapshot's file name.
    pub number: u64,
    /// The snapshot includes the log up to this position.
    pub position: u64,
}

/// Why a layout or manifest cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestFault {
    /// The checksum line is missing or wrong, so the file is truncated or damaged.
    #[error("its checksum line is missing or wrong")]
    Checksum,
    /// The manifest is of another kind, or of a newer version.
    #[error("unknown header '{}'. Check that no newer kevy wrote it", .0.escape_debug())]
    Title(String),
    /// This line cannot be understood.
    #[error("invalid line '{}'", .0.escape_debug())]
    Line(String),
}

/// Builds the file names of one generation (a complete set of files) of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Files {
    /// The number that all file names of this set contain.
    pub generation: u64,
}

impl Files {
    /// The manifest of `shard`.
    pub(crate) fn manifest(self, shard: ShardId) -> String {
        format!("{}.shard-{shard}.manifest", self.generation)
    }

    /// The common prefix of the file names of `shard`.
    pub(crate) fn prefix(self, shard: ShardId) -> String {
        format!("{}.shard-{shard}.", self.generation)
    }

    /// The name of a log segment of `shard`.
    pub fn segment(self, shard: ShardId, segment: u64) -> String {
        format!("{}.shard-{shard}.{segment}.log", self.generation)
    }

    /// The name of a snapshot of `shard`.
    pub fn snapshot(self, shard: ShardId, number: u64) -> String {
        format!("{}.shard-{shard}.{number}.snapshot", self.generation)
    }

    /// The name of the `.backlog` file, which indexes the segments before `snapshot` that are kept for replicas.
    pub(super) fn backlog(self, shard: ShardId, snapshot: u64) -> String {
        format!("{}.shard-{shard}.{snapshot}.backlog", self.generation)
    }

    /// The segments and the snapshot that `manifest` names.
    pub fn named_by(self, manifest: &Manifest) -> Vec<String> {
        let (shard, (first, last)) = (manifest.shard, manifest.segments);
        let snapshot = manifest
            .snapshot
            .map(|file| self.snapshot(shard, file.number));
        (first..=last)
            .map(|segment| self.segment(shard, segment))
            .chain(snapshot)
            .collect()
    }

    /// Parses the generation (the number of the file set) from a file name, if it has one.
    pub fn generation_of(name: &str) -> Option<u64> {
        let (generation, rest) = name.split_once('.')?;
        rest.strip_prefix("shard-")?;
        generation.parse().ok()
    }
}

/// Whether `name` is a manifest, segment, snapshot, backlog index or history file. Copies saved for the operator, such
/// as `*.torn-*`, do not match.
pub fn is_shard_file(name: &str) -> bool {
    let name = name.strip_suffix(crate::TEMPORARY_SUFFIX).unwrap_or(name);
    let kind = name.rsplit('.').next();
    Files::generation_of(name).is_some()
        && matches!(
            kind,
            Some("manifest" | "log" | "snapshot" | "backlog" | "kept" | "zst")
        )
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { generation, shards } = self;
        let text = format!("{LAYOUT_TITLE}\ngeneration {generation}\nshards {shards}\n");
        f.write_str(&sealed(text))
    }
}

impl Manifest {
    /// The manifest's text. With `announces`, it says that the log may go on in the segment after the last listed one.
    pub(crate) fn encode(&self, announces: bool) -> String {
        let title = if announces {
            ANNOUNCING_TITLE
        } else {
            MANIFEST_TITLE
        };
        let mut text = format!("{title}\nshard {} of {}\n", self.shard, self.shards);
        if let Some(SnapshotFile { number, position }) = self.snapshot {
            _ = writeln!(text, "snapshot {number} position {position}");
        }
        let (first, last) = self.segments;
        _ = writeln!(text, "segments {first} to {last}");
        if announces {
            _ = writeln!(text, "next {}", last + 1);
        }
        sealed(text)
    }

    /// Whether the valid manifest `text` announces the next segment.
    pub(crate) fn announces(text: &str) -> bool {
        text.lines().next() == Some(ANNOUNCING_TITLE)
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.encode(false))
    }
}

/// Adds the checksum line.
pub(super) fn sealed(text: String) -> String {
    let sum = checksum(text.as_bytes());
    text + &format!("crc32c {sum:08x}\n")
}

/// The lines between the title and the checksum line.
pub(super) fn unsealed<'a>(text: &'a str, title: &str) -> Result<Vec<&'a str>, ManifestFault> {
    let without_end = text.strip_suffix('\n').ok_or(ManifestFault::Checksum)?;
    let end = without_end.rfind('\n').ok_or(ManifestFault::Checksum)? + 1;
    let (body, sum) = text.split_at(end);
    if sum != format!("crc32c {:08x}\n", checksum(body.as_bytes())) {
        return Err(ManifestFault::Checksum);
    }
    let mut lines: Vec<&str> = body.lines().collect();
    if lines.first() != Some(&title) {
        let found = lines.first().copied().unwrap_or_default();
        return Err(ManifestFault::Title(found.to_owned()));
    }
    lines.remove(0);
    Ok(lines)
}

/// Matches `line` against the template `form`, in which `#` stands for a number, and returns the numbers.
pub(super) fn numbers<const N: usize>(line: &str, form: &str) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    let mut places = numbers.iter_mut();
    let mut words = line.split(' ');
    for expected in form.split(' ') {
        let word = words.next()?;
        if expected == "#" {
            *places.next()? = word.parse().ok()?;
        } else if word != expected {
            return None;
        }
    }
    (words.next().is_none() && places.next().is_none()).then_some(numbers)
}

fn line_fault(line: Option<&&str>) -> ManifestFault {
    ManifestFault::Line(line.map_or_else(|| "(missing)".to_owned(), ToString::to_string))
}

impl FromStr for Layout {
    type Err = ManifestFault;

    fn from_str(text: &str) -> Result<Self, ManifestFault> {
        let lines = unsealed(text, LAYOUT_TITLE)?;
        let [first, second] = lines.as_slice() else {
            return Err(line_fault(lines.last()));
        };
        let [generation] = numbers(first, "generation #").ok_or(line_fault(Some(first)))?;
        let [shards] = numbers(second, "shards #").ok_or(line_fault(Some(second)))?;
        let shards = u16::try_from(shards).map_err(|_| line_fault(Some(second)))?;
        Ok(Self { generation, shards })
    }
}

impl FromStr for Manifest {
    type Err = ManifestFault;

    fn from_str(text: &str) -> Result<Self, ManifestFault> {
        let (lines, next) = if Self::announces(text) {
            let mut lines = unsealed(text, ANNOUNCING_TITLE)?;
            let next = lines.pop();
            (lines, next)
        } else {
            (unsealed(text, MANIFEST_TITLE)?, None)
        };
        let (whose, snapshot, segments) = match lines.as_slice() {
            [whose, segments] => (whose, None, segments),
            [whose, snapshot, segments] => (whose, Some(snapshot), segments),
            _ => return Err(line_fault(lines.last())),
        };
        let index = |number: u64| u16::try_from(number).map_err(|_| line_fault(Some(whose)));
        let [shard, shards] = numbers(whose, "shard # of #").ok_or(line_fault(Some(whose)))?;
        let snapshot = match snapshot {
            None => None,
            Some(line) => {
                let [number, position] =
                    numbers(line, "snapshot # position #").ok_or(line_fault(Some(line)))?;
                Some(SnapshotFile { number, position })
            }
        };
        let [first, last] =
            numbers(segments, "segments # to #").ok_or(line_fault(Some(segments)))?;
        if first > last {
            return Err(line_fault(Some(segments)));
        }
        let is_next = |line: &str| last < u64::MAX && numbers(line, "next #") == Some([last + 1]);
        if !next.is_none_or(is_next) {
            return Err(line_fault(next.as_ref()));
        }
        Ok(Self {
            shard: ShardId(index(shard)?),
            shards: index(shards)?,
            snapshot,
            segments: (first, last),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(snapshot: Option<SnapshotFile>) -> Manifest {
        Manifest {
            shard: ShardId(0),
            shards: 4,
            snapshot,
            segments: (6, 9),
        }
    }

    #[test]
    fn layouts_and_manifests_round_trip() {
        let layout = Layout {
            generation: 3,
            shards: 4,
        };
        assert_eq!(layout.to_string().parse(), Ok(layout));
        let snapshot = SnapshotFile {
            number: 5,
            position: 123_456,
        };
        for manifest in [manifest(None), manifest(Some(snapshot))] {
            assert_eq!(manifest.to_string().parse(), Ok(manifest));
        }
        let text = manifest(Some(snapshot)).to_string();
        let expected =
            "kevy shard 1\nshard 0 of 4\nsnapshot 5 position 123456\nsegments 6 to 9\ncrc32c ";
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn any_truncation_or_changed_byte_of_a_manifest_is_detected() {
        let text = manifest(None).to_string();
        for length in 0..text.len() {
            assert_eq!(
                text[..length].parse::<Manifest>(),
                Err(ManifestFault::Checksum),
                "{length}"
            );
        }
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let changed = String::from_utf8(bytes).expect("still ASCII");
            assert_eq!(
                changed.parse::<Manifest>(),
                Err(ManifestFault::Checksum),
                "byte {at}"
            );
        }
    }

    #[test]
    fn a_manifest_with_a_valid_checksum_but_invalid_content_is_rejected() {
        let strange = sealed("kevy shard 3\nshard 0 of 4\n".to_owned());
        let fault = ManifestFault::Title("kevy shard 3".to_owned());
        assert_eq!(strange.parse::<Manifest>(), Err(fault));
        let strange = sealed("kevy shard 2\nshard 0 of 1\nsegments 6 to 9\nnext 9\n".to_owned());
        let fault = ManifestFault::Line("next 9".to_owned());
        assert_eq!(strange.parse::<Manifest>(), Err(fault));
        let strange = sealed("kevy shard 1\nshard 0 of 4\nsegments 9 to 6\n".to_owned());
        let fault = ManifestFault::Line("segments 9 to 6".to_owned());
        assert_eq!(strange.parse::<Manifest>(), Err(fault));
        let strange = sealed("kevy layout 1\ngeneration 1\nshards 70000\n".to_owned());
        assert_eq!(
            strange.parse::<Layout>(),
            Err(ManifestFault::Line("shards 70000".to_owned()))
        );
    }

    #[test]
    fn the_generation_is_parsed_from_a_file_name() {
        let files = Files { generation: 12 };
        for name in [
            files.manifest(ShardId(3)),
            files.segment(ShardId(3), 7),
            files.snapshot(ShardId(3), 7),
        ] {
            assert_eq!(Files::generation_of(&name), Some(12), "{name}");
        }
        assert_eq!(Files::generation_of(LAYOUT_FILE), None);
        assert_eq!(Files::generation_of("12.else"), None);
    }
}
