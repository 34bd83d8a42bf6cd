//! Refuses a full sync from a Redis that has lost the data of the replica's copy, which may then be the only one.
//!
//! A Redis takes a new replication ID at every start, whether or not it has loaded its data. So the replica reads its `INFO` before
//! `PSYNC`, which also spares the Redis a snapshot that would be refused.

use super::{Offset, Psync, State, TIMEOUT};
use crate::fingerprint;
use crate::refusals::lost_data;
use kevy_proto::time::Instant;

/// What a replica knows about the Redis processes that it has met. Each is named by a fingerprint of its `run_id`, or of its
/// replication ID if it refuses `INFO`.
#[derive(Debug, Default)]
pub(super) struct Protection {
    /// Whether the handshake includes `INFO`.
    pub(super) is_on: bool,
    /// The process that the protected copy came from.
    origin: Option<u32>,
    /// The process at the other end of the connection.
    peer: Option<u32>,
    /// The process that has lost the data. It stays refused however many keys it gets.
    refused: Option<u32>,
    /// The replication ID under which the peer's data was written before it started, and the same for the process that the copy came from.
    peer_ancestor: Option<String>,
    ancestor: Option<String>,
    /// A new process was accepted although nothing shows that it has all writes of the copy.
    is_unproven: bool,
    /// The handshake waits until the caller has counted the copy's keys.
    doubt: Option<Doubt>,
    /// The stream offset after the last write. Only pings and the like have come since.
    pub(super) written_bytes: u64,
}

/// Why a new Redis process may lack the data.
#[derive(Clone, Copy, Debug)]
enum Doubt {
    Certain(&'static str),
    /// It has loaded something that its `INFO` does not identify, and has this many keys now.
    Keys(u64),
}

impl Protection {
    pub(super) fn is_judging(&self) -> bool {
        self.doubt.is_some()
    }

    pub(super) fn begin_link(&mut self) {
        (self.peer, self.doubt) = (None, None);
    }

    /// Reads the reply to `INFO`. `position` is that of the copy, if it is known.
    pub(super) fn take_info(
        &mut self,
        reply: &[u8],
        position: Option<&Offset>,
    ) -> Result<(), String> {
        let text = String::from_utf8_lossy(reply);
        let field = |name: &str| {
            let mut lines = text.lines();
            lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        };
        self.peer = field("run_id").map(fingerprint);
        let is_id = |id: &&str| id.bytes().any(|digit| digit != b'0');
        self.peer_ancestor = field("master_replid2").filter(is_id).map(String::from);
        if self.origin.is_none() || self.peer.is_none() || self.peer == self.origin {
            return Ok(());
        }
        if field("loading") == Some("1") {
            return Err("it is loading its data".into());
        }
        let is_ours = |name| position.is_some_and(|position| field(name) == Some(&position.id));
        let has_aof = field("aof_enabled") != Some("0");
        let next = field("second_repl_offset").and_then(|next| next.parse::<u64>().ok());
        // A process that has loaded the same file as the last one counts its offsets from the same point.
        let is_sibling = self.ancestor.is_some() && self.ancestor == self.peer_ancestor;
        self.doubt = if is_ours("master_replid") {
            None
        } else if is_ours("master_replid2") || is_sibling {
            let has_all = next > Some(self.written_bytes);
            (!has_all).then_some(Doubt::Certain("it lacks the latest writes"))
        } else if !has_aof && field("rdb_last_load_keys_loaded") == Some("0") {
            Some(Doubt::Certain("it has started empty"))
        } else {
            let counts = text.lines().filter_map(|line| {
                let (_, counts) = line.strip_prefix("db")?.split_once(":keys=")?;
                counts.split(',').next()?.parse::<u64>().ok()
            });
            Some(Doubt::Keys(counts.fold(0, u64::saturating_add)))
        };
        Ok(())
    }

    /// Notes that the primary with the replication ID `id` replaces or continues the copy.
    pub(super) fn accept(&mut self, id: &str) {
        self.peer.get_or_insert_with(|| fingerprint(id));
        self.ancestor = self.peer_ancestor.take();
        self.refused = None;
    }
}

impl Psync {
    /// From the next handshake on, finds out which [process](Self::process) answers. If the copy came from the process `origin`, refuses
    /// another one that has lost the data, and the process `refused` in any case.
    pub fn protect(&mut self, origin: Option<u32>, refused: Option<u32>) {
        let protection = &mut self.protection;
        protection.is_unproven &= protection.origin == origin;
        (protection.is_on, protection.origin) = (true, origin);
        protection.refused = protection.refused.or(refused).filter(|_| origin.is_some());
    }

    /// The fingerprint of the Redis process that has last accepted this replica.
    pub fn process(&self) -> Option<u32> {
        self.protection.peer
    }

    /// Whether the link is down because the primary has lost the data.
    pub fn keeps_copy(&self) -> bool {
        self.protection.refused.is_some()
    }

    /// The fingerprint of the Redis process that has lost the data.
    pub fn refused_process(&self) -> Option<u32> {
        self.protection.refused
    }

    /// Whether the snapshot comes from a new Redis process that may lack writes of the copy, as far as the protocol shows.
    pub fn is_unproven(&self) -> bool {
        self.protection.is_unproven
    }

    /// Whether the handshake waits for [`Self::judge`].
    pub fn awaits_key_count(&self) -> bool {
        matches!(self.state, State::Handshaking(_)) && self.protection.is_judging()
    }

    /// Continues the handshake or refuses the primary, given how many keys of the copy have not expired.
    pub fn judge(&mut self, live_keys: u64, now: Instant) {
        let protection = &mut self.protection;
        let how = match protection.doubt.take().filter(|_| live_keys > 0) {
            Some(Doubt::Certain(how)) => how,
            Some(Doubt::Keys(keys)) if keys < live_keys.div_ceil(2) => {
                "it has restarted with less than half of the keys"
            }
            // Clients may have written to the Redis since it was refused.
            Some(Doubt::Keys(_)) if protection.refused == protection.peer => {
                "it lacked keys or writes after its restart"
            }
            Some(Doubt::Keys(_)) => {
                protection.is_unproven = true;
                return;
            }
            None => return,
        };
        protection.refused = protection.peer;
        self.fail(lost_data(how), now);
    }

    /// Refuses a full sync with a new replication ID from a Redis that has refused `INFO`. Returns whether it did.
    pub(super) fn refuse_unknown_process(&mut self, id: &str, now: Instant) -> bool {
        let protection = &mut self.protection;
        let is_known = protection.peer.is_some()
            || protection
                .origin
                .is_none_or(|origin| origin == fingerprint(id))
            || self
                .position
                .as_ref()
                .is_some_and(|position| position.id == id);
        if !is_known {
            protection.refused = Some(fingerprint(id));
            let how =
                "its replication ID is new, and it refuses the INFO that could show otherwise";
            self.fail(lost_data(how), now);
            // Each attempt makes the Redis fork.
            self.state = State::Resting(now + TIMEOUT);
        }
        !is_known
    }
}
