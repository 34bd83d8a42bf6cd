//! A question to another node, put to the port of its clients: one request, one reply, on shard 0.

use super::Replication;
use crate::base::Env;
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::encode_request;

/// The most that is read of an answer.
const MAX_ANSWER_BYTES: usize = 64 * 1024;
/// Numbers of connections for questions have this bit; those of sinks do not.
pub(super) const QUESTION: u64 = 1 << 63;

/// A question under way.
#[derive(Debug)]
pub(super) struct Question {
    number: u64,
    request: Bytes,
    answer: BytesMut,
}

impl Replication {
    /// Asks the node whose clients connect to `address`; what it answers comes to `take_node_answer`.
    pub(super) fn ask_node(&mut self, env: &mut Env, address: &str, request: &[&str]) {
        self.forget_asked_node();
        let number = QUESTION | (env.rng().next_u64() >> 1);
        let mut encoded = BytesMut::new();
        encode_request(request.iter().map(|word| word.as_bytes()), &mut encoded);
        self.question = Some(Question {
            number,
            request: encoded.freeze(),
            answer: BytesMut::new(),
        });
        self.ask_to_connect(number, address.into());
    }

    /// Whether a connection is for the question under way; then its request.
    pub(super) fn question_of(&self, number: u64) -> Option<Bytes> {
        let question = self.question.as_ref()?;
        (question.number == number).then(|| question.request.clone())
    }

    /// The connection for a question could not be made, or has ended.
    pub(super) fn question_failed(&mut self, env: &Env, number: u64, reason: &str) {
        if self
            .question
            .take_if(|question| question.number == number)
            .is_some()
        {
            self.take_node_answer(env, Err(reason));
        }
    }

    /// Bytes of the answer came; whether it is complete, so that the connection can go.
    pub(super) fn answer_bytes(&mut self, env: &Env, number: u64, bytes: &[u8]) -> bool {
        let Some(question) = self
            .question
            .as_mut()
            .filter(|question| question.number == number)
        else {
            return true;
        };
        question.answer.extend_from_slice(bytes);
        if question.answer.len() > MAX_ANSWER_BYTES {
            self.question_failed(env, number, "its answer is too long");
            return true;
        }
        if !is_complete(&question.answer) {
            return false;
        }
        if let Some(question) = self.question.take() {
            self.take_node_answer(env, Ok(&question.answer));
        }
        true
    }

    /// Nobody waits for an answer any more.
    pub(super) fn forget_asked_node(&mut self) {
        self.question = None;
    }
}

/// Whether a reply, a line or a string, is all there.
fn is_complete(reply: &[u8]) -> bool {
    let Some(end) = reply.windows(2).position(|two| two == b"\r\n") else {
        return false;
    };
    match reply.split_first() {
        Some((b'$' | b'=', rest)) => {
            let length = std::str::from_utf8(&rest[..end - 1]).ok();
            let length = length.and_then(|length| length.parse::<usize>().ok());
            length.is_none_or(|length| reply.len() >= end + 2 + length.saturating_add(2))
        }
        Some(_) | None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::is_complete;

    #[test]
    fn a_reply_is_complete_with_its_last_byte() {
        for reply in [
            &b"+OK\r\n"[..],
            b"-ERR no\r\n",
            b"$5\r\nab\r\nc\r\n",
            b"=0\r\n\r\n",
        ] {
            for length in 0..reply.len() {
                assert!(!is_complete(&reply[..length]), "{length} of {reply:?}");
            }
            assert!(is_complete(reply));
        }
    }
}
