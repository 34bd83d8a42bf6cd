//! After everything was healed: every scope has a writer to which all members lead, it has what clients were told, its followers
//! have the same, what take-overs have lost is in a file, and nothing of any move is left.

use super::Play;
use super::clients::{DATABASES, GROUP, Worker, in_database};
use crate::checks::Violation;
use crate::marks::Mark;
use crate::members::{PROGRESS, Scene, copies_on, name_of};
use crate::reply::{Reply, Request, request};
use crate::world::sleep;
use kevy_proto::domain::Contents;
use kevy_proto::scope::StreamPosition;
use std::rc::Rc;
use std::time::Duration;

/// How long it may take until a client has found the writer, from wherever it begins.
const FOUND_WITHIN: Duration = Duration::from_secs(20);
/// How long members may take until nothing is left to be done.
const REST_WITHIN: Duration = Duration::from_secs(100);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Looks at what is there, and waits until members are at rest.
pub(super) async fn audit(play: &Rc<Play>, auditor: u32) -> Result<(), Violation> {
    let mut worker = Worker::new(play, auditor);
    for scope in 0..play.prefixes.len() {
        for client in 0..play.options().clients {
            // Each time from another member.
            worker.guess(scope, (client as usize + scope) % play.options().members);
            if !worker.inspect(client, scope, FOUND_WITHIN).await {
                let what = format!("no writer of '{}' was found", play.prefixes[scope]);
                return Err(Violation::new(PROGRESS, what));
            }
        }
    }
    let mut waited = Duration::ZERO;
    while let Err(violation) = check_rest(play, &mut worker).await {
        if waited > REST_WITHIN {
            return Err(violation);
        }
        sleep(LOOK_AGAIN_AFTER).await;
        waited += LOOK_AGAIN_AFTER;
    }
    Ok(())
}

async fn check_rest(play: &Play, worker: &mut Worker) -> Result<(), Violation> {
    if let Some(unrest) = play.observer.unrest() {
        return Err(Violation::new("converges", unrest));
    }
    // Reading all copies is slow, so a retry that would fail in any case ends here.
    check_lost_writes(play)?;
    for scope in 0..play.prefixes.len() {
        check_followers(play, worker, scope).await?;
    }
    check_leftovers(play)?;
    check_lost_writes(play)
}

fn check_lost_writes(play: &Play) -> Result<(), Violation> {
    let lost = play.lost.borrow();
    lost.iter()
        .filter(|(scope, _, write)| {
            let takeovers = play.observer.takeovers(*scope);
            let writer = play.observer.writer(*scope);
            writer.is_none_or(|writer| takeovers.must_be_saved(*write, writer))
        })
        .try_for_each(|(_, key, write)| check_saved(play, key, *write))
}

/// No member is left with a part of a scope, or with the file of a full sync.
fn check_leftovers(play: &Play) -> Result<(), Violation> {
    for (member, disk) in play.disks.borrow().iter().enumerate() {
        let is_partial = |of: &Contents| of.is_partial() || matches!(of, Contents::Installing(_));
        let mut copies = copies_on(disk).unwrap_or_default().0.into_iter();
        let part = copies.find(|(_, regions)| regions.values().any(is_partial));
        let file = disk
            .names()
            .into_iter()
            .find(|name| name.starts_with("scope-"));
        if let Some(left) = file.or(part.map(|part| format!("{part:?}"))) {
            return Err(Violation::new(
                "converges",
                format!("n{member} keeps {left}"),
            ));
        }
    }
    Ok(())
}

/// Each member that is to follow a scope answers reads as its writer does, and so does any other that answers them.
async fn check_followers(play: &Play, worker: &mut Worker, scope: usize) -> Result<(), Violation> {
    let prefix = &play.prefixes[scope];
    let fault = |what| Violation::new("followers_match", format!("'{prefix}': {what}"));
    let writer = play.observer.writer(scope);
    let writer = writer.ok_or_else(|| fault("it has no writer".to_owned()))?;
    let mut read = async |member| {
        worker.visitor.go_to(member);
        let replies = worker.visitor.ask(reads(play, prefix)).await;
        replies.filter(|replies| !replies.iter().any(|reply| matches!(reply, Reply::Error(_))))
    };
    let written = read(writer).await;
    for member in (0..play.options().members).filter(|member| *member != writer) {
        match (read(member).await, &written) {
            (None, _) if !must_follow(play, member, scope) => {}
            (Some(read), Some(written)) if read == *written => {}
            (None, _) => return Err(fault(format!("n{member} does not answer reads"))),
            (Some(_), _) => return Err(fault(format!("n{member} differs from n{writer}"))),
        }
    }
    Ok(())
}

/// Of all keys that clients keep in a scope.
fn reads(play: &Play, prefix: &str) -> Vec<Request> {
    let clients = || 0..play.options().clients;
    let values = clients().flat_map(|client| {
        play.kinds()
            .iter()
            .map(move |kind| kind.read(prefix, client))
    });
    let counters = clients().map(|client| format!("{prefix}own{client}"));
    let texts = counters.chain(GROUP.map(|part| format!("{prefix}{part}")));
    values
        .flatten()
        .chain(texts.map(|key| request(["GET", &key])))
        .chain(DATABASES.iter().flat_map(|database| {
            in_database(play, database, request(["GET", &format!("{prefix}odd")]))
        }))
        .collect()
}

fn must_follow(play: &Play, member: usize, scope: usize) -> bool {
    let is_member = |id: kevy_proto::election::NodeId| id.as_str() == name_of(member);
    let is_reader = !play.table.iter().any(|(_, row)| is_member(row.writer));
    let mut rows = play
        .table
        .iter()
        .filter(|(index, _)| index.index() == scope);
    is_reader
        || play.options().follows_all(member)
        || rows.any(|(index, row)| {
            row.fallback.is_some_and(is_member) || play.table.unscoped() == Some(index)
        })
}

/// A former writer has saved a key whose write was lost.
fn check_saved(play: &Play, key: &str, write: StreamPosition) -> Result<(), Violation> {
    let line = format!("\r\n{key}\r\n");
    let has_key = |bytes: &[u8]| bytes.windows(line.len()).any(|at| at == line.as_bytes());
    let is_saved = play.disks.borrow().iter().any(|disk| {
        let mut files = disk
            .names()
            .into_iter()
            .filter(|name| name.starts_with("unreplicated-"));
        files.any(|name| disk.look(&name, |bytes| bytes.is_some_and(has_key)))
    });
    if !is_saved {
        let what = format!("{key}, written at {write:?}, is in no file of unreplicated keys");
        return Err(Violation::new("no_lost_ack", what));
    }
    play.context().marks.meet(Mark::TailSaved);
    Ok(())
}
