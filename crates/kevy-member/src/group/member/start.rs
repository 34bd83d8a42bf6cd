//! A member's startup: it reads `scopes.meta`, and determines the replication state of each scope.

use super::files::Files;
use super::{Directory, Member, Phase};
use crate::group::backlog::Readers;
use crate::group::context::{Context, LocalCopy};
use crate::group::follower::spool_file;
use crate::group::heartbeats::Heartbeats;
use crate::group::links::Links;
use crate::group::placement::Misplaced;
use crate::group::scope::Scope;
use crate::group::storage::Storage;
use crate::group::table::stems;
use crate::group::{Feeds, Host, Recovered};
use crate::keys::{Cursor, walk};
use crate::old::{self, ScopeState};
use crate::rounds::{Barriers, Flushes};
use crate::{Durability, Identity, KeepAlives, MemberConfig, Policy, Router};
use kevy_elect::group::{Config, Group};
use kevy_elect::scope::ScopeIndex;
use kevy_log::DiskAction;
use kevy_proto::domain::{Ballot, Contents, Copies, Note, Regions, State};
use kevy_proto::election::{Announcement, Discovery, NodeId};
use kevy_proto::mutant;
use kevy_proto::rng::Rng;
use kevy_proto::scope::{WRITERS_FILE, encode_writers};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;

/// Sizes the limit on accepted connections whose peer has not identified itself yet: for each member, one per scope plus this many.
const SPARE_LINKS_PER_MEMBER: usize = 4;

/// A keyspace scan that finds out which of the scopes without a known replication state are empty.
#[derive(Debug)]
pub(super) struct Survey {
    cursor: Cursor,
    /// The scopes of which no key was found yet.
    unseen: Vec<ScopeIndex>,
}

fn election_config(router: &Router, config: &MemberConfig) -> Config {
    let kevy_elect::scope::Timing {
        beat,
        lease,
        down_after,
        claim_retry,
        ..
    } = config.timing;
    Config {
        members: router
            .membership()
            .members()
            .iter()
            .map(|member| member.id)
            .collect(),
        own: router.membership().own_index(),
        stems: stems(router.table()),
        stream_port: None,
        timing: kevy_elect::Timing {
            heartbeat: beat,
            down_after,
            election_timeout: claim_retry,
            lease,
            catch_up: down_after * 2,
        },
        mutation: config.election_mutation(),
    }
}

impl Member {
    /// Creates a member. `entropy` must differ at each start.
    pub fn new(
        (router, feeds): (Arc<Router>, Arc<Feeds>),
        (config, policy): (MemberConfig, Policy),
        recovered: Recovered,
        entropy: u64,
        now: Instant,
    ) -> Self {
        router.log_warnings();
        let (table, members, mut rng) = (
            router.table(),
            router.membership().members().len(),
            Rng::from_seed(entropy),
        );
        Self {
            scopes: table.iter().map(|(index, _)| Scope::new(index)).collect(),
            heartbeats: Heartbeats::new(router.membership()),
            discovery: Discovery::new(Announcement::default(), members),
            is_ready: false,
            sharing: super::sharing::Sharing::default(),
            keep_alives: None,
            files: Files::new(),
            view: None,
            elections_at: now,
            logs_each_key: false,
            last_move: None,
            handback_from: now,
            suggested: vec![0; table.len()],
            directory: Directory::default(),
            was_unhealthy: false,
            is_yielding: false,
            cx: Context {
                group: Group::new(election_config(&router, &config), &[], entropy, now),
                identity: Identity::new(
                    router.membership().clone(),
                    config.timing.down_after,
                    rng.next_u64(),
                ),
                copies: stems(table)
                    .iter()
                    .map(|stem| LocalCopy::new(Regions::uniform(stem, Contents::Unknown)))
                    .collect(),
                links: Links::new(members * (table.len() + SPARE_LINKS_PER_MEMBER)),
                storage: Storage::default(),
                readers: Readers::default(),
                barriers: Barriers::default(),
                flushes: Flushes::default(),
                actions: VecDeque::new(),
                move_result: None,
                has_backlog: recovered.has_backlog,
                elected_term: recovered.elected_term,
                refusing: 0,
                has_priority_zero: false,
                is_leaving: false,
                has_news: true,
                router,
                feeds,
                config,
                policy,
                rng,
                now,
            },
            phase: Phase::Reading(recovered),
        }
    }

    /// Sets the details, such as client addresses, that this member sends with each heartbeat.
    #[must_use]
    pub fn announcing(mut self, own: Announcement) -> Self {
        self.discovery = Discovery::new(own, self.discovery.heard().len());
        self
    }

    /// Lets keep-alive pings renew this member's leases, and those it grants. The host must have started them and announce their token.
    #[must_use]
    pub fn with_keep_alives(mut self, shared: Arc<KeepAlives>) -> Self {
        self.keep_alives = Some((shared, 0));
        self
    }

    /// Restores the state from the contents of `scopes.meta`, which are empty if the file is
    /// missing.
    pub(super) fn recall(&mut self, file: &[u8]) {
        let (Phase::Reading(recovered), cx) = (&mut self.phase, &mut self.cx) else {
            return;
        };
        let old = ScopeState::decode(file)
            .ok()
            .map(|state| old::convert(&state, cx.router.table(), cx.rng.next_u64() | 1));
        // `old` is set if `scopes.meta` has the format of release 0.1.0-2, which did not delete the file when `scopes` was removed.
        // `recovered.elected` is set if the server last ran without scopes. The file is stale then, so use it only if that is `None`.
        let (converted, old_contents) = old.filter(|_| recovered.elected.is_none()).unzip();
        let is_converted = recovered.was_intact && recovered.elected.is_some();
        let known_term = recovered.known_term;
        let logged = recovered
            .copies
            .take()
            .map(|copies| copies.0.into_iter().map(|(_, contents)| contents).collect());
        let elected = recovered
            .elected
            .take()
            .map(|history| vec![Regions::uniform(&"".into(), Contents::Whole(history))]);
        let (contents, stems): (Vec<_>, _) = (
            logged.or(elected).or(old_contents).unwrap_or_default(),
            stems(cx.router.table()),
        );
        for (index, copy) in cx.copies.iter_mut().enumerate() {
            if let Some(contents) = Regions::inherit(contents.iter(), &stems, index) {
                *copy = LocalCopy::new(contents);
            }
        }
        let ballots = State::decode(file)
            .or(converted)
            .map(|state| self.take_state(state))
            .unwrap_or_default();
        if ballots.is_empty() {
            tracing::warn!(
                "This member has no record of scope ownership, and grants no lease until it has learned it from the others"
            );
        }
        let cx = &mut self.cx;
        cx.group = Group::new(
            election_config(&cx.router, &cx.config),
            &ballots,
            cx.rng.next_u64(),
            cx.now,
        );
        for index in 0..self.scopes.len() {
            let local = cx.group.domain_mut(index).0.local_mut();
            (local.is_converted, local.written_in) = (is_converted, known_term);
        }
        let scopes = self.scopes.iter().map(|scope| scope.index);
        let unseen = scopes
            .filter(|scope| cx.copy(*scope).contents().only() == Some(&Contents::Unknown))
            .collect();
        self.phase = Phase::Surveying(Survey {
            cursor: Cursor::default(),
            unseen,
        });
    }

    /// Adopts the stored state. Returns the terms and votes that are valid for this member.
    fn take_state(&mut self, mut state: State) -> Vec<Ballot> {
        let (cx, owner) = (&mut self.cx, state.node);
        // A recorded size of 0 marks a backup file of unreplicated keys as still being written. None is after a restart, so raise it to 1.
        state
            .saved
            .iter_mut()
            .for_each(|file| file.bytes = file.bytes.max(1));
        state
            .saved
            .into_iter()
            .for_each(|file| cx.storage.note_file(file));
        self.directory.origin = Some(state.origin.unwrap_or(owner)).filter(|id| *id != cx.own());
        let has_caught_up = state.ballots.iter().all(|ballot| ballot.is_trusted);
        self.directory.is_adopting =
            owner != cx.own() || (self.directory.origin.is_some() && !has_caught_up);
        if owner == cx.own() {
            self.scopes.iter_mut().for_each(|scope| {
                let stem = cx.stem(scope.index);
                scope.intent.wants_back = state.wanted_back.contains(stem);
                scope.intent.misplaced = state.misplaced.contains(stem).then_some(Misplaced::Used);
            });
        } else {
            self.adopt_directory(owner, &mut state.ballots);
        }
        state.ballots
    }

    /// Takes over a directory that `owner` has used last. Its data and in-sync sets stay valid, but its votes and acknowledgements are
    /// not this member's.
    fn adopt_directory(&mut self, owner: NodeId, ballots: &mut [Ballot]) {
        let cx = &self.cx;
        if let Some(origin) = self.directory.origin {
            tracing::warn!(
                "This member's data directory is a copy of {origin}'s, or their volumes are swapped. Its keys count once the others have confirmed them. \
                 Unless that is meant as a hand-back, check which volume each member has"
            );
        } else {
            tracing::info!("This member's data directory is back from {owner}");
        }
        for ballot in ballots {
            let theirs = std::mem::replace(ballot, ballot.disowned());
            mutant!(cx.config, ForgetForeignSets => *ballot = Ballot::lost(theirs.in_sync.stem()));
            let is_same = |scope: &&mut Scope| cx.stem(scope.index) == theirs.in_sync.stem();
            let Some(scope) = self.scopes.iter_mut().find(is_same) else {
                continue;
            };
            let (row, position) = (cx.row(scope.index), cx.copy(scope.index).position());
            let set = theirs
                .in_sync
                .only()
                .and_then(Option::as_ref)
                .filter(|_| theirs.is_trusted);
            scope.intent.misplaced = (self.directory.origin.is_some() && position.is_some())
                .then_some(Misplaced::Unused);
            // An operator can return a scope to its configured writer by copying the fallback's data directory there. Treat that as
            // `SCOPE TAKEOVER`, so that it works even while the fallback is down.
            if (row.writer, row.fallback) == (cx.own(), Some(owner))
                && set.is_some_and(|set| set.writer == owner && position >= Some(set.start))
            {
                scope.intent.forced = Some(cx.all_of(scope.index));
                ballot.term = theirs.term;
            }
        }
    }

    pub(super) fn survey(&mut self, host: &mut dyn Host) {
        let (Phase::Surveying(Survey { cursor, unseen }), cx) = (&mut self.phase, &mut self.cx)
        else {
            return;
        };
        if !unseen.is_empty() && !cursor.is_at_end() {
            return walk(host, cursor, |entry| {
                let found = cx.router.table().lookup(entry.key());
                unseen.retain(|scope| Some(*scope) != found);
                !unseen.is_empty()
            });
        }
        for scope in unseen {
            cx.copies[scope.index()] =
                LocalCopy::new(Regions::uniform(cx.stem(*scope), Contents::Empty));
        }
        let copies = cx
            .group
            .domains()
            .iter()
            .zip(&cx.copies)
            .map(|(domain, copy)| (domain.shape(), copy.contents().clone()));
        host.log_note(&Note::All(Copies(copies.collect())));
        self.phase = Phase::Flushing(cx.flushes.request(Durability::Forced));
    }

    pub(super) fn drive_start(&mut self) {
        match self.phase {
            Phase::Running => return,
            Phase::Flushing(flush) if self.cx.flushes.is_done(Durability::Forced, flush) => {
                return self.begin_running();
            }
            Phase::Reading(_) => {}
            // Tell the shards how to route commands before the log sync completes, so that reads are served even if the disk is full.
            Phase::Surveying(_) | Phase::Flushing(_) => {
                self.report_copies();
                self.publish_view();
            }
        }
        self.elections_at = self.cx.now + self.cx.timing().beat;
    }

    fn begin_running(&mut self) {
        let cx = &mut self.cx;
        (self.phase, cx.has_news) = (Phase::Running, true);
        cx.copies
            .iter_mut()
            .for_each(|copy| copy.synced = copy.position());
        // `writers.meta` lets a later start without `scopes` detect that this run had scopes.
        let named = cx
            .router
            .table()
            .iter()
            .filter(|(scope, _)| !cx.is_unscoped(*scope));
        let writers: Vec<_> = named
            .map(|(_, row)| (row.prefix.clone(), row.writer))
            .collect();
        cx.storage.request(
            WRITERS_FILE,
            DiskAction::Replace(encode_writers(&writers).into()),
        );
        for scope in &self.scopes {
            let shape = cx.domain(scope.index).shape();
            if !cx.needs_spool(shape) {
                cx.storage.request(&spool_file(shape), DiskAction::Remove);
            }
        }
    }
}
