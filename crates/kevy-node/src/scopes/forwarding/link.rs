//! One client's connection to one other member: requests go out in order, and replies are matched to them by that order.

use crate::base::Slot;
use crate::scripting::Scripts;
use bytes::{Buf, BytesMut};
use kevy_log::clients::Client;
use kevy_member::group::Definitions;
use kevy_proto::group::Addressee;
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::{ReplyDecoder, RespVersion, encode_request};
use kevy_proto::time::Instant;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// How many SHA1 digests of scripts already sent with `SCRIPT LOAD` a connection remembers. At this limit it forgets them all, and sends
/// each script again when needed.
const LOADED_SCRIPTS: usize = 1024;
/// The delay before function libraries are resent after the member has refused them, for example because its disk fails.
const LIBRARIES_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// A reply for a client: the number of its request, and the bytes.
pub(crate) type Relayed = (ConnectionId, u64, BytesMut);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Greeting,
    /// The reply to a request that the client did not make.
    Discarded,
    Library,
    Reply(u64),
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(super) client: ConnectionId,
    /// The member's index in the member list.
    pub(super) member: usize,
    pub(super) address: String,
    pub(super) slot: Option<Slot>,
    /// The client has disconnected. The link ends once the member has run what was sent.
    pub(super) is_orphan: bool,
    output: BytesMut,
    /// Requests wait here until the member has accepted the handshake. If the connection fails before that, they are known not to have
    /// run.
    held: Option<BytesMut>,
    input: BytesMut,
    decoder: ReplyDecoder,
    expected: VecDeque<Expected>,
    version: RespVersion,
    database: u32,
    /// The number under which the log names the client whose details were last sent.
    named: u64,
    scripts: BTreeSet<[u8; 40]>,
    /// The version of the function libraries that was last sent to the member, and when.
    libraries: Option<(u64, Instant)>,
    has_refused_library: bool,
    /// The member may still watch keys for this connection.
    is_watching: bool,
}

impl Link {
    pub(super) fn new(
        client: ConnectionId,
        member: usize,
        address: String,
        to: Option<Addressee>,
    ) -> Self {
        let mut output = BytesMut::new();
        let to = to.map(|to| to.to_string());
        let mut greeting = vec![&b"SCOPE"[..], b"NOFORWARD"];
        greeting.extend(to.as_deref().map(str::as_bytes));
        encode_request(greeting, &mut output);
        Self {
            client,
            member,
            address,
            slot: None,
            is_orphan: false,
            output,
            held: Some(BytesMut::new()),
            input: BytesMut::new(),
            decoder: ReplyDecoder::new(),
            expected: VecDeque::from([Expected::Greeting]),
            version: RespVersion::V2,
            database: 0,
            named: 0,
            scripts: BTreeSet::new(),
            libraries: None,
            has_refused_library: false,
            is_watching: false,
        }
    }

    /// Queues a request. Its reply goes to the client under the given request number, or is dropped without one.
    pub(crate) fn send(&mut self, words: &[&[u8]], reply: Option<u64>) {
        let out = self.held.as_mut().unwrap_or(&mut self.output);
        encode_request(words.iter().copied(), out);
        self.expected
            .push_back(reply.map_or(Expected::Discarded, Expected::Reply));
    }

    /// Sends `HELLO` if necessary, so that later replies use this RESP version.
    pub(crate) fn use_version(&mut self, version: RespVersion) {
        if std::mem::replace(&mut self.version, version) != version {
            let number = if version == RespVersion::V3 {
                b"3"
            } else {
                b"2"
            };
            self.send(&[b"HELLO", number], None);
        }
    }

    /// Sends `SELECT` if necessary. A member that refuses the database closes the connection.
    pub(crate) fn use_database(&mut self, database: u32) {
        if std::mem::replace(&mut self.database, database) != database {
            self.send(&[b"SELECT", database.to_string().as_bytes()], None);
        }
    }

    /// Sends the details of the client, if they have changed. A member of release 0.2.1 refuses them, which does no harm.
    pub(crate) fn use_client(&mut self, client: &Client) {
        if std::mem::replace(&mut self.named, client.number()) != client.number() {
            let it = client.details();
            self.send(
                &[
                    b"SCOPE", b"CLIENT", it.address, it.name, it.library, it.version,
                ],
                None,
            );
        }
    }

    /// Loads a script on the member, since the client may have loaded it only here. It is sent once per link unless `is_forced`.
    pub(crate) fn load_script(&mut self, digest: [u8; 40], source: &[u8], is_forced: bool) {
        if self.scripts.len() >= LOADED_SCRIPTS {
            self.scripts.clear();
        }
        if self.scripts.insert(digest) || is_forced {
            self.send(&[b"SCRIPT", b"LOAD", source], None);
        }
    }

    /// Sends the function libraries and search definitions, if any has changed since they were last sent.
    pub(crate) fn share_libraries(
        &mut self,
        scripts: &Scripts,
        definitions: &Definitions,
        now: Instant,
    ) {
        let known = self
            .libraries
            .filter(|(_, at)| !self.has_refused_library || now < *at + LIBRARIES_AGAIN_AFTER);
        let version = scripts.library_change_count() + definitions.version();
        if known.is_some_and(|(sent, _)| sent == version) {
            return;
        }
        (self.libraries, self.has_refused_library) = (Some((version, now)), false);
        for change in [scripts.library_changes(), definitions.last_changes()]
            .into_iter()
            .flatten()
        {
            let at = change.at.to_string();
            let words = [
                &b"SCOPE"[..],
                b"LIBRARY",
                change.name.as_bytes(),
                at.as_bytes(),
            ];
            let out = self.held.as_mut().unwrap_or(&mut self.output);
            let words: Vec<_> = words.into_iter().chain(change.code.as_deref()).collect();
            encode_request(words, out);
            self.expected.push_back(Expected::Library);
        }
    }

    /// Sends `UNWATCH` before `WATCH` or `MULTI` if the member has stale watches. `keeps` means that the client still
    /// needs them. `will_watch` says whether keys are watched after the next request.
    pub(crate) fn settle_watches(&mut self, keeps: bool, will_watch: bool) {
        if std::mem::replace(&mut self.is_watching, will_watch) && !keeps {
            self.send(&[b"UNWATCH"], None);
        }
    }

    pub(super) fn output(&self) -> &[u8] {
        &self.output
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output.len() + self.held.as_ref().map_or(0, BytesMut::len)
    }

    pub(super) fn sent(&mut self, count: usize) {
        self.output.advance(count);
        if self.output.is_empty() {
            self.output = BytesMut::new();
        }
    }

    /// Whether any request of the client may have reached the member.
    pub(super) fn has_sent(&self) -> bool {
        self.held.is_none()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.expected.is_empty()
    }

    /// Decodes bytes from the member, and appends the complete replies to `replies`.
    ///
    /// # Errors
    /// If the member refuses the greeting or violates the protocol. The link must then be closed.
    pub(super) fn take_bytes(
        &mut self,
        bytes: &[u8],
        replies: &mut VecDeque<Relayed>,
    ) -> Result<(), String> {
        self.input.extend_from_slice(bytes);
        while let Some((_, length)) = self
            .decoder
            .decode(&self.input)
            .map_err(|fault| fault.to_string())?
        {
            let reply = self.input.split_to(length);
            match self.expected.pop_front() {
                Some(Expected::Greeting) if *reply == *b"+OK\r\n" => {
                    self.output.unsplit(self.held.take().unwrap_or_default());
                }
                Some(Expected::Discarded) => {}
                Some(Expected::Library) => self.has_refused_library |= reply.starts_with(b"-"),
                Some(Expected::Reply(number)) => {
                    if reply.starts_with(b"-NOSCRIPT") {
                        self.scripts.clear();
                    }
                    replies.push_back((self.client, number, reply));
                }
                Some(Expected::Greeting) | None => {
                    let start = &reply[..reply.len().min(128)];
                    return Err(format!("it said {}", start.escape_ascii()));
                }
            }
        }
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        Ok(())
    }

    /// Ends the link. Every unanswered request gets an error, and is never resent.
    pub(super) fn fail(self, was_sent: bool, replies: &mut VecDeque<Relayed>) {
        let address = &self.address;
        let error = if was_sent {
            format!(
                "-ERR the connection to the writer at {address} was lost; the command may or may not have run\r\n"
            )
        } else {
            format!("-MISDIRECTED writer is {address}\r\n")
        };
        for expected in self.expected {
            if let Expected::Reply(number) = expected {
                replies.push_back((self.client, number, error.as_bytes().into()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> Link {
        let mut link = Link::new(ConnectionId(7), 1, "b:6004".into(), None);
        link.use_version(RespVersion::V3);
        link.send(&[b"INCR", b"n"], Some(4));
        link.send(&[b"GET", b"n"], Some(5));
        link
    }

    fn texts(replies: VecDeque<Relayed>) -> Vec<(u64, String)> {
        let text = |(_, number, bytes): Relayed| (number, String::from_utf8_lossy(&bytes).into());
        replies.into_iter().map(text).collect()
    }

    #[test]
    fn replies_are_matched_to_requests_in_order_however_the_input_is_split() {
        let bytes = b"+OK\r\n%1\r\n+proto\r\n:3\r\n:1\r\n$1\r\n1\r\n";
        for size in 1..bytes.len() {
            let (mut link, mut replies) = (link(), VecDeque::new());
            for piece in bytes.chunks(size) {
                link.take_bytes(piece, &mut replies).unwrap();
            }
            assert_eq!(
                texts(replies),
                [(4, ":1\r\n".into()), (5, "$1\r\n1\r\n".into())]
            );
            assert!(link.is_idle());
        }
    }

    #[test]
    fn no_request_is_forwarded_to_a_member_that_refuses_the_handshake() {
        let (mut link, mut replies) = (link(), VecDeque::new());
        assert_eq!(link.output(), b"*2\r\n$5\r\nSCOPE\r\n$9\r\nNOFORWARD\r\n");
        assert!(link.take_bytes(b"-ERR max\r\n", &mut replies).is_err());
        let was_sent = link.has_sent();
        link.fail(was_sent, &mut replies);
        let refusal = || String::from("-MISDIRECTED writer is b:6004\r\n");
        assert_eq!(texts(replies), [(4, refusal()), (5, refusal())]);
    }

    #[test]
    fn a_request_in_flight_when_the_link_fails_is_reported_as_having_an_unknown_outcome() {
        let (mut link, mut replies) = (link(), VecDeque::new());
        link.take_bytes(b"+OK\r\n%0\r\n:1\r\n", &mut replies)
            .unwrap();
        let was_sent = link.has_sent();
        link.fail(was_sent, &mut replies);
        let replies = texts(replies);
        assert_eq!((replies.len(), replies[0].1.as_str()), (2, ":1\r\n"));
        assert!(replies[1].1.ends_with("may or may not have run\r\n"));
    }
}
