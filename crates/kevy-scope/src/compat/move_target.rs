//! The target of a move, until everything is staged and durable. Then `scopes.meta` knows of it, and the source decides.

use crate::ScopeIndex;
use crate::effect::Ticket;
use crate::moving::TargetRefusal;
use core::time::Duration;
use kevy_proto::scope::{Items, Staged, Term};
use kevy_proto::time::Instant;

/// The target of a move that receives.
#[derive(Clone, Debug)]
pub struct MoveTarget {
    staged: Staged,
    scope: ScopeIndex,
    frames: u32,
    items: u64,
    bytes: u64,
    busy: Option<Busy>,
    begun: Instant,
    heard: Instant,
}

/// What the owner does just now, and which request waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Busy {
    Staging(Ticket),
    Sealing(Ticket),
    Saving(Ticket),
}

/// What is to be done with a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetStep<'a> {
    /// Stage these items, then say so.
    Stage(Items<'a>),
    /// Everything has come: make what is staged durable, then say so.
    Seal,
    /// Reply that it is done already.
    Done,
}

impl MoveTarget {
    /// A move that begins.
    pub fn new(staged: Staged, scope: ScopeIndex, now: Instant) -> Self {
        Self {
            staged,
            scope,
            frames: 0,
            items: 0,
            bytes: 0,
            busy: None,
            begun: now,
            heard: now,
        }
    }

    /// Items have come.
    ///
    /// # Errors
    /// They cannot be taken: the move is off.
    pub fn handle_items<'a>(
        &mut self,
        number: u32,
        items: Items<'a>,
        ticket: Ticket,
        now: Instant,
    ) -> Result<TargetStep<'a>, TargetRefusal> {
        self.heard = now;
        // Also a frame that comes twice: a second +OK could be taken for that of another frame.
        if self.busy.is_some() || number != self.frames {
            return Err(TargetRefusal::OutOfTurn);
        }
        self.frames = number.saturating_add(1);
        self.items += u64::from(items.count());
        self.bytes += items.iter().map(|item| item.len_bytes()).sum::<u64>();
        self.busy = Some(Busy::Staging(ticket));
        Ok(TargetStep::Stage(items))
    }

    /// Everything has come.
    ///
    /// # Errors
    /// It has not: the move is off.
    pub fn handle_seal(
        &mut self,
        frames: u32,
        items: u64,
        bytes: u64,
        ticket: Ticket,
        now: Instant,
    ) -> Result<TargetStep<'static>, TargetRefusal> {
        self.heard = now;
        if self.busy.is_some() {
            return Err(TargetRefusal::OutOfTurn);
        }
        if (frames, items, bytes) != (self.frames, self.items, self.bytes) {
            return Err(TargetRefusal::Count);
        }
        self.busy = Some(Busy::Sealing(ticket));
        Ok(TargetStep::Seal)
    }

    /// The items are staged. Whose request can be answered now.
    pub(crate) fn take_staging(&mut self) -> Option<Ticket> {
        let Some(Busy::Staging(ticket)) = self.busy else {
            return None;
        };
        self.busy = None;
        Some(ticket)
    }

    /// What is staged is durable, and remains to be remembered.
    pub(crate) fn handle_sealed(&mut self) -> bool {
        let Some(Busy::Sealing(ticket)) = self.busy else {
            return false;
        };
        self.busy = Some(Busy::Saving(ticket));
        true
    }

    /// The request that waits for what the owner does.
    pub(crate) fn waiting(&self) -> Option<Ticket> {
        self.busy.map(|busy| match busy {
            Busy::Staging(ticket) | Busy::Sealing(ticket) | Busy::Saving(ticket) => ticket,
        })
    }

    /// Whether everything is durable but the memory of it.
    pub(crate) fn is_saving(&self) -> bool {
        matches!(self.busy, Some(Busy::Saving(_)))
    }

    /// Whether the source has been silent for so long that it has given up itself.
    pub(crate) fn is_stale(&self, limit: Duration, now: Instant) -> bool {
        self.busy.is_none() && self.heard + limit <= now
    }

    /// Since when words of the source count.
    pub(crate) fn begun(&self) -> Instant {
        self.begun
    }

    /// What is to be remembered once it is sealed.
    pub fn staged(&self) -> Staged {
        self.staged
    }

    /// The scope that comes.
    pub fn scope(&self) -> ScopeIndex {
        self.scope
    }

    /// How many keys have come.
    pub fn items(&self) -> u64 {
        self.items
    }

    /// How many bytes of keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The term that the source holds.
    pub fn term(&self) -> Term {
        self.staged.term
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use kevy_proto::election::NodeId;
    use kevy_proto::scope::{IngestFrame, Item, MoveId, decode_ingest, put_item, put_items_frame};

    fn target() -> MoveTarget {
        let staged = Staged {
            id: MoveId(7),
            from: NodeId::new("a").unwrap(),
            term: Term(2),
        };
        MoveTarget::new(staged, ScopeIndex(0), Instant::from_nanos(0))
    }

    fn frame() -> Vec<u8> {
        let mut items = Vec::new();
        let item = Item {
            key: b"key",
            deadline: None,
            payload: b"value",
        };
        put_item(&mut items, &item);
        put_items_frame(MoveId(7), 0, 1, &items)
    }

    fn items(frame: &[u8]) -> Items<'_> {
        let (_, frame) = decode_ingest(frame).unwrap();
        let IngestFrame::Items { items, .. } = frame else {
            panic!("{frame:?}");
        };
        items
    }

    #[test]
    fn frames_come_one_after_the_other() {
        let (frame, now) = (frame(), Instant::from_nanos(1));
        let mut target = target();
        let out_of_turn = Err(TargetRefusal::OutOfTurn);
        assert_eq!(target.handle_items(1, items(&frame), 1, now), out_of_turn);
        let staged = target.handle_items(0, items(&frame), 1, now);
        assert_eq!(staged, Ok(TargetStep::Stage(items(&frame))));
        assert_eq!(target.handle_items(1, items(&frame), 2, now), out_of_turn);
        assert_eq!(target.handle_seal(1, 1, 8, 2, now), out_of_turn);
        assert_eq!(target.take_staging(), Some(1));
        let twice = target.handle_items(0, items(&frame), 3, now);
        assert_eq!(twice, out_of_turn);
        let short = target.handle_seal(1, 2, 8, 4, now);
        assert_eq!(short, Err(TargetRefusal::Count));
        let sealed = target.handle_seal(1, 1, 8, 4, now);
        assert_eq!(sealed, Ok(TargetStep::Seal));
        assert!(target.handle_sealed() && target.is_saving());
        assert_eq!(target.waiting(), Some(4));
    }

    #[test]
    fn a_refusal_names_key_and_reason() {
        let refusal = TargetRefusal::Item {
            key: b"app:\x01".to_vec(),
            reason: "WRONGTYPE it is a hash here".into(),
        };
        assert_eq!(
            alloc::format!("{refusal}"),
            "ERR key 'app:\\x01' was refused: WRONGTYPE it is a hash here"
        );
    }
}
