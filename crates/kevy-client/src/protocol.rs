//! The protocol state machine of one connection. It encodes requests and decodes replies, without I/O.
//!
//! The blocking and tokio clients share it, and tests can feed it byte by byte. It matches each reply to the
//! oldest unanswered request, and separates out-of-band pushes from replies. It also discards the replies to
//! abandoned requests, so that the connection stays usable after a timeout or a cancelled future.

use bytes::{Buf, BytesMut};
use kevy_proto::resp::values::ValueFault;
use kevy_proto::resp::{Reply, ReplyDecoder, encode_request};

use crate::examples::run_example;
use crate::{KevyError, KevyResult};

/// The protocol state machine of one connection.
///
/// ```
/// use kevy_client::Reply;
/// use kevy_client::protocol::{Conversation, Event};
///
/// let mut conversation = Conversation::new();
/// conversation.request([&b"GET"[..], b"k"].into_iter());
/// assert_eq!(conversation.transmit(), b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
/// conversation.transmitted(conversation.transmit().len());
///
/// conversation.handle_bytes(b"$1\r\n");
/// assert_eq!(conversation.poll_event()?, None);
/// conversation.handle_bytes(b"v\r\n");
/// let event = conversation.poll_event()?;
/// assert_eq!(event, Some(Event::Reply(Reply::Bulk("v".into()))));
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Debug, Default)]
pub struct Conversation {
    /// Requests not yet transmitted.
    outgoing: BytesMut,
    /// Received bytes that have not been decoded into a reply yet.
    incoming: BytesMut,
    decoder: ReplyDecoder,
    /// The number of unanswered requests whose replies will be discarded. They precede the awaited requests.
    abandoned: usize,
    /// The number of unanswered requests whose replies will be returned.
    awaited: usize,
    /// Whether replies may come without a request, as RESP2's published messages do.
    listening: bool,
}

/// A reply or a push message from the server.
///
/// ```
/// use kevy_client::Reply;
/// use kevy_client::protocol::{Conversation, Event};
///
/// let mut conversation = Conversation::new();
/// conversation.request([&b"PING"[..]].into_iter());
/// conversation.handle_bytes(b">2\r\n+invalidate\r\n_\r\n+PONG\r\n");
/// assert!(matches!(conversation.poll_event()?, Some(Event::Push(_))));
/// assert_eq!(conversation.poll_event()?, Some(Event::Reply(Reply::Simple("PONG".into()))));
/// # Ok::<(), kevy_client::KevyError>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The reply to the oldest unanswered request. On a pub/sub connection, any value that is not a RESP3 push.
    Reply(Reply),
    /// An out-of-band RESP3 message. The first element names its kind.
    Push(Vec<Reply>),
}

impl Conversation {
    /// Creates the state for a new connection.
    #[doc = run_example!("assert!(Conversation::new().transmit().is_empty());")]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the state for a pub/sub connection, on which replies may arrive without a request.
    #[doc = run_example!("let mut conversation = Conversation::listening();
conversation.handle_bytes(b\"*0\\r\\n\");
assert_eq!(conversation.poll_event()?, Some(Event::Reply(Reply::Array(vec![]))));")]
    pub fn listening() -> Self {
        Self {
            listening: true,
            ..Self::default()
        }
    }

    /// Adds a request, the command's name first, and expects one reply to it.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
assert_eq!(conversation.awaited(), 1);")]
    pub fn request<'a>(&mut self, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        encode_request(args, &mut self.outgoing);
        self.awaited += 1;
    }

    /// The bytes to transmit next.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
assert_eq!(conversation.transmit(), b\"*1\\r\\n$4\\r\\nPING\\r\\n\");")]
    pub fn transmit(&self) -> &[u8] {
        &self.outgoing
    }

    /// Records that the first `count` bytes of [`transmit`](Self::transmit) have been sent.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
conversation.transmitted(4);
assert_eq!(conversation.transmit(), b\"$4\\r\\nPING\\r\\n\");")]
    pub fn transmitted(&mut self, count: usize) {
        self.outgoing.advance(count.min(self.outgoing.len()));
    }

    /// Buffers received bytes. Afterwards, call [`poll_event`](Self::poll_event) until it returns `None`, so
    /// that at most one partial reply stays in the buffer.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
conversation.handle_bytes(b\"+PONG\\r\\n\");
assert!(conversation.poll_event()?.is_some());")]
    pub fn handle_bytes(&mut self, bytes: &[u8]) {
        self.incoming.extend_from_slice(bytes);
    }

    /// The next reply or push, or `None` until more bytes come.
    ///
    /// # Errors
    ///
    /// [`KevyError::Protocol`] for a malformed or unsolicited reply. The caller must then close the connection.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
assert_eq!(conversation.poll_event()?, None);")]
    pub fn poll_event(&mut self) -> KevyResult<Option<Event>> {
        while let Some((reply, length)) = self.decoder.decode(&self.incoming)? {
            self.incoming.advance(length);
            if let Reply::Push(items) = reply {
                return Ok(Some(Event::Push(items)));
            }
            if self.listening {
                return Ok(Some(Event::Reply(reply)));
            }
            if self.abandoned > 0 {
                self.abandoned -= 1;
                continue;
            }
            if self.awaited == 0 {
                let fault = KevyError::from(ValueFault::unexpected(&reply));
                return Err(KevyError::Protocol(format!(
                    "{fault}, sent without a request"
                )));
            }
            self.awaited -= 1;
            return Ok(Some(Event::Reply(reply)));
        }
        Ok(None)
    }

    /// How many requests wait for their reply.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
conversation.handle_bytes(b\"+PONG\\r\\n\");
conversation.poll_event()?;
assert_eq!(conversation.awaited(), 0);")]
    pub fn awaited(&self) -> usize {
        self.awaited
    }

    /// Abandons all unanswered requests. They are still transmitted in full, but their replies are discarded.
    #[doc = run_example!("let mut conversation = Conversation::new();
conversation.request([&b\"PING\"[..]].into_iter());
conversation.abandon();
conversation.handle_bytes(b\"+PONG\\r\\n\");
assert_eq!(conversation.poll_event()?, None);")]
    pub fn abandon(&mut self) {
        self.abandoned += std::mem::take(&mut self.awaited);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn asked(requests: usize) -> Conversation {
        let mut conversation = Conversation::new();
        for _ in 0..requests {
            conversation.request([&b"PING"[..]].into_iter());
        }
        conversation.transmitted(usize::MAX);
        conversation
    }

    fn events(conversation: &mut Conversation) -> Vec<Event> {
        std::iter::from_fn(|| conversation.poll_event().unwrap()).collect()
    }

    fn number(number: i64) -> Event {
        Event::Reply(Reply::Integer(number))
    }

    const STREAM: &[u8] =
        b":1\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n-ERR no\r\n*2\r\n$-1\r\n:7\r\n";

    fn expected() -> Vec<Event> {
        let bulk = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        vec![
            number(1),
            Event::Push(vec![bulk("invalidate"), Reply::Array(vec![bulk("k")])]),
            Event::Reply(Reply::Error(Bytes::from_static(b"ERR no"))),
            Event::Reply(Reply::Array(vec![Reply::Null, Reply::Integer(7)])),
        ]
    }

    #[test]
    fn server_output_decodes_to_the_same_replies_and_pushes_however_it_is_split() {
        for cut in 0..=STREAM.len() {
            let mut conversation = asked(3);
            let mut found = Vec::new();
            for part in [&STREAM[..cut], &STREAM[cut..]] {
                conversation.handle_bytes(part);
                found.extend(events(&mut conversation));
            }
            assert_eq!(found, expected(), "cut at {cut}");
            assert_eq!(conversation.awaited(), 0);
        }
        let mut conversation = asked(3);
        let mut found = Vec::new();
        for byte in STREAM.chunks(1) {
            conversation.handle_bytes(byte);
            found.extend(events(&mut conversation));
        }
        assert_eq!(found, expected());
    }

    #[test]
    fn replies_of_abandoned_requests_are_dropped() {
        let mut conversation = asked(2);
        conversation.handle_bytes(b":1");
        assert_eq!(conversation.poll_event().unwrap(), None);
        conversation.abandon();
        conversation.request([&b"GET"[..], b"k"].into_iter());
        conversation.handle_bytes(b"\r\n-ERR 2\r\n:3\r\n");
        assert_eq!(events(&mut conversation), [number(3)]);
        assert_eq!(conversation.awaited(), 0);
    }

    #[test]
    fn an_abandoned_request_is_still_transmitted_whole() {
        let mut conversation = Conversation::new();
        conversation.request([&b"PING"[..]].into_iter());
        conversation.transmitted(3);
        conversation.abandon();
        conversation.request([&b"A"[..]].into_iter());
        assert_eq!(
            conversation.transmit(),
            b"\n$4\r\nPING\r\n*1\r\n$1\r\nA\r\n"
        );
    }

    #[test]
    fn an_unsolicited_reply_is_an_error_except_for_a_subscriber() {
        let mut conversation = asked(1);
        conversation.handle_bytes(b":1\r\n:2\r\n");
        assert_eq!(conversation.poll_event().unwrap(), Some(number(1)));
        let error = conversation.poll_event().unwrap_err();
        assert!(error.to_string().contains("without a request"), "{error}");

        let mut listening = Conversation::listening();
        listening.handle_bytes(b":1\r\n:2\r\n");
        assert_eq!(events(&mut listening), [number(1), number(2)]);
    }

    #[test]
    fn input_that_is_not_resp_is_a_protocol_error() {
        let mut conversation = asked(1);
        conversation.handle_bytes(b"HTTP/1.1 400\r\n");
        assert!(matches!(
            conversation.poll_event(),
            Err(KevyError::Protocol(_))
        ));
    }
}
