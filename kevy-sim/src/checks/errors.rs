//! Clients go on after an error reply, so a wrong one could hide. Only those are allowed that the set-up explains.

use super::Violation;
use crate::swarm::Options;
use crate::workloads::Workload;

const WITH_DISK: &[&str] = &["LOADING", "MISCONF", "ERR The server is shutting down"];
const WITH_MEMBERS: &[&str] = &["NOREPLICAS", "QUIESCED"];
const WITH_ELECTIONS: &[&str] = &["READONLY"];
const WITH_SCOPES: &[&str] = &["MISDIRECTED", "ERR the connection to the writer at"];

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
    // Any fault can make these fail, and they only say which.
    (
        "SAVE BGSAVE BGREWRITEAOF FAILOVER SENTINEL MOVE-SCOPE REPLICAOF",
        "ERR",
    ),
    ("SENTINEL", "NOGOODSLAVE"),
    ("SENTINEL", "INPROG"),
];

pub(crate) fn check(options: &Options, command: &str, error: &str) -> Result<(), Violation> {
    let (has_members, has_scopes) = (options.cluster.is_some(), options.scopes.is_some());
    let has_disk = has_members || options.replication.is_some() || options.disk.is_some();
    // These compare every reply with a model.
    if !has_disk && matches!(options.workload, Workload::Strings | Workload::Serializable) {
        return Ok(());
    }
    let cause = error
        .strip_prefix("EXECABORT Transaction discarded because of: ")
        .unwrap_or(error);
    let by_set_up = [
        (has_disk, WITH_DISK),
        (has_members, WITH_MEMBERS),
        (has_members && !has_scopes, WITH_ELECTIONS),
        (has_scopes, WITH_SCOPES),
    ];
    let refusals = by_set_up
        .iter()
        .filter(|(applies, _)| *applies)
        .flat_map(|(_, all)| *all);
    let of_command = OF_COMMANDS
        .iter()
        .filter(|(names, _)| names.split(' ').any(|name| name == command))
        .map(|(_, start)| start);
    if refusals
        .chain(of_command)
        .any(|start| cause.starts_with(start))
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
        assert!(check(&cluster, "SET", "QUIESCED migrating").is_ok());
        assert!(check(&replicated, "SET", "QUIESCED migrating").is_err());
        assert!(check(&cluster, "SET", "ERR syntax error").is_err());
        assert!(
            check(
                &cluster,
                "EXEC",
                "EXECABORT Transaction discarded because of: OOM"
            )
            .is_err()
        );
    }
}
