//! A stand-in for a Redis. Its state is one number: each step is a transaction that adds 1 to every counter.

use super::{BALLAST_KEYS, COUNTERS, PRIMARY_PORT, Play};
use crate::world::{sleep, spawn};
use bytes::{Buf, BytesMut};
use kevy_proto::resp::{Decoded, Decoder, encode_request};
use kevy_proto::rng::Rng;
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};

const ID: &str = "5151515151515151515151515151515151515151";
const MARK: &str = "0123456789abcdef0123456789abcdef01234567";
const STEP_INTERVAL: Duration = Duration::from_millis(40);
/// How many steps are kept for a partial resync.
const BACKLOG_STEPS: u64 = 10;

pub(super) async fn serve(play: Rc<Play>) -> io::Result<()> {
    let writer = Rc::clone(&play);
    spawn(async move {
        while !writer.healed.get() {
            writer.steps.set(writer.steps.get() + 1);
            sleep(STEP_INTERVAL).await;
        }
    });
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PRIMARY_PORT)).await?;
    let mut rng = Rng::from_seed(play.context.options.seed ^ 0x4ed1);
    loop {
        let (stream, _) = listener.accept().await?;
        let (play, rng) = (Rc::clone(&play), Rng::from_seed(rng.next_u64()));
        spawn(async move {
            // The replica connects again.
            let _ = converse(&play, stream, rng).await;
        });
    }
}

/// The sending side of a connection.
struct Link<'a> {
    play: &'a Play,
    output: OwnedWriteHalf,
    rng: Rng,
}

impl Link<'_> {
    /// Sends `bytes` in pieces with pauses, and may be cut between any two.
    async fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if !self.play.healed.get() && self.rng.below(100) == 0 {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let (piece, rest) = bytes.split_at(bytes.len().min(1 + self.rng.below(200) as usize));
            self.output.write_all(piece).await?;
            bytes = rest;
            sleep(Duration::from_millis(self.rng.below(20))).await;
        }
        Ok(())
    }

    /// Returns the state that was sent.
    async fn send_snapshot(&mut self) -> io::Result<u64> {
        let state = self.play.steps.get();
        let offset = state * step().len() as u64;
        self.send(format!("\n+FULLRESYNC {ID} {offset}\r\n").as_bytes())
            .await?;
        for _ in 0..self.rng.below(4) {
            sleep(Duration::from_millis(100)).await;
            self.send(b"\n").await?;
        }
        let file = snapshot(state);
        let (head, tail) = match self.rng.below(2) {
            0 => (format!("${}\r\n", file.len()), ""),
            _ => (format!("$EOF:{MARK}\r\n"), MARK),
        };
        self.send(&[head.as_bytes(), &file, tail.as_bytes()].concat())
            .await?;
        Ok(state)
    }
}

async fn converse(play: &Play, stream: TcpStream, rng: Rng) -> io::Result<()> {
    let (mut input, output) = stream.into_split();
    let (mut link, mut unread) = (Link { play, output, rng }, BytesMut::new());
    let next = loop {
        let words = read_request(&mut input, &mut unread).await?;
        match &*words[0] {
            "INFO" => link.send(b"$21\r\nredis_version:7.0.0\r\n\r\n").await?,
            "PSYNC" => break words[2].parse::<u64>().ok(),
            _ => link.send(b"+OK\r\n").await?,
        }
    };
    let acknowledgements =
        spawn(async move { while read_request(&mut input, &mut unread).await.is_ok() {} });
    let result = replicate(&mut link, next).await;
    acknowledgements.abort();
    result
}

/// Sends everything from byte `next` on, which counts from 1, or a snapshot.
async fn replicate(link: &mut Link<'_>, next: Option<u64>) -> io::Result<()> {
    let (step, steps) = (step(), &link.play.steps);
    let length = step.len() as u64;
    let mut sent = match next.map(|next| next - 1) {
        Some(offset) if offset / length + BACKLOG_STEPS >= steps.get() => {
            link.send(format!("+CONTINUE {ID}\r\n").as_bytes()).await?;
            offset
        }
        Some(_) | None => link.send_snapshot().await? * length,
    };
    loop {
        while sent < steps.get() * length {
            let rest = &step[(sent % length) as usize..];
            link.send(rest).await?;
            sent += rest.len() as u64;
        }
        sleep(STEP_INTERVAL).await;
    }
}

async fn read_request(input: &mut OwnedReadHalf, unread: &mut BytesMut) -> io::Result<Vec<String>> {
    loop {
        let mut decoder = Decoder::new();
        match decoder.decode(unread).map_err(io::Error::other)? {
            Decoded::Request { consumed } => {
                let words = decoder.args(unread).iter().map(String::from_utf8_lossy);
                let words = words.map(String::from).collect();
                unread.advance(consumed);
                return Ok(words);
            }
            Decoded::Nothing { consumed } => unread.advance(consumed),
            Decoded::Incomplete if input.read_buf(unread).await? > 0 => {}
            Decoded::Incomplete => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

fn step() -> BytesMut {
    let mut bytes = BytesMut::new();
    encode_request([&b"MULTI"[..]], &mut bytes);
    for counter in COUNTERS {
        encode_request([b"INCR", counter.as_bytes()], &mut bytes);
    }
    encode_request([&b"EXEC"[..]], &mut bytes);
    bytes
}

/// An RDB file without a checksum. The counters come first, so that only the number of keys tells a part from the whole.
fn snapshot(state: u64) -> Vec<u8> {
    let counters = COUNTERS.map(|counter| (counter.to_owned(), state.to_string()));
    let ballast = (0..BALLAST_KEYS).map(|number| (format!("ballast:{number}"), "v".repeat(40)));
    let mut file = b"REDIS0009\xfe\x00".to_vec();
    for (key, value) in counters.into_iter().chain(ballast) {
        file.push(0);
        for text in [key, value] {
            file.push(text.len() as u8);
            file.extend(text.bytes());
        }
    }
    file.push(0xff);
    file.extend([0; 8]);
    file
}
