//! A replica's checkpoint lists the files of its last consistent state, which are kept until a resync completes (decision 0017).
//!
//! The file holds each shard's manifest, followed by the length of its last segment. An empty file is no checkpoint.
//!
//! ```text
//! kevy checkpoint 1
//! kevy shard 1
//! shard 0 of 1
//! segments 6 to 9
//! crc32c 9e8d7c6b
//! length 4711
//! crc32c 1b2c3d4e
//! ```

use super::manifest::{Manifest, ManifestFault, sealed, unsealed};
use std::fmt::{self, Write};
use std::str::FromStr;

/// The name of the checkpoint file.
pub const CHECKPOINT_FILE: &str = "kevy.checkpoint";
const TITLE: &str = "kevy checkpoint 1";

/// The snapshot and segments of one shard as they were when a resync began, so that the shard can roll back to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardImage {
    pub(super) manifest: Manifest,
    pub(super) last_segment_bytes: u64,
}

/// The files of every shard, in shard order. Empty if there is no checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint(pub Vec<ShardImage>);

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut text = format!("{TITLE}\n");
        for image in &self.0 {
            writeln!(
                text,
                "{}length {}",
                image.manifest, image.last_segment_bytes
            )?;
        }
        f.write_str(&sealed(text))
    }
}

impl FromStr for Checkpoint {
    type Err = ManifestFault;

    fn from_str(text: &str) -> Result<Self, ManifestFault> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let (mut images, mut manifest) = (Vec::new(), String::new());
        for line in unsealed(text, TITLE)? {
            match line
                .strip_prefix("length ")
                .and_then(|bytes| bytes.parse().ok())
            {
                Some(last_segment_bytes) => images.push(ShardImage {
                    manifest: std::mem::take(&mut manifest).parse()?,
                    last_segment_bytes,
                }),
                None => manifest.extend([line, "\n"]),
            }
        }
        if manifest.is_empty() {
            Ok(Self(images))
        } else {
            Err(ManifestFault::Line(manifest))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::ids::ShardId;

    #[test]
    fn a_checkpoint_round_trips_and_is_rejected_if_truncated_or_modified() {
        let image = |index| ShardImage {
            manifest: Manifest {
                shard: ShardId(index),
                shards: 2,
                snapshot: None,
                segments: (1, 3),
            },
            last_segment_bytes: 4711,
        };
        let checkpoint = Checkpoint(vec![image(0), image(1)]);
        let text = checkpoint.to_string();
        assert_eq!(text.parse(), Ok(checkpoint));
        for length in 1..text.len() {
            assert!(text[..length].parse::<Checkpoint>().is_err(), "{length}");
        }
        assert!(text.replace("4711", "4712").parse::<Checkpoint>().is_err());
    }
}
