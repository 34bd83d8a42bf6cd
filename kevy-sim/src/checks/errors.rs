//! Clients go on after an error reply, so a wrong one could hide. Only those are allowed that the set-up explains.

use super::Violation;
use crate::swarm::Options;
use crate::workloads::Workload;

const WITH_DISK: &[&str] = &["LOADING", "MISCONF", "ERR The server is shutting down"];
const WITH_MEMBERS: &[&str] = &["NOREPLICAS", "MASTERDOWN"];
const WITH_ELECTIONS: &[&str] = &["READONLY"];
const WITH_STALENESS_BOUND: &[&str] = &["STALE"];
const WITH_SCOPES: &[&str] = &[
    "MISDIRECTED",
    "QUIESCED",
    "ERR the connection to the writer at",
];

/// What a command answers because of its arguments, or of a race with other clients.
const OF_COMMANDS: &[(&str, &str)] = &[
    ("RENAME RENAMENX", "ERR no such key"),
    ("COPY", "ERR source and destination objects are the same"),
    ("DEL MSET", "CROSSSCOPE"),
    ("BLMOVE BLPOP", "UNBLOCKED"),
    // The earlier error has been judged.
    (
        "EXEC",
        "EXECABORT Transaction discarded because of previous errors",
    ),
    ("SENTINEL", "NOGOODSLAVE"),
    ("SENTINEL", "INPROG"),
    ("CHANGES", "TRYAGAIN"),
    // The reader judges these by its cursor.
    ("CHANGES", "CHANGESGONE"),
    ("CHANGES", "CHANGESLOST"),
];

/// The whole errors of administrative commands that meet a fault. `*` stands for a name or a number.
const OF_ADMINISTRATION: &[(&str, &[&str])] = &[
    ("SAVE", &["ERR"]),
    ("SAVE BGSAVE", &["ERR Background save already in progress"]),
    (
        "BGREWRITEAOF",
        &["ERR Background append only file rewriting already in progress"],
    ),
    (
        "FAILOVER",
        &[
            "ERR FAILOVER is not valid when server is a replica.",
            "ERR another role change is in progress",
            "ERR failover refused: this node is not primary",
            "ERR failover refused: the target is down",
            "ERR the disk of the FAILOVER target is full, failing or hung, or a command there is stuck",
            "ERR it timed out. Check that the other node is reachable and not lagging, and try again",
            "ERR the failover failed: the target did not become primary",
        ],
    ),
    (
        "SCOPE",
        &[
            "ERR this server has not learned the scopes' writers yet; retry later",
            "ERR '*' is up and has all keys of the scope; *",
            "ERR this server already writes the scope",
            "ERR '*' has a more recent copy of the scope, *",
            "ERR '*' is up with another * scopes setting, *",
            "ERR a full sync of the scope is under way here; *",
            "ERR this server has no copy of the scope, *",
            "ERR there is no scope '*'",
            "ERR this server has no * scopes",
            "ERR this server is the primary already",
            "ERR '*' is the primary; *",
            "ERR this group has never had a primary; *",
            "ERR this server has no intact copy; *",
            "ERR this server does not vote yet; *",
            "ERR a majority of the members must be up; *",
            "ERR a majority of the members is intact, *",
        ],
    ),
    (
        "REPLICAOF",
        &[
            "ERR the data is not complete: *",
            "ERR the link to the Redis is down, *",
            "ERR another role change is in progress",
            "ERR the other node cannot be reached: *",
            "ERR it timed out. Check that the other node is reachable and not lagging, and try again",
        ],
    ),
    (
        "MOVE-SCOPE",
        &[
            "ERR source and target are the same",
            "ERR the disk of '*' is full, failing or hung, or a command there is stuck",
            "ERR the scope's writer is '*'",
            "ERR '*' is down",
            "ERR this server took the scope over as its fallback and has accepted no write: *",
            "ERR '*' is starting or stopping; retry later",
            "ERR another move from this server is in progress; retry when it has ended",
            "ERR no move of '*' from this server can be aborted",
            "ERR '*' was not moved to *: it was aborted",
            "ERR '*' was not moved to *: the target is unreachable",
            "ERR '*' was not moved to *: the source is no longer the writer",
            "ERR '*' was not moved to *: writes were quiesced for too long",
            "ERR '*' was not moved to *: the transfer failed: the connection to the target was lost",
            "ERR '*' was not moved to *: the transfer failed: it made no progress for * s",
            "ERR '*' was not moved to *: the transfer failed: it fell behind by more than *",
            "ERR '*' was not moved to *: the transfer failed: the target was not seen to take over; *",
        ],
    ),
];

fn of_command<'a, T>(table: &'a [(&str, T)], command: &'a str) -> impl Iterator<Item = &'a T> {
    let rows = table
        .iter()
        .filter(move |(names, _)| names.split(' ').any(|name| name == command));
    rows.map(|(_, allowed)| allowed)
}

/// `has_switched` says that the group has got its first scope or lost its last one, so that it may have members of both kinds.
pub(crate) fn check(
    options: &Options,
    has_switched: bool,
    command: &str,
    error: &str,
) -> Result<(), Violation> {
    let (has_members, has_scopes) = (options.cluster.is_some(), options.scopes.is_some());
    let has_disk = has_members || options.replication.is_some() || options.disk.is_some();
    // These compare every reply with a model.
    if !has_disk && matches!(options.workload, Workload::Strings | Workload::Serializable) {
        return Ok(());
    }
    let cause = error
        .strip_prefix("EXECABORT Transaction discarded because of: ")
        .unwrap_or(error);
    let has_orchestrator = crate::members::has_orchestrator(options);
    let changes = has_switched || has_orchestrator || crate::changes::is_chosen(options);
    let by_set_up = [
        (has_disk, WITH_DISK),
        (has_members, WITH_MEMBERS),
        (changes || (has_members && !has_scopes), WITH_ELECTIONS),
        (changes || has_scopes, WITH_SCOPES),
        (has_orchestrator, WITH_STALENESS_BOUND),
    ];
    let refusals = by_set_up
        .iter()
        .filter(|(applies, _)| *applies)
        .flat_map(|(_, all)| *all);
    let mut patterns = of_command(OF_ADMINISTRATION, command).copied().flatten();
    if refusals
        .chain(of_command(OF_COMMANDS, command))
        .any(|start| cause.starts_with(start))
        || patterns.any(|pattern| kevy_engine::glob::matches(pattern.as_bytes(), cause.as_bytes()))
    {
        return Ok(());
    }
    Err(Violation::new(
        "unexpected_error",
        format!("{command} was answered with -{error}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_needs_a_reason_in_the_set_up() {
        let (cluster, replicated) = (
            Options::from_seed(1, None).with_cluster(),
            Options::from_seed(1, None).with_replication(),
        );
        assert!(check(&cluster, false, "SET", "NOREPLICAS").is_ok());
        assert!(check(&cluster, false, "SET", "QUIESCED migrating").is_err());
        assert!(check(&replicated, false, "SET", "QUIESCED migrating").is_err());
        for command in ["SET", "SAVE", "FAILOVER", "MOVE-SCOPE"] {
            assert!(check(&cluster, false, command, "ERR syntax error").is_err());
        }
        assert!(check(&cluster, false, "MOVE-SCOPE", "ERR 'b' is down").is_ok());
        assert!(
            check(
                &cluster,
                false,
                "EXEC",
                "EXECABORT Transaction discarded because of: OOM"
            )
            .is_err()
        );
    }
}
