//! The simulated server around a `Member`: it passes events in, and performs the resulting actions.

use super::{Event, MILLISECOND, World};
use bytes::Bytes;
use kevy_log::{DiskAction, DiskOperation};
use kevy_member::Action;
use kevy_proto::scope::{SCOPE_MEMORY_FILE, ScopeState};
use kevy_proto::time::Now;
use std::io;

impl World {
    pub(super) fn handle(&mut self, member: usize, event: Event) {
        if matches!(event, Event::Turn) {
            let wait = 10 + self.rng.below(60);
            self.schedule(wait * MILLISECOND, member, Event::Turn);
        }
        let now = self.clock(member);
        let Some(process) = &mut self.sites[member].process else {
            return;
        };
        match event {
            Event::Turn => {
                let is_due = process.member.deadline() <= now;
                self.acknowledge(member);
                if !self.maybe_write(member) && !is_due {
                    return;
                }
            }
            Event::Heartbeat { from, frame } => self.receive_heartbeat(member, from, &frame),
            Event::Segment(link) => self.receive_segment(member, link),
            Event::ConnectFailed(link) => process.member.handle_closed(link, "unreachable"),
            Event::DiskDone(operation) => self.finish_disk_operation(member, &operation),
            Event::BarrierPassed(number) => process.member.handle_barrier(number),
            Event::Flushed {
                kind,
                number,
                changes,
            } => {
                process.store.synced = process.store.synced.max(changes);
                process.member.handle_flushed(kind, number);
            }
        }
        self.drive(member);
    }

    /// Runs a member until it has nothing to do.
    pub(crate) fn drive(&mut self, member: usize) {
        let (policy, monotonic) = (self.policy(), self.clock(member));
        loop {
            self.process(member).member.drive(policy, monotonic);
            while let Some(action) = self.process(member).member.poll_action() {
                self.perform(member, action);
            }
            if !self.process(member).member.has_work(true) {
                break;
            }
            let is_full = self.has_move_faults && self.rng.below(60) == 0;
            let process = self.process(member);
            process.store.is_full = is_full;
            let now = Now {
                monotonic,
                ..Now::default()
            };
            process.member.work(&mut process.store, true, now);
        }
        self.process(member).member.check();
        if let Some(operation) = self.process(member).member.poll_disk(monotonic) {
            self.after_disk(member, Event::DiskDone(operation));
        }
    }

    fn perform(&mut self, member: usize, action: Action) {
        match action {
            Action::Connect(link, address) => self.connect(member, link, &address),
            Action::Send(link) => self.send(member, link),
            Action::Close(link) => self.close(member, link),
            Action::Publish(view) => {
                let process = self.process(member);
                process
                    .unacknowledged
                    .retain(|write| view.is_leased(write.scope));
                process.view = view;
            }
            Action::Barrier(number) => {
                let after = 1 + self.rng.below(20 * MILLISECOND);
                self.schedule(after, member, Event::BarrierPassed(number));
            }
            Action::Flush(kind, number) => {
                let changes = self.process(member).store.log.len();
                self.after_disk(
                    member,
                    Event::Flushed {
                        kind,
                        number,
                        changes,
                    },
                );
            }
            Action::Notice(notice) => self.observe(member, &notice),
            Action::Acknowledged | Action::MoveEnded(_) => {}
        }
    }

    fn after_disk(&mut self, member: usize, event: Event) {
        let after = 1 + self.rng.below(self.disk[member] * MILLISECOND);
        self.schedule(after, member, event);
    }

    fn finish_disk_operation(&mut self, member: usize, operation: &DiskOperation) {
        let action = &operation.action;
        let is_target = self.ownership(member).receiving().is_some();
        let mut result = Ok(Bytes::new());
        if self.has_move_faults && is_target && self.rng.below(10) == 0 {
            self.observer.count("disk full");
            result = Err(io::Error::from(io::ErrorKind::StorageFull).into());
        } else if operation.file.ends_with(".meta") && &*operation.file != SCOPE_MEMORY_FILE {
            let file = self.sites[member]
                .files
                .entry(operation.file.to_string())
                .or_default();
            if let DiskAction::Replace(bytes) = action {
                *file = bytes.clone();
            }
            result = Ok(file.clone());
        } else if let DiskAction::Replace(bytes) = action {
            self.sites[member].file = Some(ScopeState::decode(bytes).expect("a valid file"));
            self.observe_file(member);
        } else if let DiskAction::Write { bytes, .. } = action {
            self.sites[member].saved.extend_from_slice(bytes);
            self.observer.count("unreplicated keys saved");
        }
        let now = self.clock(member);
        self.process(member).member.handle_disk(&result, now);
    }
}
