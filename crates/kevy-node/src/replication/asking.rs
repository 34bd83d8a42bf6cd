//! Requests that shard 0 sends to another server's client port, each over a new connection.

use super::Replication;
use super::links::REDIS_LINK;
use crate::base::Env;
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::encode_request;

/// The size limit of a reply.
const MAX_REPLY_BYTES: usize = 64 * 1024;
/// The bit that distinguishes the number of a query connection from that of a replication connection.
pub(super) const QUESTION: u64 = 1 << 63;

/// The purpose of a query, which determines the handler of its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// `REPLICAOF` or `FAILOVER` queries the server that it names.
    Change,
    /// The upstream Redis is asked whether hash fields exist.
    Fields,
}

/// A query to another server that awaits its replies.
#[derive(Debug)]
pub(super) struct Question {
    subject: Subject,
    number: u64,
    requests: Bytes,
    answer: BytesMut,
    /// The length of the complete replies in `answer`.
    complete_bytes: usize,
    missing_replies: usize,
}

impl Replication {
    /// Sends `request` to the client port at `address`. The reply is passed to `take_node_answer`.
    pub(super) fn ask_node(&mut self, env: &mut Env, address: &str, request: &[&str]) {
        let mut encoded = BytesMut::new();
        encode_request(request.iter().map(|word| word.as_bytes()), &mut encoded);
        self.ask(env, Subject::Change, address.into(), encoded.freeze(), 1);
    }

    /// Sends `count` requests, each of which has a line or a string as its reply. Returns the number of the connection.
    pub(super) fn ask(
        &mut self,
        env: &mut Env,
        subject: Subject,
        address: String,
        requests: Bytes,
        count: usize,
    ) -> u64 {
        self.forget_question(subject);
        let kind = match subject {
            Subject::Change => QUESTION,
            Subject::Fields => QUESTION | REDIS_LINK,
        };
        let number = kind | (env.rng().next_u64() % REDIS_LINK);
        self.questions.push(Question {
            subject,
            number,
            requests,
            answer: BytesMut::new(),
            complete_bytes: 0,
            missing_replies: count,
        });
        self.ask_to_connect(number, address);
        number
    }

    /// The requests to send, if this connection was made for a pending question.
    pub(super) fn question_of(&self, number: u64) -> Option<Bytes> {
        let question = self.questions.iter().find(|it| it.number == number)?;
        Some(question.requests.clone())
    }

    /// Fails a query, because its connection could not be opened or was closed.
    pub(super) fn question_failed(&mut self, env: &Env, number: u64, reason: &str) {
        self.end_question(env, number, Some(reason));
    }

    /// Handles reply bytes. Returns whether the query has ended, so that the connection can be closed.
    pub(super) fn answer_bytes(&mut self, env: &Env, number: u64, bytes: &[u8]) -> bool {
        let Some(question) = self.questions.iter_mut().find(|it| it.number == number) else {
            return true;
        };
        debug_assert!(
            question.complete_bytes <= question.answer.len(),
            "only received bytes count as complete replies"
        );
        question.answer.extend_from_slice(bytes);
        while question.missing_replies > 0
            && let Some(length) = reply_length(&question.answer[question.complete_bytes..])
        {
            question.complete_bytes += length;
            question.missing_replies -= 1;
        }
        if question.missing_replies == 0 {
            self.end_question(env, number, None);
        } else if question.answer.len() - question.complete_bytes > MAX_REPLY_BYTES {
            self.question_failed(env, number, "its answer is too long");
        } else {
            return false;
        }
        true
    }

    fn end_question(&mut self, env: &Env, number: u64, failure: Option<&str>) {
        let Some(at) = self.questions.iter().position(|it| it.number == number) else {
            return;
        };
        let question = self.questions.swap_remove(at);
        let answer = failure.map_or(Ok(&question.answer[..]), Err);
        match question.subject {
            Subject::Change => self.take_node_answer(env, answer),
            Subject::Fields => self.take_field_answer(answer),
        }
    }

    /// Cancels the pending query of a role change.
    pub(super) fn forget_asked_node(&mut self) {
        self.forget_question(Subject::Change);
    }

    fn forget_question(&mut self, subject: Subject) {
        self.questions.retain(|it| it.subject != subject);
    }
}

/// The length of the first reply, a line or a string, if it is all there.
fn reply_length(replies: &[u8]) -> Option<usize> {
    let end = replies.windows(2).position(|two| two == b"\r\n")?;
    let body = match replies.split_first() {
        Some((b'$' | b'=', rest)) => {
            let length = std::str::from_utf8(&rest[..end - 1]).ok();
            let length = length.and_then(|length| length.parse::<usize>().ok());
            length.map_or(0, |length| length.saturating_add(2))
        }
        Some(_) | None => 0,
    };
    Some(body.saturating_add(end + 2)).filter(|length| *length <= replies.len())
}

#[cfg(test)]
mod tests {
    use super::reply_length;

    #[test]
    fn a_reply_counts_as_complete_only_once_its_last_byte_has_arrived() {
        for reply in [
            &b"+OK\r\n"[..],
            b"-ERR no\r\n",
            b"$5\r\nab\r\nc\r\n",
            b"=0\r\n\r\n",
        ] {
            for length in 0..reply.len() {
                assert_eq!(
                    reply_length(&reply[..length]),
                    None,
                    "{length} of {reply:?}"
                );
            }
            assert_eq!(reply_length(reply), Some(reply.len()));
            assert_eq!(reply_length(&reply.repeat(2)), Some(reply.len()));
        }
    }
}
