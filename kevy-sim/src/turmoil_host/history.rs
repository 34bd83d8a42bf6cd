//! Trims a node's history, as the server's thread does. Nothing is compressed.

use super::Process;
use crate::world::sleep;
use kevy_log::history::{Archive, Space, adopt_superseded};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(500);

impl Process {
    /// Returns the flag that says when trimming is due, unless this node keeps no history.
    pub(super) async fn begin_history(&mut self) -> Option<Arc<AtomicBool>> {
        let disk = self
            .disk
            .as_ref()
            .filter(|_| self.upstream.keeps_history.get())?;
        _ = adopt_superseded(&mut disk.offline()).await;
        let is_due = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_due);
        self.archive = Some(Arc::new(Archive::new(move || shared.store(true, Relaxed))));
        Some(is_due)
    }
}

pub(super) async fn keep(process: Rc<Process>, is_due: Arc<AtomicBool>) {
    let (Some(archive), Some(disk)) = (&process.archive, &process.disk) else {
        return;
    };
    let size_of = |name: &str| disk.look(name, |bytes| bytes.map_or(0, |bytes| bytes.len() as u64));
    loop {
        sleep(LOOK_EVERY).await;
        if is_due.swap(false, Relaxed)
            && archive
                .trim(
                    &mut disk.offline(),
                    size_of,
                    Space::UNLIMITED,
                    process.now().unix.0 as u64,
                )
                .await
                .is_err()
        {
            archive.wake();
        }
    }
}
