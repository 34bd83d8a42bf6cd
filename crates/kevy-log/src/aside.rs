//! Data that is set aside instead of deleted: a data directory `kevy.replaced.<unix ms>` within the data directory.
//!
//! Files only get there by renaming. A marker file in it says why.
//!
//! A sync sets aside the copy that its checkpoint names. It commits by renaming the checkpoint to `<marker>.<unix ms>`, and
//! then moves the files. Whoever finds such a file finishes that.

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

/// Begins the names of the directories.
pub const ASIDE_PREFIX: &str = "kevy.replaced.";
/// How many directories there may be for each reason that needs no operator.
pub const MOST_COPIES_ASIDE: usize = 3;

/// Why data is set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum AsideReason {
    /// A sync replaced it, and it has later writes of the same history.
    Diverged,
    /// A sync replaced it, and it is of another history.
    Unrelated,
    /// Files are damaged or missing.
    Damaged,
    /// An operator has chosen other data.
    Unwanted,
}

impl AsideReason {
    /// The name of the marker file.
    pub fn marker(self) -> &'static str {
        match self {
            Self::Diverged => "kevy.diverged",
            Self::Unrelated => "kevy.unrelated",
            Self::Damaged => "kevy.damaged",
            Self::Unwanted => "kevy.unwanted",
        }
    }
}

/// Moves the files `first`, and then the log, into a new directory. Returns its name, unless there was nothing to move.
///
/// # Errors
/// If a file operation fails. The next call goes on where this one has stopped.
pub async fn set_aside(
    disk: &mut impl Disk,
    reason: AsideReason,
    first: &[&str],
    unix_ms: i64,
) -> Result<Option<String>, DirectoryFault> {
    // Finish an interrupted move by a sync first, or its copy would be split. If its record is damaged, that is moved
    // with the rest.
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
    for name in names {
        let to = path(number, &name);
        perform(disk, &name, DiskAction::Rename { to }).await?;
    }
    Ok(Some(format!("{ASIDE_PREFIX}{number}")))
}

/// Whether [`set_aside`] would exceed [`MOST_COPIES_ASIDE`].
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

/// The files to move, in order. The layout is last: until then a crash leaves a log that is known
/// to lack files.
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

/// Whether the file holds the full sync of a scope, to which a note of the log may refer.
fn is_spool_file(name: &str) -> bool {
    name.starts_with("scope-") && name.rsplit('.').next() == Some("sync")
}

/// The directory of an interrupted move: the newest for this reason, if it has neither a layout nor any of `names`.
async fn interrupted(
    disk: &mut impl Disk,
    reason: AsideReason,
    names: &[String],
) -> Result<Option<u64>, DirectoryFault> {
    let newest = marked(disk, reason).await?.pop();
    let is_taken = |name: &String| name == LAYOUT_FILE || names.contains(name);
    Ok(newest.and_then(|(number, held)| (!held.iter().any(is_taken)).then_some(number)))
}

/// Ends the checkpoint, and sets aside the copy that it names. No manifest may name a file of that copy. Returns the directory.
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

/// Finishes [`set_checkpoint_aside`] after a crash.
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

/// The reason and the number in the name of a checkpoint that is being set aside.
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

/// Removes surplus copies, but never the oldest, which has the most data if a primary keeps losing its own. A failure
/// must not stop the sync.
async fn make_room(disk: &mut impl Disk, reason: AsideReason) {
    let copies = marked(disk, reason).await.unwrap_or_default();
    let surplus = (copies.len() + 1).saturating_sub(MOST_COPIES_ASIDE);
    for (number, mut names) in copies.into_iter().skip(1).take(surplus) {
        tracing::warn!(
            "Removing {ASIDE_PREFIX}{number}: only {MOST_COPIES_ASIDE} directories with a file {} are kept",
            reason.marker()
        );
        // An operator's own files stay. The marker goes last, so that a half-removed copy still counts.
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

/// The directories of this reason, oldest first, with their entries. One that cannot be read does not count.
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

/// Ignores a missing file, which an earlier attempt has already handled.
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
    use crate::{Checkpoint, Manifest, Opener, at_once, open_directory};
    use kevy_proto::time::Now;

    const LAYOUT: Layout = Layout {
        generation: 1,
        shards: 2,
    };

    fn open(disk: &mut MemoryDisk) {
        let opener = Opener {
            shards: LAYOUT.shards,
            run: 1,
            seed: 1,
            now: Now::default(),
        };
        disk.changes_left = None;
        at_once(open_directory(disk, &opener)).expect("it opens");
    }

    /// The files of a subdirectory, or with an empty prefix of the directory, without markers and checkpoints.
    fn data(disk: &MemoryDisk, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let files = disk.files.iter().filter_map(|(name, bytes)| {
            let name = name.strip_prefix(prefix)?;
            (is_shard_file(name) || name == LAYOUT_FILE).then(|| (name.into(), bytes.clone()))
        });
        files.collect()
    }

    /// Gives every shard a new segment in place of its old one, as a sync does under its checkpoint.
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
    fn the_old_copy_survives_a_crash_anywhere_in_a_sync() {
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

    #[test]
    fn a_reset_completes_an_interrupted_move_of_the_old_copy() {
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

    #[test]
    fn syncs_keep_the_first_copy_and_the_last_two_of_each_reason() {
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
    fn an_interrupted_move_goes_on_in_the_same_directory() {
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
}
