//! Shard 0 reads the files into all stores, at the start and for `DEBUG RELOAD`.

use super::Shard;
use crate::exec::{Sorter, Target};
use crate::store::Replacement;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{DiskResult, LoadProgress, Loader};

const AFTER_DAMAGE: &str = "Run `kevy check` on the data directory, or restore it from a backup";

fn cannot_replay(request: &str) -> String {
    format!("cannot replay the command {request}. Check that no newer kevy wrote it")
}

impl Shard {
    pub(super) fn handle_read(&mut self, result: &DiskResult) {
        if self.durability.is_starting() {
            self.handle_loading(result);
        } else {
            self.handle_reload(result);
        }
        self.stores.release();
        self.dispatch_events();
    }

    fn handle_loading(&mut self, result: &DiskResult) {
        let Some(mut loading) = self.durability.take_loading() else {
            return;
        };
        let (Ok(bytes), Some(loader)) = (result, loading.reader()) else {
            self.durability.put_loading(loading);
            return self.durability.handle_loading(&mut self.env, result);
        };
        match self.load_piece(loader, bytes, Target::Start) {
            Ok(progress) => loading.note_read(&self.env, progress),
            Err(reason) => self.env.fail(reason),
        }
        self.durability.put_loading(loading);
        self.continue_restoring();
    }

    /// Brings back some of the keys that had to wait while the log was read. The start goes on after the last.
    pub(super) fn continue_restoring(&mut self) {
        if !self.durability.is_restoring() || self.env.failure().is_some() {
            return;
        }
        self.latch_all();
        match self.restore_spilled() {
            Ok(false) => {}
            Ok(true) => {
                (self.durability).hold_writes_for_evictions(self.has_unlogged_evictions());
                // On a full disk clients may read before the log is open, so a read must not delete expired keys.
                for id in self.env.all_shards() {
                    (self.stores.get(id).keyspace).set_expiry_mode(ExpiryMode::Hide);
                }
                self.durability.note_restored();
            }
            Err(request) => self
                .env
                .fail(format!("the log: {}", cannot_replay(&request))),
        }
    }

    /// Passes a chunk of a file to `loader`, and queues its effects for the stores. After the last chunk, all effects have been applied.
    fn load_piece(
        &mut self,
        loader: &mut Loader,
        bytes: &[u8],
        target: Target,
    ) -> Result<LoadProgress, String> {
        let file = loader
            .next_piece()
            .map(|piece| piece.file)
            .unwrap_or_default();
        loader.leave_blocks_to(self.shards());
        let mut sorter = Sorter::new(target);
        let progress =
            loader.handle_piece(bytes, |requests| self.sort_effects(&mut sorter, &requests));
        self.queue_sorted(&mut sorter);
        let progress = progress.map_err(|fault| format!("{fault}. {AFTER_DAMAGE}"))?;
        if progress == LoadProgress::Done || loader.has_ended_snapshot() {
            let failed = |request: String| format!("{file}: {}", cannot_replay(&request));
            let keys = self.finish_replays(target).map_err(failed)?;
            if self.has_spilled() {
                loader.skip_snapshot_check();
            }
            let checked = loader.check_snapshot(keys as usize);
            checked.map_err(|fault| format!("{fault}. {AFTER_DAMAGE}"))?;
            if progress == LoadProgress::Done && target == Target::Start {
                self.begin_restoring();
            }
        }
        Ok(progress)
    }

    /// Starts replication and serves clients, once all shards know that the data is loaded.
    pub(super) fn begin_serving(&mut self) {
        self.own_store();
        self.stores.own().adopt_injection(&self.env);
        self.durability.count_changes(self.stores.own());
        if self.env.has_scopes() {
            self.mirror_definitions(None);
        }
        let recovered = self.durability.finish_loading(&self.env);
        if self.durability.has_log() {
            self.start_replication(recovered);
        } else {
            self.publish_admission();
        }
        self.durability.want_snapshot_if_due(&self.env);
        self.note_replicated();
        self.review_hold();
        for (slot, peer) in std::mem::take(&mut self.lifecycle.early_peers) {
            self.handle_connected(slot, peer);
            self.env.sockets().read_again(slot);
        }
        for message in self.lifecycle.early.drain(..).rev() {
            self.lifecycle.deferred.push_front(message);
        }
        self.unpause();
    }

    /// Advances a reload of the data files.
    pub(super) fn drive_reload(&mut self) {
        let is_in_use = self.replication_uses_snapshot();
        self.with_own_log(|log, env, _| log.drive_reload(env, is_in_use));
    }

    fn handle_reload(&mut self, result: &DiskResult) {
        const WHY: Replacement = Replacement::Reload;
        let Some(Some(mut reading)) = self.with_own_log(|log, _, _| log.take_reading()) else {
            return;
        };
        if reading.loader.read_bytes() == 0 {
            self.begin_replacements(WHY);
        }
        let bytes = result.as_ref().map_err(ToString::to_string);
        let read = bytes
            .and_then(|bytes| self.load_piece(&mut reading.loader, bytes, Target::Beside(WHY)));
        let result = match read {
            Ok(progress) => {
                let going_on = self.with_own_log(|log, env, stores| {
                    log.collect(env, stores);
                    (log.go_on_reading(reading, progress), log.is_reloading())
                });
                match going_on {
                    // No write can have happened since the files were read, because loading their last chunk left all stores locked.
                    Some((true, _)) => Some(Ok(())),
                    Some((false, true)) => return,
                    Some((false, false)) | None => None,
                }
            }
            Err(reason) => Some(Err(reason)),
        };
        if result == Some(Ok(())) {
            for id in self.env.all_shards() {
                let store = self.stores.get(id);
                let keys = store
                    .replacement(WHY)
                    .take()
                    .expect("every store has loaded");
                store.keyspace.exchange_keys(*keys);
            }
        }
        self.latch_all();
        self.stores.drop_replacements(&self.env, WHY);
        if let Some(result) = result {
            self.with_own_log(|log, _, _| {
                log.end_reload(result.as_ref().copied().map_err(String::as_str));
            });
        }
    }
}
