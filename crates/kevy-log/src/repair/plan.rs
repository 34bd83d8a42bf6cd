//! Plans the repair of all logs in a directory, so that no remaining write depends on a removed one.

use super::{Cut, KeptCopy, Remedy, remedy};
use crate::old::consistent_cut::{Dependencies, greatest_cut, snapshots_beyond};
use crate::old::decisions::Decision;
use crate::old::prerequisites::Ends;
use crate::{Count, DirectoryFault, Disk, Inspection, Layout, Manifest, ShardInspection};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entry, FileKind, Frame, SEGMENT_HEADER_BYTES};

/// What a repair does to a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairPlan {
    /// The truncations for [`cut_log`](super::cut_log), in order. Damaged logs come last, so no server starts after a partial repair.
    pub cuts: Vec<Cut>,
    /// The shards that cannot be repaired, and why.
    pub refused: Vec<(ShardId, String)>,
    /// The shards whose snapshots may hold writes made after a lost write. If there are any, intact logs keep their
    /// entries, and the remaining writes may have gaps.
    pub later_snapshots: Vec<ShardId>,
}

/// Plans a repair without changing anything. `unix_ms` is used in the names of backup copies.
///
/// # Errors
/// If a file cannot be read again.
pub async fn plan_repair(
    disk: &mut impl Disk,
    inspection: &Inspection,
    unix_ms: i64,
) -> Result<RepairPlan, DirectoryFault> {
    let (layout, shards) = (inspection.layout, &inspection.shards);
    let mut plan = RepairPlan::default();
    for shard in shards {
        match remedy(shard, shards, unix_ms) {
            Remedy::Whole => {}
            Remedy::Cut(cut) => plan.cuts.push(cut),
            Remedy::Beyond(reason) => plan.refused.push((shard.shard, reason)),
        }
    }
    if plan.cuts.is_empty() || !plan.refused.is_empty() || shards.len() == 1 {
        return Ok(plan);
    }
    let damaged = std::mem::take(&mut plan.cuts);
    let at_damage = |shard| damaged.iter().find(|cut| cut.shard == shard);
    let kept = |shard| at_damage(shard).map_or(&[][..], |cut| &cut.decisions);
    let mut logs = Vec::new();
    for shard in shards {
        logs.push(Dependencies::read(disk, layout, shard, kept(shard.shard)).await?);
    }
    let ends = greatest_cut(&logs);
    plan.later_snapshots = snapshots_beyond(&logs, &ends);
    // A snapshot cannot be truncated. If one has writes from after the truncation point, the logs cannot be made consistent.
    let has_prefix = plan.later_snapshots.is_empty();
    for ((shard, log), end) in shards.iter().zip(&logs).zip(ends) {
        let mut cut = at_damage(shard.shard).cloned();
        let mut decisions = Vec::new();
        if has_prefix && end < log.end {
            cut = cut_at(disk, layout, shard, end, unix_ms).await?;
            decisions.extend_from_slice(kept(shard.shard));
        } else if !has_prefix && log.has_unmet(&logs) {
            if cut.is_none() {
                cut = cut_at(disk, layout, shard, shard.end(), unix_ms).await?;
            }
            decisions.push(Decision::Ended(Ends::WAIVER));
        }
        if let Some(mut cut) = cut {
            cut.decisions.extend(decisions);
            plan.cuts.push(cut);
        }
    }
    plan.cuts.sort_by_key(|cut| at_damage(cut.shard).is_some());
    Ok(plan)
}

/// Plans a truncation at `position`, which must be a frame boundary before any damage.
async fn cut_at(
    disk: &mut impl Disk,
    layout: Layout,
    shard: &ShardInspection,
    position: u64,
    unix_ms: i64,
) -> Result<Option<Cut>, DirectoryFault> {
    let manifest = shard.manifest.clone()?;
    let Some(file) = shard
        .readable_logs()
        .filter(|file| file.positions.0 <= position)
        .last()
    else {
        return Ok(None);
    };
    let (mut lost, mut previous): (Count, _) = (file.behind, None);
    let count = |_, frame: &Frame<'_>, _: &Entry<'_>| {
        // The visitor is called for each entry, so a frame is counted only when the position changes.
        if (position..file.positions.1).contains(&frame.position) {
            lost.frames += u64::from(previous.replace(frame.position) != Some(frame.position));
            lost.entries += 1;
        }
    };
    shard.reread(disk, layout, count).await?;
    let offset = position - file.positions.0 + SEGMENT_HEADER_BYTES as u64;
    // Rollback decisions after the truncation point may concern entries that stay, so they are logged again.
    let taken = shard.logged.iter().filter(|(at, _)| *at >= position);
    let mut cut = Cut {
        shard: shard.shard,
        segment: file.number,
        offset,
        lost_bytes: file.bytes.saturating_sub(offset),
        lost,
        decisions: taken.map(|(_, decision)| decision.clone()).collect(),
        position,
        is_before_damage: !shard.is_whole(),
        copies: Vec::new(),
        manifest: Manifest {
            segments: (manifest.segments.0, file.number),
            ..manifest
        },
    };
    if cut.lost_bytes > 0 {
        cut.copies.push(KeptCopy::of(file, offset, unix_ms));
    }
    for later in &shard.files {
        if later.kind == FileKind::Log && later.number > file.number {
            cut.add(later, 0, unix_ms);
        }
    }
    Ok(Some(cut))
}
