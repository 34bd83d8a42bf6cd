//! Watches the state of a connection that moves, and the commands that act on other connections. These clients use a database and
//! a channel that no workload does, and a history of their own.

use crate::checks::Violation;
use crate::client::{ANSWER_WITHIN, Client, Context, Failure};
use crate::reply::{Reply, bulk, request};
use crate::world::{simulated_time, timeout};
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

const ROUNDS: i64 = 4;
/// So many requests keep a connection moving while another asks about it.
const CHATTER: usize = 6;
const PAUSE: Duration = Duration::from_millis(40);
/// The node's clock runs fast by this part at most.
const DRIFT: f64 = 0.1;

struct Administrator {
    context: Context,
    rng: Rng,
    own: Client,
    /// It has a name, a database, RESP3, a subscription and tracking.
    probe: Client,
    probe_id: Reply,
}

impl From<Failure> for Violation {
    fn from(failure: Failure) -> Self {
        Self::new("liveness", format!("administrator: {failure:?}"))
    }
}

/// Plays the administrator and its connections.
pub(crate) async fn administer(mut context: Context) -> Result<(), Violation> {
    context.history = Rc::default();
    let mut rng = Rng::from_seed(context.options.seed ^ 0xad32);
    let own = connect(&context, &mut rng).await?;
    let mut probe = connect(&context, &mut rng).await?;
    for line in [
        "HELLO 3",
        "CLIENT SETNAME probe",
        "CLIENT TRACKING ON",
        "SUBSCRIBE news",
    ] {
        call(&mut probe, line).await?;
    }
    let mut administrator = Administrator {
        probe_id: call(&mut probe, "CLIENT ID").await?,
        context,
        rng,
        own,
        probe,
    };
    for round in 1..=ROUNDS {
        administrator.check_state(round).await?;
        administrator.check_list().await?;
        administrator.check_unblock_and_kill().await?;
        administrator.check_pause().await?;
    }
    Ok(())
}

async fn connect(context: &Context, rng: &mut Rng) -> Result<Client, Failure> {
    let mut client = Client::connect(context.clone(), context.options.clients + 1, rng).await?;
    call(&mut client, "SELECT 9").await?;
    Ok(client)
}

async fn call(client: &mut Client, line: &str) -> Result<Reply, Failure> {
    client.call(request(line.split(' '))).await
}

/// Sends requests one by one, without waiting for the replies.
fn chatter(client: &mut Client) {
    (0..CHATTER).for_each(|_| client.send(vec![request(["PING"])]));
}

fn expect<T: PartialEq + std::fmt::Debug>(
    check: &'static str,
    got: &T,
    wanted: &T,
) -> Result<(), Violation> {
    if got == wanted {
        return Ok(());
    }
    Err(Violation::new(
        check,
        format!("{got:?}, and not {wanted:?}"),
    ))
}

impl Administrator {
    /// The probe keeps its database, watch and transaction, and gets each invalidation and message once and in order.
    async fn check_state(&mut self, round: i64) -> Result<(), Violation> {
        let check = "moved_state_is_kept";
        let (key, spoils) = (format!("cached:{round}"), self.rng.below(2) == 0);
        for line in [&format!("GET {key}"), "WATCH watched", "MULTI", "CLIENT ID"] {
            call(&mut self.probe, line).await?;
        }
        call(&mut self.own, &format!("SET {key} 1")).await?;
        let receivers = call(&mut self.own, &format!("PUBLISH news {round}")).await?;
        expect(check, &receivers, &Reply::Integer(1))?;
        if spoils {
            call(&mut self.own, "INCR watched").await?;
        }
        self.probe.send(vec![request(["EXEC"])]);
        let mut pushes = Vec::new();
        let reply = self.probe.receive_after_pushes(|push| pushes.push(push));
        let reply = timeout(ANSWER_WITHIN, reply).await;
        let reply = reply.map_err(|_| Violation::new("liveness", "EXEC is not answered"))??;
        let executed = Reply::Array(vec![self.probe_id.clone()]);
        expect(check, &reply, if spoils { &Reply::Null } else { &executed })?;
        let wanted = vec![
            Reply::Push(vec![bulk("invalidate"), Reply::Array(vec![bulk(key)])]),
            Reply::Push(vec![bulk("message"), bulk("news"), bulk(round.to_string())]),
        ];
        expect(check, &pushes, &wanted)
    }

    async fn check_list(&mut self) -> Result<(), Violation> {
        chatter(&mut self.probe);
        let list = call(&mut self.own, "CLIENT LIST").await?;
        self.probe.receive_all().await?;
        let list = String::from_utf8_lossy(list.as_bytes().map_or(&[][..], |bytes| bytes));
        let is_probe = |line: &&str| line.contains(" name=probe ") && line.contains(" db=9 sub=1 ");
        expect(
            "clients_are_seen_once",
            &list.lines().filter(is_probe).count(),
            &1,
        )
    }

    async fn check_unblock_and_kill(&mut self) -> Result<(), Violation> {
        let check = "clients_are_seen_once";
        let mut victim = connect(&self.context, &mut self.rng).await?;
        let id = call(&mut victim, "CLIENT ID").await?;
        let id = crate::reply::number(&id).unwrap_or_default();
        victim.send(vec![request(["BLPOP", "nothing", "0"])]);
        let began = simulated_time();
        while call(&mut self.own, &format!("CLIENT UNBLOCK {id}")).await? != Reply::Integer(1) {
            if simulated_time() > began + ANSWER_WITHIN {
                return Err(Violation::new(
                    check,
                    "CLIENT UNBLOCK finds no blocked client",
                ));
            }
        }
        expect(check, &victim.receive().await?, &Reply::NullArray)?;

        chatter(&mut victim);
        let killed = call(&mut self.own, &format!("CLIENT KILL ID {id}")).await?;
        expect(check, &killed, &Reply::Integer(1))?;
        victim.send(vec![request(["PING"])]);
        match victim.receive_all().await {
            Err(Failure::Closed { .. }) => Ok(()),
            other => Err(Violation::new(
                check,
                format!("a killed client has {other:?}"),
            )),
        }
    }

    async fn check_pause(&mut self) -> Result<(), Violation> {
        let began = simulated_time();
        chatter(&mut self.probe);
        call(
            &mut self.own,
            &format!("CLIENT PAUSE {} WRITE", PAUSE.as_millis()),
        )
        .await?;
        self.probe.send(vec![request(["INCR", "paused"])]);
        self.probe.receive_all().await?;
        let has_waited = simulated_time() >= began + PAUSE.mul_f64(1.0 - DRIFT);
        expect("pause_holds_writes", &has_waited, &true)
    }
}
