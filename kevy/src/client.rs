//! A blocking connection to a server, for `kevy analyze`, `kevy changes`, `kevy compare` and `kevy undo`. Requests are pipelined, and replies are
//! read one at a time.

use crate::endpoint::{Connection, Endpoint, Refusal};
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

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Server {
    endpoint: Endpoint,
    connection: Box<dyn Connection>,
    output: BytesMut,
    input: BytesMut,
    piece: Box<[u8]>,
    /// Whether the server supports these commands, which were added in Redis 7.0 and 6.2 respectively.
    pub(crate) has_pexpiretime: bool,
    pub(crate) has_smismember: bool,
    /// Whether reads leave the LRU and LFU data of keys as it is.
    pub(crate) has_no_touch: bool,
    /// The database that [`Server::select`] has chosen.
    database: u32,
    /// Each request is preceded by `ASKING`.
    is_asking: bool,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.endpoint.fmt(f)
    }
}

impl Server {
    /// Connects, and logs in if the server asks for that.
    pub(crate) fn open(endpoint: &Endpoint, user: Option<&str>) -> io::Result<Self> {
        Self::open_with_timeout(endpoint, user, READ_TIMEOUT)
    }

    pub(crate) fn open_with_timeout(
        endpoint: &Endpoint,
        user: Option<&str>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let connection = endpoint.connect(CONNECT_TIMEOUT, timeout);
        let mut server = Self {
            connection: connection.map_err(|error| {
                io::Error::other(format!("{endpoint}: {error}. Name a running server"))
            })?,
            endpoint: endpoint.clone(),
            output: BytesMut::new(),
            input: BytesMut::new(),
            piece: vec![0; READ_BYTES].into(),
            has_pexpiretime: false,
            has_smismember: false,
            has_no_touch: false,
            database: 0,
            is_asking: false,
        };
        server.log_in(user)?;
        // Keep reads from updating the keys' LRU and LFU data, which would affect eviction. Redis before 7.2 lacks this command.
        server.has_no_touch = !matches!(
            server.ask(&[b"CLIENT", b"NO-TOUCH", b"ON"])?,
            Reply::Error(_)
        );
        // These requests lack their arguments, so that they use no key.
        server.has_pexpiretime = !is_unknown_command(&server.ask(&[b"PEXPIRETIME"])?);
        server.has_smismember = !is_unknown_command(&server.ask(&[b"SMISMEMBER"])?);
        Ok(server)
    }

    /// Logs in if the server demands it, or as the `user` that was named. A server that may need no password is not told one unasked.
    fn log_in(&mut self, user: Option<&str>) -> io::Result<()> {
        let is_demanded = is_refused(&self.ask(&[b"PING"])?);
        if !is_demanded && (user.is_none() || self.is_kevy()?) {
            return Ok(());
        }
        let password = std::env::var_os("REDISCLI_AUTH").map(OsStringExt::into_vec);
        // A user may be without a password. The server's error text is not shown, because it may repeat the password.
        let mut words = vec![&b"AUTH"[..], password.as_deref().unwrap_or_default()];
        words.splice(1..1, user.map(str::as_bytes));
        match (self.ask(&words)?, password) {
            (Reply::Error(_), None) => {
                Err(self.fault("it wants a password: put that in REDISCLI_AUTH"))
            }
            (Reply::Error(_), Some(_)) => {
                Err(self.fault("it refuses the password: check REDISCLI_AUTH and --user"))
            }
            _ => Ok(()),
        }
    }

    fn is_kevy(&mut self) -> io::Result<bool> {
        let info = text(&self.ask(&[b"INFO", b"server"])?);
        Ok(Info::parse(&String::from_utf8_lossy(&info))
            .text("kevy_version")
            .is_some())
    }

    /// Makes a node of a Redis Cluster answer for all keys that it has: also as a replica, and in a slot that it is still importing.
    pub(crate) fn read_all_of_node(&mut self) -> io::Result<()> {
        self.ask(&[b"READONLY"])?;
        self.is_asking = true;
        Ok(())
    }

    pub(crate) fn fault(&self, what: impl fmt::Display) -> io::Error {
        io::Error::other(format!("{self}: {what}"))
    }

    fn transfer_fault(&self, error: &io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::WouldBlock {
            self.fault("it does not answer")
        } else {
            self.fault(error)
        }
    }

    pub(crate) fn send(&mut self, words: &[&[u8]]) {
        if self.is_asking {
            encode_request([&b"ASKING"[..]], &mut self.output);
        }
        encode_request(words.iter().copied(), &mut self.output);
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let written = self.connection.write_all(&self.output);
        self.output.clear();
        written.map_err(|error| self.transfer_fault(&error))
    }

    pub(crate) fn read(&mut self) -> io::Result<Reply> {
        if self.is_asking {
            self.read_next()?;
        }
        self.read_next()
    }

    fn read_next(&mut self) -> io::Result<Reply> {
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
                .map_err(|error| self.transfer_fault(&error))?
            {
                0 => return Err(self.fault("it closed the connection")),
                length => self.input.extend_from_slice(&self.piece[..length]),
            }
        }
    }

    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        self.send(words);
        self.flush()?;
        self.read()
    }

    /// Sends one request, and fails on an error reply.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        let reply = self.ask(words)?;
        self.success(words[0].escape_ascii(), reply)
    }

    /// Changes the database. It sends nothing if that is the selected one, since a Redis Cluster refuses `SELECT`.
    pub(crate) fn select(&mut self, database: u32) -> io::Result<()> {
        if self.database != database {
            self.call(&[b"SELECT", database.to_string().as_bytes()])?;
            self.database = database;
        }
        Ok(())
    }

    pub(crate) fn success(&self, request: impl fmt::Display, reply: Reply) -> io::Result<Reply> {
        if let Reply::Error(text) = &reply {
            return Err(Refusal::error(format!("{self}: {request}: "), text));
        }
        Ok(reply)
    }

    pub(crate) fn info(&mut self) -> io::Result<Info> {
        let reply = self.call(&[b"INFO"])?;
        let info = Info::parse(&String::from_utf8_lossy(&text(&reply)));
        // Some managed services do not tell the run id.
        if info.text("run_id").or(info.text("redis_version")).is_none() {
            return Err(self.fault("its INFO is not that of kevy, Redis or Valkey"));
        }
        Ok(info)
    }

    /// Runs one `SCAN` step, and returns the next cursor and the keys.
    pub(crate) fn scan(&mut self, cursor: u64, count: usize) -> io::Result<(u64, Vec<Bytes>)> {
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

    /// The code of each function library. Redis 6 has none. A user who may not list them gets an error, since there may be some.
    pub(crate) fn libraries(&mut self) -> io::Result<BTreeMap<Bytes, Bytes>> {
        let words: [&[u8]; 3] = [b"FUNCTION", b"LIST", b"WITHCODE"];
        let reply = self.ask(&words)?;
        if is_unknown_command(&reply) && !is_refused(&reply) {
            return Ok(BTreeMap::new());
        }
        let reply = self.success("FUNCTION", reply)?;
        let library = |reply| {
            (
                text(field(reply, "library_name")),
                text(field(reply, "library_code")),
            )
        };
        Ok(items(&reply).iter().map(library).collect())
    }
}

/// Whether the server lacks the command. Managed services remove or forbid some, each in its own words.
pub(crate) fn is_unknown_command(reply: &Reply) -> bool {
    const WORDS: [&str; 7] = [
        "unknown command",
        "unknown subcommand",
        "not allowed",
        "not supported",
        "unsupported",
        "disabled",
        "permissions to run",
    ];
    matches!(reply, Reply::Error(text) if {
        let text = String::from_utf8_lossy(text).to_lowercase();
        WORDS.iter().any(|words| text.contains(words))
    })
}

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"NOAUTH") || text.starts_with(b"NOPERM"))
}

/// Whether a node of a Redis Cluster says that another one has the key.
pub(crate) fn is_redirection(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"MOVED ") || text.starts_with(b"ASK "))
}

pub(crate) fn text(reply: &Reply) -> Bytes {
    reply.as_bytes().cloned().unwrap_or_default()
}

pub(crate) fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply {
        items
    } else {
        &[]
    }
}

/// Looks up `name` in a flat array of name-value pairs.
pub(crate) fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    let mut pairs = items(reply).as_chunks().0.iter();
    pairs
        .find(|[own, _]| text(own) == name)
        .map_or(&Reply::Null, |[_, value]| value)
}

/// The cursor and the elements of a scan.
pub(crate) fn page(reply: &Reply) -> Option<(u64, &[Reply])> {
    let [cursor, elements] = items(reply) else {
        return None;
    };
    Some((
        str::from_utf8(&text(cursor)).ok()?.parse().ok()?,
        items(elements),
    ))
}
