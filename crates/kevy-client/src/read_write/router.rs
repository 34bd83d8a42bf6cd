//! The routing and retry logic of [`super::ReadWriteClient`] and its async counterpart, without I/O.
//!
//! The driver creates a [`RoutedCall`] for each command. It performs any pause that the call asks for, sends
//! [`RoutedCall::call`] to the call's target, and passes the outcome to [`Router::arrive`]. This repeats until `arrive`
//! returns a result. Between attempts, the router may send `ROLE` or `SCOPE LIST` to find the current writer.

use std::borrow::Cow;
use std::collections::HashSet;
use std::time::Duration;

use kevy_proto::resp::Reply;
use kevy_proto::resp::values::elements;

use crate::cluster::Address;
use crate::cluster::backoff::backoff;
use crate::cluster::redirect::{Redirect, redirect};
use crate::cluster::writers::{Writers, scopes_call};
use crate::link::Failure;
use crate::{Access, Call, FromReply, KevyError, KevyResult};

/// The maximum number of attempts for one command, not counting reads from replicas.
const MAX_ATTEMPTS: u32 = 7;
/// The approximate delay before the first retry. It doubles with each further attempt.
const MIN_WAIT: Duration = Duration::from_millis(5);
/// The longest wait between attempts.
const MAX_WAIT: Duration = Duration::from_millis(80);

/// The client's view of the servers, which it uses to route commands.
#[derive(Debug)]
pub(crate) struct Router {
    primary: Address,
    replicas: Vec<Address>,
    /// The index of the replica that got the last read.
    turn: usize,
    writers: Writers,
    /// The primary or per-prefix writer on which a command last timed out. Another server may have taken over its keys since.
    silent: Option<Address>,
    /// The lowercase names of the read-only commands, from the primary's `COMMAND` reply.
    reads: HashSet<Vec<u8>>,
    rng: fastrand::Rng,
}

/// The routing and retry state of one command.
#[derive(Debug)]
pub(crate) struct RoutedCall<'a> {
    call: &'a Call,
    target: Address,
    stage: Stage,
    pause: Option<Duration>,
    attempts: u32,
    /// The outcome of this attempt is returned to the caller, without a retry.
    is_last: bool,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The command goes to a replica. If that fails, up to `left` others are tried, and then the primary.
    Reading { left: usize },
    /// The command goes to the server that is believed to accept writes for its key.
    Writing,
    /// The replica at this index is asked whether it has become the primary.
    Searching { replica: usize },
    /// The primary is asked which server writes each key prefix (`SCOPE LIST`).
    Learning,
}

impl RoutedCall<'_> {
    /// Returns the request to send next: the user's command, or a query that locates the writer.
    pub(crate) fn call(&self) -> Cow<'_, Call> {
        match self.stage {
            Stage::Reading { .. } | Stage::Writing => Cow::Borrowed(self.call),
            Stage::Searching { .. } => Cow::Owned(Call::read("ROLE")),
            Stage::Learning => Cow::Owned(scopes_call()),
        }
    }

    /// The server that the next request goes to.
    pub(crate) fn target(&self) -> &Address {
        &self.target
    }

    /// Returns and clears the delay that must precede the next attempt.
    pub(crate) fn take_pause(&mut self) -> Option<Duration> {
        self.pause.take()
    }

    /// Whether the request is the user's command, addressed to the primary or to the writer of its key's prefix.
    pub(crate) fn is_writing(&self) -> bool {
        matches!(self.stage, Stage::Writing)
    }

    /// Disables retries, for a command that is part of a transaction or a script that may have run.
    pub(crate) fn make_last(&mut self) {
        self.is_last = true;
    }

    fn go_to(&mut self, target: &Address, stage: Stage) {
        self.target = target.clone();
        self.stage = stage;
    }
}

impl Router {
    pub(crate) fn new((host, port): (&str, u16), replicas: &[(&str, u16)]) -> Self {
        let replicas = replicas.iter();
        Self {
            primary: Address::new(host, port),
            replicas: replicas
                .map(|(host, port)| Address::new(host, *port))
                .collect(),
            turn: 0,
            writers: Writers::default(),
            silent: None,
            reads: HashSet::new(),
            rng: fastrand::Rng::new(),
        }
    }

    /// Learns which commands are read-only from the primary's reply to `COMMAND`.
    ///
    /// # Errors
    ///
    /// When the reply is an error or is malformed.
    pub(crate) fn learn_commands(&mut self, commands: Reply) -> KevyResult<()> {
        self.reads = reads(commands)?;
        Ok(())
    }

    /// Learns the writer of each key prefix from the primary's reply to [`scopes_call`].
    pub(crate) fn learn_scopes(&mut self, scopes: Reply) {
        self.writers.learn(scopes, &self.primary);
    }

    /// Returns whether the named command reads or writes. Unknown commands count as writes.
    pub(crate) fn access(&self, name: &[u8]) -> Access {
        if self.reads.contains(&name.to_ascii_lowercase()) {
            Access::Read
        } else {
            Access::Write
        }
    }

    /// Whether `address` is the primary, a replica or a known writer, so that its connection is worth keeping.
    pub(crate) fn knows(&self, address: &Address) -> bool {
        self.primary == *address
            || self.replicas.contains(address)
            || self.writers.contains(address)
    }

    /// Begins to route a command. With [`Access::Read`] it goes to a replica, and otherwise to the server that writes its key.
    ///
    /// A replica has only its own primary's keys. So if key prefixes have different writers, reads go to the key's writer too.
    pub(crate) fn begin_call<'a>(&mut self, call: &'a Call, access: Access) -> RoutedCall<'a> {
        let mut routed = RoutedCall {
            call,
            target: self.writer(call).clone(),
            stage: Stage::Writing,
            pause: None,
            attempts: 0,
            is_last: false,
        };
        if access == Access::Read && self.writers.is_empty() {
            self.read(&mut routed, self.replicas.len());
        } else if self.silent.as_ref() == Some(&routed.target) {
            self.silent = None;
            self.turn_away(&mut routed);
        }
        routed
    }

    fn writer(&self, call: &Call) -> &Address {
        self.writers.of(call).unwrap_or(&self.primary)
    }

    /// Handles the outcome of an attempt. Returns the final result, or `None` if the command is retried.
    pub(crate) fn arrive(
        &mut self,
        routed: &mut RoutedCall<'_>,
        outcome: Result<Reply, Failure>,
    ) -> Option<KevyResult<Reply>> {
        match (routed.stage, outcome) {
            (Stage::Writing, outcome) => return self.answered(routed, outcome),
            (Stage::Reading { .. }, Ok(reply)) if !is_unfit(&reply) => return Some(Ok(reply)),
            // A read is safe to retry on another server.
            (Stage::Reading { left }, _) => self.read(routed, left),
            (Stage::Searching { replica }, Ok(role)) if leads(&role) => {
                std::mem::swap(&mut self.primary, &mut self.replicas[replica]);
                routed.go_to(&self.primary, Stage::Learning);
            }
            (Stage::Searching { replica }, _) => self.search(routed, replica + 1),
            (Stage::Learning, scopes) => {
                if let Ok(scopes) = scopes {
                    self.learn_scopes(scopes);
                }
                routed.go_to(self.writer(routed.call), Stage::Writing);
            }
        }
        None
    }

    /// Routes a read to the next replica in round-robin order. `left` counts the untried replicas; at 0, the read goes to the primary.
    fn read(&mut self, routed: &mut RoutedCall<'_>, left: usize) {
        if let Some(left) = left.checked_sub(1) {
            self.turn = (self.turn + 1) % self.replicas.len();
            routed.go_to(&self.replicas[self.turn], Stage::Reading { left });
        } else {
            routed.go_to(&self.primary, Stage::Writing);
        }
    }

    /// Handles the outcome of the command on the server that was assumed to accept writes for its key.
    fn answered(
        &mut self,
        routed: &mut RoutedCall<'_>,
        outcome: Result<Reply, Failure>,
    ) -> Option<KevyResult<Reply>> {
        routed.attempts += 1;
        let goes_on = match &outcome {
            Ok(reply) if routed.is_last || self.writers.may_have_written(routed.call, reply) => {
                false
            }
            Ok(reply) => redirect(reply, &routed.target)
                .is_some_and(|redirect| self.follow(routed, redirect)),
            Err(failure) => self.failed(routed, failure),
        };
        if goes_on && !routed.is_last && routed.attempts < MAX_ATTEMPTS {
            return None;
        }
        Some(outcome.map_err(|failure| failure.error))
    }

    /// Follows a redirect. Returns whether the command is retried.
    fn follow(&mut self, routed: &mut RoutedCall<'_>, redirect: Redirect) -> bool {
        match redirect {
            Redirect::Misdirected { to } => {
                self.writers.remember(routed.call, &to);
                routed.target = to;
            }
            Redirect::Later | Redirect::Quiesced => self.pause(routed),
            Redirect::Deposed => self.turn_away(routed),
            Redirect::Moved { .. } | Redirect::Ask { .. } | Redirect::Down => return false,
        }
        true
    }

    /// Handles a connection failure, and returns whether to retry. A write that may have run is not sent again.
    fn failed(&mut self, routed: &mut RoutedCall<'_>, failure: &Failure) -> bool {
        let goes_on = failure.is_passing(routed.call.access());
        if goes_on && failure.sent {
            // The connection was closed, but the server may still be up, so it is tried again.
            self.pause(routed);
        } else if goes_on {
            self.turn_away(routed);
        } else if matches!(failure.error, KevyError::TimedOut) {
            self.silent = Some(routed.target.clone());
        }
        goes_on
    }

    fn pause(&mut self, routed: &mut RoutedCall<'_>) {
        routed.pause = Some(backoff(routed.attempts, MIN_WAIT, MAX_WAIT, &mut self.rng));
    }

    /// Looks for another writer, because the target refuses writes or is unreachable. The primary is asked, or the
    /// replicas if the target was the primary.
    fn turn_away(&mut self, routed: &mut RoutedCall<'_>) {
        self.writers.forget(&routed.target);
        if routed.target == self.primary {
            self.search(routed, 0);
        } else {
            self.pause(routed);
            routed.go_to(&self.primary, Stage::Learning);
        }
    }

    /// Schedules a `ROLE` query to the replica at this index. After the last replica, schedules a pause and a retry on the old primary.
    fn search(&mut self, routed: &mut RoutedCall<'_>, replica: usize) {
        if let Some(address) = self.replicas.get(replica) {
            routed.go_to(address, Stage::Searching { replica });
        } else {
            self.pause(routed);
            routed.go_to(&self.primary, Stage::Writing);
        }
    }
}

/// Whether the reply to `ROLE` is a primary's.
fn leads(role: &Reply) -> bool {
    matches!(role, Reply::Array(role) if role.first() == Some(&Reply::Bulk("master".into())))
}

/// Whether a replica says that it cannot answer now.
fn is_unfit(reply: &Reply) -> bool {
    let Reply::Error(text) = reply else {
        return false;
    };
    let reasons: [&[u8]; 3] = [b"LOADING", b"MASTERDOWN", b"STALE"];
    reasons.iter().any(|reason| text.starts_with(reason))
}

/// The names of the commands that have the flag `readonly`.
fn reads(commands: Reply) -> KevyResult<HashSet<Vec<u8>>> {
    let mut reads = HashSet::new();
    for command in elements(commands)? {
        let mut columns = elements(command)?.into_iter();
        let (Some(name), Some(flags)) = (columns.next(), columns.nth(1)) else {
            return Err(KevyError::Protocol(
                "COMMAND: a row without flags".to_owned(),
            ));
        };
        let flags = Vec::<String>::from_reply(flags)?;
        if flags.iter().any(|flag| flag == "readonly") {
            reads.insert(Vec::from_reply(name)?);
        }
    }
    Ok(reads)
}

#[cfg(test)]
mod tests;
