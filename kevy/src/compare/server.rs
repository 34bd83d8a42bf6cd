//! One of the two servers: requests are sent in pipelines, and replies read one at a time.

use crate::endpoint::{Connection, Endpoint, unexpected};
use crate::info::Info;
use bytes::{Buf, Bytes, BytesMut};
use kevy_proto::resp::{Reply, ReplyDecoder, encode_request};
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;
use std::{fmt, io};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the server may send nothing.
const READ_TIMEOUT: Duration = Duration::from_mins(1);
const READ_BYTES: usize = 64 * 1024;

pub(super) struct Server {
    endpoint: Endpoint,
    connection: Box<dyn Connection>,
    output: BytesMut,
    input: BytesMut,
    piece: Box<[u8]>,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.endpoint.fmt(f)
    }
}

impl Server {
    /// Connects, and logs in if the server asks for that.
    pub(super) fn open(endpoint: &Endpoint, user: Option<&str>) -> io::Result<Self> {
        let connection = endpoint.connect(CONNECT_TIMEOUT, READ_TIMEOUT);
        let mut server = Self {
            connection: connection.map_err(|error| {
                io::Error::other(format!(
                    "{endpoint}: {error}. Name a running server as HOST:PORT"
                ))
            })?,
            endpoint: endpoint.clone(),
            output: BytesMut::new(),
            input: BytesMut::new(),
            piece: vec![0; READ_BYTES].into(),
        };
        server.send(&[b"PING"]);
        server.flush()?;
        if matches!(server.read()?, Reply::Error(text) if text.starts_with(b"NOAUTH")) {
            let password = std::env::var_os("REDISCLI_AUTH");
            let password = password
                .ok_or_else(|| server.fault("it wants a password: put that in REDISCLI_AUTH"))?;
            // Not the server's words, which may repeat the password.
            let login = server.call(&[
                b"AUTH",
                user.unwrap_or("default").as_bytes(),
                &password.into_vec(),
            ]);
            login.map_err(|_| {
                server.fault("it refuses the password: check REDISCLI_AUTH and --user")
            })?;
        }
        Ok(server)
    }

    pub(super) fn fault(&self, what: impl fmt::Display) -> io::Error {
        io::Error::other(format!("{self}: {what}"))
    }

    pub(super) fn send(&mut self, words: &[&[u8]]) {
        encode_request(words.iter().copied(), &mut self.output);
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let written = self.connection.write_all(&self.output);
        self.output.clear();
        written.map_err(|error| self.fault(error))
    }

    pub(super) fn read(&mut self) -> io::Result<Reply> {
        let mut decoder = ReplyDecoder::new();
        loop {
            if let Some((reply, length)) = decoder
                .decode(&self.input)
                .map_err(|error| self.fault(error))?
            {
                self.input.advance(length);
                return Ok(reply);
            }
            match self
                .connection
                .read(&mut self.piece)
                .map_err(|error| self.fault(error))?
            {
                0 => return Err(self.fault("it closed the connection")),
                length => self.input.extend_from_slice(&self.piece[..length]),
            }
        }
    }

    /// One request, which must succeed.
    pub(super) fn call(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        self.send(words);
        self.flush()?;
        let reply = self.read()?;
        if let Reply::Error(text) = &reply {
            return Err(self.fault(format!("{}: {}", words[0].escape_ascii(), unexpected(text))));
        }
        Ok(reply)
    }

    pub(super) fn info(&mut self) -> io::Result<Info> {
        let reply = self.call(&[b"INFO"])?;
        let info = Info::parse(&String::from_utf8_lossy(&text(&reply)));
        if info.text("run_id").is_none() {
            return Err(self.fault("its INFO is not that of kevy, Redis or Valkey"));
        }
        Ok(info)
    }

    /// The next cursor, and some keys.
    pub(super) fn scan(&mut self, cursor: u64, count: usize) -> io::Result<(u64, Vec<Bytes>)> {
        let reply = self.call(&[
            b"SCAN",
            cursor.to_string().as_bytes(),
            b"COUNT",
            count.to_string().as_bytes(),
        ])?;
        let (cursor, keys) =
            page(&reply).ok_or_else(|| self.fault("its reply to SCAN is malformed"))?;
        Ok((cursor, keys.iter().map(text).collect()))
    }

    /// The code of each function library.
    pub(super) fn libraries(&mut self) -> io::Result<BTreeMap<Bytes, Bytes>> {
        let reply = self.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])?;
        let library = |of| {
            (
                text(field(of, "library_name")),
                text(field(of, "library_code")),
            )
        };
        Ok(items(&reply).iter().map(library).collect())
    }
}

pub(super) fn text(reply: &Reply) -> Bytes {
    reply.as_bytes().cloned().unwrap_or_default()
}

pub(super) fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply {
        items
    } else {
        &[]
    }
}

/// A value in an array of names and values.
pub(super) fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    let mut pairs = items(reply).as_chunks().0.iter();
    pairs
        .find(|[own, _]| text(own) == name)
        .map_or(&Reply::Null, |[_, value]| value)
}

/// The cursor and the elements of a scan.
pub(super) fn page(reply: &Reply) -> Option<(u64, &[Reply])> {
    let [cursor, elements] = items(reply) else {
        return None;
    };
    Some((
        str::from_utf8(&text(cursor)).ok()?.parse().ok()?,
        items(elements),
    ))
}
