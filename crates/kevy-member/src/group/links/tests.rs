use super::*;

/// Returns the two ends of a stream: the writer's and the follower's.
fn connect(links: &mut Links) -> (LinkId, LinkId) {
    let writer = links.connect(String::new(), Role::Stream, Instant::default());
    let follower = links.accept("", Instant::default());
    links.handle_connected(writer);
    links.set_role(follower, Role::Stream);
    (writer, follower)
}

fn carry(links: &mut Links, from: LinkId, to: LinkId) {
    let now = Instant::default();
    links.drive(Duration::from_secs(5), now);
    let bytes = links.output(from).to_vec();
    links.handle_sent(from, bytes.len());
    links.handle_bytes(to, &bytes, now);
    assert!(links.poll_frame(to).is_none());
}

#[test]
fn frames_beyond_the_flow_control_window_are_sent_in_order_once_the_receiver_has_caught_up() {
    let mut links = Links::new(1);
    let (writer, follower) = connect(&mut links);
    let mut entries = BytesMut::new();
    let value = vec![b'v'; WINDOW_BYTES as usize];
    let effect = kevy_proto::resp::RequestBuffer::from_slices([&b"SET"[..], b"k", &value]);
    kevy_proto::log::push_effects(&mut entries, [effect.args()].into_iter());
    let position = kevy_proto::domain::Position::default();
    let frames = [
        Frame::Records(vec![(position, entries.freeze())]),
        Frame::Records(Vec::new()),
        Frame::Synced(None),
    ];
    frames.iter().for_each(|frame| links.send(writer, frame));
    let mut received = Vec::new();
    for count in [1, 3] {
        carry(&mut links, writer, follower);
        assert_eq!(links.fault(follower), None);
        received.extend(std::iter::from_fn(|| links.pop(follower)));
        assert_eq!(received.len(), count);
        assert_eq!(links.has_window(writer, usize::MAX), count == 3);
        carry(&mut links, follower, writer);
    }
    assert!(received == frames);
}

#[test]
fn a_sender_sees_progress_while_a_long_frame_arrives_and_gets_no_more_credit_than_it_paid() {
    let (mut links, mut now) = (Links::new(1), Instant::default());
    let (writer, follower) = connect(&mut links);
    let mut entries = BytesMut::new();
    let effect = kevy_proto::resp::RequestBuffer::from_slices([&b"SET"[..], b"k", &[b'v'; 10_000]]);
    kevy_proto::log::push_effects(&mut entries, [effect.args()].into_iter());
    let frame = Frame::Records(vec![(
        kevy_proto::domain::Position::default(),
        entries.freeze(),
    )]);
    links.send(writer, &frame);
    let bytes = links.output(writer).to_vec();
    let mut credit_after = |piece: &[u8]| {
        now = now + Duration::from_secs(20);
        links.handle_bytes(follower, piece, now);
        assert!(links.poll_frame(follower).is_none());
        links.pop(follower);
        links.drive(Duration::from_mins(1), now);
        let credits = links.output(follower).to_vec();
        links.handle_sent(follower, credits.len());
        links.handle_bytes(writer, &credits, now);
        assert!(links.poll_frame(writer).is_none());
        links.credited(writer)
    };
    let pieces = [&bytes[..3000], &bytes[3000..6000], &[], &bytes[6000..]];
    assert_eq!(pieces.map(&mut credit_after), [1, 2, 2, cost(&frame)]);
}
