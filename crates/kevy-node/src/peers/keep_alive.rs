//! Keep-alive connections carry pings between members, which renew the primary's lease even during a slow command. Shard 0 opens and
//! accepts them, and then hands them to its host.

use crate::base::{Env, Slot};
use kevy_member::{KEEP_ALIVE_MAGIC, KeepAlive, KeepAlives};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The bit that marks an outgoing connection's number as a keep-alive (ping) connection to another member. The lower bits are the
/// member's index.
const KEEP_ALIVE: u64 = 1 << 58;

pub(crate) fn is_of_keep_alive(number: u64) -> bool {
    number >> 58 == 1
}

/// The kind of a connection to the election port, judged by its first bytes.
pub(crate) enum Opening {
    Undecided,
    KeepAlive,
    /// Not a keep-alive connection. These first bytes go to the component that handles it.
    Other(Vec<u8>),
}

#[derive(Debug)]
pub(crate) struct KeepAliveLinks {
    shared: Arc<KeepAlives>,
    /// Accepted connections that have sent too few bytes to tell whether they are keep-alive (ping) connections. The limit on
    /// unidentified member connections bounds them.
    undecided: BTreeMap<Slot, Vec<u8>>,
    /// The connections that are handed to the host instead of being closed.
    leaving: BTreeMap<Slot, KeepAlive>,
    connects: VecDeque<(u64, String)>,
}

impl KeepAliveLinks {
    pub(crate) fn new(env: &Env) -> Self {
        Self {
            shared: Arc::clone(env.keep_alives()),
            undecided: BTreeMap::new(),
            leaving: BTreeMap::new(),
            connects: VecDeque::new(),
        }
    }

    /// Checks for stuck shards and asks for missing keep-alive connections. The cron calls this.
    pub(crate) fn drive(&mut self, env: &mut Env) {
        let now = env.now().monotonic;
        env.set_stuck(self.shared.is_stuck(now));
        while let Some(index) = self.shared.poll_connect(now) {
            let table = env
                .router()
                .map(|router| router.membership())
                .or(env.membership());
            let member = table.map(|table| &table.members()[index]);
            let address = member.map(|member| format!("{}:{}", member.host, member.elect_port));
            self.connects
                .extend(address.map(|address| (KEEP_ALIVE | index as u64, address)));
        }
    }

    pub(crate) fn poll_connect(&mut self) -> Option<(u64, String)> {
        self.connects.pop_front()
    }

    pub(crate) fn connected(&mut self, env: &mut Env, slot: Slot, number: u64) {
        let member = (number & !KEEP_ALIVE) as usize;
        let link = self.shared.connected(member, env.clock());
        self.leaving.insert(slot, link);
        env.sockets().close(slot);
    }

    pub(crate) fn accepted(&mut self, slot: Slot) {
        self.undecided.insert(slot, Vec::new());
    }

    /// Classifies an accepted connection by its first bytes. Returns `None` for a connection that is not awaiting that.
    pub(crate) fn take_opening(&mut self, env: &Env, slot: Slot, bytes: &[u8]) -> Option<Opening> {
        let mut input = self.undecided.remove(&slot)?;
        input.extend_from_slice(bytes);
        Some(if input.starts_with(&KEEP_ALIVE_MAGIC) {
            let link = self.shared.accepted(input, env.clock());
            self.leaving.extend(link.map(|link| (slot, link)));
            Opening::KeepAlive
        } else if KEEP_ALIVE_MAGIC.starts_with(&input) {
            self.undecided.insert(slot, input);
            Opening::Undecided
        } else {
            Opening::Other(input)
        })
    }

    /// Forgets a connection. If it is a keep-alive connection, returns the state machine that the host must run on it.
    pub(crate) fn release(&mut self, slot: Slot) -> Option<KeepAlive> {
        self.undecided.remove(&slot);
        self.leaving.remove(&slot)
    }
}

impl Drop for KeepAliveLinks {
    fn drop(&mut self) {
        self.shared.stop();
    }
}
