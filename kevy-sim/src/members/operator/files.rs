//! What the operator, the tools and time do to the directory of a stopped member.

use crate::checks::Violation;
use crate::swarm::pick;
use crate::turmoil_host::SimulatedDisk;
use kevy_engine::keyspace::Expiry;
use kevy_engine::{Effects, Keyspace};
use kevy_log::memory_disk::MemoryDisk;
use kevy_log::{
    CHECKPOINT_FILE, DirectoryWriter, FileState, Loader, Opener, at_once, check_rollback, cut_log,
    inspect_directory, is_shard_file, load_directory, open_directory, plan_repair, run_pass,
};
use kevy_node::healing;
use kevy_proto::domain::{Copies, State};
use kevy_proto::election::{BALLOT_FILE, Ballot};
use kevy_proto::log::{
    Entries, Entry, Frame, SEGMENT_HEADER_BYTES, SegmentHeader, decode_frame, is_preallocated,
};
use kevy_proto::rng::Rng;
use kevy_proto::scope::SCOPE_MEMORY_FILE;
use kevy_proto::time::Now;
use std::ops::Range;
use std::time::Duration;

fn opener() -> Opener {
    Opener {
        run: 0,
        seed: 0,
        now: Now::default(),
    }
}

/// The keys that a server would start with. `None` if the directory is damaged or has no data.
pub(super) fn load(mut directory: MemoryDisk) -> Option<Vec<Keyspace>> {
    at_once(load_directory(&mut directory, &opener())).ok()
}

/// What a member's log says about its copies of scopes.
pub(crate) fn copies_on(disk: &SimulatedDisk) -> Option<Copies> {
    let disk = &mut within(&disk.copy(false), "");
    let config = at_once(open_directory(disk, &opener())).ok()?;
    let mut loader = Loader::new(config.files, config.manifest);
    at_once(run_pass(disk, &mut loader, u64::MAX, None, |_, _| {})).ok()?;
    loader.copies().cloned()
}

/// The files of `directory`, which is empty or ends in a slash.
pub(crate) fn within(disk: &MemoryDisk, directory: &str) -> MemoryDisk {
    let files = disk.files.iter().filter_map(|(name, bytes)| {
        let name = name
            .strip_prefix(directory)
            .filter(|name| !name.contains('/'))?;
        Some((name.to_owned(), bytes.clone()))
    });
    MemoryDisk {
        files: files.collect(),
        changes_left: None,
    }
}

/// Whether the member's files say that it has taken part in its group, and awaits no resync.
pub(crate) fn has_recovered(disk: &SimulatedDisk) -> bool {
    // A full sync that has ended leaves an empty checkpoint.
    let is_resyncing = disk.look(CHECKPOINT_FILE, |bytes| {
        bytes.is_some_and(|bytes| !bytes.is_empty())
    });
    let ballot = disk.look(BALLOT_FILE, |bytes| Ballot::decode(bytes?).ok());
    let scopes = disk.look(SCOPE_MEMORY_FILE, |bytes| State::decode(bytes?));
    ballot.is_some_and(|ballot| !ballot.needs_resync() && ballot.epoch.0 > 0 && !is_resyncing)
        || scopes.is_some_and(|state| {
            !state.ballots.is_empty()
                && state.wanted_back.is_empty()
                && state.ballots.iter().all(|ballot| ballot.is_trusted)
        })
}

pub(super) fn import(
    disk: &SimulatedDisk,
    shards: u16,
    (database, keys): (u32, &[String]),
    run: u64,
) {
    let (mut writer, mut disk) = (DirectoryWriter::new(shards, run), disk.offline());
    let mut keyspace = Keyspace::new(run);
    keyspace.select(database);
    for key in keys.iter().map(String::as_bytes) {
        keyspace.set_string(
            key,
            b"1",
            Expiry::Never,
            Now::default(),
            &mut Effects::off(),
        );
        let entry = keyspace.take(key).expect("it was just set");
        at_once(writer.put(&mut disk, &entry)).expect("the disk is reliable");
    }
    at_once(writer.finish(&mut disk)).expect("the disk is reliable");
}

/// Flips a bit in a log, a snapshot or a manifest, and returns where. `None` if the bit is of no use, or if it is in the last
/// frame of a member that crashed, where nobody can tell it from a torn write; the file then stays as it was.
pub(super) fn rot(
    disk: &SimulatedDisk,
    has_exited: bool,
    rng: &mut Rng,
) -> Result<Option<String>, Violation> {
    let mut directory = within(&disk.copy(false), "");
    let files = directory.files.iter();
    let files = files.filter(|(name, bytes)| {
        is_shard_file(name) && !kevy_log::history::is_kept(name) && !bytes.is_empty()
    });
    // A bit in the zeros that are preallocated after the last frame would harm nothing.
    let used = |bytes: &[u8]| {
        let last = frames_of(bytes).last();
        let end = last.map_or(bytes.len(), |(range, _)| range.end);
        if is_preallocated(&bytes[end..]) {
            end
        } else {
            bytes.len()
        }
    };
    let files: Vec<_> = files.map(|(name, bytes)| (name, used(bytes))).collect();
    if files.is_empty() {
        return Ok(None);
    }
    let (name, length) = pick(rng, &files);
    // The end of a log is where damage looks most like a torn write.
    let span = pick(rng, &[length, length, length.min(120)]);
    let (name, at) = (name.clone(), length - 1 - rng.below(span as u64) as usize);
    let (bit, was_torn) = (1 << rng.below(8), is_torn(&mut directory));
    directory.files.get_mut(&name).expect("it was listed")[at] ^= bit;
    let place = format!("{name} at byte {at} of {length}");
    if load(directory.clone()).is_none() {
        disk.flip(&name, at, bit);
        return Ok(Some(place));
    }
    if has_exited && !was_torn && is_torn(&mut directory) {
        let what = format!("damage in {place} after a clean shutdown is taken for a torn tail");
        return Err(Violation::new("damage_is_found", what));
    }
    Ok(None)
}

/// The intact frames of a segment, each with its place in the file.
fn frames_of(segment: &[u8]) -> impl Iterator<Item = (Range<usize>, Frame<'_>)> {
    let (header, mut end) = (SegmentHeader::decode(segment).ok(), SEGMENT_HEADER_BYTES);
    std::iter::from_fn(move || {
        let position = header?.position + (end - SEGMENT_HEADER_BYTES) as u64;
        let (start, frame) = (end, decode_frame(segment.get(end..)?, position).ok()?);
        end += frame.len_bytes();
        Some((start..end, frame))
    })
}

/// Whether a start would find a flipped bit in the last write of the log. It would otherwise drop that write as a torn tail.
pub(super) fn is_last_write_guarded(disk: &SimulatedDisk) -> bool {
    let mut directory = within(&disk.copy(false), "");
    let inspection = at_once(inspect_directory(&mut directory, &mut |_| {})).ok();
    let last = inspection.and_then(|mut found| found.shards.pop()?.files.pop());
    let Some(bytes) = last.and_then(|last| directory.files.get_mut(&last.file)) else {
        return true;
    };
    let is_write = |frame: &Frame<'_>| {
        (Entries::of(frame.entries).flatten()).any(|entry| matches!(entry, Entry::Effects(_)))
    };
    let write = frames_of(bytes).filter(|(_, frame)| is_write(frame)).last();
    let Some(end) = write.map(|(range, _)| range.end) else {
        return true;
    };
    bytes[end - 1] ^= 1;
    load(directory).is_none()
}

/// Flips a bit in a snapshot that a running member would start from, and returns where.
pub(super) fn rot_snapshot(disk: &SimulatedDisk, rng: &mut Rng) -> Option<String> {
    let mut directory = within(&disk.copy(false), "");
    let mut files = directory.files.iter_mut();
    let (name, bytes) = files.find(|(name, bytes)| {
        name.ends_with(".snapshot") && !bytes.is_empty() && rng.below(2) == 0
    })?;
    let (name, at, bit) = (
        name.clone(),
        rng.below(bytes.len() as u64) as usize,
        1 << rng.below(8),
    );
    bytes[at] ^= bit;
    load(directory).is_none().then(|| {
        disk.rot(&name, at, bit);
        format!(" {name} at byte {at}")
    })
}

pub(super) fn is_intact(disk: &SimulatedDisk) -> bool {
    load(within(&disk.copy(false), "")).is_some()
}

fn is_torn(directory: &mut MemoryDisk) -> bool {
    let inspection = at_once(inspect_directory(directory, &mut |_| {}));
    let shards = inspection.iter().flat_map(|found| &found.shards);
    let mut files = shards.flat_map(|shard| &shard.files);
    files.any(|file| matches!(file.state, FileState::Torn { .. }))
}

/// `kevy check --repair`. What it cannot repair stays damaged.
pub(super) fn repair(disk: &SimulatedDisk, now: Duration, run: u64) {
    let disk = &mut disk.offline();
    at_once(async {
        check_rollback(disk, true).await.ok()?;
        let inspection = inspect_directory(disk, &mut |_| {}).await.ok()?;
        let plan = plan_repair(disk, &inspection, now.as_millis() as i64)
            .await
            .ok()?;
        if !plan.cuts.is_empty() {
            healing::mark_incomplete(disk).await.ok()?;
        }
        for cut in &plan.cuts {
            cut_log(disk, &inspection, cut, run).await.ok()?;
        }
        Some(())
    });
}

/// `kevy reset`.
pub(super) fn reset(disk: &SimulatedDisk, now: Duration) {
    let unix_ms = now.as_millis() as i64;
    at_once(healing::reset(&mut disk.offline(), unix_ms)).expect("the disk is reliable");
}
