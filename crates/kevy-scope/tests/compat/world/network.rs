//! Heartbeats are lost, duplicated and reordered one by one, which is worse than TCP. Streams keep their order, but stall and break.

use super::{Event, MILLISECOND, World, index_of};
use bytes::{Bytes, BytesMut};
use kevy_member::LinkId;
use kevy_proto::scope::{LINK_PREAMBLE, LinkFrame, decode_link_frame};
use std::collections::VecDeque;

/// How long it takes to notice a broken connection.
const FAILURE_DELAY: u64 = 500 * MILLISECOND;
const RETRANSMISSION_DELAY: u64 = 200 * MILLISECOND;

/// One end of a connection that replicates a scope.
pub(super) struct Stream {
    /// The other end, until the connection is closed or broken.
    peer: Option<(usize, LinkId)>,
    /// Segments on their way to this end. An empty one ends the stream.
    in_flight: VecDeque<Bytes>,
}

impl World {
    pub(super) fn connect(&mut self, from: usize, link: LinkId, address: &str) {
        let to = usize::from(address.as_bytes()[0] - b'a');
        // Unlike a heartbeat connection, a replication stream has a frame queued before it is connected.
        let is_stream = self.process(from).member.output(link).len() > LINK_PREAMBLE.len();
        if is_stream {
            let is_cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
            if is_cut || self.sites[to].process.is_none() {
                return self.schedule(FAILURE_DELAY, from, Event::ConnectFailed(link));
            }
            let (near, far) = ((from, link), (to, self.accept(to)));
            for ((member, link), peer) in [(near, Some(far)), (far, Some(near))] {
                let in_flight = VecDeque::new();
                self.process(member)
                    .streams
                    .insert(link, Stream { peer, in_flight });
            }
        }
        let member = &mut self.process(from).member;
        if member.handle_connected(link) {
            member.handle_sent(link, LINK_PREAMBLE.len());
            self.send(from, link);
        }
    }

    fn accept(&mut self, member: usize) -> LinkId {
        let now = self.clock(member);
        let member = &mut self.process(member).member;
        let link = member.handle_accepted(now);
        member.handle_bytes(link, &LINK_PREAMBLE, now);
        link
    }

    pub(super) fn send(&mut self, from: usize, link: LinkId) {
        let member = &mut self.process(from).member;
        let mut rest = BytesMut::from(member.output(link));
        member.handle_sent(link, rest.len());
        let mut output = rest.clone().freeze();
        while let Some(frame) = decode_link_frame(&mut rest, true).expect("a valid frame") {
            let bytes = output.split_to(output.len() - rest.len());
            if let LinkFrame::Heartbeat(heartbeat) = &frame {
                self.send_heartbeat(from, index_of(heartbeat.envelope.to), &bytes);
            } else {
                self.send_segment((from, link), &frame, bytes);
            }
        }
    }

    fn send_heartbeat(&mut self, from: usize, to: usize, frame: &Bytes) {
        if self.cut.contains(&(from, to)) || self.rng.below(1000) < self.loss {
            return;
        }
        let copies = 1 + u64::from(self.rng.below(50) == 0);
        for _ in 0..copies {
            let (delay, frame) = (self.delay(), frame.clone());
            self.schedule(delay, to, Event::Heartbeat { from, frame });
        }
    }

    pub(super) fn receive_heartbeat(&mut self, member: usize, from: usize, frame: &[u8]) {
        let known = self.process(member).heartbeat_links.get(&from).copied();
        let (link, now) = (
            known.unwrap_or_else(|| self.accept(member)),
            self.clock(member),
        );
        let process = self.process(member);
        process.heartbeat_links.insert(from, link);
        process.member.handle_bytes(link, frame, now);
    }

    fn send_segment(&mut self, from: (usize, LinkId), frame: &LinkFrame, bytes: Bytes) {
        let Some(to) = self.stream(from).peer else {
            return;
        };
        let is_lost = self.rng.below(1000) < self.loss;
        let is_of_move = matches!(frame, LinkFrame::Ingest(_) | LinkFrame::IngestReply(_));
        if self.cut.contains(&(from.0, to.0))
            || (is_lost && (is_of_move || self.rng.below(20) == 0))
        {
            self.disconnect(from, FAILURE_DELAY);
            return self.disconnect(to, FAILURE_DELAY);
        }
        let delay = self.delay() + u64::from(is_lost) * RETRANSMISSION_DELAY;
        if self.has_move_faults && matches!(frame, LinkFrame::Ingest(_)) && self.rng.below(50) == 0
        {
            self.enqueue(to, bytes.clone(), delay);
        }
        self.enqueue(to, bytes, delay);
    }

    pub(super) fn receive_segment(&mut self, member: usize, link: LinkId) {
        let now = self.clock(member);
        let process = self.process(member);
        match process
            .streams
            .get_mut(&link)
            .and_then(|stream| stream.in_flight.pop_front())
        {
            Some(bytes) if bytes.is_empty() => process.member.handle_closed(link, "reset"),
            Some(bytes) => process.member.handle_bytes(link, &bytes, now),
            None => {}
        }
    }

    pub(super) fn close(&mut self, member: usize, link: LinkId) {
        let process = self.process(member);
        process.heartbeat_links.retain(|_, known| *known != link);
        if let Some(peer) = process.streams.remove(&link).and_then(|stream| stream.peer) {
            let delay = self.delay();
            self.disconnect(peer, delay);
        }
    }

    pub(super) fn close_streams(&mut self, member: usize) {
        let streams = self.sites[member]
            .process
            .iter()
            .flat_map(|process| process.streams.values());
        for peer in streams.filter_map(|stream| stream.peer).collect::<Vec<_>>() {
            self.disconnect(peer, FAILURE_DELAY);
        }
    }

    fn disconnect(&mut self, end: (usize, LinkId), delay: u64) {
        self.stream(end).peer = None;
        self.enqueue(end, Bytes::new(), delay);
    }

    fn enqueue(&mut self, (member, link): (usize, LinkId), bytes: Bytes, delay: u64) {
        self.stream((member, link)).in_flight.push_back(bytes);
        self.schedule(delay, member, Event::Segment(link));
    }

    fn stream(&mut self, (member, link): (usize, LinkId)) -> &mut Stream {
        self.process(member)
            .streams
            .get_mut(&link)
            .expect("a stream")
    }

    fn delay(&mut self) -> u64 {
        MILLISECOND / 10 + self.rng.below(self.latency * MILLISECOND)
    }
}
