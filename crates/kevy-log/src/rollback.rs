//! Rolls a data directory back to the files listed in `kevy.checkpoint` after an interrupted resync.

use super::aside::finish_interrupted;
use super::checkpoint::{CHECKPOINT_FILE, Checkpoint, ShardImage};
use super::directory::{DirectoryFault, files, perform, remove_unnamed, replace};
use super::manifest::{Layout, Manifest, ManifestFault};
use super::operation::DiskAction;
use super::texts::{read_layout, read_text};
use crate::Disk;

/// Reads each shard's file list from the checkpoint. Empty if there is no checkpoint.
pub(super) async fn read_checkpoint(
    disk: &mut impl Disk,
    layout: Layout,
) -> Result<Vec<ShardImage>, DirectoryFault> {
    read_images(disk, CHECKPOINT_FILE, layout).await
}

/// Reads each shard's file list from the checkpoint file `name`.
pub(super) async fn read_images(
    disk: &mut impl Disk,
    name: &str,
    layout: Layout,
) -> Result<Vec<ShardImage>, DirectoryFault> {
    let fault = |fault| DirectoryFault::Text(name.into(), fault);
    let text = read_text(disk, name).await?.unwrap_or_default();
    let Checkpoint(images) = text.parse().map_err(fault)?;
    let found = images
        .iter()
        .map(|image| (image.manifest.shard.0, image.manifest.shards));
    match images.last() {
        Some(last) if !found.eq((0..layout.shards).map(|index| (index, layout.shards))) => {
            let Manifest { shard, shards, .. } = last.manifest;
            Err(fault(ManifestFault::Line(format!(
                "shard {shard} of {shards}"
            ))))
        }
        Some(_) | None => Ok(images),
    }
}

/// Whether a resync was interrupted, so that the next startup would roll back. With `restore`, rolls back now.
///
/// # Errors
/// If the checkpoint cannot be read or restored.
pub async fn check_rollback(disk: &mut impl Disk, restore: bool) -> Result<bool, DirectoryFault> {
    let Some(layout) = read_layout(disk).await? else {
        return Ok(false);
    };
    let is_due = !read_checkpoint(disk, layout).await?.is_empty();
    if restore {
        finish_interrupted(disk, layout).await?;
        roll_back(disk, layout).await?;
    }
    Ok(is_due)
}

/// Returns to the files from before an interrupted resync, if there was one. It is safe to repeat after a crash.
pub(super) async fn roll_back(disk: &mut impl Disk, layout: Layout) -> Result<(), DirectoryFault> {
    let images = read_checkpoint(disk, layout).await?;
    if images.is_empty() {
        return Ok(());
    }
    tracing::warn!("A resync was interrupted: rolling back to the copy from before it");
    for ShardImage {
        manifest,
        last_segment_bytes,
    } in &images
    {
        let segment = files(layout).segment(manifest.shard, manifest.segments.1);
        perform(
            disk,
            &segment,
            DiskAction::Cut {
                length: *last_segment_bytes,
            },
        )
        .await?;
    }
    // Remove the files of the unfinished resync before writing the manifests, since they may have filled the disk.
    for image in &images {
        remove_unnamed(disk, layout, &image.manifest).await?;
    }
    for ShardImage { manifest, .. } in &images {
        replace(
            disk,
            &files(layout).manifest(manifest.shard),
            manifest.to_string(),
        )
        .await?;
    }
    replace(disk, CHECKPOINT_FILE, String::new()).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Opener;
    use crate::at_once;
    use crate::directory::open_old_directory;
    use crate::memory_disk::MemoryDisk;
    use kevy_proto::time::Now;

    /// Returns `disk` after opening it, and checks that a crash at any step followed by a retry gives the same result.
    fn opened(disk: &MemoryDisk) -> MemoryDisk {
        let opener = Opener {
            run: 1,
            seed: 1,
            now: Now::default(),
        };
        let mut whole = disk.clone();
        at_once(open_old_directory(&mut whole, &opener, 2)).expect("it opens");
        for changes in 0..20 {
            let mut disk = MemoryDisk {
                changes_left: Some(changes),
                ..disk.clone()
            };
            let is_done = at_once(open_old_directory(&mut disk, &opener, 2)).is_ok();
            disk.changes_left = None;
            at_once(open_old_directory(&mut disk, &opener, 2)).expect("it opens after a crash");
            assert_eq!(disk, whole, "after {changes} changes");
            if is_done {
                return whole;
            }
        }
        panic!("opening does not end");
    }

    #[test]
    fn initializing_an_empty_data_directory_survives_a_crash_at_any_step() {
        assert_eq!(opened(&MemoryDisk::default()).files.len(), 5);
    }

    #[test]
    fn restoring_the_files_from_before_an_unfinished_full_sync_survives_a_crash_at_any_step() {
        let mut old = opened(&MemoryDisk::default());
        let (mut new, mut images) = (old.clone(), Vec::new());
        for shard in 0..2 {
            let name = |end| format!("1.shard-{shard}.{end}");
            let manifest: Manifest = String::from_utf8_lossy(&old.files[&name("manifest")])
                .parse()
                .expect("a manifest");
            images.push(ShardImage {
                manifest,
                last_segment_bytes: old.files[&name("1.log")].len() as u64,
            });
            new.files.entry(name("1.log")).or_default().extend(b"later");
            new.files.insert(name("2.log"), b"later".into());
            new.files.insert(
                name("manifest"),
                Manifest {
                    segments: (2, 2),
                    ..manifest
                }
                .to_string()
                .into(),
            );
        }
        new.files.insert(
            CHECKPOINT_FILE.into(),
            Checkpoint(images).to_string().into(),
        );
        old.files.insert(CHECKPOINT_FILE.into(), Vec::new());
        assert_eq!(opened(&new), old);
    }
}
