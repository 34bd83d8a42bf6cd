//! The handshake with a Redis primary. Each request is sent after the reply to the previous one.

use super::{Offset, request};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;

/// The longest line of a reply, or before a snapshot.
const REPLY_BYTES: usize = 64 * 1024;
/// The longest reply to `INFO`, which has a line for each database.
const INFO_BYTES: usize = 512 * 1024;
/// How much of an unexpected reply is quoted.
const QUOTED_BYTES: usize = 200;
/// The length of a replication ID.
const ID_BYTES: usize = 40;
/// The version that kevy claims in `REPLCONF version`. Valkey sends hash field TTLs only to a replica of at least this version.
const VALKEY_VERSION: &[u8] = b"9.0.0";

/// The request whose reply [`identify`] reads.
pub const IDENTIFY: [&str; 3] = ["INFO", "server", "replication"];

/// How a replica introduces itself.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// `masteruser`; empty for the default user.
    pub user: &'a [u8],
    /// `masterauth`; empty for none.
    pub password: &'a [u8],
    /// The host under which the primary is to list the replica.
    pub host: Option<&'a str>,
    /// The replica's own client port.
    pub port: u16,
}

impl Login<'_> {
    /// The `AUTH` request, if there is a password.
    pub fn auth_request(&self) -> Option<Bytes> {
        match (self.user, self.password) {
            (_, []) => None,
            ([], password) => Some(request(&[b"AUTH", password])),
            (user, password) => Some(request(&[b"AUTH", user, password])),
        }
    }
}

/// What kind of server has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A kevy, with its first replication port. 0 means that replicas connect to its client port.
    Kevy(u16),
    /// A kevy that accepts no replicas.
    StandaloneKevy,
    /// A Redis or a Valkey.
    Redis,
    /// The reply does not identify the server.
    Unknown,
}

/// Reads the whole reply to [`IDENTIFY`].
pub fn identify(reply: &[u8]) -> Identity {
    // These errors identify a Redis, because kevy has no passwords and always answers `INFO`. Redis 6 rejects `INFO` with two sections.
    const REFUSALS: [&str; 4] = ["-NOAUTH", "-NOPERM", "-ERR unknown command", "-ERR syntax"];
    let text = String::from_utf8_lossy(reply);
    let field = |name: &str| {
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    };
    if let Some(base) = field("listen_port_base").and_then(|base| base.parse().ok()) {
        Identity::Kevy(base)
    } else if field("streams_on_client_port") == Some("1") {
        Identity::Kevy(0)
    } else if field("kevy_version").is_some() {
        Identity::StandaloneKevy
    } else if field("redis_version").is_some() || REFUSALS.iter().any(|it| text.starts_with(it)) {
        Identity::Redis
    } else {
        Identity::Unknown
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Identify,
    Auth,
    /// An optional `REPLCONF`, whose error reply is ignored.
    Offer,
    Info,
    Psync,
}

/// The outcome of the handshake.
#[derive(Debug)]
pub(super) enum Outcome {
    IsRedis,
    IsKevy(u16),
    /// The reply to the `INFO` before `PSYNC`, which may be an error.
    Info(BytesMut),
    Full(Offset),
    /// The primary accepts a partial resync, with its replication ID if it names one.
    Continue(Option<String>),
}

/// The remaining handshake requests. The first one's bytes are emptied once it is sent.
pub(super) struct Handshaking(VecDeque<(Step, Bytes)>);

impl Handshaking {
    pub(super) fn new(
        login: &Login<'_>,
        is_identified: bool,
        asks_info: bool,
        from: Option<&Offset>,
    ) -> Self {
        let mut steps = VecDeque::new();
        if !is_identified {
            steps.push_back((Step::Identify, request(&IDENTIFY.map(str::as_bytes))));
        }
        steps.extend(login.auth_request().map(|request| (Step::Auth, request)));
        let port = login.port.to_string();
        let offers: [&[&[u8]]; 3] = [
            &[b"REPLCONF", b"listening-port", port.as_bytes()],
            &[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"],
            &[b"REPLCONF", b"version", VALKEY_VERSION],
        ];
        steps.extend(offers.map(|words| (Step::Offer, request(words))));
        let announce = |host: &str| request(&[b"REPLCONF", b"ip-address", host.as_bytes()]);
        steps.extend(login.host.map(|host| (Step::Offer, announce(host))));
        steps.extend(asks_info.then(|| (Step::Info, request(&[b"INFO"]))));
        let next = from.map_or("-1".into(), |from| (from.bytes + 1).to_string());
        let id = from.map_or("?", |from| &from.id);
        let psync = request(&[b"PSYNC", id.as_bytes(), next.as_bytes()]);
        steps.push_back((Step::Psync, psync));
        Self(steps)
    }

    pub(super) fn poll_transmit(&mut self) -> Option<Bytes> {
        let (_, request) = self.0.front_mut()?;
        Some(std::mem::take(request)).filter(|request| !request.is_empty())
    }

    /// Consumes replies until one decides the outcome of the handshake.
    pub(super) fn advance(&mut self, input: &mut BytesMut) -> Result<Option<Outcome>, String> {
        while let Some(reply) = take_reply(input)?
            && let Some((step, _)) = self.0.pop_front()
        {
            match step {
                Step::Identify => return identified(&reply).map(Some),
                Step::Auth if !reply.starts_with(b"+") => return Err(refused_password(&reply)),
                Step::Auth | Step::Offer => {}
                Step::Info => return Ok(Some(Outcome::Info(reply))),
                Step::Psync => return synchronized(&reply).map(Some),
            }
        }
        Ok(None)
    }
}

/// Prints only the names of the handshake steps, because the encoded `AUTH` request contains the password.
impl std::fmt::Debug for Handshaking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let steps = self.0.iter().map(|(step, _)| step);
        f.debug_list().entries(steps).finish()
    }
}

fn identified(reply: &[u8]) -> Result<Outcome, String> {
    match identify(reply) {
        Identity::Kevy(port_base) => Ok(Outcome::IsKevy(port_base)),
        Identity::Redis => Ok(Outcome::IsRedis),
        Identity::StandaloneKevy => {
            Err("it is a kevy that accepts no replicas: switch its log on (CONFIG SET appendonly yes), or give it save points".into())
        }
        Identity::Unknown => Err(format!("it answers INFO with {}", quoted(reply))),
    }
}

/// Describes a failed `AUTH`. The reply is not quoted, because it may repeat the password.
fn refused_password(reply: &[u8]) -> String {
    if reply.starts_with(b"-WRONGPASS") {
        "it refuses the password (WRONGPASS): check masterauth and masteruser".into()
    } else {
        "it refuses AUTH: if it has no password, clear masterauth".into()
    }
}

fn synchronized(reply: &[u8]) -> Result<Outcome, String> {
    let text = String::from_utf8_lossy(reply);
    let is_id = |id: &str| id.len() == ID_BYTES && id.bytes().all(|it| it.is_ascii_alphanumeric());
    match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        ["+FULLRESYNC", id, offset, ..]
            if is_id(id)
                && let Ok(bytes @ 0..) = offset.parse::<i64>() =>
        {
            let (id, bytes) = (id.into(), bytes as u64);
            Ok(Outcome::Full(Offset { id, bytes }))
        }
        ["+CONTINUE"] => Ok(Outcome::Continue(None)),
        ["+CONTINUE", id, ..] if is_id(id) => Ok(Outcome::Continue(Some(id.into()))),
        ["-NOAUTH", ..] => Err("it wants a password (NOAUTH): set masterauth".into()),
        _ => Err(format!("it answers PSYNC with {}", quoted(reply))),
    }
}

pub(super) fn quoted(reply: &[u8]) -> String {
    let shown = reply[..reply.len().min(QUOTED_BYTES)].trim_ascii_end();
    format!("\"{}\"", shown.escape_ascii())
}

/// Skips the keep-alive newlines of a busy primary, and returns the length of the next line including its terminator.
pub(super) fn first_line(input: &mut BytesMut) -> Result<Option<usize>, String> {
    let newlines = input.iter().take_while(|byte| **byte == b'\n').count();
    input.advance(newlines);
    match input.iter().take(REPLY_BYTES).position(|it| *it == b'\n') {
        None if input.len() >= REPLY_BYTES => Err("its reply is too long".into()),
        end => Ok(end.map(|end| end + 1)),
    }
}

/// Removes one complete reply from `input`: a line, or a bulk string with its header.
fn take_reply(input: &mut BytesMut) -> Result<Option<BytesMut>, String> {
    let Some(mut length) = first_line(input)? else {
        return Ok(None);
    };
    if let Some(digits) = input[..length].strip_prefix(b"$") {
        let body = String::from_utf8_lossy(digits).trim_end().parse::<usize>();
        let body = body.ok().filter(|body| *body <= INFO_BYTES);
        length += body.ok_or("its reply is too long")? + 2;
    }
    Ok((input.len() >= length).then(|| input.split_to(length)))
}
