//! Programs that read the replication stream with the handshake of `ReplicaClient`, and acknowledge all of it. Their links stay good.
//! They keep nothing and cannot be elected, so no reply may rely on them.

use super::Play;
use crate::members::{Scene, name_of};
use crate::swarm::Options;
use crate::turmoil_host::replication_port;
use crate::world::{sleep, spawn, timeout};
use bytes::{Buf, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{
    Capabilities, Handshake, PUSH_PREFIX, StreamLimits, StreamMessage, decode_message, decode_push,
    push_ack,
};
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

/// The seeds below this have no stream readers.
pub const FIRST_READER_SEED: u64 = 40_000_000;

/// A reader gives up a connection that is silent for this long, since its primary may have crashed.
const PATIENCE: Duration = Duration::from_secs(3);
const RECONNECT_AFTER: Duration = Duration::from_millis(300);

/// Whether the cluster of this seed has stream readers.
pub fn has_readers(options: &Options) -> bool {
    options.seed >= FIRST_READER_SEED && options.seed % 19 < 6
}

/// Starts as many readers as a reply needs followers.
pub(super) fn start(play: &Rc<Play>) {
    if has_readers(&play.context().options) {
        for number in 0..play.options().members / 2 {
            spawn(follow_primaries(Rc::clone(play), number));
        }
    }
}

async fn follow_primaries(play: Rc<Play>, number: usize) {
    while !play.is_over() {
        if let Some(primary) = play.observer.primary() {
            // A connection may end in any way, and the reader then looks for the primary again.
            let _ = read_stream(&play, primary, number).await;
        }
        sleep(RECONNECT_AFTER).await;
    }
}

async fn read_stream(play: &Play, primary: usize, number: usize) -> io::Result<()> {
    let connecting = TcpStream::connect((name_of(primary), replication_port(ShardId(0))));
    let mut stream = timeout(PATIENCE, connecting).await.map_err(timed_out)??;
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    let mut capabilities = Capabilities::default();
    (capabilities.databases, capabilities.group) = (true, true);
    Handshake::new(&format!("reader{number}"), 0).encode_with(capabilities, &mut output);
    let mut offset = 0;
    while !play.is_over() {
        let exchange = async {
            stream.write_all(&output.split()).await?;
            stream.read_buf(&mut input).await
        };
        if timeout(PATIENCE, exchange).await.map_err(timed_out)?? == 0 {
            break;
        }
        offset = take_messages(&mut input).unwrap_or(offset);
        push_ack(&mut output, offset, None);
    }
    Ok(())
}

/// Consumes the complete messages of `input`. Returns the last offset that they reach.
fn take_messages(input: &mut BytesMut) -> Option<u64> {
    let (limits, mut reached) = (StreamLimits::default(), None);
    loop {
        let length = if input.first() == Some(&PUSH_PREFIX) {
            let push = decode_push(input, &limits).expect("a primary sends valid pushes");
            push.map(|(_, length)| length)
        } else {
            let message = decode_message(input, &limits).expect("a primary sends a valid stream");
            message.map(|(message, length)| {
                if let StreamMessage::Entry(frame) = message {
                    reached = Some(frame.offset);
                } else if let StreamMessage::SnapshotEnd { offset, .. } = message {
                    reached = Some(offset);
                }
                length
            })
        };
        let Some(length) = length else {
            return reached;
        };
        input.advance(length);
    }
}

fn timed_out<T>(_: T) -> io::Error {
    io::ErrorKind::TimedOut.into()
}
