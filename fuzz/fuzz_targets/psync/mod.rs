//! Bytes as a Redis primary sends them: never a panic, and the same work however they are cut into pieces.

use bytes::BytesMut;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::LinkId;
use kevy_replicate::psync::{Feed, Lags, Login, Psync, ReplicaHello, Segment, Work};

const OFFERS_TAKEN: &[u8] = b"+OK\r\n+OK\r\n+OK\r\n";
const FULL: &[u8] = b"+FULLRESYNC 0123456789012345678901234567890123456789 7\r\n";
/// What precedes the input, so that it meets each stage: the handshake, the header, a diskless snapshot, the stream.
const BEGINNINGS: [&[&[u8]]; 5] = [
    &[],
    &[OFFERS_TAKEN],
    &[OFFERS_TAKEN, FULL],
    &[
        OFFERS_TAKEN,
        FULL,
        b"$EOF:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\r\n",
    ],
    &[OFFERS_TAKEN, FULL, b"$0\r\n"],
];

/// `choice` is the size of the pieces, and chooses the stage.
pub fn check(choice: u8, body: &[u8]) {
    let stage = usize::from(choice) % BEGINNINGS.len();
    let bytes = [&BEGINNINGS[stage].concat(), body].concat();
    let whole = follow(&bytes, bytes.len().max(1), stage > 0);
    assert_eq!(
        follow(&bytes, usize::from(choice % 64) + 1, stage > 0),
        whole
    );
    serve(body, usize::from(choice % 64) + 1);
}

/// The same bytes as a replica of a kevy sends them: as its replication ID, and then over its link.
fn serve(bytes: &[u8], piece: usize) {
    let now = Instant::default();
    let mut feed = Feed::new(1, &mut Rng::from_seed(0), now);
    let next = bytes.first_chunk().copied().map_or(-1, i64::from_le_bytes);
    let replica_hello = ReplicaHello::new(1, (String::new(), 0), bytes, next);
    if feed.continue_for(&replica_hello, now).is_none() {
        feed.begin_dump(&replica_hello, false, now);
        feed.end_dump(1, now);
    }
    let mut input = BytesMut::new();
    for piece in bytes.chunks(piece) {
        input.extend_from_slice(piece);
        feed.publish(&[piece]);
        feed.begin_cut();
        assert_eq!(feed.add_segment(0, Segment::default(), now), Ok(true));
        if feed.handle_input(1, &mut input, now).is_err() || feed.poll_transmit(1, 16, now).is_err()
        {
            return;
        }
        feed.handle_time(Lags::new(4096, 64), now);
        assert!(
            feed.reports(false, now)
                .iter()
                .all(|of| of.offset <= feed.kept().end)
        );
    }
}

/// The snapshot if it is whole, the words of all requests, and the offset.
fn follow(bytes: &[u8], piece: usize, is_identified: bool) -> (Vec<u8>, Vec<Vec<u8>>, Option<u64>) {
    let now = Instant::default();
    let mut psync = Psync::new(is_identified, Rng::from_seed(0), now);
    psync.handle_time(now);
    let login = Login {
        user: b"",
        password: b"",
        host: None,
        port: 1,
    };
    psync.handle_connected(&login, now);
    let (mut partial, mut snapshot, mut words) = (Vec::new(), Vec::new(), Vec::new());
    for piece in bytes.chunks(piece) {
        psync.handle_bytes(LinkId(1), piece, now);
        while let Some(work) = psync.poll_work(now) {
            match work {
                Work::SnapshotBegin => {}
                Work::Chunk(chunk) => partial.extend_from_slice(&chunk),
                Work::SnapshotEnd => snapshot = std::mem::take(&mut partial),
                Work::Requests(requests) => {
                    words.extend(
                        requests
                            .iter()
                            .flat_map(|it| it.args().iter())
                            .map(<[u8]>::to_vec),
                    );
                }
            }
            psync.applied();
            psync.installed(now);
        }
        while psync.poll_transmit().is_some() {}
    }
    (
        snapshot,
        words,
        psync.status(now).position.map(|at| at.bytes),
    )
}
