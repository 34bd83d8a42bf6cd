//! Metrics, probes, the dashboard, the alert rules and `kevy top`.

mod clients;
mod metrics;
mod prometheus;
mod top;

use kevy_tests::process;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Lets the system choose the port of the metrics.
const ANY_PORT: &str = "[metrics]\nlisten = \"127.0.0.1:0\"\n";

/// The port of the metrics, from a server's log.
fn metrics_port(log: &str) -> u16 {
    let (_, rest) = log
        .rsplit_once("Serving metrics and probes on 127.0.0.1:")
        .unwrap_or_else(|| panic!("no metrics: {log}"));
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next();
    digits.and_then(|of| of.parse().ok()).expect("a port")
}

/// The status and the body of the response.
pub(crate) fn try_get(port: u16, path: &str) -> io::Result<(u16, String)> {
    let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    stream.set_read_timeout(Some(Duration::from_mins(1)))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut text)?;
    let (head, body) = text
        .split_once("\r\n\r\n")
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((head[9..12].parse().expect("a status"), body.to_owned()))
}

/// Waits for a response with this status that has this text, and returns its body.
pub(crate) fn await_response(port: u16, path: &str, status: u16, text: &str) -> String {
    let found = process::poll(|| {
        let (found, body) = try_get(port, path).ok()?;
        (found == status && body.contains(text)).then_some(body)
    });
    found.unwrap_or_else(|| panic!("no {status} with {text:?}: {:?}", try_get(port, path)))
}
