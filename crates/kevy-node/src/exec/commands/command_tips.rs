//! The tips in `COMMAND INFO`, by which cluster clients route commands without keys and join their replies.

use super::command::Columns;
use crate::base::Env;
use crate::exec::parse::command_table::Named;

/// The tips of a command that apply to this server.
pub(super) fn of(named: &Named, env: &Env) -> Vec<&'static str> {
    let tips = Columns::of(named.handler).tips;
    let is_routed = !env.settings().cluster.enabled || may_go_to_all_ports(named.full_name, env);
    tips.iter()
        .filter(|tip| is_routed || !tip.is_policy())
        .map(|tip| tip.name())
        .collect()
}

/// Whether `COMMAND INFO` may tell cluster clients to send this command to all nodes. Not if each shard's port answers for the whole
/// process, since a client would then count everything several times.
fn may_go_to_all_ports(name: &str, env: &Env) -> bool {
    match name {
        "dbsize" | "keys" | "scan" => env.settings().cluster.local_scan || env.is_node_local(),
        "function|delete" | "function|load" | "function|restore" => env.is_node_local(),
        "slowlog|get" | "slowlog|len" => false,
        _ => true,
    }
}
