//! A single-threaded server that takes one step of one connection at a time, and must send what the history shows.
//!
//! Commands run on the [`Reference`]. Blocked clients and `WATCH` are modelled here, since no command can restore them.

use super::blocked_clients;
use super::connection::{Command, Connection, Kind};
use super::reference::{Effect, Reference, SnapshotId};
use crate::history::Outcome;
use crate::reply::Reply;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Everything that decides how an order can go on.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    snapshot: SnapshotId,
    cursors: Vec<Cursor>,
    /// The time of the last command that has shown its time.
    pub(super) unix_millis: Option<i64>,
    /// Blocked connections, in the order of their arrival.
    pub(super) blocked: Vec<usize>,
}

/// How far one connection has come.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    commands: u16,
    frames: u16,
    /// A watched key was written.
    is_dirty: bool,
}

/// Why a connection cannot take the next step.
pub(super) enum Refusal<'a> {
    Finished,
    /// Its command was sent after a frame arrived that no step has produced yet.
    RealTime,
    /// Its command has seen an earlier time than one that has run.
    Clock,
    Blocked,
    /// `INFO` counted more blocked clients than there are.
    TooFewBlocked,
    Mismatch {
        connection: usize,
        expected: Reply,
        received: Option<&'a Reply>,
    },
}

pub(super) struct Model<'a> {
    pub(super) connections: &'a [Connection<'a>],
    reference: Reference,
    /// By snapshot, connection and command.
    effects: BTreeMap<(SnapshotId, usize, u16), Rc<Effect>>,
}

impl<'a> Model<'a> {
    pub(super) fn new(connections: &'a [Connection<'a>]) -> Self {
        let is_resp3: Vec<_> = connections.iter().map(|c| c.is_resp3).collect();
        Self {
            connections,
            reference: Reference::new(&is_resp3),
            effects: BTreeMap::new(),
        }
    }

    pub(super) fn start(&self) -> State {
        State {
            snapshot: SnapshotId::default(),
            cursors: vec![Cursor::default(); self.connections.len()],
            unix_millis: None,
            blocked: Vec::new(),
        }
    }

    /// The command that a connection runs next, or is blocked in.
    pub(super) fn command(&self, state: &State, index: usize) -> Option<&'a Command<'a>> {
        self.connections[index]
            .commands
            .get(usize::from(state.cursors[index].commands))
    }

    /// The first frame of a connection that no step has produced yet.
    pub(super) fn frame(&self, state: &State, index: usize) -> Option<&'a Outcome> {
        self.connections[index]
            .frames
            .get(usize::from(state.cursors[index].frames))
            .copied()
    }

    /// The earliest such frame of all connections; none once the whole history is explained.
    pub(super) fn horizon(&self, state: &State) -> Option<&'a Outcome> {
        let frames = (0..self.connections.len()).filter_map(|index| self.frame(state, index));
        frames.min_by_key(|frame| frame.returned)
    }

    /// Runs the next command of a connection, or lets it time out if it is blocked.
    pub(super) fn step(&mut self, state: &State, index: usize) -> Result<State, Refusal<'a>> {
        let command = self.command(state, index).ok_or(Refusal::Finished)?;
        let horizon = self.horizon(state).ok_or(Refusal::Finished)?;
        if horizon.returned < command.operation.invoked {
            return Err(Refusal::RealTime);
        }
        let connection = &self.connections[index];
        let mut next = state.clone();
        next.unix_millis = command.unix_millis.or(state.unix_millis);
        if next.unix_millis < state.unix_millis {
            return Err(Refusal::Clock);
        }
        match &command.kind {
            Kind::Queue(reply) => self.answer(&mut next, index, reply)?,
            Kind::Watch | Kind::Unwatch => self.answer(&mut next, index, &Reply::OK)?,
            Kind::Exec(_) if state.cursors[index].is_dirty => {
                self.answer(&mut next, index, &connection.null())?;
            }
            Kind::BlockingPop { timeout, .. } if state.blocked.contains(&index) => {
                let waited = horizon
                    .returned_at
                    .saturating_sub(command.operation.invoked_at);
                let may_be_due = timeout.is_some_and(|timeout| waited >= shortest(timeout));
                if !may_be_due && command.operation.outcome.is_some() {
                    return Err(Refusal::Blocked);
                }
                next.blocked.retain(|other| *other != index);
                self.answer(&mut next, index, &connection.null())?;
            }
            Kind::BlockingPop { keys, .. } if !keys.iter().any(|key| self.exists(state, key)) => {
                next.blocked.push(index);
            }
            Kind::Info => {
                let info = command.operation.reply().ok_or(Refusal::Finished)?;
                if blocked_clients(info) > Some(state.blocked.len()) {
                    return Err(Refusal::TooFewBlocked);
                }
                self.answer(&mut next, index, info)?;
            }
            Kind::Exec(_) | Kind::BlockingPop { .. } | Kind::Read | Kind::Other => {
                let mut ready = VecDeque::new();
                self.execute(&mut next, index, &mut ready)?;
                self.serve_blocked(&mut next, ready)?;
            }
        }
        if matches!(command.kind, Kind::Unwatch | Kind::Exec(_)) {
            next.cursors[index].is_dirty = false;
        }
        Ok(next)
    }

    /// Runs a connection's command on the reference, and adds the keys that it wrote to `ready`.
    fn execute(
        &mut self,
        state: &mut State,
        index: usize,
        ready: &mut VecDeque<Vec<u8>>,
    ) -> Result<(), Refusal<'a>> {
        let command = self.command(state, index).ok_or(Refusal::Finished)?;
        let requests = if let Kind::Exec(requests) = &command.kind {
            requests
        } else {
            std::slice::from_ref(&command.operation.request)
        };
        let from = (state.snapshot, command.unix_millis);
        let run = || Rc::new(self.reference.run(from, index, requests));
        let key = (state.snapshot, index, state.cursors[index].commands);
        let effect = Rc::clone(self.effects.entry(key).or_insert_with(run));
        for (to, frame) in &effect.frames {
            self.deliver(state, *to, frame)?;
        }
        state.snapshot = effect.snapshot;
        state.cursors[index].commands += 1;
        for key in &effect.written {
            for other in 0..self.connections.len() {
                let watches = |next: &Command| next.watched.contains(&key.as_slice());
                state.cursors[other].is_dirty |= self.command(state, other).is_some_and(watches);
            }
            if !state.blocked.is_empty() && !ready.contains(key) {
                ready.push_back(key.clone());
            }
        }
        Ok(())
    }

    /// Keys in the order they were written, and for each its clients in the order they blocked. A served `BLMOVE` may feed more.
    fn serve_blocked(
        &mut self,
        state: &mut State,
        mut ready: VecDeque<Vec<u8>>,
    ) -> Result<(), Refusal<'a>> {
        while let Some(key) = ready.pop_front() {
            while self.exists(state, &key)
                && let Some(place) = self.first_blocked_on(state, &key)
            {
                let index = state.blocked.remove(place);
                self.execute(state, index, &mut ready)?;
            }
        }
        Ok(())
    }

    fn first_blocked_on(&self, state: &State, key: &Vec<u8>) -> Option<usize> {
        state.blocked.iter().position(|index| {
            let kind = self.command(state, *index).map(|command| &command.kind);
            matches!(kind, Some(Kind::BlockingPop { keys, .. }) if keys.contains(key))
        })
    }

    fn exists(&self, state: &State, key: &[u8]) -> bool {
        self.reference.exists(state.snapshot, key)
    }

    fn answer(&self, state: &mut State, index: usize, reply: &Reply) -> Result<(), Refusal<'a>> {
        state.cursors[index].commands += 1;
        self.deliver(state, index, reply)
    }

    fn deliver(&self, state: &mut State, to: usize, frame: &Reply) -> Result<(), Refusal<'a>> {
        match self.frame(state, to).map(|outcome| &outcome.reply) {
            Some(received) if received == frame => state.cursors[to].frames += 1,
            None if self.connections[to].has_vanished => {}
            received => {
                return Err(Refusal::Mismatch {
                    connection: to,
                    expected: frame.clone(),
                    received,
                });
            }
        }
        Ok(())
    }
}

/// The least true time that `timeout` takes: the node's clock may run 5 % fast, and timers count whole milliseconds.
fn shortest(timeout: Duration) -> Duration {
    (timeout * 95 / 100).saturating_sub(Duration::from_millis(2))
}
