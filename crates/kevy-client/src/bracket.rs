//! Tracks a connection's `MULTI` and `WATCH` state, and chooses the commands that clean it up after an interrupted call. No I/O.
//!
//! After a timeout or a cancellation, it is unknown how many of the call's commands the server ran. Any `MULTI` or
//! `WATCH` that those commands would have started or ended is therefore ended before the next command. A `MULTI` or
//! `WATCH` from an earlier call stays in force if the interrupted commands do not affect it.

use std::collections::VecDeque;

use kevy_proto::resp::Reply;

use crate::Call;

/// Classifies a command by its effect on the transaction state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
    Other,
}

const VERBS: [(&str, Verb); 6] = [
    ("MULTI", Verb::Multi),
    ("EXEC", Verb::Exec),
    ("DISCARD", Verb::Discard),
    ("WATCH", Verb::Watch),
    ("UNWATCH", Verb::Unwatch),
    ("RESET", Verb::Reset),
];

impl Verb {
    fn of(call: &Call) -> Self {
        let named = VERBS.iter().find(|(name, _)| call.is(name));
        named.map_or(Self::Other, |(_, verb)| *verb)
    }
}

/// Whether a connection is in `MULTI`, and whether it watches keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Open {
    pub(crate) multi: bool,
    pub(crate) watch: bool,
}

impl Open {
    /// Returns the state after the server has accepted `call`.
    pub(crate) fn after(self, call: &Call) -> Self {
        self.apply(Verb::of(call))
    }

    fn apply(mut self, verb: Verb) -> Self {
        match (verb, self.multi) {
            (Verb::Multi, _) => self.multi = true,
            (Verb::Watch, false) => self.watch = true,
            (Verb::Unwatch, false) => self.watch = false,
            (Verb::Exec | Verb::Discard, true) | (Verb::Reset, _) => return Self::default(),
            _ => {}
        }
        self
    }
}

/// Tracks the `MULTI` and `WATCH` state of one connection from its commands and replies.
#[derive(Debug, Default)]
pub(crate) struct Bracket {
    /// The transaction state according to the replies so far.
    open: Open,
    /// The transaction state before the current call's commands.
    before: Open,
    /// The current call's commands that have no reply yet, whether or not they were sent.
    unanswered: VecDeque<Verb>,
    is_abandoned: bool,
}

impl Bracket {
    /// Records the commands that a caller is about to send. Call [`settle`](Self::settle) first, to clean up after any interrupted call.
    pub(crate) fn begin<'a>(&mut self, calls: impl Iterator<Item = &'a Call>) {
        self.before = self.open;
        self.unanswered.extend(calls.map(Verb::of));
    }

    /// Updates the state with the reply to the oldest unanswered command.
    pub(crate) fn handle_reply(&mut self, reply: &Reply) {
        let Some(verb) = self.unanswered.pop_front() else {
            return;
        };
        // Of all errors only `EXECABORT` says that the server has left `MULTI`.
        if matches!(reply, Reply::Error(text) if !text.starts_with(b"EXECABORT")) {
            self.is_abandoned |= self.open.multi && matches!(verb, Verb::Exec | Verb::Discard);
        } else {
            self.open = self.open.apply(verb);
        }
    }

    /// Sets whether `MULTI` and `WATCH` must be ended before the next command.
    pub(crate) fn set_abandoned(&mut self, is_abandoned: bool) {
        self.is_abandoned = is_abandoned;
    }

    /// The transaction state that the next command will find.
    pub(crate) fn open(&self) -> Open {
        if self.is_abandoned {
            return Open::default();
        }
        if self.unanswered.is_empty() {
            return self.open;
        }
        let verbs = self.unanswered.iter();
        let intended = verbs.fold(self.open, |open, verb| open.apply(*verb));
        let multi = self.before.multi && intended.multi;
        // `DISCARD` ends the watch, too.
        let is_discarded = self.at_most().multi && !multi;
        let watch = self.before.watch && intended.watch && !is_discarded;
        Open { multi, watch }
    }

    /// Returns the worst case: the state if every unanswered `MULTI` and `WATCH` took effect, and nothing ended them.
    fn at_most(&self) -> Open {
        Open {
            multi: self.open.multi || self.unanswered.contains(&Verb::Multi),
            watch: self.open.watch || self.unanswered.contains(&Verb::Watch),
        }
    }

    /// Abandons the unanswered commands. Returns the `DISCARD` and `UNWATCH` commands that the caller must
    /// send to end a transaction or watch that was left open. Their replies can be ignored.
    pub(crate) fn settle(&mut self) -> impl Iterator<Item = &'static str> + use<> {
        let (at_most, kept) = (self.at_most(), self.open());
        (self.open, self.is_abandoned) = (kept, false);
        self.unanswered.clear();
        let discard = (at_most.multi && !kept.multi).then_some("DISCARD");
        // `UNWATCH` is sent even after `DISCARD`, which does nothing if `MULTI` was refused.
        let unwatch = (at_most.watch && !kept.watch && !kept.multi).then_some("UNWATCH");
        discard.into_iter().chain(unwatch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a series of calls, each given as its command names and the replies read before it returned or gave up.
    /// Returns the cleanup commands (`DISCARD`, `UNWATCH`) that the client would send before its next command.
    fn closing(turns: &[(&str, &[&'static str])]) -> String {
        let mut bracket = Bracket::default();
        for (names, replies) in turns {
            assert_eq!(bracket.settle().count(), 0);
            let calls: Vec<_> = names.split(' ').map(Call::write).collect();
            bracket.begin(calls.iter());
            for text in *replies {
                bracket.handle_reply(&match text.strip_prefix('-') {
                    Some(error) => Reply::Error(error.into()),
                    None if *text == "nil" => Reply::Null,
                    None => Reply::Simple((*text).into()),
                });
            }
        }
        let closing = bracket.settle().collect::<Vec<_>>().join(" ");
        assert_eq!(bracket.settle().count(), 0);
        closing
    }

    const WATCH: (&str, &[&str]) = ("WATCH", &["OK"]);
    const MULTI: (&str, &[&str]) = ("multi", &["OK"]);

    #[test]
    fn unanswered_multi_and_watch_are_undone_by_discard_and_unwatch() {
        assert_eq!(closing(&[("MULTI", &[])]), "DISCARD");
        assert_eq!(closing(&[("MULTI SET", &["OK"])]), "DISCARD");
        assert_eq!(closing(&[("WATCH GET", &["OK"])]), "UNWATCH");
        assert_eq!(closing(&[WATCH, ("MULTI", &[])]), "DISCARD UNWATCH");
        assert_eq!(closing(&[WATCH, ("UNWATCH", &[])]), "UNWATCH");
        assert_eq!(closing(&[MULTI, ("SET EXEC", &[])]), "DISCARD");
    }

    #[test]
    fn an_interrupted_call_does_not_undo_the_watch_or_multi_of_an_earlier_call() {
        assert_eq!(closing(&[WATCH, ("WATCH", &[])]), "");
        assert_eq!(closing(&[WATCH, MULTI, ("SET UNWATCH", &[])]), "");
    }

    #[test]
    fn the_client_sends_discard_after_an_exec_error_other_than_execabort() {
        assert_eq!(closing(&[MULTI, ("EXEC", &["-LOADING x"])]), "DISCARD");
        for end in ["-EXECABORT x", "nil"] {
            assert_eq!(closing(&[WATCH, MULTI, ("EXEC GET", &[end])]), "");
        }
        assert_eq!(closing(&[("MULTI GET", &["-BUSY x"])]), "");
        assert_eq!(closing(&[WATCH, MULTI, ("RESET GET", &["RESET"])]), "");
    }
}
