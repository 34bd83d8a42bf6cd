use super::*;
use proptest::{prop_assert_eq, proptest};

const ID: &str = "0123456789012345678901234567890123456789";
const OTHER_ID: &str = "abcdefabcdefabcdefabcdefabcdefabcdefabc9";
const LOGIN: Login<'_> = Login {
    user: b"",
    password: b"",
    host: None,
    port: 7,
};
const OFFERS_TAKEN: &str = "+OK\r\n+OK\r\n-ERR Unrecognized REPLCONF option: version\r\n";

fn at(seconds: u64) -> Instant {
    Instant::default() + Duration::from_secs(seconds)
}

fn encoded(lines: &[&str]) -> String {
    let encode = |line: &&str| request(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let bytes = lines.iter().flat_map(encode).collect();
    String::from_utf8(bytes).unwrap()
}

/// A state machine under test, with the bytes that it has sent and a text log of its work.
struct Replica {
    psync: Psync,
    sent: String,
    seen: String,
}

impl Replica {
    fn new(is_identified: bool, login: &Login<'_>) -> Self {
        let mut replica = Self {
            psync: Psync::new(is_identified, Rng::from_seed(1), at(0)),
            sent: String::new(),
            seen: String::new(),
        };
        replica.connect(login, at(0));
        replica
    }

    /// A replica that streams from offset 100.
    fn streaming() -> Self {
        let mut replica = Self::new(true, &LOGIN);
        replica.receive(&format!("{OFFERS_TAKEN}+FULLRESYNC {ID} 100\r\n$1\r\nx"), 1);
        (replica.sent, replica.seen) = Default::default();
        replica.effects();
        replica
    }

    fn connect(&mut self, login: &Login<'_>, now: Instant) {
        self.psync.handle_time(now);
        assert!(self.psync.awaits(self.psync.link));
        self.psync.handle_connected(login, now);
        self.effects();
        self.work();
    }

    fn receive(&mut self, text: &str, piece: usize) {
        for piece in text.as_bytes().chunks(piece) {
            self.psync.handle_bytes(self.psync.link, piece, at(0));
            self.work();
        }
    }

    fn work(&mut self) {
        while let Some(work) = self.psync.poll_work(at(0)) {
            match work {
                Work::SnapshotBegin => self.seen.push('<'),
                Work::Chunk(bytes) => self.seen += &String::from_utf8_lossy(&bytes),
                Work::SnapshotEnd => self.seen.push('>'),
                Work::Requests(requests) => {
                    let names = requests.iter().map(|it| it.args().at(0).escape_ascii());
                    let names: Vec<String> = names.map(|name| name.to_string()).collect();
                    self.seen += &names.join("+");
                    self.seen.push(';');
                }
            }
            self.psync.applied();
            self.psync.installed(at(0));
        }
        if let Some(bytes) = self.psync.applied_bytes() {
            self.psync.logged(bytes);
        }
        while let Some(bytes) = self.psync.poll_transmit() {
            self.sent += &String::from_utf8_lossy(&bytes);
        }
    }

    fn effects(&mut self) -> Vec<Effect> {
        std::iter::from_fn(|| self.psync.poll_effect()).collect()
    }

    fn offset(&self) -> Option<u64> {
        self.psync.status(at(0)).position.map(|it| it.bytes)
    }
}

#[test]
fn length_prefixed_and_eof_marked_snapshots_are_read_in_chunks_of_any_size() {
    // The snapshot contains near matches of the EOF mark.
    let file = format!("REDIS{}!{}", &OTHER_ID[..39], &OTHER_ID[..6]);
    let stream = encoded(&["SELECT 1", "PING", "MULTI", "SET a 1", "DEL b", "EXEC"]);
    for framed in [
        format!("${}\r\n{file}", file.len()),
        format!("$EOF:{OTHER_ID}\r\n{file}{OTHER_ID}"),
    ] {
        let all = format!("{OFFERS_TAKEN}\n\n+FULLRESYNC {ID} 100\r\n\n\n{framed}{stream}");
        for piece in 1..=all.len() {
            let mut replica = Replica::new(true, &LOGIN);
            replica.receive(&all, piece);
            assert_eq!(replica.seen, format!("<{file}>SELECT;SET+DEL;"), "{piece}");
            assert_eq!(replica.offset(), Some(100 + stream.len() as u64));
        }
    }
}

#[test]
fn the_password_is_sent_to_a_redis_only_and_never_shown() {
    let login = Login {
        user: b"me",
        password: b"secret",
        ..LOGIN
    };
    let mut replica = Replica::new(false, &login);
    assert!(!format!("{:?}", replica.psync).contains("secret"));
    replica.receive("-NOAUTH Authentication required.\r\n", 1);
    let expected = encoded(&["INFO server replication", "AUTH me secret"]);
    assert_eq!(replica.sent, expected);
    replica.receive("-ERR unknown command 'AUTH', with 'secret'\r\n", 1);
    let reason = "it refuses AUTH: if it has no password, clear masterauth";
    let failed = [Effect::Disconnect(LinkId(1)), Effect::Failed(reason.into())];
    assert_eq!(replica.effects(), failed);

    let mut replica = Replica::new(false, &login);
    replica.receive("$22\r\nlisten_port_base:16004\r\n", 1);
    assert_eq!(replica.effects().pop(), Some(Effect::IsKevy(16004)));
    assert_eq!(replica.sent, encoded(&["INFO server replication"]));
}

#[test]
fn a_partly_received_transaction_is_requested_again_after_a_reconnect() {
    let mut replica = Replica::streaming();
    let whole = encoded(&["SET a 1"]);
    let bytes = whole.clone() + &encoded(&["MULTI", "SET b 1"]);
    replica
        .psync
        .handle_bytes(LinkId(1), bytes.as_bytes(), at(0));
    replica.psync.handle_closed(LinkId(1), "gone", at(0));
    replica.work();
    assert_eq!(replica.seen, "SET;");
    let offset = 100 + whole.len() as u64;
    replica.connect(&LOGIN, at(5));
    replica.receive(&format!("{OFFERS_TAKEN}+CONTINUE {OTHER_ID}\r\n"), 1);
    let (psync, ack) = (
        format!("PSYNC {ID} {}", offset + 1),
        format!("REPLCONF ACK {offset}"),
    );
    assert!(replica.sent.ends_with(&encoded(&[&psync, &ack])));
    let status = replica.psync.status(at(5));
    assert_eq!(status.position.unwrap().id, OTHER_ID);
    assert_eq!(status.former.unwrap().id, ID);
}

#[test]
fn an_interrupted_snapshot_leaves_no_replication_position() {
    let mut replica = Replica::streaming();
    replica.psync.restart(false, at(0));
    replica.connect(&LOGIN, at(0));
    replica.receive(&format!("{OFFERS_TAKEN}+FULLRESYNC {ID} 500\r\n$9\r\nx"), 1);
    replica.psync.handle_closed(LinkId(2), "gone", at(0));
    replica.work();
    assert_eq!((&*replica.seen, replica.offset()), ("<x", None));
}

#[test]
fn replconf_ack_and_stopping_replication_both_wait_until_applied_writes_are_logged() {
    let Replica { mut psync, .. } = Replica::streaming();
    let stream = encoded(&["SET a 1", "REPLCONF GETACK *"]);
    psync.handle_bytes(LinkId(1), stream.as_bytes(), at(0));
    while psync.poll_work(at(0)).is_some() {
        psync.applied();
    }
    assert_eq!(psync.poll_transmit(), None);
    psync.handle_time(at(1));
    assert_eq!(
        psync.poll_transmit().unwrap(),
        encoded(&["REPLCONF ACK 100"])
    );
    psync.stop(at(1));
    assert!(psync.poll_work(at(1)).is_none() && !psync.is_at_rest());
    psync.logged(100 + stream.len() as u64);
    assert!(psync.is_at_rest());
}

#[test]
fn replconf_ack_covers_only_commands_that_the_replica_has_applied() {
    let mut replica = Replica::streaming();
    let stream = encoded(&["SET a 1", "REPLCONF GETACK *"]);
    replica.receive(&stream, 1000);
    let offset = 100 + stream.len() as u64;
    assert_eq!(replica.sent, encoded(&[&format!("REPLCONF ACK {offset}")]));
    let psync = &mut replica.psync;
    psync.handle_bytes(LinkId(1), stream.as_bytes(), at(0));
    assert!(psync.poll_work(at(0)).is_some());
    psync.halt("no".into(), at(0));
    psync.resume(at(0));
    assert_eq!((psync.poll_transmit(), psync.deadline()), (None, None));
    assert_eq!(replica.offset(), Some(offset));
}

#[test]
fn stopping_replication_still_applies_received_commands_except_an_unfinished_multi() {
    let mut replica = Replica::streaming();
    let stream = encoded(&["SET a 1", "DEL a", "MULTI", "SET b 1"]);
    replica
        .psync
        .handle_bytes(LinkId(1), stream.as_bytes(), at(0));
    replica.psync.stop(at(0));
    assert!(!replica.psync.is_at_rest());
    replica.work();
    assert_eq!(replica.seen, "SET;DEL;");
    assert!(replica.psync.is_at_rest());
}

#[test]
fn full_input_buffer_pauses_reading_without_timing_out() {
    let mut replica = Replica::streaming();
    let request = encoded(&[&format!("SET a {}", "x".repeat(INPUT_BYTES))]);
    replica.receive(&request[..request.len() - 1], INPUT_BYTES);
    assert!(replica.psync.wants_bytes(), "one request may be longer");
    replica.psync.handle_bytes(LinkId(1), b"\n", at(0));
    assert!(!replica.psync.wants_bytes());
    replica.psync.handle_time(at(100));
    replica.work();
    replica.psync.handle_time(at(159));
    assert_eq!(replica.effects(), []);
    replica.psync.handle_time(at(160));
    let failed = Effect::Failed("it was silent for 60 s".into());
    assert_eq!(replica.effects().pop(), Some(failed));
}

#[test]
fn invalid_input_from_the_primary_is_reported() {
    let full = format!("{OFFERS_TAKEN}+FULLRESYNC {ID} 1\r\n");
    for (text, part) in [
        (format!("{OFFERS_TAKEN}+CONTINUE\r\n"), "not asked for"),
        (format!("{OFFERS_TAKEN}+FULLRESYNC {ID} -1\r\n"), "PSYNC"),
        ("$99999999999\r\n".into(), "too long"),
        ("x".repeat(70_000), "too long"),
        (format!("{full}$EOF:short\r\n"), "in place of a snapshot"),
        (format!("{full}$0\r\nSET a 1\r\n"), "malformed"),
        (format!("{full}$0\r\n*1\r\n$9999999999\r\n"), "malformed"),
        (
            format!("{full}$0\r\n{}", encoded(&["EXEC"])),
            "without MULTI",
        ),
    ] {
        let mut replica = Replica::new(true, &LOGIN);
        replica.receive(&text, 4096);
        let error = replica.psync.status(at(0)).error.unwrap_or_default();
        assert!(error.contains(part), "{part}: {error}");
    }
}

proptest! {
    #[test]
    fn a_psync_stream_gives_the_same_commands_and_offset_in_chunks_of_any_size(
        text in "(\\*[0-3]\r\n|\\$4\r\n(EXEC|PING|ECHO)\r\n|\\$5\r\nMULTI\r\n|\n|x){0,30}",
        piece in 1..20_usize,
    ) {
        let (mut whole, mut cut) = (Replica::streaming(), Replica::streaming());
        whole.receive(&text, 10_000);
        cut.receive(&text, piece);
        prop_assert_eq!((whole.offset(), whole.seen), (cut.offset(), cut.seen));
    }
}

#[test]
fn a_replica_that_followed_a_kevy_group_refuses_a_redis_server_at_its_primarys_address() {
    let mut replica = Replica::new(false, &LOGIN);
    replica.psync.set_group(Addressee::parse(&[b'7'; 32]));
    replica.receive("-NOAUTH Authentication required.\r\n", 64);
    let error = replica.psync.error.clone().expect("it has failed");
    assert!(error.contains("is in no group") && !replica.psync.is_identified());
}
