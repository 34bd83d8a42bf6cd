//! Decides which server a reader asks next, and when it gives up.

use super::GONE;
use alloc::vec::Vec;

/// Why a server has given a reader no changes.
#[derive(Clone, Copy, Debug)]
pub enum Failure<'a> {
    /// The connection has failed, or the reply was late.
    Connection,
    /// The server has replied with this error.
    Reply(&'a [u8]),
}

/// What a reader does after a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Send the same cursor to the next server.
    AskNext,
    /// All servers have failed in turn, so wait a moment before asking the next.
    Pause,
    /// No server will accept the request, for the reason in this error reply.
    GiveUp(Vec<u8>),
}

/// A reader stays with one server until that fails, and then tries the others in turn.
#[derive(Clone, Debug, Default)]
pub struct Rotation {
    current: usize,
    /// The failures of this round.
    failures: usize,
    /// The error of a server whose history has ended, and whether another may yet be able to answer.
    gone: Option<Vec<u8>>,
    has_hope: bool,
}

impl Rotation {
    /// The index of the server to ask, out of this many.
    pub fn current(&self, servers: usize) -> usize {
        self.current % servers
    }

    /// Notes that the current server has answered.
    pub fn succeed(&mut self) {
        (self.failures, self.gone, self.has_hope) = (0, None, false);
    }

    /// Notes that the current server, out of this many, has failed.
    pub fn fail(&mut self, failure: Failure<'_>, servers: usize) -> Remedy {
        if let Failure::Reply(error) = failure {
            match error.split(|byte| *byte == b' ').next().unwrap_or_default() {
                b"TRYAGAIN" | b"LOADING" | b"MASTERDOWN" | b"BUSY" => self.has_hope = true,
                code if code == GONE.as_bytes() => self.gone = Some(error.to_vec()),
                _ => return Remedy::GiveUp(error.to_vec()),
            }
        }
        (self.current, self.failures) = ((self.current + 1) % servers, self.failures + 1);
        if self.failures < servers {
            return Remedy::AskNext;
        }
        let gone = self.gone.take().filter(|_| !self.has_hope);
        self.succeed();
        gone.map_or(Remedy::Pause, Remedy::GiveUp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Failure::{Connection, Reply};
    use Remedy::{AskNext, GiveUp, Pause};

    const ENDED: &[u8] = b"CHANGESGONE the history has ended";

    fn remedies(failures: [Failure<'_>; 3]) -> [Remedy; 3] {
        let mut rotation = Rotation::default();
        failures.map(|failure| rotation.fail(failure, 3))
    }

    #[test]
    fn a_reader_pauses_once_every_server_has_failed() {
        assert_eq!(remedies([Connection; 3]), [AskNext, AskNext, Pause]);
    }

    #[test]
    fn a_history_has_ended_only_if_no_member_may_yet_have_it() {
        let ended = remedies([Reply(ENDED), Connection, Reply(ENDED)]);
        assert_eq!(ended, [AskNext, AskNext, GiveUp(ENDED.to_vec())]);
        let loading = remedies([Reply(ENDED), Reply(b"LOADING wait"), Reply(ENDED)]);
        assert_eq!(loading, [AskNext, AskNext, Pause]);
    }

    #[test]
    fn any_other_error_ends_the_reader_at_once() {
        for error in [&b"CHANGESLOST undone"[..], b"ERR the change feed is off"] {
            assert_eq!(
                Rotation::default().fail(Reply(error), 3),
                GiveUp(error.to_vec())
            );
        }
    }
}
