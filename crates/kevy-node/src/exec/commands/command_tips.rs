//! The tips in `COMMAND INFO`, by which cluster clients route commands without keys and join their replies.

use crate::base::Env;

const RANDOM: &str = "nondeterministic_output";
const RANDOM_ORDER: &str = "nondeterministic_output_order";
const ALL_NODES: &str = "request_policy:all_nodes";
const ALL_SHARDS: &str = "request_policy:all_shards";
const BY_KEY: &str = "request_policy:multi_shard";
const ALL_SUCCEED: &str = "response_policy:all_succeeded";
const SUM: &str = "response_policy:agg_sum";
const SPECIAL: &str = "response_policy:special";

/// The tips that Redis 8 gives, and their commands.
#[rustfmt::skip]
const TIPS: [(&[&str], &str); 18] = [
    (&[RANDOM], "client|info client|list cluster|bumpepoch cluster|count-failure-reports cluster|getkeysinslot cluster|info cluster|links \
         cluster|myshardid cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slots dump hpttl hrandfield hscan httl lastsave \
         object|encoding object|freq object|idletime object|refcount pttl spop srandmember sscan time ttl xadd xautoclaim xclaim \
         xinfo|consumers xpending xtrim zrandmember zscan"),
    (&[RANDOM_ORDER], "command command|docs command|info command|list function|list hgetall hkeys hvals module|list sdiff sinter smembers sunion"),
    (&[ALL_NODES, ALL_SUCCEED], "client|setinfo client|setname config|resetstat config|rewrite config|set script|flush script|load slowlog|reset"),
    (&[ALL_NODES, SUM], "latency|reset"),
    (&[ALL_NODES, RANDOM], "slowlog|get"),
    (&[ALL_NODES, SUM, RANDOM], "slowlog|len"),
    (&[RANDOM, ALL_NODES, SPECIAL], "latency|doctor latency|graph latency|histogram latency|history latency|latest"),
    (&[ALL_SHARDS, SUM], "dbsize"),
    (&[ALL_SHARDS, ALL_SUCCEED], "flushall flushdb function|delete function|flush function|load function|restore memory|purge ping"),
    (&[ALL_SHARDS, "response_policy:one_succeeded"], "function|kill script|kill"),
    (&[RANDOM, ALL_SHARDS, SPECIAL], "function|stats info memory|doctor memory|malloc-stats memory|stats randomkey"),
    (&[ALL_SHARDS, RANDOM_ORDER], "keys"),
    (&[ALL_SHARDS, "response_policy:agg_logical_and"], "script|exists"),
    (&[ALL_SHARDS, "response_policy:agg_min"], "wait waitaof"),
    (&[RANDOM, "request_policy:special", SPECIAL], "scan"),
    (&[BY_KEY], "mget"),
    (&[BY_KEY, SUM], "del exists touch unlink"),
    (&[BY_KEY, ALL_SUCCEED], "mset msetex"),
];

/// The tips of the command with this full name.
pub(super) fn of(name: &str, env: &Env) -> Vec<&'static str> {
    let row = TIPS
        .iter()
        .find(|(_, names)| names.split(' ').any(|own| own == name));
    let tips = row.map_or(&[][..], |(tips, _)| tips);
    let is_routed = !env.settings().cluster.enabled || may_go_to_all_ports(name, env);
    tips.iter()
        .copied()
        .filter(|tip| is_routed || !tip.contains("_policy:"))
        .collect()
}

/// Where each shard's port answers for the whole process, a client that asked them all would count everything several times.
fn may_go_to_all_ports(name: &str, env: &Env) -> bool {
    match name {
        "dbsize" | "keys" | "scan" => env.settings().cluster.local_scan || env.is_node_local(),
        "function|delete" | "function|load" | "function|restore" => env.is_node_local(),
        "slowlog|get" | "slowlog|len" => false,
        _ => true,
    }
}
