//! A minimal single-threaded HTTP server for scrapes and health checks. It answers one request per connection.

use crate::glommio_host::descriptors::Reserve;
use kevy_node::host::ConnectionKind;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// The maximum number of connections. A new one evicts the oldest, so that idle connections cannot lock out health checks.
const CONNECTIONS: usize = 32;
/// How long a connection may last.
const LIFETIME: Duration = Duration::from_secs(10);
/// The maximum size of a request's line and headers. `HEADERS` limits the number of headers.
const HEAD_BYTES: usize = 16 * 1024;
const HEADERS: usize = 100;
/// The poll timeout, after which old connections are closed and a failed `accept` is retried.
const TICK: Duration = Duration::from_millis(500);

pub(super) const OK: &str = "200 OK";
pub(super) const NOT_FOUND: &str = "404 Not Found";
pub(super) const UNAVAILABLE: &str = "503 Service Unavailable";
const BAD_REQUEST: &str = "400 Bad Request";
const BAD_METHOD: &str = "405 Method Not Allowed";
const TOO_LARGE: &str = "431 Request Header Fields Too Large";

pub(super) struct Response {
    pub(super) status: &'static str,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

pub(super) struct Server {
    poll: Poll,
    listener: TcpListener,
    address: SocketAddr,
    /// The open connections, oldest first.
    connections: VecDeque<Connection>,
}

struct Connection {
    stream: TcpStream,
    accepted: Instant,
    request: Vec<u8>,
    /// The response, and how many of its bytes were sent.
    response: Option<(Vec<u8>, usize)>,
}

impl Response {
    pub(super) fn text(status: &'static str, body: &str) -> Self {
        Self {
            status,
            content_type: "text/plain",
            body: body.into(),
        }
    }

    fn encode(&self, with_body: bool) -> Vec<u8> {
        let Self {
            status,
            content_type,
            body,
        } = self;
        let (length, body) = (body.len(), if with_body { body } else { "" });
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}; charset=utf-8\r\nContent-Length: {length}\r\n\
             X-Content-Type-Options: nosniff\r\nAllow: GET, HEAD, OPTIONS\r\nConnection: close\r\n\r\n{body}"
        )
        .into_bytes()
    }
}

impl Server {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let (poll, mut listener) = (Poll::new()?, TcpListener::bind(address)?);
        poll.registry()
            .register(&mut listener, Token(0), Interest::READABLE)?;
        Ok(Self {
            poll,
            address: listener.local_addr()?,
            listener,
            connections: VecDeque::new(),
        })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves for ever. `answer` maps a request's path to its response. `shards` returns the shard count,
    /// which sizes the descriptor reserve.
    pub(super) fn run(mut self, answer: impl Fn(&str) -> Response, shards: impl Fn() -> usize) {
        let mut events = Events::with_capacity(CONNECTIONS);
        loop {
            // The poll only serves to sleep, so its result is ignored. There are so few sockets that all are tried after each
            // wake-up.
            _ = self.poll.poll(&mut events, Some(TICK));
            while let Ok((stream, _)) = self.listener.accept() {
                let ceiling = Reserve::new(shards(), false).ceiling(ConnectionKind::Main);
                if (stream.as_raw_fd() as u64) < ceiling {
                    self.admit(stream, &answer);
                }
            }
            self.connections.retain_mut(|connection| {
                connection.accepted.elapsed() < LIFETIME && connection.advance(&answer)
            });
        }
    }

    fn admit(&mut self, stream: TcpStream, answer: &impl Fn(&str) -> Response) {
        let mut connection = Connection {
            stream,
            accepted: Instant::now(),
            request: Vec::new(),
            response: None,
        };
        let (registry, both) = (
            self.poll.registry(),
            Interest::READABLE | Interest::WRITABLE,
        );
        let registered = registry.register(&mut connection.stream, Token(0), both);
        if registered.is_ok() && connection.advance(answer) {
            if self.connections.len() == CONNECTIONS {
                self.connections.pop_front();
            }
            self.connections.push_back(connection);
        }
    }
}

impl Connection {
    /// Reads and writes as far as the socket allows. Returns whether to keep the connection open.
    fn advance(&mut self, answer: &impl Fn(&str) -> Response) -> bool {
        self.exchange(answer)
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    fn exchange(&mut self, answer: &impl Fn(&str) -> Response) -> io::Result<()> {
        let mut buffer = [0; HEAD_BYTES];
        let (response, sent) = loop {
            if let Some(response) = &mut self.response {
                break response;
            }
            let length = self.stream.read(&mut buffer)?;
            if length == 0 {
                return Ok(());
            }
            self.request.extend_from_slice(&buffer[..length]);
            self.response = respond(&self.request, answer).map(|response| (response, 0));
        };
        while *sent < response.len() {
            *sent += self.stream.write(&response[*sent..])?;
            if *sent == response.len() {
                self.stream.shutdown(Shutdown::Write)?;
            }
        }
        // Discard input until the client closes. Closing first with unread input would send a TCP reset, which could discard the
        // response.
        match self.stream.read(&mut buffer)? {
            0 => Ok(()),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

/// The bytes of the response, once the request's head is complete or faulty.
fn respond(bytes: &[u8], answer: &impl Fn(&str) -> Response) -> Option<Vec<u8>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let response = match request.parse(bytes) {
        Ok(httparse::Status::Partial) if bytes.len() < HEAD_BYTES => return None,
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            Response::text(TOO_LARGE, "the request is too large\n")
        }
        Err(_) => Response::text(BAD_REQUEST, "this port speaks plain HTTP\n"),
        // HAProxy's checks use OPTIONS by default.
        Ok(_) if matches!(request.method, Some("GET" | "HEAD" | "OPTIONS")) => {
            answer(request.path?.split('?').next()?)
        }
        Ok(_) => Response::text(BAD_METHOD, "use GET\n"),
    };
    Some(response.encode(request.method != Some("HEAD")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(request: &str) -> Option<String> {
        let echo = |path: &str| Response::text(OK, path);
        respond(request.as_bytes(), &echo).map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn a_request_is_answered_once_its_head_is_complete() {
        assert_eq!(response("GET /a HTTP/1.1\r\nHost: x\r\n"), None);
        let get = response("GET /a?b=c HTTP/1.0\r\n\r\n").unwrap();
        assert!(get.contains("Content-Length: 2\r\n"), "{get}");
        let head = response("HEAD /a HTTP/1.1\r\n\r\n").unwrap();
        assert_eq!(head + "/a", get);
    }

    #[test]
    fn invalid_requests_get_the_matching_http_error_status() {
        let long = format!("GET /{}", "a".repeat(HEAD_BYTES));
        for (request, status) in [
            ("*1\r\n$4\r\nPING\r\n", BAD_REQUEST),
            ("POST /a HTTP/1.1\r\n\r\n", BAD_METHOD),
            (&long, TOO_LARGE),
        ] {
            let found = response(request).unwrap();
            assert!(found.starts_with(&format!("HTTP/1.1 {status}")), "{found}");
        }
    }
}
