//! Gives a shard's operations on files to the simulated disk.

use super::ShardHost;
use crate::marks::Mark;
use crate::trace;
use crate::world::spawn;
use kevy_log::{DiskAction, DiskOperation, DiskTask};
use kevy_node::host::{Disk, Event, Storage};
use std::rc::Rc;

impl Storage for ShardHost {
    fn start(&mut self, operation: DiskOperation) {
        let DiskOperation { task, file, action } = operation;
        let Some(mut disk) = self.process.disk.clone() else {
            return;
        };
        if task == DiskTask::Load && &*file != kevy_node::replication::SENDING_FILE {
            // A node that cannot read its files does not start, which is right and teaches nothing.
            disk = disk.reliable();
        }
        let shard = self.shard.0;
        self.record(trace::Event::Disk {
            shard,
            what: action_name(&action),
        });
        let process = Rc::clone(&self.process);
        spawn(async move {
            // A ballot is overwritten in place, and is durable with its sync.
            let is_replaced = matches!(action, DiskAction::Replace(_))
                || (action == DiskAction::Sync && file.ends_with(".meta"));
            let result = disk.perform(&file, action).await;
            if let (true, true, Some(look)) =
                (is_replaced, result.is_ok(), &process.hooks.on_replaced)
            {
                look(&file, &disk);
            }
            if result.is_err() {
                process.marks.meet(Mark::DiskFailed);
            }
            process.inboxes[usize::from(shard)].report(Event::Disk { task, result });
        });
    }
}

fn action_name(action: &DiskAction) -> &'static str {
    match action {
        DiskAction::Write { .. } => "write",
        DiskAction::Sync => "sync",
        DiskAction::Replace(_) => "replace",
        DiskAction::Cut { .. } => "cut",
        DiskAction::Remove => "remove",
        DiskAction::Rename { .. } => "rename",
        DiskAction::Read { .. } => "read",
    }
}
