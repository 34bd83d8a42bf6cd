//! `kevy check <dir> [--repair]` lists the contents of a data directory and verifies them, without starting a server.
//!
//! The exit code is 0 if a server would start with all durable data, and 1 if a file is damaged or unreadable. A torn tail is not an
//! error, since the next start backs it up and truncates it. Nothing is changed without `--repair`.

mod report;

use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::history;
use crate::startup::{StartError, data_directory};
use futures_lite::future::block_on;
use kevy_log::fs::{FileDisk, create_private, original_length, sync_directory};
use kevy_log::{
    Cut, DirectoryFault, Files, Inspection, KeptCopy, LAYOUT_FILE, check_rollback, cut_log_with,
    forget_position, inspect_directory, plan_repair,
};
use kevy_node::healing::mark_incomplete;
use kevy_node::host::{Clock, Entropy};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The interval between progress messages.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Why a directory cannot be inspected or repaired.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("{0} is not a data directory: it has no {LAYOUT_FILE} and no other kevy file")]
    NoData(String),
    #[error("{0}")]
    Directory(#[from] DirectoryFault),
    #[error("{0}")]
    History(#[from] Box<dyn std::error::Error>),
}

/// What to check.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Check {
    /// The data directory, which no server may be using, or the directory of `kevy backup --follow`
    dir: PathBuf,
    /// Cut a damaged log before the damage, so that a server starts; what is cut is kept aside
    #[arg(long)]
    repair: bool,
}

impl Check {
    /// Runs the check.
    pub(crate) fn run(&self) -> ExitCode {
        let (text, code) = match check(&self.dir, self.repair) {
            Ok((text, true)) => (text, ExitCode::SUCCESS),
            Ok((text, false)) => (text, ExitCode::FAILURE),
            Err(error) => {
                eprintln!("kevy: {error}");
                return ExitCode::FAILURE;
            }
        };
        match io::stdout().write_all(text.as_bytes()) {
            Ok(()) => code,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => code,
            Err(_) => ExitCode::FAILURE,
        }
    }
}

/// Returns the report, and whether the check (or the repair) succeeded.
fn check(directory: &Path, wants_repair: bool) -> Result<(String, bool), CheckError> {
    if history::is_backup(directory) {
        let (text, is_whole) = history::verify(directory)?;
        let verdict = if is_whole {
            "whole"
        } else {
            "DAMAGED: fetch these files again, if you have a copy of the backup. They cannot be repaired"
        };
        return Ok((format!("{text}{verdict}\n"), is_whole));
    }
    // Check for data first, because taking the lock would create the directory.
    if !has_data(directory) {
        return Err(CheckError::NoData(directory.display().to_string()));
    }
    let _lock = data_directory::lock(directory)?;
    let mut disk = FileDisk::new(directory);
    let mut text = match (block_on(check_rollback(&mut disk, wants_repair))?, wants_repair) {
 (false, _) => String::new(),
 (true, true) => "a resync was interrupted: rolled back to the previous copy\n".into(),
 (true, false) => "a resync was interrupted: below is the unfinished copy; the next start or --repair rolls it back\n".into(),
};
    let inspection = inspect(&mut disk)?;
    text.push_str(&report::describe(&inspection));
    for file in inspection
        .shards
        .iter()
        .flat_map(|shard| &shard.files)
        .filter(|file| !file.is_whole() && is_compressed(&directory.join(&file.file)))
    {
        let _ = writeln!(
            text,
            "{} is compressed, and its sizes and offsets above are those of the original. If `zstd -dc` expands it, replace it with that output: nothing is lost then",
            file.file
        );
    }
    // The files kept for `kevy restore` are not needed at startup, so damage to them does not make `--repair` fail.
    if inspection.is_whole()
        && block_on(kevy_log::Disk::list(&mut disk))
            .unwrap_or_default()
            .iter()
            .any(|name| kevy_log::history::is_kept(name))
    {
        let (findings, is_whole) = history::verify(directory)?;
        text.push_str(&findings);
        if !is_whole {
            text.push_str("HISTORY DAMAGED: a server starts with all its data, but `kevy restore` cannot reach some earlier times\n");
            return Ok((text, wants_repair));
        }
    }
    if inspection.is_whole() || !wants_repair {
        text.push_str(report::verdict(&inspection, wants_repair));
        return Ok((text, inspection.is_whole()));
    }
    repair(directory, &inspection, &mut text)?;
    let again = inspect(&mut disk)?;
    report::describe_transactions(&mut text, &again);
    text.push_str(report::verdict(&again, wants_repair));
    Ok((text, again.is_whole()))
}

fn inspect(disk: &mut FileDisk) -> Result<Inspection, CheckError> {
    let mut told = Instant::now();
    let mut progress = |bytes: u64| {
        if told.elapsed() >= REPORT_INTERVAL {
            told = Instant::now();
            // A failure to print progress is ignored.
            let _ = writeln!(io::stderr(), "{} MB read", bytes >> 20);
        }
    };
    Ok(block_on(inspect_directory(disk, &mut progress))?)
}

/// Whether the directory contains any of kevy's data files.
fn has_data(directory: &Path) -> bool {
    let names = std::fs::read_dir(directory).into_iter().flatten().flatten();
    names
        .filter_map(|entry| entry.file_name().into_string().ok())
        .any(|name| name == LAYOUT_FILE || Files::generation_of(&name).is_some())
}

/// Truncates damaged logs where possible, and appends to `text` which data was lost and which logs could not be repaired.
fn repair(directory: &Path, inspection: &Inspection, text: &mut String) -> Result<(), CheckError> {
    let unix_ms = HostClock::start().now().unix.0;
    let disk = &mut FileDisk::new(directory);
    let mut plan = block_on(plan_repair(disk, inspection, unix_ms))?;
    for (shard, reason) in &plan.refused {
        // Writing to a string does not fail.
        let _ = writeln!(
            text,
            "not repaired: {}{reason}",
            report::label(inspection, *shard)
        );
    }
    let is_member = !plan.cuts.is_empty()
        && block_on(mark_incomplete(disk))
            .map_err(io::Error::other)
            .map_err(StartError::while_doing("mark this copy as incomplete"))?;
    if is_member {
        text.push_str("this is a member of a group: its copy counts as incomplete until it has resynced from the others\n");
    }
    for cut in &mut plan.cuts {
        cut_shard(directory, inspection, cut)?;
        let is_damaged = inspection
            .shards
            .iter()
            .any(|shard| shard.shard == cut.shard && !shard.is_whole());
        if is_damaged || cut.lost_bytes > 0 {
            text.push_str(&report::describe_cut(inspection, cut));
        }
    }
    if !is_member && !plan.later_snapshots.is_empty() {
        for shard in &inspect(disk)?.shards {
            block_on(forget_position(disk, shard))?;
        }
    }
    text.push_str(&report::describe_later_snapshots(&plan.later_snapshots));
    Ok(())
}

fn is_compressed(path: &Path) -> bool {
    File::open(path)
        .and_then(|file| original_length(&file))
        .is_ok_and(|length| length.is_some())
}

fn cut_shard(directory: &Path, inspection: &Inspection, cut: &mut Cut) -> Result<(), CheckError> {
    let make_copy = |copy: &mut KeptCopy| copy_if_compressed(directory, copy);
    let (disk, run) = (&mut FileDisk::new(directory), HostEntropy.next_u64());
    Ok(block_on(cut_log_with(
        disk, inspection, cut, run, make_copy,
    ))?)
}

/// Backs up a whole compressed file unchanged. A decompressed copy would lack the damaged blocks, and might not fit on the disk.
/// Returns whether the file is compressed.
fn copy_if_compressed(directory: &Path, copy: &mut KeptCopy) -> Result<bool, DirectoryFault> {
    let source = directory.join(&copy.file);
    if !is_compressed(&source) {
        return Ok(false);
    }
    copy.offset = 0;
    copy.kept_in.push_str(".zstd");
    let target = directory.join(&copy.kept_in);
    create_private(&target)
        .and_then(|mut file| {
            io::copy(&mut File::open(source)?, &mut file).and_then(|_| file.sync_all())
        })
        .and_then(|()| sync_directory(directory))
        .map_err(|error| DirectoryFault::Disk(copy.kept_in.clone(), error.into()))?;
    Ok(true)
}
