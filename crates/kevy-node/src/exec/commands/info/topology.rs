//! `INFO shards` and `INFO members`, which Redis does not have.

use super::{Total, section};
use crate::exec::Intent;
use crate::group::Group;
use crate::shard::Shard;
use kevy_config::AppendFsync;
use std::fmt::Write;

/// A line for each shard. Commands count where they ran, keys where they are stored.
pub(super) fn shards(shard: &Shard, total: &Total) -> String {
    let refusal = shard.refusal(Intent::Write);
    let code = refusal.as_ref().map_or("", |error| error.code());
    let (spread, moves) = (
        shard.env.spread(),
        total.sum(|summary| summary.stats.connection_moves),
    );
    let mut text = section(
        "Shards",
        &[
            ("write_refusal", code.into()),
            ("active_shards", spread.active_shards.to_string()),
            ("active_shards_reason", spread.reason.into()),
            ("connection_moves", moves.to_string()),
        ],
    );
    // Under `appendfsync no` the sync lag is unknown, since the kernel decides when to write back.
    let syncs = shard.env.settings().persistence.fsync() != AppendFsync::No;
    // There is one log for all shards, and only shard 0's summary has its figures. They are
    // repeated in every shard's line.
    let log = total
        .summaries
        .first()
        .and_then(|summary| Some((summary.persistence.as_ref()?, summary.stats.sync_lag)));
    for (index, summary) in total.summaries.iter().enumerate() {
        let stats = &summary.stats;
        let fields = [
            ("busy_usec", stats.busy.as_micros() as u64),
            ("longest_turn_usec", stats.longest_turn.as_micros() as u64),
            ("commands", stats.commands_processed),
            ("cross_shard", stats.transactions),
            ("latch_conflicts", stats.locks_refused),
            ("clients", summary.clients as u64),
            ("keys", summary.keys as u64),
            ("dataset_bytes", summary.keyspace_bytes as u64),
        ];
        let of_log = log.filter(|_| syncs).map(|(log, lag)| {
            let lag = lag.as_millis() as u64;
            [("unsynced_bytes", log.held_bytes), ("sync_lag_ms", lag)]
        });
        let fields = fields.into_iter().chain(of_log.into_iter().flatten());
        let fields = fields.chain(stats.core.map(|core| ("core", core as u64)));
        let fields: Vec<_> = fields
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let _ = write!(text, "shard{index}:{}\r\n", fields.join(","));
    }
    text
}

/// A line for each member of `[cluster] peers`, as this one sees it.
pub(super) fn members(shard: &Shard, _: &Total) -> String {
    let mut text = section("Members", &[]);
    let Some(view) = shard.shared.group.as_ref().map(Group::view) else {
        return text;
    };
    let _ = write!(text, "members_epoch:{}\r\n", view.epoch());
    for (index, member) in view
        .members()
        .iter()
        .filter(|member| !member.is_removed)
        .enumerate()
    {
        let is_primary = view
            .primary()
            .is_some_and(|primary| primary.id == member.id);
        let _ = write!(
            text,
            "member{index}:id={},address={},myself={},up={},primary={},embedded={},ready={}\r\n",
            member.id,
            member.address(),
            u8::from(member.id == view.own().id),
            u8::from(member.is_up),
            u8::from(is_primary),
            u8::from(member.is_embedded),
            u8::from(member.is_ready),
        );
    }
    text
}
