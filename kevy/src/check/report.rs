//! Formats the findings of `kevy check`, with one line for each file.

use kevy_log::{Cut, FileInspection, FileState, Inspection, Leftover, Manifest, ShardInspection};
use kevy_proto::ids::ShardId;
use kevy_proto::log::FileKind;
use std::fmt::Write;

/// The maximum number of transactions that a report lists. The rest are only counted.
const NAMED_TRANSACTIONS: usize = 20;

/// Formats all findings. The results of `write!` are ignored, because writing to a string cannot fail.
pub(super) fn describe(inspection: &Inspection) -> String {
    let layout = inspection.layout;
    let logs = match layout.shards {
        1 => "one log".into(),
        shards => format!("logs of {shards} shards; the next start converts them to one log"),
    };
    let mut text = format!("layout: generation {}, {logs}\n", layout.generation);
    for shard in &inspection.shards {
        text.push_str(&label(inspection, shard.shard));
        describe_log(&mut text, shard);
    }
    if inspection.is_whole() {
        describe_transactions(&mut text, inspection);
    }
    for (name, leftover) in &inspection.leftovers {
        let _ = writeln!(text, "other file: {name}: {}", kind_of(*leftover));
    }
    text
}

/// The report's last line, with the overall result and advice for the operator.
pub(super) fn verdict(inspection: &Inspection, wants_repair: bool) -> &'static str {
    let is_torn = |file: &FileInspection| matches!(file.state, FileState::Torn { .. });
    let mut files = inspection.shards.iter().flat_map(|shard| &shard.files);
    match (inspection.is_whole(), wants_repair) {
        (true, _) if files.any(is_torn) => {
            "whole, except for a torn tail, which the next start backs up and truncates\n"
        }
        (true, _) => "whole\n",
        (false, false) => {
            "DAMAGED: the server will not start. Restore from a backup, or run --repair to truncate the log \
             before the damage\n"
        }
        (false, true) => "DAMAGED: the server will not start. Restore from a backup\n",
    }
}

/// The `shard N: ` prefix of report lines. It is empty for a single log; only earlier releases wrote one log per shard.
pub(super) fn label(inspection: &Inspection, shard: ShardId) -> String {
    match inspection.layout.shards {
        1 => String::new(),
        _ => format!("shard {shard}: "),
    }
}

fn describe_log(text: &mut String, shard: &ShardInspection) {
    let _ = match &shard.manifest {
        Ok(manifest) => writeln!(text, "{}", contents(manifest)),
        Err(fault) => writeln!(text, "DAMAGED: {fault}"),
    };
    for file in &shard.files {
        describe_file(text, file);
    }
}

fn contents(manifest: &Manifest) -> String {
    let (first, last) = manifest.segments;
    let snapshot = manifest.snapshot.map_or_else(String::new, |snapshot| {
        format!(
            "snapshot {} of position {}, ",
            snapshot.number, snapshot.position
        )
    });
    format!("{snapshot}segments {first} to {last}")
}

fn describe_file(text: &mut String, file: &FileInspection) {
    let _ = write!(text, "  {}: ", file.file);
    let _ = match file.kind {
        FileKind::Snapshot => file
            .keys
            .map_or(Ok(()), |keys| write!(text, "{keys} keys, ")),
        FileKind::Log => {
            let (from, to) = file.positions;
            write!(text, "positions {from} to {to}, ")
        }
    };
    let (frames, entries) = (file.whole.frames, file.whole.entries);
    let _ = write!(
        text,
        "{frames} frames with {entries} entries, {} bytes; ",
        file.bytes
    );
    let rest = file.rest_bytes();
    let _ = match &file.state {
        FileState::Whole => writeln!(text, "whole"),
        FileState::Torn { offset } => writeln!(text, "torn tail of {rest} bytes at byte {offset}"),
        FileState::Missing => writeln!(text, "DAMAGED: it is missing"),
        FileState::Unreadable(fault) => writeln!(text, "DAMAGED: {fault}"),
        FileState::Damaged(fault) => writeln!(
            text,
            "DAMAGED: {fault}. It is followed by {rest} bytes, of which {} frames with {} entries can be read",
            file.behind.frames, file.behind.entries
        ),
    };
}

/// Appends the transactions and entries that the next start will roll back.
pub(super) fn describe_transactions(text: &mut String, inspection: &Inspection) {
    let dropped = &inspection.dropped;
    if !dropped.is_empty() {
        let _ = write!(
            text,
            "cross-shard transactions: {} are incomplete and are dropped at the next start:",
            dropped.len()
        );
        for (run, id) in dropped.iter().take(NAMED_TRANSACTIONS) {
            let _ = write!(
                text,
                " {}/{} of run {run:016x}",
                id.coordinator, id.sequence
            );
        }
        text.push('\n');
    }
    if inspection.above.is_some() {
        let _ = writeln!(
            text,
            "cross-shard transactions: one is incomplete and others may have seen it: {} entries of its time \
             and later are dropped at the next start",
            inspection.skipped_entries
        );
    } else if inspection.skipped_entries > 0 {
        let _ = writeln!(
            text,
            "write order: {} entries follow writes that another log has lost, and are dropped at the next start",
            inspection.skipped_entries
        );
    }
}

/// The warning for a repair after which the snapshots of `shards` may contain writes newer than the lost ones.
pub(super) fn describe_later_snapshots(shards: &[ShardId]) -> String {
    if shards.is_empty() {
        return String::new();
    }
    let shards: Vec<String> = shards.iter().map(ToString::to_string).collect();
    format!(
        "WARNING: write order and atomicity are lost. A snapshot (shard {}) may hold writes that followed the lost ones, \
         so only the damaged logs were truncated and transactions may be partial. Restoring a backup is the better choice\n",
        shards.join(", ")
    )
}

fn kind_of(leftover: Leftover) -> &'static str {
    match leftover {
        Leftover::TornTail => "a torn tail truncated by an earlier start; not needed",
        Leftover::DamagedPart => "data truncated by a repair; not needed",
        Leftover::EarlierGeneration => {
            "the data from before the directory was converted; not needed"
        }
        Leftover::Unfinished => "unfinished work; the next start removes it",
    }
}

/// Describes where a repair truncated the log, how much was lost, and where the removed bytes are kept.
pub(super) fn describe_cut(inspection: &Inspection, cut: &Cut) -> String {
    let mut text = format!(
        "repaired: {}the log now ends with byte {} of segment {}. Lost: {} bytes, of which {} frames with {} \
         entries could be read\n",
        label(inspection, cut.shard),
        cut.offset,
        cut.segment,
        cut.lost_bytes,
        cut.lost.frames,
        cut.lost.entries
    );
    for copy in &cut.copies {
        let _ = writeln!(
            text,
            "  {} from byte {} on is kept in {}",
            copy.file, copy.offset, copy.kept_in
        );
    }
    text
}
