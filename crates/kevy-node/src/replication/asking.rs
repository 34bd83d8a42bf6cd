//! Requests that shard 0 sends to another server's client port, each over a new connection.

use super::Replication;
use super::links::REDIS_LINK;
use crate::base::Env;
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::{encode_request, reply_length};
use kevy_replicate::psync::LONGEST_STEP_BYTES;

/// The size limit of another server's reply to a query. Queries that fetch JSON documents have a larger one.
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
    /// The upstream Redis is asked for the values of JSON documents.
    Documents,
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

    /// Sends `count` requests to the client port at `address`.
    pub(super) fn ask(
        &mut self,
        env: &mut Env,
        subject: Subject,
        address: String,
        requests: Bytes,
        count: usize,
    ) {
        self.forget_question(subject);
        let kind = match subject {
            Subject::Change => QUESTION,
            Subject::Fields | Subject::Documents => QUESTION | REDIS_LINK,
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

    /// Fails the pending query about `subject`, and closes its connection.
    pub(super) fn time_question_out(&mut self, env: &mut Env, subject: Subject) {
        if let Some(&Question { number, .. }) =
            self.questions.iter().find(|it| it.subject == subject)
        {
            self.question_failed(env, number, "it does not answer");
            self.close_question(env, number);
        }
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
        while question.missing_replies > 0 {
            match reply_length(&question.answer[question.complete_bytes..]) {
                Ok(Some(length)) => {
                    question.complete_bytes += length;
                    question.missing_replies -= 1;
                }
                Ok(None) => break,
                // The reply is not valid RESP, so stop waiting for more. The query's handler gets the bytes, and reports the error.
                Err(_) => question.missing_replies = 0,
            }
        }
        let max_bytes = match question.subject {
            Subject::Change | Subject::Fields => MAX_REPLY_BYTES,
            Subject::Documents => LONGEST_STEP_BYTES as usize,
        };
        if question.missing_replies == 0 {
            self.end_question(env, number, None);
        } else if question.answer.len() - question.complete_bytes > max_bytes {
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
            Subject::Documents => self.take_document_answer(env, answer),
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

/// A field of an `INFO` text.
pub(super) fn field<'a>(text: &'a [u8], name: &str) -> Option<&'a str> {
    let text = std::str::from_utf8(text).ok()?;
    let mut lines = text.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
