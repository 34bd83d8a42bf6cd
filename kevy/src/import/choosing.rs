//! Chooses the data to load at startup, if the directory has several of: kevy's log, an RDB file saved by kevy, and Redis's files.

use super::at_start::{last_change, load, load_redis_files};
use super::preload::{Preload, limit_for_loading, spill_above};
use super::source::Source;
use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::startup::StartError;
use crate::startup::server_directory::ServerDirectory;
use crate::transfer::{Progress, ProgressDisk, log_bytes};
use futures_lite::future::block_on;
use kevy_config::{RedisFileChoice, Settings};
use kevy_engine::number::parse_i64;
use kevy_engine::rdb::file::{FileReader, Item, Step};
use kevy_engine::value::EncodingLimits;
use kevy_log::{CHECKPOINT_FILE, LAYOUT_FILE, Opener, is_shard_file, load_with_scopes};
use kevy_node::durability::SWITCHED_FILE;
use kevy_node::host::{Clock, Entropy};
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How much of an RDB file is read to find its `kevy-ver` and `ctime` fields, which show whether and when kevy wrote it.
const HEAD_BYTES: u64 = 256;
/// How far a modification time may lie after a recorded time that it really precedes, since both can be rounded.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(3);

/// Replaces the default `dir` by the working directory if only that has data, since Redis keeps its files there.
pub(crate) fn adopt_working_directory(settings: &mut Settings) {
    let has_data = |directory: &str| {
        let names = settings.persistence.redis_files.iter().map(String::as_str);
        (names.chain([LAYOUT_FILE])).any(|name| Path::new(directory).join(name).exists())
    };
    if has_data(".") && !has_data(&settings.server.dir) {
        settings.server.dir = ".".into();
    }
}

/// Whether a server that asks for save points and no log has used one for replication, which still has the newest data.
pub(crate) fn has_replicated_log(settings: &Settings) -> bool {
    let path = Path::new(&settings.server.dir);
    let marker = path.join(SWITCHED_FILE).metadata();
    settings.launch.relies_on_saves
        && marker.is_ok_and(|file| file.len() > 0)
        && path.join(LAYOUT_FILE).exists()
        && last_change(&path.join(&settings.persistence.dbfilename)) <= last_change_of_log(path)
}

/// With the log on, imports RDB or AOF files if the directory has no kevy data. With the log off, returns the data to start with.
pub(crate) fn load_at_start(
    settings: &Settings,
    directory: &ServerDirectory,
) -> Result<Vec<Preload>, StartError> {
    let path = Path::new(&settings.server.dir);
    let refusal = |error: String| StartError::Data {
        directory: path.to_owned(),
        error,
    };
    if settings.persistence.aof || !path.join(LAYOUT_FILE).exists() {
        let preload = load_redis_files(settings, &by_precedence(path, settings).map_err(refusal)?)?;
        return Ok(Vec::from_iter(preload));
    }
    let dump = path.join(&settings.persistence.dbfilename);
    if last_change(&dump) > last_change_of_log(path) {
        tracing::warn!("Not loading the log: {} is newer", dump.display());
        let preload = load(settings, dump).map_err(|error| refusal(error.to_string()))?;
        return Ok(Vec::from_iter(preload));
    }
    if settings.persistence.save.is_empty() && !path.join(SWITCHED_FILE).exists() {
        tracing::warn!(
            "Starting empty: {} holds a log, but this server has neither the log nor save points. To load it, start with --appendonly yes",
            path.display()
        );
        return Ok(Vec::new());
    }
    directory.lock()?;
    tracing::info!("Loading the log, which has the newest data; the first save takes its place");
    let opener = Opener {
        run: HostEntropy.next_u64(),
        seed: HostEntropy.next_u64(),
        now: HostClock::start().now(),
    };
    let mut spill = limit_for_loading(settings).map(|bytes| spill_above(bytes, path));
    let mut progress = Progress::new("reading the log", log_bytes(path));
    let (keyspaces, mut libraries, _) = block_on(load_with_scopes(
        &mut ProgressDisk::new(path, &mut progress, 0),
        &opener,
        spill.as_mut(),
    ))
    .map_err(|fault| refusal(fault.to_string()))?;
    // The log's keys are now in memory, so allow the next RDB save to delete the log. The exception is a log that the
    // `kevy.checkpoint` of an interrupted resync refers to: the save then moves both to a subdirectory.
    if !path
        .join(CHECKPOINT_FILE)
        .metadata()
        .is_ok_and(|file| file.len() > 0)
    {
        directory.note_log_loaded();
    }
    let preload = |keyspace| {
        Preload::new(keyspace, std::mem::take(&mut libraries)).with_spill(spill.take(), opener.now)
    };
    Ok(keyspaces.into_iter().map(preload).collect())
}

/// Orders the candidate files by precedence.
fn by_precedence(directory: &Path, settings: &Settings) -> Result<Vec<String>, String> {
    let (mut names, dump_name) = (
        settings.persistence.redis_files.clone(),
        &settings.persistence.dbfilename,
    );
    let dump = directory.join(dump_name);
    let others = names.iter().filter(|name| *name != dump_name);
    let newest = others.filter_map(|name| Some((last_change(&directory.join(name))?, name)));
    let (choice, head) = (settings.launch.redis_file, Head::of(&dump));
    let is_dump_newer = match (newest.max(), head) {
        (None, head) => Some(head.is_some_and(|head| head.is_own)),
        // kevy does not update the append-only file, so its own dump can be newer whatever the configuration says.
        (
            Some((written, _)),
            Some(Head {
                begun,
                is_own: true,
            }),
        ) => {
            if Some(written) > last_change(&dump) {
                Some(false)
            } else {
                // The modification times contradict the recorded one, as after a copy of the directory.
                (written <= begun + Duration::from_secs(1)).then_some(true)
            }
        }
        _ if choice == RedisFileChoice::First => Some(false),
        _ if !dump.exists() => Some(choice == RedisFileChoice::NewerOrNone),
        (Some((written, name)), Some(head)) => {
            is_begun_after(head.begun, written, &directory.join(name))
        }
        (Some((written, _)), None) => (last_change(&dump) <= Some(written)).then_some(false),
    };
    if is_dump_newer.is_none() && !directory.join(LAYOUT_FILE).exists() {
        return Err(format!(
            "it is not clear whether {dump_name} or the append-only file has the newer data: move the older one away"
        ));
    }
    if is_dump_newer == Some(true) {
        names.retain(|name| name != dump_name && dump.exists());
        names.insert(0, dump_name.clone());
    }
    Ok(names)
}

/// Whether a dump of Redis that was `begun` then is newer than the append-only files at `aof`, which were last `written` then. `None`
/// if their modification times are those of a copy.
fn is_begun_after(begun: SystemTime, written: SystemTime, aof: &Path) -> Option<bool> {
    if begun > written {
        return Some(true);
    }
    // Redis writes one snapshot at a time, and never changes the base file of an append-only directory. So a base that was begun before
    // the dump cannot have been modified after that.
    let source = Source::find(aof).ok().filter(|_| aof.is_dir());
    let base = source.as_ref().and_then(|source| source.files().next());
    let is_copied = base.is_some_and(|(base, _)| {
        Head::of(base).is_some_and(|head| head.begun < begun)
            && last_change(base) > Some(begun + CLOCK_TOLERANCE)
    });
    (!is_copied).then_some(false)
}

/// What the start of an RDB file says about its writer.
#[derive(Clone, Copy)]
struct Head {
    /// When the file was begun, rounded down to a second.
    begun: SystemTime,
    /// Whether kevy wrote it.
    is_own: bool,
}

impl Head {
    /// `None` if `file` is no RDB file, or records no time.
    fn of(file: &Path) -> Option<Self> {
        let mut start = Vec::new();
        let mut file = File::open(file).ok()?.take(HEAD_BYTES);
        file.read_to_end(&mut start).ok()?;
        let (mut reader, mut is_own) = (FileReader::new(EncodingLimits::default()), false);
        reader.push(&start);
        while let Ok(Step::Item(item)) = reader.next() {
            if let Item::Aux { name, value } = item {
                is_own |= *name == *b"kevy-ver";
                if *name == *b"ctime" {
                    let seconds = u32::try_from(parse_i64(&value)?).ok()?;
                    let begun = UNIX_EPOCH + Duration::from_secs(seconds.into());
                    return Some(Self { begun, is_own });
                }
            }
        }
        None
    }
}

fn last_change_of_log(directory: &Path) -> Option<SystemTime> {
    let entries = directory.read_dir().ok()?.flatten();
    let of_log = entries.filter(|entry| {
        let name = entry.file_name();
        name == LAYOUT_FILE || is_shard_file(&name.to_string_lossy())
    });
    of_log.filter_map(|entry| last_change(&entry.path())).max()
}
