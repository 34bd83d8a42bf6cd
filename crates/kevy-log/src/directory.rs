//! Creates, opens and loads a data directory, and converts it if the number of logs differs.
//!
//! Opening removes the log files that the layout, the manifests and the backlog do not list. Only files that an operator may want to
//! inspect are kept: saved torn tails, and the files of earlier generations (`*.premigration.<unix ms>`).

use super::aside::finish_interrupted;
use super::checkpoint::CHECKPOINT_FILE;
pub use super::directory_fault::DirectoryFault;
use super::journal::JournalConfig;
use super::loader::Loader;
use super::manifest::{Files, LAYOUT_FILE, Layout, Manifest};
use super::operation::{DiskAction, TEMPORARY_SUFFIX};
use super::piece::LoadProgress;
use super::replay::{changes_libraries, replay_selected};
use super::rollback::{read_checkpoint, roll_back};
use super::successor;
use super::texts::{read_layout, read_manifests};
use crate::Disk;
use crate::Spill;
use crate::backlog::file::kept_files;
use crate::old::conversion::{convert, survey_logs};
use bytes::Bytes;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::domain::Copies;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{FileKind, SegmentHeader};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;

/// The parameters of the process that opens a directory.
#[derive(Clone, Copy, Debug)]
pub struct Opener {
    /// A unique id for this run of the process.
    pub run: u64,
    /// The seed of the hash tables.
    pub seed: u64,
    /// The current time.
    pub now: Now,
}

/// Creates the data directory's files, or cleans up after a crash. Returns the files to load and append to.
///
/// # Errors
/// If the directory cannot be opened. Its data is then unchanged.
pub async fn open_directory(
    disk: &mut impl Disk,
    opener: &Opener,
) -> Result<JournalConfig, DirectoryFault> {
    let mut layout = prepare(disk, opener, 1).await?;
    if layout.shards != 1 {
        layout = convert(disk, layout, opener).await?;
    }
    Ok(open_logs(disk, layout, opener).await?.remove(0))
}

/// Opens a directory with several `logs` as the releases before 0.2.0 did.
#[cfg(test)]
pub(crate) async fn open_old_directory(
    disk: &mut impl Disk,
    opener: &Opener,
    logs: u16,
) -> Result<Vec<JournalConfig>, DirectoryFault> {
    let layout = prepare(disk, opener, logs).await?;
    open_logs(disk, layout, opener).await
}

/// Finishes or undoes what a crash has interrupted. A new directory gets this many `logs`.
async fn prepare(
    disk: &mut impl Disk,
    opener: &Opener,
    logs: u16,
) -> Result<Layout, DirectoryFault> {
    let layout = match read_layout(disk).await? {
        Some(layout) => layout,
        None => make(disk, opener, logs).await?,
    };
    clean(disk, layout).await?;
    finish_interrupted(disk, layout).await?;
    roll_back(disk, layout).await?;
    set_aside(disk, layout, opener.now).await?;
    Ok(layout)
}

async fn open_logs(
    disk: &mut impl Disk,
    layout: Layout,
    opener: &Opener,
) -> Result<Vec<JournalConfig>, DirectoryFault> {
    let mut configs = Vec::new();
    for manifest in read_manifests(disk, layout).await? {
        successor::recover(disk, layout, &manifest, opener.now).await?;
        remove_unnamed(disk, layout, &manifest).await?;
        configs.push(JournalConfig {
            files: files(layout),
            manifest,
            run: opener.run,
        });
    }
    Ok(configs)
}

/// Loads all keys in the directory. Returns one keyspace per log.
///
/// # Errors
/// If a file is missing, unreadable or damaged. Nothing is changed.
pub async fn load_directory(
    disk: &mut impl Disk,
    opener: &Opener,
) -> Result<Vec<Keyspace>, DirectoryFault> {
    Ok(load_with_libraries(disk, opener).await?.0)
}

/// As [`load_directory`], but also returns the `FUNCTION` commands that rebuild the function libraries.
///
/// # Errors
/// If a file is missing, unreadable or damaged. Nothing is changed.
pub async fn load_with_libraries(
    disk: &mut impl Disk,
    opener: &Opener,
) -> Result<(Vec<Keyspace>, Vec<RequestBuffer>), DirectoryFault> {
    let (keyspaces, libraries, _) = load_with_scopes(disk, opener, None).await?;
    Ok((keyspaces, libraries))
}

/// Like [`load_with_libraries`], but also returns the state of each scope's copy, if the directory is that of a member with scopes.
/// The keys of the first keyspace that exceed the ceiling of `spill` go there.
///
/// # Errors
/// If a file is missing, unreadable or damaged. Nothing is changed.
pub async fn load_with_scopes(
    disk: &mut impl Disk,
    opener: &Opener,
    spill: Option<&mut Spill>,
) -> Result<(Vec<Keyspace>, Vec<RequestBuffer>, Option<Copies>), DirectoryFault> {
    let layout = read_layout(disk).await?;
    let layout = layout.ok_or_else(|| DirectoryFault::Missing(LAYOUT_FILE.to_owned()))?;
    let loaded = load(disk, layout, (opener, spill), |_, _| {}).await?;
    Ok((loaded.keyspaces, loaded.libraries, loaded.copies))
}

pub(super) fn files(layout: Layout) -> Files {
    Files {
        generation: layout.generation,
    }
}

// ---- small steps -----------------------------------------------------------------------------------------------------

/// Lists the file names in the data directory.
///
/// # Errors
/// If the directory cannot be listed.
pub(super) async fn list(disk: &mut impl Disk) -> Result<Vec<String>, DirectoryFault> {
    let names = disk.list().await;
    names.map_err(|fault| DirectoryFault::Disk("the data directory".to_owned(), fault))
}

/// Performs `action` on the file `name`.
///
/// # Errors
/// The I/O error, together with the file name.
pub(super) async fn perform(
    disk: &mut impl Disk,
    name: &str,
    action: DiskAction,
) -> Result<Bytes, DirectoryFault> {
    let done = disk.perform(name, action).await;
    done.map_err(|fault| DirectoryFault::Disk(name.to_owned(), fault))
}

/// Replaces a file's content atomically.
///
/// # Errors
/// If a file operation fails.
pub(super) async fn replace(
    disk: &mut impl Disk,
    name: &str,
    text: String,
) -> Result<(), DirectoryFault> {
    perform(disk, name, DiskAction::Replace(text.into())).await?;
    Ok(())
}

/// Initializes an empty data directory.
async fn make(disk: &mut impl Disk, opener: &Opener, logs: u16) -> Result<Layout, DirectoryFault> {
    let layout = Layout {
        generation: 1,
        shards: logs,
    };
    for index in 0..layout.shards {
        let manifest = Manifest {
            shard: ShardId(index),
            shards: layout.shards,
            snapshot: None,
            segments: (1, 1),
        };
        write_segment(disk, layout, &manifest, opener.run, &[]).await?;
        let name = files(layout).manifest(manifest.shard);
        replace(disk, &name, manifest.to_string()).await?;
    }
    replace(disk, LAYOUT_FILE, layout.to_string()).await?;
    Ok(layout)
}

/// Writes the first segment of a shard, with these `frames`.
///
/// # Errors
/// If a file operation fails.
pub(super) async fn write_segment(
    disk: &mut impl Disk,
    layout: Layout,
    manifest: &Manifest,
    run: u64,
    frames: &[u8],
) -> Result<(), DirectoryFault> {
    let (segment, _) = manifest.segments;
    let header = SegmentHeader {
        kind: FileKind::Log,
        shard: manifest.shard,
        shards: layout.shards,
        segment,
        position: 0,
        run,
    };
    let name = files(layout).segment(manifest.shard, segment);
    let bytes = [&header.encode()[..], frames].concat().into();
    perform(disk, &name, DiskAction::Write { offset: 0, bytes }).await?;
    perform(disk, &name, DiskAction::Sync).await?;
    Ok(())
}

/// Removes the files of an unfinished conversion to another number of logs, and temporary files that a crash left.
pub(super) async fn clean(disk: &mut impl Disk, layout: Layout) -> Result<(), DirectoryFault> {
    for name in list(disk).await? {
        let never_counted =
            Files::generation_of(&name).is_some_and(|number| number > layout.generation);
        if never_counted || is_unfinished(&name) {
            tracing::info!("Removing {name}, which was left unfinished");
            perform(disk, &name, DiskAction::Remove).await?;
        }
    }
    Ok(())
}

/// Whether `name` is a temporary file left by an unfinished atomic replacement of a kevy file.
pub(super) fn is_unfinished(name: &str) -> bool {
    let replaced = name.strip_suffix(TEMPORARY_SUFFIX);
    replaced.is_some_and(|name| {
        [LAYOUT_FILE, CHECKPOINT_FILE].contains(&name) || Files::generation_of(name).is_some()
    })
}

/// Removes segments and snapshots that neither the manifest nor the backlog lists. A crash can leave such files.
pub(super) async fn remove_unnamed(
    disk: &mut impl Disk,
    layout: Layout,
    manifest: &Manifest,
) -> Result<(), DirectoryFault> {
    let files = files(layout);
    let mut named = files.named_by(manifest);
    named.extend(kept_files(disk, files, manifest).await);
    let prefix = files.prefix(manifest.shard);
    for name in list(disk).await? {
        let kind = name
            .strip_prefix(&prefix)
            .and_then(|rest| rest.rsplit_once('.'));
        let is_ours = matches!(kind, Some((_, "log" | "snapshot" | "backlog")));
        if is_ours && !named.contains(&name) {
            perform(disk, &name, DiskAction::Remove).await?;
        }
    }
    Ok(())
}

// ---- loading ---------------------------------------------------------------------------------------------------------

/// What a directory holds.
#[derive(Default)]
pub(super) struct Loaded {
    /// One keyspace for each shard that wrote the directory.
    pub(super) keyspaces: Vec<Keyspace>,
    /// The `FUNCTION` commands that rebuild the function libraries. Every shard's log has all of them.
    pub(super) libraries: Vec<RequestBuffer>,
    /// Each shard's replication position.
    pub(super) positions: Vec<Option<Position>>,
    /// All logs end with a clean shutdown.
    pub(super) is_closed: bool,
    /// The state of each scope's copy, on a member with scopes.
    pub(super) copies: Option<Copies>,
}

/// Loads every shard's files. Reports progress by calling `report` with the shard index and its key count so far.
pub(super) async fn load(
    disk: &mut impl Disk,
    layout: Layout,
    (opener, mut spill): (&Opener, Option<&mut Spill>),
    mut report: impl FnMut(usize, usize),
) -> Result<Loaded, DirectoryFault> {
    let images = read_checkpoint(disk, layout).await?;
    let end_of = |index: usize| {
        images
            .get(index)
            .map_or(u64::MAX, |image| image.last_segment_bytes)
    };
    let manifests = if images.is_empty() {
        read_manifests(disk, layout).await?
    } else {
        images.iter().map(|image| image.manifest).collect()
    };
    let mut loaders = match manifests[..] {
        [only] => vec![Loader::new(files(layout), only)],
        _ => survey_logs(disk, files(layout), &manifests, end_of).await?,
    };
    // A spill serves one keyspace, and only earlier releases have written several.
    spill.take_if(|_| loaders.len() > 1);
    let mut loaded = Loaded::default();
    for (index, loader) in loaders.iter_mut().enumerate() {
        let mut keyspace = Keyspace::new(opener.seed);
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let target = (Some((&mut keyspace, opener.now)), spill.as_deref_mut());
        let report = |_, keys| report(index, keys);
        loaded.libraries = run_pass_spilling(disk, loader, end_of(index), target, report).await?;
        loaded.keyspaces.push(keyspace);
        loaded.copies = loader.copies().cloned();
        loaded.positions.push(loader.replicated().cloned());
    }
    loaded.is_closed = loaders.iter().all(Loader::is_closed);
    Ok(loaded)
}

/// Reads a log's files for `loader`, the last one only up to byte `end`. Unless that is the loader's survey, it applies the entries
/// to `target`, and calls `report` with the bytes read and the keys loaded. Returns the `FUNCTION` commands that it found.
///
/// # Errors
/// If a file is missing or damaged.
pub async fn run_pass(
    disk: &mut impl Disk,
    loader: &mut Loader,
    end: u64,
    target: Option<(&mut Keyspace, Now)>,
    report: impl FnMut(u64, usize),
) -> Result<Vec<RequestBuffer>, DirectoryFault> {
    run_pass_spilling(disk, loader, end, (target, None), report).await
}

async fn run_pass_spilling(
    disk: &mut impl Disk,
    loader: &mut Loader,
    end: u64,
    (mut target, mut spill): (Option<(&mut Keyspace, Now)>, Option<&mut Spill>),
    mut report: impl FnMut(u64, usize),
) -> Result<Vec<RequestBuffer>, DirectoryFault> {
    let mut libraries = Vec::new();
    while let Some(piece) = loader.next_piece() {
        let (offset, mut length) = (piece.offset, piece.length);
        if piece.file == loader.last_file() {
            length = length.min(end.saturating_sub(offset) as usize);
        }
        let read = disk
            .perform(&piece.file, DiskAction::Read { offset, length })
            .await;
        let bytes = read.map_err(|fault| DirectoryFault::of_read(&piece.file, fault))?;
        let mut applied = Ok(());
        let progress = loader.handle_piece(&bytes, |requests| {
            if applied.is_ok()
                && let Some((keyspace, now)) = &mut target
            {
                applied =
                    replay_selected(keyspace, *now, &requests, spill.as_deref_mut(), |args| {
                        let is_library = changes_libraries(args);
                        libraries.extend(is_library.then(|| RequestBuffer::from_args(args)));
                        !is_library
                    });
            }
        });
        applied.map_err(|request| DirectoryFault::Request(piece.file.to_string(), request))?;
        let progress = progress.map_err(DirectoryFault::Load)?;
        if spill.as_deref().is_some_and(Spill::is_used) {
            loader.skip_snapshot_check();
        }
        if let Some((keyspace, _)) = &target {
            let checked = loader.check_snapshot(keyspace.len());
            checked.map_err(DirectoryFault::Load)?;
            report(loader.read_bytes(), keyspace.len());
        }
        if progress == LoadProgress::Done {
            break;
        }
    }
    Ok(libraries)
}

/// Renames the files from before a conversion to `*.premigration.*`, so that they are kept but not loaded.
pub(super) async fn set_aside(
    disk: &mut impl Disk,
    layout: Layout,
    now: Now,
) -> Result<(), DirectoryFault> {
    for name in list(disk).await? {
        let is_old = Files::generation_of(&name).is_some_and(|number| number < layout.generation);
        if is_old && !name.contains(".premigration.") {
            let to = format!("{name}.premigration.{}", now.unix.0);
            perform(disk, &name, DiskAction::Rename { to }).await?;
        }
    }
    Ok(())
}
