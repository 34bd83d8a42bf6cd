//! What a host does with a member's directory between two runs of its shards.

use super::Node;
use crate::scopes::ScopesOptions;
use crate::world::simulated_time;
use kevy_config::{HandbackChoice, Settings};
use kevy_node::Restart;
use kevy_node::healing::{DataSource, set_damaged_files_aside};
use kevy_node::switching::{prepare_restart, resume_removed_scopes};
use kevy_proto::scope::{SCOPE_MEMORY_FILE, WRITERS_FILE};
use std::io;
use std::rc::Rc;

impl Node {
    /// A member whose last scope was removed goes on with an empty table.
    pub(super) async fn resume_scopes(&mut self, settings: &mut Settings) -> io::Result<()> {
        let had_scopes = |disk: &&super::SimulatedDisk| {
            [SCOPE_MEMORY_FILE, WRITERS_FILE]
                .iter()
                .any(|file| disk.look(file, |bytes| bytes.is_some()))
        };
        let Some(disk) = self.disk.as_ref().filter(had_scopes) else {
            return Ok(());
        };
        resume_removed_scopes(&mut disk.reliable(), settings)
            .await
            .map_err(io::Error::other)?;
        if settings.cluster.scopes.is_some() {
            Rc::make_mut(&mut self.options).scopes = Some(ScopesOptions {
                table: "",
                handback: HandbackChoice::Manual,
                long_values: false,
            });
        }
        Ok(())
    }

    pub(super) async fn prepare_restart(&mut self, restart: &Restart) -> io::Result<()> {
        if let Some(disk) = &self.disk {
            let unix_ms = simulated_time().as_millis() as i64;
            prepare_restart(&mut disk.reliable(), restart, unix_ms)
                .await
                .map_err(io::Error::other)?;
        }
        if restart.next_settings().cluster.scopes.is_none() {
            Rc::make_mut(&mut self.options).scopes = None;
        }
        Ok(())
    }

    /// After a failed start, sets the files aside that the simulator has damaged.
    pub(super) async fn heal(&self, error: io::Error) -> io::Result<()> {
        let Some(disk) = self.disk.as_ref().filter(|disk| disk.has_rotted.get()) else {
            return Err(error);
        };
        let source = if self.elects() {
            DataSource::ElectedPrimary
        } else {
            DataSource::ScopeMembers
        };
        let (settings, unix_ms) = (Settings::default(), simulated_time().as_millis() as i64);
        let aside = set_damaged_files_aside(&mut disk.reliable(), source, &settings, unix_ms).await;
        aside.map_err(io::Error::other)?.ok_or(error)?;
        // Only now: a crash may come in between.
        disk.has_rotted.set(false);
        Ok(())
    }
}
