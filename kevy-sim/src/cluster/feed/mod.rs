//! Readers of the change feed, which change members at random. Each must see every surviving effect once, and no other.

mod commits;
mod mirror;

use super::Play;
use super::audit::Content;
use super::clients::Visitor;
use crate::checks::Violation;
use crate::members::{AWAY, Scene};
use crate::reply::{Reply, Request, request};
use crate::swarm::{Options, pick};
use crate::world::{simulated_time, sleep, spawn};
pub(super) use commits::Commits;
use kevy_proto::changes::{Change, ChangeBatch, Cursor, GONE, LOST};
use kevy_proto::resp::FromReply;
use mirror::Mirror;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The seeds below this have no change feed.
pub const FIRST_FEED_SEED: u64 = 2_300_000_000;

/// The client numbers of the readers begin here.
const FIRST_NUMBER: u32 = 40;
/// The prefixes of the reader that selects keys. `jobs` is the source of a move whose destination is left out.
const PREFIXES: [&str; 3] = ["own", "account", super::queue::LISTS[0]];
/// How long a reader may take to catch up, once all members are the same.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(100);

/// Whether the cluster of this seed has readers. Those with mishaps, a changing configuration or an orchestrator have other clients.
pub(crate) fn has_feed(options: &Options) -> bool {
    let has_other_clients = crate::mishaps::is_chosen(options)
        || crate::changes::is_chosen(options)
        || crate::members::has_orchestrator(options);
    options.seed >= FIRST_FEED_SEED && options.seed % 5 < 3 && !has_other_clients
}

#[derive(Default)]
pub(super) struct Readers(RefCell<Vec<Reader>>);

struct Reader {
    prefixes: &'static [&'static str],
    wants_values: bool,
    cursor: String,
    mirror: Mirror,
    /// The cursor at which the reader has come to the log, and the events since.
    followed: Option<(String, Vec<Change>)>,
}

impl Reader {
    fn new(prefixes: &'static [&'static str], wants_values: bool) -> Self {
        Self {
            prefixes,
            wants_values,
            cursor: "0".into(),
            mirror: Mirror::default(),
            followed: None,
        }
    }

    fn request(&self, cursor: &str, options: &[&str]) -> Request {
        let prefixes = self.prefixes.iter().flat_map(|prefix| ["PREFIX", prefix]);
        let values = self.wants_values.then_some("VALUES");
        request(
            ["CHANGES", cursor]
                .iter()
                .chain(options)
                .copied()
                .chain(prefixes)
                .chain(values),
        )
    }

    fn take(&mut self, batch: ChangeBatch) -> Result<(), Violation> {
        batch
            .events
            .iter()
            .try_for_each(|event| self.mirror.apply(event))?;
        let is_in_log = matches!(Cursor::parse(batch.cursor.as_bytes()), Some(Cursor::Log(_)));
        match &mut self.followed {
            Some((_, events)) if is_in_log => events.extend(batch.events),
            _ => self.followed = is_in_log.then(|| (batch.cursor.clone(), Vec::new())),
        }
        self.cursor = batch.cursor;
        // Values are of a later moment than their events, so those of one reply need not add up with older ones.
        if is_in_log && !self.wants_values {
            self.mirror.check_accounts()
        } else {
            Ok(())
        }
    }

    /// Judges the error of `member`. After the end of a history the reader sometimes begins again, and else tries another member.
    fn fail(
        &mut self,
        play: &Play,
        (member, begins_again): (usize, bool),
        error: &str,
    ) -> Result<(), Violation> {
        let what = format!("n{member} answers the cursor {} with {error}", self.cursor);
        if error.starts_with(LOST) {
            return Err(Violation::new("feed_is_never_undone", what));
        }
        if error.starts_with(GONE) {
            let Some(Cursor::Log(at)) = Cursor::parse(self.cursor.as_bytes()) else {
                return Err(Violation::new("feed_resumes", what));
            };
            if !play.commits.may_lack(member, at.next_offset()) {
                return Err(Violation::new("feed_resumes", what));
            }
            if begins_again {
                (self.cursor, self.followed) = ("0".into(), None);
            }
        }
        Ok(())
    }
}

pub(super) fn start(play: &Rc<Play>) {
    let options = &play.context().options;
    if play.options().has_feed {
        let readers = [
            Reader::new(&[], false),
            Reader::new(&PREFIXES, options.seed.is_multiple_of(5)),
        ];
        for (index, reader) in readers.into_iter().enumerate() {
            play.feed.0.borrow_mut().push(reader);
            spawn(follow(Rc::clone(play), index));
        }
    }
}

async fn follow(play: Rc<Play>, index: usize) {
    let mut visitor = Visitor::new(&play, FIRST_NUMBER + index as u32);
    while !play.is_over() {
        sleep(Duration::from_millis(pick(
            &mut visitor.rng,
            &[0, 0, 20, 300, 1500],
        )))
        .await;
        if visitor.rng.below(5) == 0 {
            visitor.go_elsewhere();
        }
        let options = [
            "COUNT",
            pick(&mut visitor.rng, &["1", "5", "1000", "1000"]),
            "BLOCK",
            "400",
        ];
        let options = &options[..pick(&mut visitor.rng, &[2, 4, 4])];
        if step(&mut visitor, index, options).await.is_none() {
            sleep(AWAY).await;
            visitor.go_elsewhere();
        }
    }
}

/// Makes one call for the reader of this index. Returns whether the reader has got further, unless the call has failed.
async fn step(visitor: &mut Visitor, index: usize, options: &[&str]) -> Option<bool> {
    let play = Rc::clone(&visitor.play);
    let (sent, call) = {
        let reader = &play.feed.0.borrow()[index];
        (
            reader.cursor.clone(),
            reader.request(&reader.cursor, options),
        )
    };
    let reply = visitor.ask(vec![call]).await?.pop()?;
    let reader = &mut play.feed.0.borrow_mut()[index];
    // The audit may have taken the reader over meanwhile.
    if reader.cursor != sent {
        return Some(true);
    }
    if let Reply::Error(text) = &reply {
        let place = (visitor.node, visitor.rng.below(4) == 0);
        visitor.judge(reader.fail(&play, place, &String::from_utf8_lossy(text)));
        return None;
    }
    visitor
        .judge(reader.take(ChangeBatch::from_reply(reply).expect("a reply to CHANGES is a batch")));
    Some(reader.cursor != sent || reader.followed.is_none())
}

/// Lets each reader catch up, on any member. It must then have `content`, and have seen what the `primary`'s history has.
pub(super) async fn audit(
    visitor: &mut Visitor,
    primary: usize,
    content: &Content,
) -> Result<(), Violation> {
    let play = Rc::clone(&visitor.play);
    let count = play.feed.0.borrow().len();
    for index in 0..count {
        let limit = simulated_time() + CATCH_UP_WITHIN;
        visitor.go_elsewhere();
        while step(visitor, index, &[]).await != Some(false) {
            if simulated_time() > limit {
                let cursor = &play.feed.0.borrow()[index].cursor;
                return Err(Violation::new(
                    "feed_resumes",
                    format!("n{} leaves a reader at {cursor}", visitor.node),
                ));
            }
        }
        let reader = &play.feed.0.borrow()[index];
        reader.mirror.compare(content, reader.prefixes)?;
    }
    visitor.go_to(primary);
    for index in 0..count {
        compare_with_history(visitor, index).await?;
    }
    Ok(())
}

/// Reads again what a reader of effects has read, if the member's history goes back so far.
async fn compare_with_history(visitor: &mut Visitor, index: usize) -> Result<(), Violation> {
    let play = Rc::clone(&visitor.play);
    let followed = {
        let reader = &play.feed.0.borrow()[index];
        reader.followed.clone().filter(|_| !reader.wants_values)
    };
    let Some((mut cursor, seen)) = followed else {
        return Ok(());
    };
    let mut surviving = Vec::new();
    while surviving.len() < seen.len() {
        let call = play.feed.0.borrow()[index].request(&cursor, &[]);
        let reply = visitor
            .ask(vec![call])
            .await
            .and_then(|mut replies| replies.pop());
        match reply.and_then(|reply| ChangeBatch::from_reply(reply).ok()) {
            None => return Ok(()),
            Some(batch) if batch.cursor == cursor => break,
            Some(batch) => {
                cursor = batch.cursor;
                surviving.extend(batch.events);
            }
        }
    }
    let essence = |event: &Change| (event.id.clone(), event.database, event.effect.clone());
    let other =
        (0..seen.len()).find(|at| surviving.get(*at).map(essence) != Some(essence(&seen[*at])));
    other.map_or(Ok(()), |at| {
        let what = format!(
            "a reader has seen {:?}, where the history has {:?}",
            seen[at],
            surviving.get(at)
        );
        Err(Violation::new("feed_is_exact", what))
    })
}
