//! Reads the layout and the manifests, which name the current files of a data directory.

use super::directory::{DirectoryFault, files, list, perform};
use super::manifest::{Files, LAYOUT_FILE, Layout, Manifest, ManifestFault, is_shard_file};
use super::operation::DiskAction;
use super::successor::continues_log;
use crate::Disk;
use kevy_proto::ids::ShardId;
use kevy_proto::log::SEGMENT_HEADER_BYTES;
use std::io;

/// Longest text that is read as a layout, manifest or checkpoint, in bytes.
const TEXT_BYTES: usize = 256 * 1024;

/// Reads the layout file. Returns `None` if the directory holds no kevy data.
///
/// # Errors
/// If it is missing although there are other files, or cannot be read.
pub(crate) async fn read_layout(disk: &mut impl Disk) -> Result<Option<Layout>, DirectoryFault> {
    let Some(text) = read_text(disk, LAYOUT_FILE).await? else {
        return if has_shard_data(disk).await? {
            Err(DirectoryFault::Missing(LAYOUT_FILE.to_owned()))
        } else {
            Ok(None)
        };
    };
    let layout = text.parse();
    layout
        .map(Some)
        .map_err(|fault| DirectoryFault::Text(LAYOUT_FILE.to_owned(), fault))
}

/// Whether the directory holds data. Empty first segments and their manifests, left by an interrupted first startup, are ignored.
async fn has_shard_data(disk: &mut impl Disk) -> Result<bool, DirectoryFault> {
    let names = list(disk).await?;
    // Ignore saved copies such as `*.torn-*`, which remain when the data files are moved to `kevy.replaced.*`.
    for name in names.iter().filter(|name| is_shard_file(name)) {
        let parts = name
            .strip_prefix("1.")
            .and_then(|rest| rest.split_once('.'));
        let is_empty = match parts {
            Some((shard, "manifest" | "manifest.tmp")) => {
                names.contains(&format!("1.{shard}.1.log"))
            }
            Some((_, "1.log")) => perform(
                disk,
                name,
                DiskAction::Read {
                    offset: SEGMENT_HEADER_BYTES as u64,
                    length: 1,
                },
            )
            .await?
            .is_empty(),
            Some(_) | None => false,
        };
        if !is_empty {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The manifests of all shards.
///
/// # Errors
/// If one is missing or cannot be read.
pub(super) async fn read_manifests(
    disk: &mut impl Disk,
    layout: Layout,
) -> Result<Vec<Manifest>, DirectoryFault> {
    let mut manifests = Vec::new();
    for index in 0..layout.shards {
        manifests.push(read_manifest(disk, layout, ShardId(index)).await?);
    }
    Ok(manifests)
}

/// One shard's manifest, including an announced segment in which the log has gone on.
///
/// # Errors
/// If it is missing or cannot be read.
pub(super) async fn read_manifest(
    disk: &mut impl Disk,
    layout: Layout,
    shard: ShardId,
) -> Result<Manifest, DirectoryFault> {
    let (mut manifest, announces) = read_stored_manifest(disk, layout, shard).await?;
    if announces && continues_log(disk, files(layout), &manifest).await? {
        manifest.segments.1 += 1;
    }
    Ok(manifest)
}

/// One shard's manifest as it is stored, and whether it announces the next segment.
pub(super) async fn read_stored_manifest(
    disk: &mut impl Disk,
    layout: Layout,
    shard: ShardId,
) -> Result<(Manifest, bool), DirectoryFault> {
    let name = Files {
        generation: layout.generation,
    }
    .manifest(shard);
    let Some(text) = read_text(disk, &name).await? else {
        return Err(DirectoryFault::Missing(name));
    };
    let manifest: Manifest = match text.parse() {
        Ok(manifest) => manifest,
        Err(fault) => return Err(DirectoryFault::Text(name, fault)),
    };
    if (manifest.shard, manifest.shards) != (shard, layout.shards) {
        let line = format!("shard {} of {}", manifest.shard, manifest.shards);
        return Err(DirectoryFault::Text(name, ManifestFault::Line(line)));
    }
    Ok((manifest, Manifest::announces(&text)))
}

pub(super) async fn read_text(
    disk: &mut impl Disk,
    name: &str,
) -> Result<Option<String>, DirectoryFault> {
    let action = DiskAction::Read {
        offset: 0,
        length: TEXT_BYTES,
    };
    match disk.perform(name, action).await {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(fault) if fault.kind == io::ErrorKind::NotFound => Ok(None),
        Err(fault) => Err(DirectoryFault::Disk(name.to_owned(), fault)),
    }
}
