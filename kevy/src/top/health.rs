//! Derives a server's role and health from its `INFO`.

use crate::info::Info;

pub(super) const LACKS_REPLICAS: &str = "lacks replicas";

pub(super) fn role(info: &Info) -> &str {
    let members = info.rows("member");
    let own = members.values().find(|member| member.is_set("myself"));
    match (info.text("election_role"), own, info.text("role")) {
        (Some("follower"), ..) | (None, None, Some("slave")) => "replica",
        (Some(role), ..) => role,
        (None, Some(own), _) if !own.is_set("primary") => "member",
        (None, ..) => "primary",
    }
}

pub(super) fn keys(info: &Info) -> f64 {
    let databases = info.rows("db");
    let keys = databases
        .values()
        .filter_map(|database| database.number("keys"));
    keys.fold(0.0, |sum, keys| sum + keys)
}

pub(super) fn lag(info: &Info) -> Option<f64> {
    let lag = info.number("slave_lag_frames");
    lag.or_else(|| info.number("scope_follower_lag"))
}

/// The first thing that is wrong with the server itself, and the remedy.
pub(super) fn trouble(info: &Info) -> Option<(&'static str, &'static str)> {
    const DISK: &str = "Free disk space, raise the limit on the size of files, or replace the disk. The server's log has the error";
    const WAIT: &str = "Wait until it is done";
    const SYNC: &str = "Stop no other member until this one is ready";
    let is_linked = info.text("master_link_error").is_none();
    let is = |name, value| info.text(name) == Some(value);
    let members = info.rows("member");
    let has_primary = members.is_empty() || members.values().any(|member| member.is_set("primary"));
    let number = |name| info.number(name).unwrap_or(0.0);
    let counted = number("used_memory") - number("mem_not_counted_for_evict");
    let is_full = number("maxmemory") > 0.0 && counted > number("maxmemory");
    let troubles = [
        (info.is_set("loading"), "loading", WAIT),
        (is("aof_last_write_status", "err"), "log fails", DISK),
        (
            is("election_role", "primary") && is("election_lease", "0"),
            "fenced",
            "The primary accepts reads and writes again once it hears a majority",
        ),
        (
            !has_primary,
            "no primary",
            if info.text("scopes").is_some() {
                "An election takes about 6 s, and needs a majority of the members. If the last primary's data is gone, SCOPE TAKEOVER * accepts an incomplete copy"
            } else {
                "An election takes about 6 s. It needs a majority of members with data; the first one needs all members. If a majority has lost its data for good, SCOPE TAKEOVER * promotes an intact member"
            },
        ),
        (info.is_set("master_sync_in_progress"), "full sync", WAIT),
        (is_linked && is("readiness", "no-copy"), "no copy", SYNC),
        (
            is_linked && is("readiness", "catching-up"),
            "catching up",
            SYNC,
        ),
        (
            (info.text("master_link_error")).is_some_and(|error| error.contains("keeps its copy")),
            "primary lost data",
            "This may be the only copy. Start the primary on its data, or promote this replica with REPLICAOF NO ONE. To give up the copy, repeat REPLICAOF host port",
        ),
        (
            is("master_link_status", "down"),
            "link down",
            "Check the primary's replication ports, and master_link_error in the replica's INFO",
        ),
        (is("readiness", "indexing"), "indexing", WAIT),
        (
            is("readiness", "refusing"),
            "refuses reads",
            "Send it a read to see why. If it lags by more than replica_max_staleness_ms, check its link to the primary",
        ),
        (
            is("write_refusal", "NOREPLICAS"),
            LACKS_REPLICAS,
            "Start more replicas, and wait for those that are syncing. With a lower min-replicas-to-write, a failure can lose acknowledged writes",
        ),
        (is("write_refusal", "MISCONF"), "save fails", DISK),
        (
            is_full && is("maxmemory_policy", "noeviction"),
            "out of memory",
            "Delete keys, raise maxmemory, or set maxmemory-policy",
        ),
        (
            is("aof_fsync_status", "slow"),
            "slow disk",
            "A sync takes more than 1 s, so writes wait. Check the disk's load and its I/O limits",
        ),
    ];
    troubles
        .into_iter()
        .find_map(|(holds, words, remedy)| holds.then_some((words, remedy)))
}

/// The remedy for a member that lacks replicas because its `min-replicas-to-write`, which is `least`, asks for more than a majority.
pub(super) fn remedy_for_excess(info: &Info, least: usize) -> Option<&'static str> {
    let members = info.rows("member").len();
    let remedy = if least >= members {
        "min-replicas-to-write is higher than the number of the other members. Remove it, or lower it to half of the members, rounded down: \
         a majority suffices to keep every acknowledged write"
    } else {
        "Start the members that are down, and wait for those that are syncing. Or lower min-replicas-to-write to half of the members, \
         rounded down: a majority suffices to keep every acknowledged write"
    };
    (members > 0 && least > members / 2).then_some(remedy)
}
