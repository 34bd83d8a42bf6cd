//! The address of a running server, and blocking connections to it for the subcommands.

use crate::info::Info;
use bytes::BytesMut;
use kevy_proto::resp::{Encoder, RespVersion};
use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum length of a reply line.
const LINE_BYTES: u64 = 4096;

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Endpoint {
    /// The server's host
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// The server's port
    #[arg(short, long, default_value_t = 6004)]
    port: u16,
    /// The server's Unix socket, in place of host and port
    #[arg(long, value_name = "PATH", conflicts_with_all = ["host", "port"])]
    unixsocket: Option<PathBuf>,
}

pub(crate) trait Connection: Read + Write + Send {}

impl<T: Read + Write + Send> Connection for T {}

impl Endpoint {
    /// Builds a TCP endpoint. An IPv6 `host` may be in brackets.
    pub(crate) fn tcp(host: &str, port: &str) -> Option<Self> {
        Some(Self {
            host: host.trim_matches(['[', ']']).into(),
            port: port.parse().ok().filter(|port| *port != 0)?,
            unixsocket: None,
        })
    }

    /// Reads `HOST:PORT`.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let parts = text.rsplit_once(':').filter(|_| !text.contains('/'));
        parts
            .and_then(|(host, port)| Self::tcp(host, port))
            .ok_or("give a host and a port, such as 10.0.0.1:6004")
    }

    /// The port, unless this is a Unix socket.
    pub(crate) fn port(&self) -> Option<u16> {
        self.unixsocket.is_none().then_some(self.port)
    }

    pub(crate) fn with_port(&self, port: u16) -> Self {
        Self {
            port,
            ..self.clone()
        }
    }

    /// The addresses of the group's members, or else of this server and its replicas. `info` is this server's.
    pub(crate) fn relatives(&self, info: &Info) -> Vec<String> {
        let (members, replicas) = (info.rows("member"), info.rows("slave"));
        if members.is_empty() {
            let replicas = replicas
                .values()
                .filter_map(|replica| Self::tcp(replica.text("ip")?, replica.text("port")?));
            return replicas
                .chain([self.clone()])
                .map(|address| address.to_string())
                .collect();
        }
        members
            .values()
            .filter_map(|member| member.text("address").map(String::from))
            .collect()
    }

    /// Opens a blocking connection. `timeout` applies to each read and write.
    pub(crate) fn connect(
        &self,
        connect_timeout: Duration,
        timeout: Duration,
    ) -> io::Result<Box<dyn Connection>> {
        if let Some(path) = &self.unixsocket {
            let stream = UnixStream::connect(path)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.set_write_timeout(Some(timeout))?;
            return Ok(Box::new(stream));
        }
        let mut connected = Err(io::Error::other("the host has no address"));
        for address in (&*self.host, self.port).to_socket_addrs()? {
            connected =
                connected.or_else(|_| TcpStream::connect_timeout(&address, connect_timeout));
        }
        let stream = connected?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.unixsocket {
            Some(path) => write!(f, "{}", path.display()),
            None if self.host.contains(':') => write!(f, "[{}]:{}", self.host, self.port),
            None => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// Sends a request, and returns the first line of its reply.
pub(crate) fn call(server: &mut BufReader<impl Connection>, words: &[&str]) -> io::Result<Vec<u8>> {
    send(server, words)?;
    read_line(server)
}

pub(crate) fn send(server: &mut BufReader<impl Connection>, words: &[&str]) -> io::Result<()> {
    let mut request = BytesMut::new();
    let mut encoder = Encoder::new(&mut request, RespVersion::V2);
    encoder.array(words.len());
    words.iter().for_each(|word| encoder.bulk(word.as_bytes()));
    server.get_mut().write_all(&request)
}

/// Reads the first line of the next reply.
pub(crate) fn read_line(server: &mut BufReader<impl Connection>) -> io::Result<Vec<u8>> {
    let (mut line, mut limited) = (Vec::new(), server.take(LINE_BYTES));
    // Redis sends empty lines as keep-alives while it prepares an RDB file.
    while line.trim_ascii().is_empty() {
        if limited.read_until(b'\n', &mut line)? == 0 {
            return Err(io::Error::other("the server has sent no reply"));
        }
    }
    Ok(line.trim_ascii().to_vec())
}

/// An error reply of a server, or another reply that was not expected.
#[derive(Debug, thiserror::Error)]
#[error("{context}the server replied: {text}")]
pub(crate) struct Refusal {
    context: String,
    text: String,
}

impl Refusal {
    /// `context` precedes the message, and says which server and which request it is about.
    pub(crate) fn error(context: String, line: &[u8]) -> io::Error {
        let text = String::from_utf8_lossy(line.strip_prefix(b"-").unwrap_or(line));
        let text = text.replace(char::is_control, "?");
        io::Error::other(Self { context, text })
    }

    /// The code of the reply that has caused `error`, such as `OOM`. A refused `EXEC` has the code of its reason.
    pub(crate) fn code_of<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a str> {
        let Self { text, .. } = error
            .downcast_ref::<io::Error>()?
            .get_ref()?
            .downcast_ref()?;
        let reason = text
            .strip_prefix("EXECABORT ")
            .and_then(|rest| rest.split_once(": "));
        reason
            .map_or(&**text, |(_, reason)| reason)
            .split(' ')
            .next()
    }
}

/// Converts an unexpected reply line into an error.
pub(crate) fn unexpected(line: &[u8]) -> io::Error {
    Refusal::error(String::new(), line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_by_its_code_and_not_by_the_words_after_it() {
        for (line, code) in [
            ("-OOM command not allowed", "OOM"),
            ("-LOADING the server replied: OOM", "LOADING"),
            (
                "EXECABORT Transaction discarded because of: OOM command not allowed",
                "OOM",
            ),
            (
                "EXECABORT Transaction discarded because of previous errors.",
                "EXECABORT",
            ),
        ] {
            assert_eq!(Refusal::code_of(&unexpected(line.as_bytes())), Some(code));
        }
        assert_eq!(
            Refusal::code_of(&io::Error::other("the server replied: OOM")),
            None
        );
    }
}
