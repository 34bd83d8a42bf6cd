//! The source of a move.
//!
//! ```text
//! quiescing --> beginning --> reading <--> sending --> sealing --> committing --> over
//!     |             |            |            |           |
//!     +-------------+------------+------------+-----------+--> over: aborted
//! ```
//!
//! One frame is under way at a time, so that no more than one chunk is in memory. Until `committing` the move can be called off
//! at any moment, by whatever happens, without asking the target: what lies there counts for nothing until the source says that it has
//! committed. From `committing` on it happens, however often either side crashes.

use crate::ScopeIndex;
use crate::moving::{MoveFault, MovePhase};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{IngestFrame, MoveId, Term, put_items_frame};
use kevy_proto::time::Instant;

/// About how many bytes of items a frame should have. A single value may be longer.
pub const CHUNK_BYTES: usize = 256 * 1024;

/// The source of a move.
#[derive(Clone, Debug)]
pub struct MoveSource {
    id: MoveId,
    scope: ScopeIndex,
    own: NodeId,
    to: NodeId,
    term: Term,
    phase: MovePhase,
    begun: Instant,
    frames: u32,
    items: u64,
    bytes: u64,
}

/// What is to be done next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceStep {
    /// Send this frame.
    Transmit(Vec<u8>),
    /// Read on.
    Read,
    /// The target has everything, durably: commit.
    Commit,
    /// The move is off.
    Abort(MoveFault),
    /// Nothing.
    Wait,
}

impl MoveSource {
    /// A move that begins: writes are refused from now on.
    pub fn new(
        id: MoveId,
        scope: ScopeIndex,
        term: Term,
        own: NodeId,
        to: NodeId,
        now: Instant,
    ) -> Self {
        Self {
            id,
            scope,
            own,
            to,
            term,
            phase: MovePhase::Quiescing,
            begun: now,
            frames: 0,
            items: 0,
            bytes: 0,
        }
    }

    /// No write of the scope is under way any more.
    pub fn handle_quiesced(&mut self) -> SourceStep {
        if self.phase != MovePhase::Quiescing {
            return SourceStep::Wait;
        }
        self.phase = MovePhase::Beginning;
        let frame = IngestFrame::Begin {
            term: self.term,
            from: self.own,
            to: self.to,
        };
        SourceStep::Transmit(frame.encode(self.id))
    }

    /// Keys were read: `items` of them, which [`kevy_proto::scope::put_item`] wrote to `encoded`, of `bytes` bytes of keys and values.
    /// `last`: there are no more.
    pub fn handle_slice(
        &mut self,
        items: u32,
        encoded: &[u8],
        bytes: u64,
        last: bool,
    ) -> SourceStep {
        if self.phase != MovePhase::Reading {
            return SourceStep::Wait;
        }
        if items == 0 {
            return if last { self.seal() } else { SourceStep::Read };
        }
        let frame = put_items_frame(self.id, self.frames, items, encoded);
        self.phase = MovePhase::Sending { last };
        self.frames += 1;
        self.items += u64::from(items);
        self.bytes += bytes;
        SourceStep::Transmit(frame)
    }

    /// The target replied to the frame that was under way.
    pub fn handle_reply(&mut self, reply: Result<(), String>) -> SourceStep {
        match (reply, self.phase) {
            (_, MovePhase::Quiescing | MovePhase::Reading | MovePhase::Committing) => {
                SourceStep::Wait
            }
            (Err(text), _) => SourceStep::Abort(MoveFault::Target(text)),
            (Ok(()), MovePhase::Beginning | MovePhase::Sending { last: false }) => {
                self.phase = MovePhase::Reading;
                SourceStep::Read
            }
            (Ok(()), MovePhase::Sending { last: true }) => self.seal(),
            (Ok(()), MovePhase::Sealing) => {
                self.phase = MovePhase::Committing;
                SourceStep::Commit
            }
        }
    }

    fn seal(&mut self) -> SourceStep {
        self.phase = MovePhase::Sealing;
        let frame = IngestFrame::Seal {
            frames: self.frames,
            items: self.items,
            bytes: self.bytes,
        };
        SourceStep::Transmit(frame.encode(self.id))
    }

    /// Commits although the target has not said that it has everything.
    pub(crate) fn commit_early(&mut self) -> bool {
        let sealing = self.phase == MovePhase::Sealing;
        if sealing {
            self.phase = MovePhase::Committing;
        }
        sealing
    }

    /// The move's name.
    pub fn id(&self) -> MoveId {
        self.id
    }

    /// The scope that moves.
    pub fn scope(&self) -> ScopeIndex {
        self.scope
    }

    /// Where to.
    pub fn to(&self) -> NodeId {
        self.to
    }

    /// How far it is.
    pub fn phase(&self) -> MovePhase {
        self.phase
    }

    /// Since when writes wait.
    pub fn begun(&self) -> Instant {
        self.begun
    }

    /// For how long writes have waited.
    pub fn quiesced(&self, now: Instant) -> Duration {
        now.saturating_since(self.begun)
    }

    /// How many keys were sent.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// How many bytes of keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::scope::decode_ingest;

    fn source() -> MoveSource {
        let id = |name| NodeId::new(name).unwrap();
        let begun = Instant::from_nanos(3);
        MoveSource::new(MoveId(7), ScopeIndex(0), Term(2), id("a"), id("b"), begun)
    }

    fn sent(step: &SourceStep) -> IngestFrame<'_> {
        let SourceStep::Transmit(frame) = step else {
            panic!("{step:?} sends nothing");
        };
        decode_ingest(frame).unwrap().1
    }

    #[test]
    fn an_empty_scope_moves_too() {
        let mut source = source();
        let begin = source.handle_quiesced();
        assert!(matches!(
            sent(&begin),
            IngestFrame::Begin { term: Term(2), .. }
        ));
        assert_eq!(source.handle_reply(Ok(())), SourceStep::Read);
        let seal = source.handle_slice(0, &[], 0, true);
        let all = IngestFrame::Seal {
            frames: 0,
            items: 0,
            bytes: 0,
        };
        assert_eq!(sent(&seal), all);
        assert_eq!(source.handle_reply(Ok(())), SourceStep::Commit);
        assert_eq!(source.handle_reply(Err("late".into())), SourceStep::Wait);
    }

    #[test]
    fn a_refusal_ends_it_with_its_text() {
        let mut source = source();
        let _: SourceStep = source.handle_quiesced();
        let text = "ERR 'k': WRONGTYPE";
        let fault = MoveFault::Target(text.into());
        assert_eq!(
            alloc::format!("{fault}"),
            "the transfer failed: ERR 'k': WRONGTYPE"
        );
        assert_eq!(
            source.handle_reply(Err(text.into())),
            SourceStep::Abort(fault)
        );
    }

    #[test]
    fn nothing_out_of_turn_moves_it() {
        let mut source = source();
        assert_eq!(source.handle_reply(Ok(())), SourceStep::Wait);
        assert_eq!(source.handle_slice(1, b"x", 1, true), SourceStep::Wait);
        let _: SourceStep = source.handle_quiesced();
        assert_eq!(source.handle_quiesced(), SourceStep::Wait);
        assert_eq!(source.phase(), MovePhase::Beginning);
    }
}
