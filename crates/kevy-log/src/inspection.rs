//! Read-only inspection of a data directory, for `kevy check`.
//!
//! It follows the rules of the [`Loader`](super::Loader), which is authoritative at startup. Unlike the loader, it continues past damage,
//! so that an operator can see what is intact before it and readable after it. See [`repair`](super::repair) for the fixes.

use super::aside::parse_commit;
use super::directory::{DirectoryFault, is_unfinished, list};
use super::expected::Expected;
use super::file_inspection::{FileInspection, FileReader, FileState, Met};
use super::manifest::{Files, LAYOUT_FILE, Layout, Manifest};
use super::rollback::{read_checkpoint, read_images};
use super::texts::{read_layout, read_manifest};
use crate::Disk;
use crate::backlog::file::kept_files;
use crate::old::decisions::{Decided, Decision};
use crate::old::survey::{Judgement, Survey, judge, short_ends, truncation};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Entry, FileKind, Frame, SEGMENT_HEADER_BYTES, SegmentHeader, SurveyedRun};
use kevy_proto::replication::Position;

/// The result of inspecting a data directory.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The content of `kevy.layout`, which selects the current files.
    pub layout: Layout,
    /// Each shard, in order.
    pub shards: Vec<ShardInspection>,
    /// The incomplete transactions that the next startup will roll back, each with the id of its server run.
    pub dropped: Vec<(u64, TransactionId)>,
    /// The logical time after which the next startup rolls back all entries, if any.
    pub above: Option<u64>,
    /// How many entries the next start skips, because they are later than that or depend on writes that another log has lost.
    pub skipped_entries: u64,
    /// The files that startup does not load, sorted by name.
    pub leftovers: Vec<(String, Leftover)>,
}

/// One shard's files.
#[derive(Clone, Debug)]
pub struct ShardInspection {
    /// The shard that owns the files.
    pub shard: ShardId,
    /// The shard's manifest, or why it cannot be read.
    pub manifest: Result<Manifest, DirectoryFault>,
    /// The snapshot if there is one, and the segments in order.
    pub files: Vec<FileInspection>,
    /// The last replication position that can be read, also after damage.
    pub last_position: Option<Position>,
    survey: Survey,
    /// The cross-shard transactions that the snapshot lists, by server run.
    pub(crate) snapshot_runs: Vec<SurveyedRun>,
    /// The rollback decisions that earlier recoveries logged before the first damage, each with its log position.
    pub(crate) logged: Vec<(u64, Decision)>,
    /// All readable rollback decisions, including those after a fault, each with the run that made it.
    decisions: Vec<(u64, Decision)>,
}

/// The kinds of files that startup does not load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftover {
    /// A torn tail that an earlier startup removed from the log and saved.
    TornTail,
    /// Data that a repair removed from the log and saved.
    DamagedPart,
    /// A file from before the directory was converted to a different number of logs.
    EarlierGeneration,
    /// An uncommitted file left by a crash. The next startup removes it.
    Unfinished,
}

/// Whether files are damaged or missing, and none is inaccessible or of a newer version. An interrupted resync is rolled back first.
pub async fn is_damaged(disk: &mut impl Disk) -> bool {
    // Finish the rollback first: while it is incomplete, the manifests may list files that it has already removed.
    if let Err(fault) = crate::check_rollback(disk, true).await {
        return fault.is_damage();
    }
    let is_understood = |shard: &ShardInspection| {
        shard
            .manifest
            .as_ref()
            .err()
            .is_none_or(DirectoryFault::is_damage)
            && shard.files.iter().all(|file| match &file.state {
                FileState::Damaged(fault) => !fault.is_of_newer_version(),
                FileState::Unreadable(fault) => fault.is_loss(),
                FileState::Missing | FileState::Whole | FileState::Torn { .. } => true,
            })
    };
    let inspection = inspect_directory(disk, &mut |_| {}).await;
    inspection.is_ok_and(|found| !found.is_whole() && found.shards.iter().all(is_understood))
}

/// Inspects a data directory. `progress` is called periodically with the number of bytes read so far.
///
/// # Errors
/// If the layout file is missing or unreadable.
pub async fn inspect_directory(
    disk: &mut impl Disk,
    progress: &mut impl FnMut(u64),
) -> Result<Inspection, DirectoryFault> {
    let layout = read_layout(disk).await?;
    let layout = layout.ok_or_else(|| DirectoryFault::Missing(LAYOUT_FILE.to_owned()))?;
    let mut read_bytes = 0;
    let mut shards = Vec::new();
    for index in 0..layout.shards {
        let mut count = |bytes| {
            read_bytes += bytes;
            progress(read_bytes);
        };
        shards.push(inspect_shard(disk, layout, ShardId(index), &mut count).await);
    }
    let surveys: Vec<Survey> = shards.iter().map(|shard| shard.survey.clone()).collect();
    if shards.iter().all(ShardInspection::is_whole) {
        for shard in &mut shards {
            if let Some((last, fault)) = shard
                .files
                .last_mut()
                .zip(truncation(&surveys, shard.shard))
            {
                last.state = FileState::Damaged(fault);
            }
        }
    }
    let judgement = judge(&surveys);
    let mut inspection = Inspection {
        layout,
        dropped: newly_dropped(&judgement, &surveys),
        above: judgement.above,
        skipped_entries: 0,
        leftovers: leftovers(disk, layout, &shards).await?,
        shards,
    };
    let ended = short_ends(&surveys).map(Decision::Ended);
    let next: Vec<_> = ended
        .into_iter()
        .chain(judgement.above.map(Decision::Skipped))
        .collect();
    if !next.is_empty() {
        for shard in &inspection.shards {
            inspection.skipped_entries += count_skipped(disk, layout, shard, &next).await?;
        }
    }
    Ok(inspection)
}

impl Inspection {
    /// Whether a server can load the whole directory. A torn tail is tolerated.
    pub fn is_whole(&self) -> bool {
        self.shards.iter().all(ShardInspection::is_whole)
    }
}

impl ShardInspection {
    /// Whether a server can load all of this shard's files. A torn tail is tolerated.
    pub fn is_whole(&self) -> bool {
        self.manifest.is_ok() && self.files.iter().all(FileInspection::is_whole)
    }

    /// The segments with a valid header, up to and including the first damaged one.
    pub(crate) fn readable_logs(&self) -> impl Iterator<Item = &FileInspection> {
        let whole = self.files.iter().take_while(|file| file.is_whole()).count();
        self.files.iter().take(whole + 1).filter(|file| {
            file.kind == FileKind::Log
                && file.run.is_some()
                && !matches!(file.state, FileState::Unreadable(_))
        })
    }

    /// The position up to which a snapshot has replaced the log.
    pub(crate) fn start(&self) -> u64 {
        let snapshot = self
            .manifest
            .as_ref()
            .ok()
            .and_then(|manifest| manifest.snapshot);
        snapshot.map_or(0, |snapshot| snapshot.position)
    }

    /// The position up to which the log is intact.
    pub(crate) fn end(&self) -> u64 {
        self.readable_logs()
            .last()
            .map_or(self.start(), |file| file.positions.1)
    }

    pub(crate) fn decided(&self) -> Decided {
        let mut decided = Decided::default();
        for (position, decision) in &self.logged {
            decided.add(*position, decision);
        }
        decided
    }

    /// Reads the log again up to the first damage, and calls `visit` with each entry and the id of the server run that wrote it.
    pub(crate) async fn reread(
        &self,
        disk: &mut impl Disk,
        layout: Layout,
        mut visit: impl FnMut(u64, &Frame<'_>, &Entry<'_>),
    ) -> Result<(), DirectoryFault> {
        for file in self.readable_logs() {
            let expected = Expected {
                kind: file.kind,
                shard: self.shard,
                shards: layout.shards,
                number: file.number,
                position: None,
            };
            let reader = FileReader::new(super::directory::files(layout), expected, false);
            let visit = |header: &SegmentHeader, met: Met<'_>| {
                if let Some((frame, entry)) = met {
                    visit(header.run, frame, entry);
                }
            };
            let again = reader.read(disk, visit, &mut |_| {}).await;
            match again.state {
                FileState::Unreadable(fault) => {
                    return Err(DirectoryFault::Disk(again.file, fault));
                }
                FileState::Missing => return Err(DirectoryFault::Missing(again.file)),
                FileState::Damaged(fault) if again.positions != file.positions => {
                    return Err(DirectoryFault::Load(fault));
                }
                FileState::Damaged(_) | FileState::Whole | FileState::Torn { .. } => {}
            }
        }
        Ok(())
    }

    /// The readable rollback decisions that server run `run` logged during its recovery.
    pub(super) fn decisions_of(&self, run: u64) -> impl Iterator<Item = &(u64, Decision)> {
        self.decisions.iter().filter(move |(by, _)| *by == run)
    }
}

// ---- one shard -------------------------------------------------------------------------------------------------------

async fn inspect_shard(
    disk: &mut impl Disk,
    layout: Layout,
    shard: ShardId,
    progress: &mut impl FnMut(u64),
) -> ShardInspection {
    let mut inspection = ShardInspection {
        shard,
        manifest: read_manifest(disk, layout, shard).await,
        files: Vec::new(),
        last_position: None,
        survey: Survey::default(),
        snapshot_runs: Vec::new(),
        logged: Vec::new(),
        decisions: Vec::new(),
    };
    let Ok(manifest) = inspection.manifest else {
        return inspection;
    };
    let mut position = manifest.snapshot.map(|snapshot| snapshot.position);
    let mut is_whole = true;
    for expected in expectations(manifest) {
        let files = Files {
            generation: layout.generation,
        };
        let is_last = expected.number == manifest.segments.1;
        let expected = Expected {
            position: position.filter(|_| is_whole),
            ..expected
        };
        let reader = FileReader::new(files, expected, is_last);
        let visit = |header: &SegmentHeader, met: Met<'_>| {
            if let Some((_, Entry::Position(position))) = met {
                inspection.last_position = Some(position.clone());
            }
            let decision = met.and_then(|(_, entry)| Decision::of(entry));
            let of_run = decision.map(|decision| (header.run, decision));
            inspection
                .decisions
                .extend(of_run.filter(|_| header.kind == FileKind::Log));
            // Recovery cannot use the files that follow a damaged one, so their transactions are not recorded.
            if is_whole {
                note(&mut inspection, header, met);
            }
        };
        let file = reader.read(disk, visit, progress).await;
        is_whole &= file.is_whole();
        if file.kind == FileKind::Log {
            position = Some(file.positions.1);
        }
        inspection.files.push(file);
    }
    let end = inspection.end();
    let in_file = inspection.readable_logs().last().map(|last| {
        (
            last.file.as_str().into(),
            end - last.positions.0 + SEGMENT_HEADER_BYTES as u64,
        )
    });
    inspection.survey.note_end(end, in_file.unwrap_or_default());
    inspection
}

/// The expected headers of the manifest's files, in order, without log positions.
fn expectations(manifest: Manifest) -> Vec<Expected> {
    let expected = |kind, number| Expected {
        kind,
        shard: manifest.shard,
        shards: manifest.shards,
        number,
        position: None,
    };
    let snapshot = manifest.snapshot.map(|file| file.number);
    let (first, last) = manifest.segments;
    snapshot
        .map(|number| expected(FileKind::Snapshot, number))
        .into_iter()
        .chain((first..=last).map(|number| expected(FileKind::Log, number)))
        .collect()
}

/// Records an entry's cross-shard transactions and rollbacks, as the loader's first pass does.
fn note(shard: &mut ShardInspection, header: &SegmentHeader, met: Met<'_>) {
    let in_log = header.kind == FileKind::Log;
    let Some((frame, entry)) = met else {
        if in_log {
            shard.survey.begin_run(header.run);
        }
        return;
    };
    if in_log {
        shard.survey.note_epoch(frame.epoch);
        shard
            .logged
            .extend(Decision::of(entry).map(|decision| (frame.position, decision)));
    } else if let Entry::SnapshotBegin(runs) = entry {
        shard.snapshot_runs.clone_from(runs);
    }
    if in_log || !matches!(entry, Entry::Reached(_)) {
        shard.survey.note(entry);
    }
}

/// The transactions to roll back that no earlier recovery has rolled back.
fn newly_dropped(judgement: &Judgement, surveys: &[Survey]) -> Vec<(u64, TransactionId)> {
    let known: Vec<(u64, TransactionId)> = surveys
        .iter()
        .flat_map(Survey::surveyed_runs)
        .flat_map(|run| run.dropped.into_iter().map(move |id| (run.run, id)))
        .collect();
    let all = judgement.dropped.iter();
    let all = all.flat_map(|(run, ids)| ids.iter().map(|id| (*run, *id)));
    all.filter(|dropped| !known.contains(dropped)).collect()
}

/// Counts the writes that the next startup's rollbacks (`next`) will discard, excluding writes that are already rolled back.
async fn count_skipped(
    disk: &mut impl Disk,
    layout: Layout,
    shard: &ShardInspection,
    next: &[Decision],
) -> Result<u64, DirectoryFault> {
    let (mut before, mut after) = (shard.decided(), shard.decided());
    for decision in next {
        after.add(u64::MAX, decision);
    }
    let mut count = 0;
    let visit = |run, frame: &Frame<'_>, entry: &Entry<'_>| {
        let was_cancelled = before.cancels(run, frame, entry);
        let is_write = matches!(entry, Entry::Effects(_) | Entry::Part(..));
        count += u64::from(after.cancels(run, frame, entry) && is_write && !was_cancelled);
    };
    shard.reread(disk, layout, visit).await?;
    Ok(count)
}

// ---- other files -----------------------------------------------------------------------------------------------------

async fn leftovers(
    disk: &mut impl Disk,
    layout: Layout,
    shards: &[ShardInspection],
) -> Result<Vec<(String, Leftover)>, DirectoryFault> {
    let mut names = list(disk).await?;
    names.retain(|name| !crate::history::is_kept(name));
    let mut images = read_checkpoint(disk, layout).await?;
    for name in names.iter().filter(|name| parse_commit(name).is_some()) {
        images.extend(read_images(disk, name, layout).await?);
    }
    for image in images {
        let kept = super::directory::files(layout).named_by(&image.manifest);
        names.retain(|name| !kept.contains(name));
    }
    // Skip the segments kept only for the backlog. Startup does not read them, and they are verified when a replica needs them.
    for manifest in shards.iter().flat_map(|shard| &shard.manifest) {
        let kept = kept_files(disk, super::directory::files(layout), manifest).await;
        names.retain(|name| !kept.contains(name));
    }
    let of_state = |name: &String| {
        let files = Files {
            generation: layout.generation,
        };
        shards.iter().any(|shard| {
            // Without a manifest, any file of this shard may be part of its state.
            let may_be = shard.manifest.is_err() && name.starts_with(&files.prefix(shard.shard));
            *name == files.manifest(shard.shard)
                || may_be
                || shard.files.iter().any(|file| file.file == *name)
        })
    };
    let others = names.into_iter().filter(|name| !of_state(name));
    Ok(others
        .filter_map(|name| {
            let leftover = leftover(&name, layout)?;
            Some((name, leftover))
        })
        .collect())
}

/// Classifies a file that no manifest lists. Returns `None` if it is not a kevy file.
fn leftover(name: &str, layout: Layout) -> Option<Leftover> {
    if is_unfinished(name) {
        return Some(Leftover::Unfinished);
    }
    let generation = Files::generation_of(name)?;
    Some(if generation < layout.generation {
        Leftover::EarlierGeneration
    } else if name.contains(".torn-") {
        Leftover::TornTail
    } else if name.contains(".damaged-") {
        Leftover::DamagedPart
    } else {
        Leftover::Unfinished
    })
}
