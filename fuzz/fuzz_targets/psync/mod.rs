//! Bytes as a Redis primary sends them: never a panic, and the same work however they are cut into pieces.

use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::LinkId;
use kevy_replicate::psync::{Login, Psync, Work};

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
}

/// The snapshot if it is whole, the words of all requests, and the offset.
fn follow(bytes: &[u8], piece: usize, is_identified: bool) -> (Vec<u8>, Vec<Vec<u8>>, Option<u64>) {
    let now = Instant::default();
    let mut psync = Psync::new(is_identified, Rng::from_seed(0), now);
    psync.handle_time(now);
    let login = Login {
        user: b"",
        password: b"",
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
