//! What the shards of a replica agree on, decided on shard 0: when a transaction over several of them is whole and can be let
//! go, and whether the state may be shown.
//!
//! Nothing is shown while a shard's keys are being replaced, or while the state is none that the primary ever had. Before a
//! shard does something that makes it so, every shard has said that it shows nothing.

use super::change::{Change, Fence};
use super::events::{Event, Notice};
use super::release::Releasing;
use super::upstream::Upstream;
use super::visibility::Visibility;
use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::durability::Commit;
use kevy_proto::election::ShardPosition;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::{Epoch, HistoryId, Position};
use kevy_proto::time::Instant;
use kevy_replicate::{Contained, PartNotice, Release, Together, TransactionKey};

/// What a shard tells shard 0.
#[derive(Clone, Debug)]
pub enum NodeMessage {
    /// A part of a transaction has come.
    Part(PartNotice),
    /// One that waited is void.
    Void(TransactionKey),
    /// Those that waited are forgotten.
    Forgotten,
    /// Too much waits.
    Full,
    /// How far the shard is.
    Position(Position),
    /// What a snapshot that took the place of its keys says of transactions.
    Contained(Contained, Option<HistoryId>),
    /// Its keys are about to be replaced.
    Syncing,
    /// They are, or will not be.
    SyncEnded,
    /// It shows nothing.
    Hidden,
    /// What was logged before it was asked is durable.
    Settled,
    /// It writes nothing, and no transaction is under way there.
    Quiesced,
    /// The replica that is to lead has everything.
    HandedOver,
    /// It takes no more from the primary, and has applied what it took.
    Stopped,
    /// It leads, or follows, as it was told.
    Begun,
    /// It is loaded, and this is how far it is; whether that is less than what it was before.
    Started(ShardPosition, bool),
    /// It has come further.
    Reached(ShardPosition),
    /// Whether it has its parts of a release, and keeps them.
    Prepared(TransactionId, bool),
}

/// What shard 0 tells the shards.
#[derive(Clone, Debug)]
pub enum ShardMessage {
    /// Show nothing; answer.
    Hide,
    /// Nobody shows anything, and the checkpoint is on disk.
    AllHidden,
    /// The state is one that the primary had: make it durable; answer.
    Settle,
    /// The state may be shown.
    Show,
    /// Say how far you are.
    WhereAreYou,
    /// Refuse writes; answer when none is under way.
    Fence(Fence),
    /// Let writes go on.
    Unfence,
    /// Answer when the replica whose clients connect to this port has everything.
    HandOver(u16),
    /// Follow this node.
    Follow {
        /// Which.
        upstream: Upstream,
        /// Whether what is here is to be replaced.
        anew: bool,
        /// The lowest epoch that is followed.
        floor: Epoch,
    },
    /// Nothing changes here before another primary of this epoch, or a higher one, is followed, or this node leads.
    Seal(Epoch),
    /// This node was elected in this epoch: take what another member has beyond it.
    CatchUp {
        /// From whom.
        upstream: Upstream,
        /// The epoch.
        epoch: Epoch,
    },
    /// Until when writes may be acknowledged.
    Lease(Option<Instant>),
    /// The lease has run out, or was given up: those who wait for keys to write are told.
    Deposed {
        /// This node is not primary any more.
        for_good: bool,
    },
    /// Take no more from the primary; answer when what was taken is applied.
    StopFollowing,
    /// Go on following.
    Resume,
    /// Begin to write.
    Lead {
        /// The name of what is written from now on.
        branch: HistoryId,
        /// The epoch it is written in.
        epoch: Epoch,
        /// The transaction over all shards that opens an epoch, if this node was elected.
        opening: Option<Commit>,
    },
    /// Keep parts up to this offset, if they are still those of this generation; answer.
    Prepare {
        /// The release.
        id: TransactionId,
        /// Which time the entries were received.
        generation: u64,
        /// The last part.
        up_to: u64,
    },
    /// Not all shards have their parts: ask the primary for them anew.
    StartOver,
    /// Apply them, log them as a transaction of this node's, and let the locks go.
    LetGo {
        /// The release.
        id: TransactionId,
        /// How it is logged.
        commit: Commit,
        /// The last part.
        up_to: u64,
    },
}

impl ShardMessage {
    /// Whether taking it uses the shard's store.
    pub(crate) fn needs_store(&self) -> bool {
        matches!(
            self,
            Self::Follow { .. } | Self::Seal(_) | Self::LetGo { .. }
        )
    }
}

/// What shard 0 knows of all shards of a replica.
#[derive(Debug)]
pub(crate) struct Node {
    pub(super) together: Together,
    /// Shards whose keys are being replaced.
    pub(super) syncing: Vec<bool>,
    pub(super) visibility: Visibility,
    /// The state is consistent once the release that was begun last is applied.
    pub(super) is_whole_after_release: bool,
    /// The epoch to open as soon as the state is shown.
    pub(super) leads_when_shown: Option<Epoch>,
    /// The release under way.
    pub(super) releasing: Option<Releasing>,
    /// The next one, which waits until nothing is shown.
    pub(super) next: Option<Release>,
    /// The shards of the last one.
    pub(super) last_writers: Vec<ShardId>,
    /// What the node is about to become.
    pub(super) change: Option<Change>,
}

impl Node {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            together: Together::new(shards),
            syncing: vec![false; usize::from(shards)],
            visibility: Visibility::Shown,
            is_whole_after_release: false,
            leads_when_shown: None,
            releasing: None,
            next: None,
            last_writers: Vec::new(),
            change: None,
        }
    }

    /// Nothing is known of the shards' streams any more. If `anew`, the keys of all shards are to be replaced.
    pub(super) fn restart(&mut self, shards: u16, anew: bool) {
        *self = Self {
            change: self.change.take(),
            visibility: self.visibility,
            ..Self::new(shards)
        };
        if anew {
            (0..shards).for_each(|index| self.take(ShardId(index), NodeMessage::Syncing));
        }
    }

    /// As [`Node::is_sound`], when no more comes: what was found to go together later did not go.
    pub(crate) fn is_sound_once_stopped(&self) -> bool {
        !self.syncing.contains(&true) && self.visibility == Visibility::Shown
    }

    /// Whether the state is one that the primary had.
    pub(crate) fn is_sound(&self) -> bool {
        !self.syncing.contains(&true)
            && self.together.is_consistent()
            && self.releasing.is_none()
            && self.next.is_none()
    }

    fn take(&mut self, from: ShardId, message: NodeMessage) {
        match message {
            NodeMessage::Part(notice) => self.together.handle_part(from, &notice),
            NodeMessage::Void(key) => self.together.handle_void(from, key),
            NodeMessage::Forgotten => self.together.handle_forgotten(from),
            NodeMessage::Full => self.together.handle_full(from),
            NodeMessage::Position(position) => self.together.handle_position(from, &position),
            NodeMessage::Contained(contained, tip) => {
                self.together.handle_contained(from, &contained, tip);
            }
            NodeMessage::Syncing => {
                self.syncing[from.index()] = true;
                self.is_whole_after_release = false;
                self.visibility.interrupt();
            }
            NodeMessage::SyncEnded => self.syncing[from.index()] = false,
            NodeMessage::Settled | NodeMessage::Hidden => self.visibility.count_answer(),
            NodeMessage::Quiesced
            | NodeMessage::HandedOver
            | NodeMessage::Stopped
            | NodeMessage::Begun
            | NodeMessage::Started(..)
            | NodeMessage::Reached(_)
            | NodeMessage::Prepared(..) => {}
        }
    }
}

impl Replication {
    /// A shard tells the node something.
    pub(crate) fn take_node_message(
        &mut self,
        cx: &mut Context<'_>,
        from: ShardId,
        message: &NodeMessage,
    ) {
        if let NodeMessage::Prepared(id, released) = message {
            self.note_prepared(cx, from, *id, *released);
        } else if let Some(node) = self.node.as_deref_mut() {
            node.take(from, message.clone());
            self.count_step(cx, message);
        }
        if matches!(message, NodeMessage::Hidden) {
            self.tell_election(Notice::ShardHidden(from));
        }
        if matches!(message, NodeMessage::Contained(..)) {
            self.ask_awaited(cx.env);
        }
        self.advance_node(cx);
        self.stop_following_if_still(cx.env);
    }

    /// On shard 0: whether the state is one that the primary had, and is shown.
    pub(crate) fn is_consistent(&self) -> bool {
        self.node
            .as_ref()
            .is_some_and(|node| node.is_sound() && node.is_sound_once_stopped())
    }

    /// Stops or resumes serving reads. Nothing is acknowledged to the primary in between.
    fn set_shown(&mut self, is_shown: bool) {
        self.is_shown = is_shown;
        if let Some(sink) = self.sink_mut() {
            sink.withhold_acks(!is_shown);
        }
        self.events.push(Event::AdmissionChanged);
        self.tell_election(Notice::PositionDue);
    }

    /// Asks those shards how far they are that have to come as far as another's snapshot: they may be there.
    fn ask_awaited(&mut self, env: &Env) {
        for index in 0..env.shards() {
            let shard = ShardId(index);
            if self
                .node
                .as_deref_mut()
                .is_some_and(|node| node.together.awaits(shard))
            {
                self.tell_shard(shard, ShardMessage::WhereAreYou);
            }
        }
    }

    /// The node tells this shard something. The store is latched if the message [needs it](ShardMessage::needs_store).
    pub(crate) fn take_shard_message(&mut self, cx: &mut Context<'_>, message: ShardMessage) {
        match message {
            ShardMessage::Hide => {
                self.note_replacement_by_redis(cx);
                self.set_shown(false);
                self.tell_node(NodeMessage::Hidden);
                self.tell_position();
            }
            ShardMessage::AllHidden => {
                self.is_hidden_everywhere = true;
                self.log_unknown_position(cx);
            }
            ShardMessage::Settle => self.settle_state(cx),
            ShardMessage::Show => {
                cx.log.unpin();
                self.set_shown(true);
                if let Some(psync) = self.psync_mut() {
                    psync.installed(cx.env.now().monotonic);
                }
                cx.env.emit(NodeEvent::Shown);
                tracing::info!(
                    shard = cx.env.id().0,
                    "The replica is consistent and serves reads"
                );
            }
            ShardMessage::WhereAreYou => self.tell_position(),
            ShardMessage::Fence(fence) => self.fence(fence),
            ShardMessage::Unfence => self.unfence(),
            ShardMessage::HandOver(port) => self.hand_over(cx.env, port),
            ShardMessage::Follow {
                upstream,
                anew,
                floor,
            } => self.follow(cx, upstream, anew, floor),
            ShardMessage::Seal(epoch) => self.seal(cx, epoch),
            ShardMessage::CatchUp { upstream, epoch } => self.catch_up(cx.env, upstream, epoch),
            // The election's.
            ShardMessage::Lease(_) | ShardMessage::Deposed { .. } => {}
            ShardMessage::StopFollowing => self.stop_following(cx.env),
            ShardMessage::Resume => self.resume_following(cx.env),
            ShardMessage::Lead {
                branch,
                epoch,
                opening,
            } => self.begin_to_lead(cx, branch, epoch, opening),
            ShardMessage::Prepare {
                id,
                generation,
                up_to,
            } => self.prepare_release(id, generation, up_to),
            ShardMessage::StartOver => self.start_over(cx.env),
            ShardMessage::LetGo { id, commit, up_to } => {
                self.carry_out_release(cx, id, &commit, up_to);
            }
        }
    }
}
