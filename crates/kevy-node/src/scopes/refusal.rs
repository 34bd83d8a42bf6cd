//! What a command is told because of the scopes of its keys. Nothing of what is refused was done.

use super::{Scoping, address};
use kevy_engine::Command;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Instant;
use kevy_scope::{Answer, Posture, ScopeIndex, Split, Touched};

const FENCED: ErrorReply = ErrorReply::text("NOREPLICAS primary lost quorum; writes fenced");

/// Why a command is refused.
pub(crate) enum Refused {
    /// With this error.
    Error(ErrorReply),
    /// It is the first one after this member took the scope over: that must be remembered before it is accepted.
    First(ScopeIndex, ErrorReply),
}

impl Scoping {
    /// Why a command on keys is refused, if it is.
    pub(crate) fn refusal(
        &self,
        command: &Command,
        args: Args<'_>,
        now: Instant,
    ) -> Option<Refused> {
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        let keys = || positions.iter().map(|at| args.at(*at));
        let touched = self.table.touched(keys());
        if !command.is_write() {
            // A script is checked at each of its calls: it need not use the keys that it declares.
            let refusal = self.refusal_of_read(&touched).map(Refused::Error);
            return refusal.filter(|_| command.group != "scripting");
        }
        if positions.is_empty() {
            return self.refusal_of_all(now).map(Refused::Error);
        }
        if touched.unscoped {
            let key = keys().find(|key| self.table.lookup(key).is_none());
            return Some(Refused::Error(ErrorReply::quoting(
                "ERR no scope in [cluster] scopes covers the key '",
                key.unwrap_or_default(),
                "'. Use a key under a configured prefix",
            )));
        }
        self.refusal_of(&touched, now)
    }

    /// Before the first view the table says where the keys are.
    fn refusal_of_read(&self, touched: &Touched) -> Option<ErrorReply> {
        let answer = match &self.view {
            Some(view) => view.answer_all_reads(touched),
            None => self.table.writer_of(touched).map(|writer| {
                let other = writer.filter(|writer| *writer != self.own());
                other.map_or(Answer::Here, Answer::Misdirected)
            }),
        };
        answer.map_or_else(
            |split| Some(self.error_of_split(&split)),
            |answer| self.error_of(answer),
        )
    }

    fn error_of_split(&self, split: &Split) -> ErrorReply {
        ErrorReply::Other(split.text(&self.table, self.own()).into())
    }

    fn refusal_of(&self, touched: &Touched, now: Instant) -> Option<Refused> {
        let Some(view) = &self.view else {
            return Some(Refused::Error(FENCED));
        };
        let answer = match view.answer_all(touched, now) {
            Ok(answer) => answer,
            Err(split) => return Some(Refused::Error(self.error_of_split(&split))),
        };
        let error = self.error_of(answer)?;
        let first = touched
            .scopes
            .iter()
            .find(|scope| view.posture(**scope) == Posture::FirstWrite);
        Some(
            match first.filter(|_| answer == Answer::Quiesced(self.own())) {
                Some(scope) => Refused::First(*scope, error),
                None => Refused::Error(error),
            },
        )
    }

    fn error_of(&self, answer: Answer) -> Option<ErrorReply> {
        Some(match answer {
            Answer::Here => return None,
            Answer::Fenced => FENCED,
            Answer::Misdirected(node) => {
                let text = format!("MISDIRECTED writer is {}", address(&self.membership, &node));
                ErrorReply::Other(text.into())
            }
            Answer::Quiesced(node) => {
                let text = format!("QUIESCED migrating to {}", address(&self.membership, &node));
                ErrorReply::Other(text.into())
            }
        })
    }

    /// Commands that concern all keys of this member (`FLUSHALL`): whatever it has that is not on its way.
    fn refusal_of_all(&self, now: Instant) -> Option<ErrorReply> {
        let Some(view) = &self.view else {
            return Some(FENCED);
        };
        let mut answers = self.table.iter().map(|(scope, _)| view.answer(scope, now));
        let in_the_way = answers.find(|answer| match answer {
            Answer::Quiesced(_) | Answer::Fenced => true,
            Answer::Here | Answer::Misdirected(_) => false,
        });
        in_the_way.and_then(|answer| self.error_of(answer))
    }
}
