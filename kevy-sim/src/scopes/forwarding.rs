//! Stock clients of members with `[cluster] forward`: they know nothing of scopes, and stay at whichever member they have reached.
//!
//! | check | what it looks at |
//! | --- | --- |
//! | `forwarded_once` | a counter is never above the number of its increments that were not refused, and no refused value is ever read |
//! | `forwarded_in_order` | a read behind an increment in one pipeline shows that increment |
//! | `progress` | in the end each member gets a write to each scope acknowledged |

use super::Play;
use crate::checks::Violation;
use crate::members::{AWAY, PROGRESS, Scene, Visitor};
use crate::reply::{Reply, number, request};
use crate::swarm::Options;
use crate::world::{simulated_time, sleep};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Numbers of these clients begin above those of all others.
const FIRST_NUMBER: u32 = 100;
/// Longer than members take to find a writer down, so that it hears what they make of that.
const PATIENCE: Duration = Duration::from_secs(8);
const WRITTEN_WITHIN: Duration = Duration::from_secs(20);
/// Replies that say that nothing was done.
const REFUSALS: [&[u8]; 4] = [
    b"MISDIRECTED",
    b"QUIESCED",
    b"LOADING",
    b"NOREPLICAS Not enough",
];

/// Whether the members of this seed forward.
pub(super) fn is_on(options: &Options) -> bool {
    // A run of all kinds has scopes only in the seeds that leave 4.
    options.seed % 8 == 7 || options.seed % 64 == 60
}

fn is_refusal(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if REFUSALS.iter().any(|words| text.starts_with(words)))
}

/// Increments and reads a counter of its own in each scope, in one pipeline, until it is told to end.
pub(super) async fn work(play: Rc<Play>, client: u32) {
    let mut visitor = Visitor::new(&play, FIRST_NUMBER + client);
    visitor.patience = PATIENCE;
    let scopes = 0..play.prefixes.len();
    let mut possible = vec![0; scopes.len()];
    let (mut round, mut refused) = (0, BTreeSet::new());
    while !play.is_over() {
        round += 1;
        let longest = play.options().pause_max.as_millis() as u64;
        sleep(Duration::from_millis(visitor.rng.below(longest + 1))).await;
        let changes = |scope| play.observer.takeovers(scope).changes();
        let before: Vec<_> = scopes.clone().map(changes).collect();
        let keys = play
            .prefixes
            .iter()
            .map(|prefix| format!("{prefix}forwarded{client}"));
        let requests = keys.flat_map(|key| {
            let stamp = request(["GETSET", &format!("{key}:round"), &round.to_string()]);
            [request(["INCR", &key]), request(["GET", &key]), stamp]
        });
        possible.iter_mut().for_each(|count| *count += 1);
        let Some(replies) = visitor.ask(requests.collect()).await else {
            visitor.go_elsewhere();
            continue;
        };
        for (scope, replies) in replies.chunks(3).enumerate() {
            // Each increment of unknown outcome makes the bound on the counter looser. This check stays exact.
            refused.extend(is_refusal(&replies[2]).then_some((scope, round)));
            if let Some(last) = number(&replies[2]).filter(|last| refused.contains(&(scope, *last)))
            {
                let what = format!(
                    "round {last} in '{}' was refused, but written",
                    play.prefixes[scope]
                );
                play.accuse(Violation::new("forwarded_once", what));
            }
            possible[scope] -= i64::from(is_refusal(&replies[0]));
            // A take-over between the two may lose the increment.
            let is_steady = before[scope] == changes(scope);
            if let Err((check, what)) = judge(&replies[0], &replies[1], possible[scope], is_steady)
            {
                let (at, prefix) = (simulated_time().as_secs_f64(), &play.prefixes[scope]);
                let what = format!("at {at:.3} s n{} in '{prefix}': {what}", visitor.node);
                play.accuse(Violation::new(check, what));
            }
        }
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
            sleep(AWAY).await;
        }
    }
}

fn judge(
    incremented: &Reply,
    read: &Reply,
    possible: i64,
    is_steady: bool,
) -> Result<(), (&'static str, String)> {
    let Reply::Integer(count) = *incremented else {
        return Ok(());
    };
    if count > possible {
        return Err((
            "forwarded_once",
            format!("the count is {count} after {possible} increments"),
        ));
    }
    if is_steady && !matches!(read, Reply::Error(_)) && number(read).is_none_or(|seen| seen < count)
    {
        return Err((
            "forwarded_in_order",
            format!("{read:?} is read after {count}"),
        ));
    }
    Ok(())
}

/// After everything was healed.
pub(super) async fn audit(play: &Rc<Play>) -> Result<(), Violation> {
    let mut visitor = Visitor::new(play, FIRST_NUMBER - 1);
    for member in 0..play.options().members {
        visitor.go_to(member);
        for prefix in &play.prefixes {
            let (write, until) = (
                request(["SET", &format!("{prefix}reached"), "1"]),
                simulated_time() + WRITTEN_WITHIN,
            );
            while visitor.ask(vec![write.clone()]).await != Some(vec![Reply::OK]) {
                if simulated_time() > until {
                    return Err(Violation::new(
                        PROGRESS,
                        format!("n{member} does not forward to '{prefix}'"),
                    ));
                }
                sleep(AWAY).await;
            }
        }
    }
    Ok(())
}
