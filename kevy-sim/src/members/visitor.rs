//! A client that goes from member to member. Links between clients and members are always good: a member that is cut off from all
//! others keeps its clients, and must not tell them what is not true.

use super::{OUTSIDER, Scene, name_of, other_than};
use crate::checks::durability::Ack;
use crate::checks::prefix::Witness;
use crate::client::{Client, Context, Failure};
use crate::reply::{Reply, Request};
use crate::world::{simulated_time, sleep, spawn, timeout};
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// How long a client waits for replies before it goes elsewhere.
const PATIENCE: Duration = Duration::from_secs(2);
/// The longest pause between two chains.
const WITNESS_PAUSE: Duration = Duration::from_millis(600);
/// How long it rests when it was refused.
pub(crate) const AWAY: Duration = Duration::from_millis(100);

/// A client that goes from member to member.
pub(crate) struct Visitor<P> {
    pub(crate) play: Rc<P>,
    pub(crate) rng: Rng,
    /// Where it is.
    pub(crate) node: usize,
    pub(crate) number: u32,
    /// How long it waits for replies.
    pub(crate) patience: Duration,
    /// When the last answered requests were sent and answered.
    pub(crate) ack: Ack,
    /// What it says first on each connection.
    pub(crate) greeting: Option<Request>,
    client: Option<Client>,
}

impl<P: Scene> Visitor<P> {
    pub(crate) fn new(play: &Rc<P>, number: u32) -> Self {
        let seed = play.context().options.seed ^ (u64::from(number) + 1) << 40;
        let mut rng = Rng::from_seed(Rng::from_seed(seed).next_u64());
        Self {
            node: rng.below(play.options().members as u64) as usize,
            play: Rc::clone(play),
            rng,
            number,
            patience: PATIENCE,
            ack: Ack::default(),
            greeting: None,
            client: None,
        }
    }

    /// Goes to a member.
    pub(crate) fn go_to(&mut self, node: usize) {
        if self.node != node {
            self.client = None;
        }
        self.node = node;
    }

    /// Goes to some other member.
    pub(crate) fn go_elsewhere(&mut self) {
        let other = other_than(self.node, self.play.options().members, &mut self.rng);
        self.go_to(other);
    }

    /// Sends requests to the member and returns all replies; nothing if they did not all come in time.
    pub(crate) async fn ask(&mut self, requests: Vec<Request>) -> Option<Vec<Reply>> {
        let sent = simulated_time();
        let asked = timeout(self.patience, self.try_to_ask(requests)).await;
        if let Ok(Ok(replies)) = asked {
            self.ack = Ack {
                is_synced: self.play.options().awaits_syncs(self.node),
                ..Ack::since(sent)
            };
            return Some(replies);
        }
        self.client = None;
        sleep(AWAY).await;
        None
    }

    async fn try_to_ask(&mut self, requests: Vec<Request>) -> Result<Vec<Reply>, Failure> {
        // While this waits nothing is kept: whoever loses patience leaves a connection with replies under way.
        let mut client = if let Some(client) = self.client.take() {
            client
        } else {
            let context = Context {
                node: name_of(self.node),
                ..self.play.context().clone()
            };
            let mut client =
                Client::connect_to_database(context, self.number, &mut self.rng).await?;
            if let Some(greeting) = &self.greeting {
                client.call_all(vec![greeting.clone()]).await?;
            }
            client
        };
        let replies = client.call_all(requests).await?;
        self.client = Some(client);
        Ok(replies)
    }
}

/// Checks the order of writes on all nodes until the scene is over. `writer` chooses a member, and a prefix that it may write.
pub(crate) fn spawn_witness<P: Scene>(
    play: &Rc<P>,
    has_outsider: bool,
    writer: fn(&P) -> Option<(usize, &str)>,
) {
    if !play.context().options.has_witness() {
        return;
    }
    let play = Rc::clone(play);
    spawn(async move {
        let mut witness = Witness::new(play.context(), false);
        let nodes: Vec<_> = (0..play.options().members)
            .chain(has_outsider.then_some(OUTSIDER))
            .map(name_of)
            .collect();
        while !play.is_over() {
            let writer = writer(&play).map(|(member, prefix)| (name_of(member), prefix));
            if let Err(violation) = witness.step(WITNESS_PAUSE, writer, &nodes).await {
                play.accuse(violation);
            }
        }
    });
}
