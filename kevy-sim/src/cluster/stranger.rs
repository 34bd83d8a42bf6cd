//! The primary of another group with the same names, which reaches the members by stale addresses. They must ignore it, also
//! while they form their group and after losing a disk.

use super::Play;
use crate::members::{Scene, name_of, settings};
use crate::turmoil_host::{ELECTION_PORT, replication_port};
use crate::world::{sleep, spawn, timeout};
use bytes::BytesMut;
use kevy_proto::domain::{
    Ballot, Copy, Frame, Heartbeat, PREAMBLE, Position, Preferences, Regions, Resignation,
    RoleName, Status,
};
use kevy_proto::election::{Announcement, Vote};
use kevy_proto::group::{GroupId, Hello};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::rc::Rc;
use tokio::io::AsyncWriteExt;
use turmoil::net::TcpStream;

/// Starts it in three seeds of seventeen.
pub(super) fn start(play: &Rc<Play>) {
    if play.context().options.seed % 17 < 3 {
        spawn(intrude(Rc::clone(play)));
    }
}

async fn intrude(play: Rc<Play>) {
    let (options, pause) = (
        &play.context().options,
        play.options().timing().heartbeat * 2,
    );
    let membership = settings::<Play>(0, options).membership().ok().flatten();
    let membership = membership.expect("they are members");
    let (mut rng, members) = (Rng::from_seed(options.seed ^ 0x57a6), membership.members());
    let (mut announcement, mut hello) = (Announcement::default(), Hello::default());
    (hello.group, hello.nonce) = (Some(GroupId::from_bytes([1; 16])), 1);
    announcement.hello = Some(hello);
    for round in (1..).take_while(|_| !play.is_over()) {
        let [from, to] = [0; 2].map(|_| rng.below(members.len() as u64) as usize);
        let status = Status {
            ballot: Ballot {
                term: round,
                vote: Vote::For(members[from].id),
                is_trusted: true,
                ..Ballot::lost(&"".into())
            },
            role: RoleName::Writer,
            promise: None,
            is_free: false,
            resignation: Resignation::default(),
            copies: Regions::uniform(
                &"".into(),
                Copy {
                    position: Some(Position::default()),
                    ..Copy::default()
                },
            ),
            preferences: Preferences::default(),
        };
        let heartbeat = Heartbeat {
            from: members[from].id,
            to: members[to].id,
            table: membership.checksum(),
            round,
            echo: None,
            is_unhealthy: false,
            stream_port: Some(replication_port(ShardId(0))),
            domains: vec![status],
        };
        let mut frames = BytesMut::from(&PREAMBLE[..]);
        Frame::Heartbeat(heartbeat, Box::new(announcement.clone())).encode(&mut frames);
        // The member may be down.
        let _connection = timeout(pause, async {
            let mut stream = TcpStream::connect((name_of(to), ELECTION_PORT)).await?;
            stream.write_all(&frames).await.map(|()| stream)
        })
        .await;
        sleep(pause).await;
    }
}
