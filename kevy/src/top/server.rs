//! One server's row in `kevy status`.

use super::diagnosis::filled;
use super::group::{Details, Sample};
use super::health::{keys, lag, role, trouble};
use super::scopes::unfinished_syncs;
use crate::startup::container;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct Server {
    pub(super) name: Option<String>,
    pub(super) address: String,
    pub(super) role: Option<String>,
    pub(super) epoch: Option<u64>,
    pub(super) lag: Option<u64>,
    pub(super) keys: Option<u64>,
    pub(super) unreplicated_files: Option<String>,
    /// The directory to which the last full sync moved local data that the primary lacked.
    pub(super) copy_set_aside: Option<String>,
    /// The data that was set aside in earlier runs, or because it was damaged.
    pub(super) set_aside_before_start: Option<String>,
    /// How many damaged files the background checksum scan has found since the start.
    pub(super) damaged_files: Option<u64>,
    /// The earliest time that `kevy restore` can reach, in Unix seconds.
    pub(super) history_oldest_time: Option<u64>,
    /// The limit that has made the history shorter than `history-seconds`.
    pub(super) history_limited_by: Option<String>,
    pub(super) history_pinned: bool,
    /// The connections that read the change feed, and how far the slowest is behind.
    pub(super) changes_readers: Option<u64>,
    pub(super) changes_max_lag_ms: Option<u64>,
    /// Why `maxmemory` does not fit the server's container.
    pub(super) memory_warning: Option<String>,
    /// The failures that acknowledged writes survive, as in `INFO`.
    pub(super) durability_survives: Option<String>,
    pub(super) durability_weakened_by: Option<String>,
    /// How long a sync of the log has taken recently.
    pub(super) sync_usec: Option<u64>,
    pub(super) state: String,
}

impl Server {
    pub(super) fn new((sample, details): &(Sample, Details)) -> Self {
        let info = sample.info.as_ref().ok();
        let whole = |number: Option<f64>| number.map(|number| number as u64);
        let text = |field| filled(info?, field).map(String::from);
        Self {
            name: sample.name.clone(),
            address: sample.address.clone(),
            role: info.map(|info| role(info).into()),
            epoch: whole(info.and_then(|info| info.number("members_epoch"))),
            lag: whole(info.and_then(lag)),
            keys: whole(info.map(keys)),
            unreplicated_files: text("scope_unreplicated_files"),
            copy_set_aside: text("sync_last_copy_set_aside"),
            set_aside_before_start: text("set_aside_before_start"),
            history_oldest_time: whole(info.and_then(|info| info.number("history_oldest_time"))),
            history_limited_by: text("history_limited_by").filter(|limit| limit != "none"),
            history_pinned: info.is_some_and(|info| info.is_set("history_pinned")),
            changes_readers: whole(info.and_then(|info| info.number("changes_readers"))),
            changes_max_lag_ms: whole(info.and_then(|info| info.number("changes_max_lag_ms"))),
            memory_warning: info.and_then(|info| {
                let limit = whole(info.number("container_memory_limit")).filter(|bytes| *bytes > 0);
                container::warning(
                    whole(info.number("maxmemory"))?,
                    limit?,
                    info.number("shards")? as u16,
                )
            }),
            damaged_files: whole(info.and_then(|info| info.number("scrub_damaged_files"))),
            durability_survives: text("durability_survives"),
            durability_weakened_by: text("durability_weakened_by"),
            sync_usec: whole(info.and_then(|info| info.number("aof_fsync_recent_usec")))
                .filter(|micros| *micros > 0),
            state: match &sample.info {
                Ok(info) => match trouble(info) {
                    Some((words, _)) => words.into(),
                    None if unfinished_syncs(info, details).next().is_some() => {
                        "out of sync".into()
                    }
                    None => "ok".into(),
                },
                Err(reason) => reason.clone(),
            },
        }
    }
}
