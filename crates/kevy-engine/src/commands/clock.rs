//! Tells which requests depend on the time at which they run.

use crate::Command;
use kevy_proto::resp::Args;

/// Whether the reply or the effects of a request may depend on the clock in another way than through keys and fields that expire. Such a
/// request generates an id, or sets or shows a deadline or an idle time.
pub fn reads_clock(command: &Command, args: Args<'_>) -> bool {
    match command.name {
        "set" => args.len() > 4,
        "setex" | "psetex" | "msetex" | "getex" | "hsetex" | "hgetex" | "increx" | "restore"
        | "restore-asking" | "xadd" | "xreadgroup" | "xclaim" | "xautoclaim" | "xpending"
        | "xidmprecord" => true,
        name => {
            // The name of a subcommand does not show its container.
            let is = |container: &str| args.at(0).eq_ignore_ascii_case(container.as_bytes());
            ["xinfo", "xgroup", "object", "debug"].into_iter().any(is)
                || name.contains("expire")
                || name.ends_with("ttl")
        }
    }
}
