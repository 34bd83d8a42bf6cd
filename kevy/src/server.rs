//! Starts the server's shards, each on its own thread, and runs them until shutdown.

mod launch;
mod preparation;

use crate::glommio_host::adaptation;
use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::glommio_host::idleness::Idleness;
use crate::glommio_host::mesh::{Doorbell, MeshPort, mesh};
use crate::glommio_host::network::DOORBELL;
use crate::glommio_host::probe;
use crate::glommio_host::runtime::{Running, Runtime};
use crate::history::Archiver;
use crate::import::{adopt_working_directory, has_replicated_log};
use crate::memory::BackgroundReclaimer;
use crate::metrics::{self, Board};
use crate::startup::container::Container;
use crate::startup::cores::Plan;
use crate::startup::daemon::Daemon;
use crate::startup::ports::{self, ListenersByShard};
use crate::startup::server_directory::ServerDirectory;
use crate::startup::service_manager::{State, notify};
use crate::startup::{StartError, config_file, logging, signals, usage};
use futures_lite::future::block_on;
use kevy_config::{Configuration, Settings};
use kevy_log::fs::FileDisk;
use kevy_node::election::{MemberConfig, read_ballot};
use kevy_node::healing::{DataSource, set_damaged_files_aside};
use kevy_node::host::{Clock, ConnectionKind, Entropy};
use kevy_node::scopes::{ScopesConfig, read_scopes};
use kevy_node::switching::{prepare_restart, resume_removed_scopes};
use kevy_node::{GroupMemory, Message, Process, Restart};
use launch::launches;
use mio::{Poll, Waker};
use preparation::{Preparation, StartData};
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

/// Runs the server until it is told to stop. Exit code 0 after a clean shutdown, 1 if it did not start or had to stop.
///
/// `config_file` is the file that `CONFIG REWRITE` replaces.
pub(crate) fn run(configuration: Configuration, config_file: Option<PathBuf>) -> ExitCode {
    let mut settings = configuration.settings;
    if configuration.has_default_dir {
        adopt_working_directory(&mut settings);
    }
    let logged = logging::start_for(&settings);
    abort_on_panic();
    for warning in &configuration.warnings {
        tracing::warn!("{warning}");
    }
    let daemon = logged.and_then(|()| Daemon::start(&settings));
    match daemon.and_then(|daemon| serve(settings, describe_process(config_file), daemon)) {
        Ok(()) => {
            tracing::info!("Shutdown complete");
            ExitCode::SUCCESS
        }
        Err(error) => {
            tracing::error!("{error}");
            if logging::has_file() {
                _ = io::Write::write_fmt(&mut io::stderr(), format_args!("kevy: {error}\n"));
            }
            ExitCode::FAILURE
        }
    }
}

/// Makes any panic abort the process, because requests for the keys of a dead shard would hang for ever.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if logging::has_file() {
            tracing::error!("{panic}");
        }
        std::process::abort();
    }));
}

fn serve(mut settings: Settings, process: Process, daemon: Daemon) -> Result<(), StartError> {
    signals::start().map_err(StartError::while_doing("listen for signals"))?;
    let reclaimer = BackgroundReclaimer::start(settings.server.threads)
        .map_err(StartError::while_doing("start a thread"))?;
    let directory = ServerDirectory::new(&settings);
    let mut common = Common {
        board: settings.metrics.listen.map(metrics::serve).transpose()?,
        directory: Arc::new(directory),
        process,
        daemon,
        reclaimer,
        container: Container::detect(),
        runtime: Runtime::choose(),
    };

    // Lock the directory only if persistence is on, so that servers that write nothing can share one.
    if settings.persistence.aof || !settings.persistence.save.is_empty() {
        common.directory.lock()?;
    }
    if !settings.persistence.aof && has_replicated_log(&settings) {
        tracing::info!(
            "Replication has used the log, so it stays on. `CONFIG SET appendonly no` turns it off"
        );
        settings.persistence.aof = true;
    }
    if settings.persistence.aof {
        common.directory.note_log_loaded();
    } else {
        tracing::info!(
            "The log is off, so this server keeps no history, and `kevy undo` cannot reverse a mistake. `appendonly yes` turns it on"
        );
    }
    warn_if_open(&settings);
    let disk = &mut FileDisk::new(Path::new(&settings.server.dir));
    block_on(resume_removed_scopes(disk, &mut settings))
        .map_err(|fault| unusable(&settings, &fault))?;
    let result = run_with_restarts(settings.clone(), &mut common);
    if let Err(error @ (StartError::Data { .. } | StartError::Executor { .. })) = &result
        && let Some(source) = DataSource::for_settings(&settings)
    {
        let (path, now) = (Path::new(&settings.server.dir), HostClock::start().now());
        match block_on(set_damaged_files_aside(disk, source, &settings, now.unix.0)) {
            Ok(Some(aside)) => {
                tracing::error!("{error}");
                tracing::warn!(
                    "Moved the damaged data to {}; remove that once this server has resynced. Until then it does not count as a copy",
                    path.join(aside).display()
                );
                return run_with_restarts(settings, &mut common);
            }
            Ok(None) => {}
            Err(reason) => tracing::error!("Cannot set the damaged data aside: {reason}"),
        }
    }
    result
}

fn run_with_restarts(mut settings: Settings, common: &mut Common) -> Result<(), StartError> {
    let disk = &mut FileDisk::new(Path::new(&settings.server.dir));
    while let Some(restart) = open_and_run(settings, common)? {
        settings = restart.next_settings().clone();
        block_on(prepare_restart(
            disk,
            &restart,
            HostClock::start().now().unix.0,
        ))
        .map_err(|fault| unusable(&settings, &fault))?;
    }
    Ok(())
}

fn unusable(settings: &Settings, fault: &impl ToString) -> StartError {
    StartError::Data {
        directory: PathBuf::from(&settings.server.dir),
        error: fault.to_string(),
    }
}

/// The process-wide resources that all shards share.
struct Common {
    runtime: Runtime,
    directory: Arc<ServerDirectory>,
    process: Process,
    daemon: Daemon,
    reclaimer: BackgroundReclaimer,
    container: Container,
    board: Option<Board>,
}

/// Binds the ports, opens the data directory and runs the shards until they stop. Returns their restart request, if any.
fn open_and_run(
    mut settings: Settings,
    common: &mut Common,
) -> Result<Option<Restart>, StartError> {
    if let Some(board) = &common.board {
        board.reset(settings.server.threads);
    }
    limit_clients(&mut settings)?;
    common.container.fit_maxmemory(&mut settings);
    let available = ports::without_missing(&settings, &settings.server.optional_addresses);
    let (listeners, role) = ports::bind_for_role(available)?;
    common.daemon.announce_open_ports()?;
    // The files are loaded only after the ports are bound, because a Redis that still has the port
    // may still be writing its files.
    let (preparation, data) = Preparation::start(&settings, &common.directory)?;
    let member = Memories::read(&settings);
    settings.replication.role = role;
    let settings = Arc::new(settings);
    let result = member.and_then(|member| run_shards(&settings, common, listeners, data, &member));
    ports::remove_unix_socket(&settings);
    // After a clean stop the thread is not awaited, since the next start repeats an interrupted import or conversion.
    result.map_err(|error| preparation.error().unwrap_or(error))
}

/// Reads the stored election state, or returns `None` if this node is not in a group that elects.
fn remember_elections(settings: &Settings) -> Result<Option<MemberConfig>, StartError> {
    if !settings.elects() {
        return Ok(None);
    }
    let directory = Path::new(&settings.server.dir);
    let mut disk = FileDisk::new(directory);
    let memory = block_on(read_ballot(&mut disk)).map_err(|fault| unusable(settings, &fault))?;
    Ok(Some(MemberConfig::new(memory)))
}

/// Checks the stored state of scopes. Returns `None` if this node has no scopes.
fn check_scopes(settings: &Settings) -> Result<Option<ScopesConfig>, StartError> {
    if !settings.has_scopes() {
        return Ok(None);
    }
    let directory = Path::new(&settings.server.dir);
    let mut disk = FileDisk::new(directory);
    block_on(read_scopes(&mut disk)).map_err(|fault| unusable(settings, &fault))?;
    Ok(Some(ScopesConfig::default()))
}

/// The stored election and scope state of a member.
struct Memories {
    election: Option<MemberConfig>,
    scopes: Option<ScopesConfig>,
    group: GroupMemory,
}

impl Memories {
    fn read(settings: &Settings) -> Result<Self, StartError> {
        let mut disk = FileDisk::new(Path::new(&settings.server.dir));
        Ok(Self {
            election: remember_elections(settings)?,
            scopes: check_scopes(settings)?,
            group: block_on(GroupMemory::read(&mut disk)),
        })
    }
}

/// Lowers `maxclients` to what the limit on open files allows.
fn limit_clients(settings: &mut Settings) -> Result<(), StartError> {
    let wanted = settings.server.maxclients;
    let fitting = probe::fit_clients(wanted, settings.server.threads, settings.replicates())?;
    if fitting < wanted {
        tracing::warn!(
            "maxclients {wanted} needs more open files than the limit allows: lowered to {fitting}. \
             To have more, raise RLIMIT_NOFILE (`ulimit -n`)"
        );
        settings.server.maxclients = fitting;
    }
    Ok(())
}

fn warn_if_open(settings: &Settings) {
    if settings.reachable_from_outside() {
        tracing::warn!(
            "Listening on an address that other machines can reach. kevy has no AUTH and no TLS by design: \
             restrict access with a firewall or a proxy"
        );
    }
}

/// Starts every shard, and waits until the last has ended.
fn run_shards(
    settings: &Arc<Settings>,
    common: &Common,
    listeners: ListenersByShard,
    data: StartData,
    member: &Memories,
) -> Result<Option<Restart>, StartError> {
    let addresses_for_replicas = addresses(&listeners, |door| door == ConnectionKind::Replication);
    let addresses = addresses(&listeners, ConnectionKind::is_for_clients);
    let plan = Plan::new(settings);
    let (polls, doorbells) =
        doorbells(settings.server.threads).map_err(StartError::while_doing("create pollers"))?;
    signals::listen(Arc::clone(&doorbells));
    let ports = mesh::<Message>(&doorbells);
    let (bells, accepting) = (
        ports.iter().map(MeshPort::bell),
        settings.accepting_shards(),
    );
    let (gauges, _controller) = adaptation::start(bells, accepting.into(), plan.capacity())
        .map_err(StartError::while_doing("start a thread"))?;
    let idleness =
        Idleness::for_shards(&polls).map_err(StartError::while_doing("share pollers"))?;
    let ends = (ports, gauges, polls.into_iter().zip(idleness).collect());
    let mut launches = launches(settings, common, &plan, ends, listeners, &doorbells);
    let history = Archiver::start(Path::new(&settings.server.dir))
        .map_err(StartError::while_doing("start a thread"))?;
    for launch in &mut launches {
        launch.archive = Some(history.archive());
        launch.config.election = member.election;
        launch.group.clone_from(&member.group);
        launch.config.scopes.clone_from(&member.scopes);
        launch.config.journal.clone_from(&data.journal);
        launch.config.process.is_preparing = data.rest.is_some();
    }
    launches[0].data = data;
    let (ready, all_ready) = channel();
    let mut running = Vec::with_capacity(launches.len());
    let mut result = Ok(None);
    for launch in launches {
        match launch.start(ready.clone()) {
            Ok(executor) => running.push(executor),
            Err(error) => result = result.and(Err(error)),
        }
    }
    drop(ready);
    if result.is_ok() && all_are_ready(&all_ready, running.len()) {
        if !addresses_for_replicas.is_empty() {
            tracing::info!("Ready to accept replicas on {addresses_for_replicas}");
        }
        let members = settings.membership().ok().flatten();
        tracing::info!(
            "{}",
            settings.guarantee(members.map_or(0, |all| all.configured().len()))
        );
        tracing::info!("Ready to accept connections on {addresses}");
        notify(State::Ready);
    } else {
        signals::stop_all(&doorbells);
    }
    running
        .into_iter()
        .zip(0..)
        .fold(result, |result, (executor, shard)| {
            result.and(end(executor, shard))
        })
}

/// Waits until every shard is ready to accept connections. Returns false if one exits before that.
fn all_are_ready(ready: &Receiver<()>, shards: usize) -> bool {
    ready.iter().take(shards).count() == shards
}

fn end(executor: Running, shard: u16) -> Result<Option<Restart>, StartError> {
    match executor.join() {
        Ok(()) => Ok(None),
        Err(ref error) if let Some(restart) = Restart::of(error) => Ok(Some(restart.clone())),
        Err(error) => Err(StartError::Executor {
            shard,
            error: error.to_string(),
        }),
    }
}

/// Formats the distinct addresses of the listeners whose kind matches `are_meant`, in shard order.
fn addresses(listeners: &ListenersByShard, are_meant: impl Fn(ConnectionKind) -> bool) -> String {
    let mut shown: Vec<String> = Vec::new();
    let listeners = listeners.iter().flatten();
    for listener in listeners.filter(|listener| are_meant(listener.door())) {
        let address = listener.address().to_string();
        if !shown.contains(&address) {
            shown.push(address);
        }
    }
    shown.join(", ")
}

/// Creates each shard's poller, and the handle with which other threads wake it.
fn doorbells(shards: u16) -> io::Result<(Vec<Poll>, Arc<[Doorbell]>)> {
    let polls = (0..shards)
        .map(|_| Poll::new())
        .collect::<io::Result<Vec<_>>>()?;
    let doorbells = polls
        .iter()
        .map(|poll| Ok(Doorbell::new(Waker::new(poll.registry(), DOORBELL)?)))
        .collect::<io::Result<Vec<_>>>()?;
    Ok((polls, doorbells.into()))
}

/// Collects the process details for `INFO server`, and the callbacks through which shards reach the operating system.
fn describe_process(file: Option<PathBuf>) -> Process {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Process {
        id: std::process::id(),
        run_id: run_id(),
        os: format!("Linux {} {}", release.trim(), std::env::consts::ARCH),
        multiplexing_api: "epoll".into(),
        executable: std::env::current_exe()
            .map_or_else(|_| String::new(), |path| path.display().to_string()),
        config_file: file.map_or_else(String::new, |path| path.display().to_string()),
        fine_clock: Some(HostClock::read_now),
        sleep: Some(std::thread::sleep),
        cpu_time: Some(usage::cpu_time),
        resident_bytes: Some(usage::resident_bytes),
        machine_bytes: usage::machine_bytes(),
        startup_bytes: usage::anonymous_bytes(),
        rewrite_config: Some(config_file::rewrite),
        set_log_level: Some(logging::set_level),
        free_bytes: Some(|directory| {
            let volume = nix::sys::statvfs::statvfs(directory).ok()?;
            Some(
                volume
                    .blocks_available()
                    .saturating_mul(volume.fragment_size()),
            )
        }),
        declined_snapshot: Arc::default(),
        scripts: Arc::default(),
        is_preparing: false,
        loading: Arc::clone(&crate::transfer::LOADING),
    }
}

/// 40 random hex digits.
fn run_id() -> String {
    let mut digits = String::with_capacity(48);
    for _ in 0..3 {
        // Writing to a string does not fail.
        let _ = write!(digits, "{:016x}", HostEntropy.next_u64());
    }
    digits.truncate(40);
    digits
}
