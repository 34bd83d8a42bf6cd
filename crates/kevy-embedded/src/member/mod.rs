//! Makes a store a full member of a cluster in which each key prefix (scope) has one writer. A dedicated
//! thread runs `kevy-member`, the same state machine as in the servers.
//!
//! A calling thread locks its shards, checks its command against the latest view of scope ownership, and queues its writes for followers.
//! It checks the lease again before it returns. The lock order is: the state machine, the shards, then everything else.

mod host;
mod operations;
mod stores;

use crate::config::Config;
use crate::core::{Core, lock, random};
use crate::held::Held;
use crate::listener::Listener;
use crate::log::Log;
use crate::scopes::Scopes;
use crate::{KevyError, KevyResult};
use bytes::Bytes;
use host::Host;
use kevy_elect::scope::{Duties, Handback, Mutation, ScopeIndex, Timing, View};
use kevy_engine::Command;
use kevy_log::fs::FileDisk;
use kevy_member::group::{Changed, Definitions, Feeds, Member as Machine, Recovered};
use kevy_member::{Lapse, MemberConfig, Policy, Refusal, Router, read_scopes};
use kevy_proto::domain::Note;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Instant;
use mio::{Poll, Waker};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// How long a write waits for its followers, and the most that a follower may lag and still count towards
/// `min_replicas_to_write`. It corresponds to a server's `min_replicas_max_lag_ms`.
const MAX_LAG: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) router: Arc<Router>,
    feeds: Arc<Feeds>,
    policy: Policy,
    accepts_stale_reads: bool,
    machine: Mutex<Machine>,
    view_state: RwLock<ViewState>,
    requests: Mutex<Requests>,
    /// Signalled when the owner of a key prefix changes, followers acknowledge writes, or a `move_scope` ends. Waiters use the `requests`
    /// mutex.
    changed: Condvar,
    waker: Waker,
    /// The event loop's state, kept here until its thread starts.
    host: Mutex<Option<Host>>,
    is_stopping: AtomicBool,
}

#[derive(Debug)]
struct ViewState {
    view: Option<View>,
    lapse: Lapse,
    /// For each key prefix (scope), a counter that grows whenever this store is found not to hold its lease. If it changes during a write,
    /// the write is not confirmed.
    losses: Vec<u64>,
}

/// The requests and results that calling threads exchange with the member's thread.
#[derive(Debug, Default)]
struct Requests {
    /// The key prefixes (scopes) that this store has taken over from another member, and in which a caller now wants to write.
    /// The member's thread must handle such a request before the first write is accepted. The list has no duplicates.
    first_writes: Vec<ScopeIndex>,
    /// Whether a caller is waiting in `move_scope`. It receives the outcome through `move_result`.
    is_moving: bool,
    move_result: Option<Result<(), String>>,
}

/// The key prefixes (scopes) that a command or transaction has written. Each has its `ViewState::losses` counter from that time, to detect
/// whether the write lease was lost before the reply.
#[derive(Debug, Default)]
pub(crate) struct Writes(Vec<(ScopeIndex, u64)>);

/// Reads the peer list that the store's previous run saved in the data directory.
fn former_peers(directory: &std::path::Path) -> String {
    kevy_log::at_once(kevy_member::read_former_peers(&mut FileDisk::new(
        directory,
    )))
}

impl Member {
    /// Checks the format of `scopes.meta`, and listens for the other members.
    pub(crate) fn open(
        config: &Config,
        scopes: Scopes,
        log: Option<&Log>,
        now: Instant,
    ) -> KevyResult<Self> {
        let directory = log.map(|log| log.directory.as_path());
        let (Scopes { mut members, table }, base) = (scopes, config.elect_port_base.unwrap_or(0));
        if members.own().elect_port == members.own().client_port {
            let resolved = members.with_election_ports(base);
            members = resolved.map_err(|fault| KevyError::InvalidInput(fault.to_string()))?;
        }
        let members = members.including(&directory.map(former_peers).unwrap_or_default());
        let own = members.own().clone();
        let router = Arc::new(Router::new(members, table));
        let duties =
            Duties::parse(config.follow.as_deref(), router.table(), &own.id).map_err(|entry| {
                KevyError::InvalidInput(format!(
                    "'{entry}' in with_follow is not a prefix in scopes"
                ))
            })?;
        if let Some(directory) = directory {
            kevy_log::at_once(read_scopes(&mut FileDisk::new(directory)))
                .map_err(|fault| KevyError::Data(fault.to_string()))?;
        }
        let host = config.elect_bind.as_deref().unwrap_or(&own.host);
        let address = format!("{host}:{}", if base == 0 { own.elect_port } else { base });
        let listener = Listener::bind(&address).map_err(|error| {
            let text = format!("cannot listen for other members on {address}: {error}. See with_elect_port_base and with_elect_bind");
            KevyError::Io(std::io::Error::other(text))
        })?;
        let poll = Poll::new()?;
        let settings = MemberConfig {
            duties,
            timing: Timing::default(),
            handback: if config.auto_handback {
                Handback::Auto
            } else {
                Handback::Manual
            },
            has_disk: directory.is_some(),
            mutation: Mutation::None,
        };
        let policy = policy(config, log);
        let feeds = Arc::new(Feeds::new(router.table().clone()));
        let shared = (Arc::clone(&router), Arc::clone(&feeds));
        let recovered = Recovered {
            copies: log.and_then(Log::copies),
            ..Recovered::default()
        };
        let machine = Machine::new(shared, (settings, policy), recovered, random(), now);
        Ok(Self {
            machine: Mutex::new(machine),
            view_state: RwLock::new(ViewState {
                view: None,
                lapse: Lapse::default(),
                losses: vec![0; router.table().len()],
            }),
            requests: Mutex::default(),
            changed: Condvar::new(),
            waker: Waker::new(poll.registry(), host::WAKER)?,
            host: Mutex::new(Some(Host::new(poll, listener, directory)?)),
            is_stopping: AtomicBool::new(false),
            router,
            feeds,
            policy,
            accepts_stale_reads: config.stale_reads,
        })
    }

    pub(crate) fn start(self: &Arc<Self>, core: Arc<Core>) -> KevyResult<JoinHandle<()>> {
        let (member, host) = (
            Arc::clone(self),
            lock(&self.host).take().ok_or(KevyError::Closed)?,
        );
        let thread = Builder::new().name("kevy-member".to_owned());
        Ok(thread.spawn(move || host.run(&member, &core))?)
    }

    /// Tells the thread to let followers catch up, hand this store's key prefixes (scopes) over to other members, and exit. Writes must
    /// already have stopped.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            tracing::error!("Waking the member's thread failed: {error}");
        }
    }

    /// Wakes all callers that wait.
    fn notify(&self) {
        // Taking the lock ensures that no waiter is between checking its condition and going to sleep.
        drop(lock(&self.requests));
        self.changed.notify_all();
    }

    fn publish(&self, view: View, now: Instant) {
        let mut view_state = self
            .view_state
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        for (scope, _) in self.router.table().iter() {
            view_state.losses[scope.index()] += u64::from(!view.is_leased(scope));
        }
        view_state.lapse.note(view.lacks_any_lease(now), now);
        view_state.view = Some(view);
    }

    fn look<T>(&self, look: impl FnOnce(&ViewState) -> T) -> T {
        look(
            &self
                .view_state
                .read()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Checks that this member may run a command, and adds the key prefixes (scopes) that it writes to `writes`. The caller must hold the
    /// shard locks of the command's keys.
    pub(crate) fn admit(
        &self,
        command: &Command,
        args: Args<'_>,
        now: Instant,
        writes: &mut Writes,
    ) -> KevyResult<()> {
        let unavailable = |text: &str| KevyError::Unavailable(text.to_owned());
        let view_state = self
            .view_state
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        let view = view_state
            .view
            .as_ref()
            .ok_or_else(|| unavailable("LOADING this member is starting"))?;
        let touched = match self.router.check(view, command, args, now) {
            Ok(touched) => touched,
            Err(refusal) => {
                drop(view_state);
                return Err(self.error_of(refusal));
            }
        };
        if self.reads_unleased(view, Some((command, args)), now) {
            return Err(unavailable(
                "MASTERDOWN this store has lost its lease, so its keys may be stale. Try again later, or see with_stale_reads",
            ));
        }
        for scope in touched.scopes.into_iter().filter(|_| command.is_write()) {
            let wanted = self.policy.least_followers();
            if wanted > 0 && self.feeds.good_followers(scope) < wanted {
                return Err(unavailable("NOREPLICAS Not enough good replicas to write."));
            }
            if writes.0.iter().all(|(known, _)| *known != scope) {
                writes.0.push((scope, view_state.losses[scope.index()]));
            }
        }
        Ok(())
    }

    /// Whether `call` reads keys for which this store lacks its lease. `None` stands for a transaction, which may read any.
    fn reads_unleased(
        &self,
        view: &View,
        call: Option<(&Command, Args<'_>)>,
        now: Instant,
    ) -> bool {
        !self.accepts_stale_reads
            && call.map_or_else(
                || view.lacks_any_lease(now),
                |(command, args)| {
                    (self.router).reads_unleased((view, self.definitions()), command, args, now)
                },
            )
    }

    /// Delays a read or a transaction during a brief lapse of the lease. The caller must hold no shard, since the member's thread may
    /// need one to renew the lease.
    pub(crate) fn await_lease(&self, core: &Core, call: Option<(&Command, Args<'_>)>) {
        let wait_left = || {
            self.look(|ViewState { view, lapse, .. }| {
                let now = core.clock.monotonic();
                (self.reads_unleased(view.as_ref()?, call, now)).then(|| lapse.wait_left(now))
            })
        };
        if let Some(left) = wait_left() {
            drop(self.wait_until(core, left, |_| wait_left().is_none()));
        }
    }

    /// Refuses a query of a search index over `prefixes` if this store lacks some of its documents.
    pub(crate) fn admit_query(&self, prefixes: &[Vec<u8>]) -> KevyResult<()> {
        let view_state = self
            .view_state
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        // If the owners of the key prefixes are not known yet, there is nothing to check: `admit` has already refused the command.
        Ok(view_state
            .view
            .iter()
            .try_for_each(|view| self.router.check_query(view, prefixes))?)
    }

    /// Refuses to delete the documents of a search index over `prefixes` unless this store may write all of them.
    pub(crate) fn admit_deletion(&self, prefixes: &[Vec<u8>], now: Instant) -> KevyResult<()> {
        let checked = self.look(|state| {
            state
                .view
                .iter()
                .try_for_each(|view| self.router.check_deletion(view, prefixes, now))
        });
        checked.map_err(|refusal| self.error_of(refusal))
    }

    /// The search definitions that this store shares with the other members.
    pub(crate) fn definitions(&self) -> &Definitions {
        self.feeds.definitions()
    }

    fn error_of(&self, refusal: Refusal) -> KevyError {
        match refusal {
            Refusal::Misdirected(writer) => return KevyError::Misdirected { writer },
            Refusal::FirstWrite(scope, _) => self.request_first_write(scope),
            Refusal::Other(_) => {}
        }
        match ErrorReply::from(refusal).to_string() {
            text if text.starts_with("CROSSSCOPE") => KevyError::Command(text),
            text => KevyError::Unavailable(text),
        }
    }

    fn request_first_write(&self, scope: ScopeIndex) {
        let first_writes = &mut lock(&self.requests).first_writes;
        if !first_writes.contains(&scope) {
            first_writes.push(scope);
            self.wake();
        }
    }

    /// Returns the key prefixes (scopes) that the uncommitted changes in `held` affect.
    pub(crate) fn changed(&self, held: &mut Held<'_>) -> Changed {
        let mut changed = Changed::default();
        for (_, shard) in held.shards() {
            self.feeds.note(shard.effects.encoded(), &mut changed);
        }
        changed
    }

    /// Queues an entry for the members that replicate the `changed` key prefixes. `append` gets the entry's replication metadata to log,
    /// and returns the entry.
    pub(crate) fn feed(&self, changed: Changed, append: impl FnOnce(&Note) -> Bytes) {
        let (_, wakes) = self.feeds.log(changed, |note| (append(note), None));
        if wakes {
            self.wake();
        }
    }

    /// Waits until enough followers have acknowledged `writes`, and checks that this member has held the write leases of their key
    /// prefixes throughout.
    pub(crate) fn confirm(&self, core: &Core, writes: &Writes) -> KevyResult<()> {
        let is_leased = || {
            self.look(|ViewState { view, losses, .. }| {
                let now = core.clock.monotonic();
                writes.0.iter().all(|(scope, before)| {
                    let holds = view
                        .as_ref()
                        .is_some_and(|view| view.may_acknowledge(*scope, now));
                    holds && losses[scope.index()] == *before
                })
            })
        };
        let wanted = self.policy.least_followers();
        if self.policy.awaits_followers() && !writes.0.is_empty() {
            let written = self
                .feeds
                .ends(|scope| writes.0.iter().any(|(written, _)| *written == scope));
            let is_replicated = || self.feeds.is_replicated(&written, wanted);
            drop(self.wait_until(core, MAX_LAG, |_| is_replicated() || !is_leased()));
            if !is_replicated() {
                return Err(KevyError::Unconfirmed(
                    "too few followers have acknowledged it",
                ));
            }
        }
        is_leased()
            .then_some(())
            .ok_or(KevyError::Unconfirmed("the store has lost its lease"))
    }

    /// Waits until `is_done` returns `true`, the timeout expires, or the store is closed.
    fn wait_until(
        &self,
        core: &Core,
        timeout: Duration,
        mut is_done: impl FnMut(&Requests) -> bool,
    ) -> MutexGuard<'_, Requests> {
        let goes_on = |requests: &mut Requests| !is_done(requests) && core.check_open().is_ok();
        let waited = self
            .changed
            .wait_timeout_while(lock(&self.requests), timeout, goes_on);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

fn policy(config: &Config, log: Option<&Log>) -> Policy {
    Policy {
        min_replicas: config.min_replicas_to_write,
        is_always: log.is_some_and(|log| log.is_always),
        sync_time: Duration::ZERO,
        outside_replicas: 0,
        max_lag: MAX_LAG,
        max_staleness: None,
        backlog_bytes: config.embed_writer_backlog,
    }
}
