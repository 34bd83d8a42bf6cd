//! Moves unwanted data into a subdirectory `kevy.replaced.<unix ms>` instead of deleting it. This is called *setting it aside*.
//!
//! The subdirectory is itself a data directory. Files get there only by renaming, and a marker file in it records the reason.
//!
//! A full sync sets aside the replica's old files, which the checkpoint file lists. It commits by renaming the checkpoint to
//! `<marker>.<unix ms>`, and then moves the files. A startup that finds a renamed checkpoint completes the move.

mod job;

pub use job::AsideJob;

use super::checkpoint::{CHECKPOINT_FILE, ShardImage};
use super::directory::{DirectoryFault, files, list, perform, replace};
use super::manifest::{LAYOUT_FILE, Layout, is_shard_file};
use super::operation::{ALL_ENTRIES, DiskAction};
use super::rollback::read_images;
use super::texts::read_layout;
use crate::Disk;
use std::io::ErrorKind;

/// The name prefix of the subdirectories that hold replaced data.
pub const ASIDE_PREFIX: &str = "kevy.replaced.";
/// The maximum number of `kevy.replaced.*` directories per reason, unless an operator asked for the move.
pub const MOST_COPIES_ASIDE: usize = 3;

/// Why data is moved to a `kevy.replaced.*` directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AsideReason {
    /// A full sync replaced the data, which shares the primary's replication history but has writes that the primary lacks.
    Diverged,
    /// A full sync replaced the data, which belongs to a different replication history.
    Unrelated,
    /// Files are damaged or missing.
    Damaged,
    /// The data is intact, but an operator's command or settings have selected other data in its place.
    Unwanted,
}

impl AsideReason {
    /// The name of the file that records this reason in a `kevy.replaced.*` directory.
    pub fn marker(self) -> &'static str {
        match self {
            Self::Diverged => "kevy.diverged",
            Self::Unrelated => "kevy.unrelated",
            Self::Damaged => "kevy.damaged",
            Self::Unwanted => "kevy.unwanted",
        }
    }
}

/// Moves the files in `first`, and then the log, into a new `kevy.replaced.*` directory. Returns the directory's name,
/// or `None` if there was nothing to move.
///
/// # Errors
/// If a file operation fails. The next call resumes the move.
pub async fn set_aside(
    disk: &mut impl Disk,
    reason: AsideReason,
    first: &[&str],
    unix_ms: i64,
) -> Result<Option<String>, DirectoryFault> {
    // First finish any move that a full sync began, or its old files would be split over two directories. If `kevy.checkpoint`, which
    // lists them, is damaged, it is moved with the other files.
    if let Ok(Some(layout)) = read_layout(disk).await
        && let Err(fault @ DirectoryFault::Disk(..)) = finish_interrupted(disk, layout).await
    {
        return Err(fault);
    }
    let names = names_to_move(disk, first).await?;
    if names.is_empty() {
        return Ok(None);
    }
    let number = match interrupted(disk, reason, &names).await? {
        Some(number) => number,
        None => next_number(disk, unix_ms).await?,
    };
    replace(disk, &path(number, reason.marker()), String::new()).await?;
    let mut names = names.into_iter();
    while let Some(name) = names.next() {
        let to = path(number, &name);
        match perform(disk, &name, DiskAction::Rename { to }).await {
            // A background thread may have replaced a segment with its compressed copy, which has another name. So if a file has
            // vanished, list the remaining files again.
            Err(DirectoryFault::Disk(file, fault)) if fault.kind == ErrorKind::NotFound => {
                names = names_to_move(disk, first).await?.into_iter();
                if names.as_slice().contains(&name) {
                    return Err(DirectoryFault::Disk(file, fault));
                }
            }
            moved => _ = moved?,
        }
    }
    Ok(Some(format!("{ASIDE_PREFIX}{number}")))
}

/// Whether [`set_aside`] would create more than [`MOST_COPIES_ASIDE`] `kevy.replaced.*` directories for `reason`.
///
/// # Errors
/// If a file operation fails.
pub async fn is_aside_full(
    disk: &mut impl Disk,
    reason: AsideReason,
) -> Result<bool, DirectoryFault> {
    let names = names_to_move(disk, &[]).await?;
    Ok(marked(disk, reason).await?.len() >= MOST_COPIES_ASIDE
        && interrupted(disk, reason, &names).await?.is_none())
}

/// Whether [`set_aside`] was interrupted after it had moved a part of the log for `reason`.
///
/// # Errors
/// If a file operation fails.
pub async fn is_partly_aside(
    disk: &mut impl Disk,
    reason: AsideReason,
) -> Result<bool, DirectoryFault> {
    let names = names_to_move(disk, &[]).await?;
    let Some(number) = interrupted(disk, reason, &names).await? else {
        return Ok(false);
    };
    let moved = entries(disk, &path(number, "")).await?;
    Ok(moved.iter().any(|name| is_shard_file(name)))
}

/// The files to move, in order. The layout file goes last, so that a startup after a crash notices that files are missing.
async fn names_to_move(
    disk: &mut impl Disk,
    first: &[&str],
) -> Result<Vec<String>, DirectoryFault> {
    let step = |name: &str| match name {
        LAYOUT_FILE => Some(first.len() + 2),
        _ if is_shard_file(name) || is_spool_file(name) => Some(first.len() + 1),
        _ if name == CHECKPOINT_FILE || parse_commit(name).is_some() => Some(first.len()),
        _ => first.iter().position(|wanted| *wanted == name),
    };
    let mut names = entries(disk, ALL_ENTRIES).await?;
    names.retain(|name| step(name).is_some());
    names.sort_by_key(|name| step(name));
    Ok(names)
}

/// Whether the file buffers an incoming full sync of a scope (a key prefix with its own writer). The log may refer to such a file.
fn is_spool_file(name: &str) -> bool {
    name.starts_with("scope-") && name.rsplit('.').next() == Some("sync")
}

/// Finds the `kevy.replaced.*` directory that an interrupted move was filling: the newest for this reason, if it has neither `kevy.layout`
/// nor any of `names`.
async fn interrupted(
    disk: &mut impl Disk,
    reason: AsideReason,
    names: &[String],
) -> Result<Option<u64>, DirectoryFault> {
    let newest = marked(disk, reason).await?.pop();
    let is_taken = |name: &String| name == LAYOUT_FILE || names.contains(name);
    Ok(newest.and_then(|(number, held)| (!held.iter().any(is_taken)).then_some(number)))
}

/// Moves the checkpoint, and the old files that it lists, to a new `kevy.replaced.*` directory. Returns the directory's
/// name. No manifest may still list any of these files.
///
/// After an error or a crash, the next start finishes the work or rolls back.
async fn set_checkpoint_aside(
    disk: &mut impl Disk,
    layout: Layout,
    reason: AsideReason,
    unix_ms: i64,
) -> Result<String, DirectoryFault> {
    let number = next_number(disk, unix_ms).await?;
    let to = format!("{}.{number}", reason.marker());
    if_present(disk, CHECKPOINT_FILE, DiskAction::Rename { to }).await?;
    finish(disk, layout, reason, number).await?;
    Ok(format!("{ASIDE_PREFIX}{number}"))
}

/// Finishes moving the files that a full sync replaced, if a crash interrupted [`set_checkpoint_aside`]. The `kevy.replaced.*` directory
/// then gets the rest of them.
pub(super) async fn finish_interrupted(
    disk: &mut impl Disk,
    layout: Layout,
) -> Result<(), DirectoryFault> {
    for name in list(disk).await? {
        if let Some((reason, number)) = parse_commit(&name) {
            finish(disk, layout, reason, number).await?;
        }
    }
    Ok(())
}

/// Parses `<marker>.<number>`, the name of a checkpoint whose files are being moved to `kevy.replaced.<number>`.
pub(super) fn parse_commit(name: &str) -> Option<(AsideReason, u64)> {
    let (marker, number) = name.rsplit_once('.')?;
    let mut reasons = [AsideReason::Diverged, AsideReason::Unrelated].into_iter();
    Some((
        reasons.find(|reason| reason.marker() == marker)?,
        number.parse().ok()?,
    ))
}

async fn finish(
    disk: &mut impl Disk,
    layout: Layout,
    reason: AsideReason,
    number: u64,
) -> Result<(), DirectoryFault> {
    let commit = format!("{}.{number}", reason.marker());
    let images = read_images(disk, &commit, layout).await?;
    if images.is_empty() {
        return Ok(());
    }
    make_room(disk, reason).await;
    for ShardImage {
        manifest,
        last_segment_bytes: length,
    } in images
    {
        for name in files(layout).named_by(&manifest) {
            let to = path(number, &name);
            if_present(disk, &name, DiskAction::Rename { to }).await?;
        }
        let last = files(layout).segment(manifest.shard, manifest.segments.1);
        if_present(disk, &path(number, &last), DiskAction::Cut { length }).await?;
        let name = files(layout).manifest(manifest.shard);
        replace(disk, &path(number, &name), manifest.to_string()).await?;
    }
    replace(disk, &path(number, LAYOUT_FILE), layout.to_string()).await?;
    let to = path(number, reason.marker());
    if_present(disk, &commit, DiskAction::Rename { to }).await?;
    let what = if reason == AsideReason::Diverged {
        "writes that the primary lacks"
    } else {
        "data that is unrelated to the primary's"
    };
    tracing::warn!(
        "A sync has replaced {what}. The old copy is in {ASIDE_PREFIX}{number} in the data directory; read it with `kevy export`, or remove it"
    );
    Ok(())
}

/// Removes surplus `kevy.replaced.*` directories. The oldest is kept, because it has the most data if a primary
/// repeatedly loses its data. Errors are only logged, since they must not stop the full sync.
async fn make_room(disk: &mut impl Disk, reason: AsideReason) {
    let copies = marked(disk, reason).await.unwrap_or_default();
    let surplus = (copies.len() + 1).saturating_sub(MOST_COPIES_ASIDE);
    for (number, mut names) in copies.into_iter().skip(1).take(surplus) {
        tracing::warn!(
            "Removing {ASIDE_PREFIX}{number}: only {MOST_COPIES_ASIDE} directories with a file {} are kept",
            reason.marker()
        );
        // Keep files that an operator added. Remove the marker last, so that a half-removed directory is found again.
        names.retain(|name| is_shard_file(name) || name.starts_with("kevy."));
        names.sort_by_key(|name| (name != LAYOUT_FILE, name == reason.marker()));
        names.push(String::new());
        for name in names {
            if let Err(fault) = perform(disk, &path(number, &name), DiskAction::Remove).await {
                tracing::warn!("Cannot remove {fault}");
                break;
            }
        }
    }
}

/// Lists the `kevy.replaced.*` directories marked with `reason`, oldest first, with their file names. Skips unreadable ones.
async fn marked(
    disk: &mut impl Disk,
    reason: AsideReason,
) -> Result<Vec<(u64, Vec<String>)>, DirectoryFault> {
    let mut found = Vec::new();
    for number in numbers(disk).await? {
        let names = entries(disk, &path(number, "")).await.unwrap_or_default();
        if names.iter().any(|name| name == reason.marker()) {
            found.push((number, names));
        }
    }
    Ok(found)
}

/// A directory number above all existing ones, even if the clock went back.
async fn next_number(disk: &mut impl Disk, unix_ms: i64) -> Result<u64, DirectoryFault> {
    let after = numbers(disk).await?.pop().map_or(0, |last| last + 1);
    Ok(after.max(unix_ms.max(0) as u64))
}

async fn numbers(disk: &mut impl Disk) -> Result<Vec<u64>, DirectoryFault> {
    let names = entries(disk, ALL_ENTRIES).await?;
    let number = |name: &String| name.strip_prefix(ASIDE_PREFIX)?.parse::<i64>().ok();
    let numbers = names.iter().filter_map(number);
    let mut numbers: Vec<_> = numbers
        .filter_map(|number| u64::try_from(number).ok())
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}

async fn entries(disk: &mut impl Disk, directory: &str) -> Result<Vec<String>, DirectoryFault> {
    let (offset, length) = (0, usize::MAX);
    let listing = perform(disk, directory, DiskAction::Read { offset, length }).await?;
    let listing = String::from_utf8_lossy(&listing);
    Ok(listing.split_terminator('/').map(String::from).collect())
}

/// Performs a file operation, but ignores a missing file: an earlier, interrupted attempt has already moved or removed it.
async fn if_present(
    disk: &mut impl Disk,
    name: &str,
    action: DiskAction,
) -> Result<(), DirectoryFault> {
    match perform(disk, name, action).await {
        Err(DirectoryFault::Disk(_, fault)) if fault.kind == ErrorKind::NotFound => Ok(()),
        result => result.map(drop),
    }
}

fn path(number: u64, file: &str) -> String {
    format!("{ASIDE_PREFIX}{number}/{file}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_disk::MemoryDisk;
    use crate::{Checkpoint, Manifest, Opener, at_once};
    use kevy_proto::time::Now;

    const LAYOUT: Layout = Layout {
        generation: 1,
        shards: 2,
    };

    fn open(disk: &mut MemoryDisk) {
        let opener = Opener {
            run: 1,
            seed: 1,
            now: Now::default(),
        };
        disk.changes_left = None;
        at_once(crate::directory::open_old_directory(
            disk,
            &opener,
            LAYOUT.shards,
        ))
        .expect("it opens");
    }

    /// The data files in the subdirectory `prefix`, or at the top level if `prefix` is empty. Omits markers and checkpoints.
    fn data(disk: &MemoryDisk, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let files = disk.files.iter().filter_map(|(name, bytes)| {
            let name = name.strip_prefix(prefix)?;
            (is_shard_file(name) || name == LAYOUT_FILE).then(|| (name.into(), bytes.clone()))
        });
        files.collect()
    }

    /// Simulates a full sync: writes a checkpoint that lists the old files, and replaces each shard's segment with a new one.
    fn sync(disk: &mut MemoryDisk) {
        let mut images = Vec::new();
        for shard in 0..LAYOUT.shards {
            let name = format!("1.shard-{shard}.manifest");
            let text = String::from_utf8_lossy(&disk.files[&name]).into_owned();
            let manifest: Manifest = text.parse().expect("a manifest");
            let segment = |number| files(LAYOUT).segment(manifest.shard, number);
            let (old, new) = (manifest.segments.1, manifest.segments.1 + 1);
            let bytes = disk.files.entry(segment(old)).or_default();
            images.push(ShardImage {
                manifest,
                last_segment_bytes: bytes.len() as u64,
            });
            bytes.extend(b"later");
            disk.files.insert(segment(new), b"new".into());
            let segments = (new, new);
            let manifest = Manifest {
                segments,
                ..manifest
            };
            disk.files.insert(name, manifest.to_string().into());
        }
        let checkpoint = Checkpoint(images).to_string();
        disk.files.insert(CHECKPOINT_FILE.into(), checkpoint.into());
    }

    #[test]
    fn a_crash_while_a_full_sync_moves_the_old_data_files_to_a_backup_directory_loses_none_of_them()
    {
        let mut old = MemoryDisk::default();
        open(&mut old);
        for changes in 0.. {
            let mut disk = old.clone();
            sync(&mut disk);
            disk.changes_left = Some(changes);
            let reason = AsideReason::Diverged;
            let is_done = at_once(set_checkpoint_aside(&mut disk, LAYOUT, reason, 7)).is_ok();
            open(&mut disk);
            let prefix = if changes == 0 { "" } else { "kevy.replaced.7/" };
            assert_eq!(data(&disk, prefix), data(&old, ""), "after {changes}");
            assert_eq!(disk.files.contains_key("1.shard-1.2.log"), changes > 0);
            if is_done {
                break;
            }
        }
    }

    /// A full sync moves the replica's old files to a backup directory, `kevy.replaced.<time>`, which records the reason.
    #[test]
    fn a_data_reset_first_finishes_moving_the_files_that_a_full_sync_replaced() {
        let mut old = MemoryDisk::default();
        open(&mut old);
        for changes in 1.. {
            let mut disk = old.clone();
            sync(&mut disk);
            disk.changes_left = Some(changes);
            if at_once(set_checkpoint_aside(
                &mut disk,
                LAYOUT,
                AsideReason::Diverged,
                7,
            ))
            .is_ok()
            {
                break;
            }
            disk.changes_left = None;
            at_once(set_aside(&mut disk, AsideReason::Unwanted, &[], 9)).expect("it is moved");
            assert_eq!(
                data(&disk, "kevy.replaced.7/"),
                data(&old, ""),
                "after {changes}"
            );
        }
    }

    /// A full sync moves the replica's old files to a backup directory, `kevy.replaced.<time>`, which records the reason.
    #[test]
    fn only_the_first_and_the_last_two_replaced_directories_are_kept_per_reason() {
        let mut disk = MemoryDisk::default();
        open(&mut disk);
        for round in 0..7 {
            let reason = [AsideReason::Diverged, AsideReason::Unrelated][usize::from(round == 1)];
            sync(&mut disk);
            at_once(set_checkpoint_aside(&mut disk, LAYOUT, reason, 10)).expect("it is moved");
        }
        assert_eq!(at_once(numbers(&mut disk)), Ok(vec![10, 11, 15, 16]));
    }

    #[test]
    fn an_interrupted_move_of_data_files_resumes_into_the_same_directory() {
        let mut old = MemoryDisk::default();
        open(&mut old);
        for changes in 1..=old.files.len() {
            let mut disk = old.clone();
            disk.changes_left = Some(changes);
            assert!(at_once(set_aside(&mut disk, AsideReason::Damaged, &[], 7)).is_err());
            disk.changes_left = None;
            let aside = at_once(set_aside(&mut disk, AsideReason::Damaged, &[], 9));
            assert_eq!(aside, Ok(Some("kevy.replaced.7".into())));
            assert_eq!(data(&disk, "kevy.replaced.7/"), data(&old, ""));
            assert_eq!(data(&disk, ""), []);
        }
    }

    #[test]
    fn a_log_segment_compressed_while_files_move_to_a_backup_directory_is_moved_there_too() {
        struct Compressing(MemoryDisk);
        impl Disk for Compressing {
            async fn perform(&mut self, file: &str, action: DiskAction) -> crate::DiskResult {
                if let Some(stem) = file.strip_suffix(".kept") {
                    let bytes = self.0.files.remove(file).unwrap();
                    self.0.files.insert(format!("{stem}.zst"), bytes);
                }
                self.0.perform(file, action).await
            }

            async fn list(&mut self) -> Result<Vec<String>, crate::DiskFault> {
                self.0.list().await
            }
        }
        let mut disk = Compressing(MemoryDisk::default());
        disk.0.files.insert("1.shard-0.1.log.kept".into(), vec![1]);
        at_once(set_aside(&mut disk, AsideReason::Damaged, &[], 9)).unwrap();
        let names: Vec<_> = disk.0.files.into_keys().collect();
        assert_eq!(
            names,
            [path(9, "1.shard-0.1.log.zst"), path(9, "kevy.damaged")]
        );
    }
}
