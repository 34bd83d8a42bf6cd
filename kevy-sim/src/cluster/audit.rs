//! After everything was healed: what clients were told last is there, and all members come to be the same.

use super::clients::{Visitor, own_key};
use super::{Play, bank, discovery, expiry, feed, outsider, publications, queue};
use crate::checks::Violation;
use crate::members::{OUTSIDER, Scene, name_of};
use crate::reply::{Reply, elements, number, request};
use crate::world::sleep;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How long all members may take to be the same. Lost segments are noticed only by silence: 10 s, then they come again, perhaps
/// for a snapshot.
const CONVERGE_WITHIN: Duration = Duration::from_secs(100);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(250);

/// Waits until all members are the same, and looks at what is there.
pub(super) async fn audit(play: &Rc<Play>, client: u32) -> Result<(), Violation> {
    let mut visitor = Visitor::new(play, client);
    let (primary, content) = converge(play, &mut visitor).await?;
    bank::balance(&mut visitor).await;
    look_for_counts(play, &content)?;
    look_for_jobs(play, &content)?;
    feed::audit(&mut visitor, primary, &content).await?;
    publications::check_all_get_one(play, &mut visitor, primary).await?;
    if play.outsider.lose_upstream(primary).await {
        converge(play, &mut visitor).await?;
    }
    Ok(())
}

/// The primary, and what all members have once they are the same.
async fn converge(play: &Rc<Play>, visitor: &mut Visitor) -> Result<(usize, Content), Violation> {
    let mut waited = Duration::ZERO;
    let mut why = String::new();
    while waited < CONVERGE_WITHIN {
        match compare(play, visitor).await {
            Ok(same) => return Ok(same),
            Err(reason) => why = reason,
        }
        sleep(LOOK_AGAIN_AFTER).await;
        waited += LOOK_AGAIN_AFTER;
    }
    Err(Violation::new("converges", why))
}

fn look_for_jobs(play: &Play, content: &Content) -> Result<(), Violation> {
    let [waiting, taken] = &content.lists;
    let mut jobs = play.jobs.borrow_mut();
    jobs.allow_for(play.power_losses());
    jobs.check(waiting, taken, play.options().keeps_what_it_acknowledged())
}

/// What a member has, but for keys with deadlines: it shows those by its own clock.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Content {
    /// The database that clients use.
    pub(super) database: u32,
    /// Each key, and its value if that is a string.
    pub(super) values: BTreeMap<String, String>,
    /// The jobs in [`queue::LISTS`].
    pub(super) lists: [Vec<i64>; 2],
}

/// The primary and what all members have; or why it is not known that all have the same.
async fn compare(play: &Rc<Play>, visitor: &mut Visitor) -> Result<(usize, Content), String> {
    let primary = play.observer.primary().ok_or("there is no primary")?;
    discovery::check_all_name(play, visitor, primary).await?;
    visitor.go_to(primary);
    let before = offset(visitor).await?;
    let ours = content(visitor).await?;
    let followers = (0..play.options().members).filter(|node| *node != primary);
    let outsider = outsider::is_present(&play.context().options).then_some(OUTSIDER);
    for node in followers.chain(outsider) {
        visitor.go_to(node);
        let node = name_of(node);
        let fields = info(visitor).await?;
        let field = |name: &str| fields.get(name).map(String::as_str);
        if field("role") != Some("slave") || field("master_link_status") != Some("up") {
            return Err(format!("{node} does not follow: {fields:?}"));
        }
        if field("master_repl_offset") != Some(&before) {
            let theirs = field("master_repl_offset");
            return Err(format!("{node} has {theirs:?} of {before} entries"));
        }
        let theirs = content(visitor).await?;
        if theirs != ours {
            return Err(format!("{node} has {theirs:?}, n{primary} has {ours:?}"));
        }
    }
    visitor.go_to(primary);
    if offset(visitor).await? != before || play.observer.primary() != Some(primary) {
        return Err("the primary still writes".into());
    }
    Ok((primary, ours))
}

/// What was acknowledged last to each client, and no less.
fn look_for_counts(play: &Play, content: &Content) -> Result<(), Violation> {
    if !play.options().keeps_what_it_acknowledged() {
        return Ok(());
    }
    for (client, counter) in &mut *play.counted.borrow_mut() {
        let there = content.values.get(&own_key(*client));
        let there = there.and_then(|text| text.parse().ok()).unwrap_or(0);
        counter.observe(there, play.power_losses())?;
    }
    Ok(())
}

async fn offset(visitor: &mut Visitor) -> Result<String, String> {
    let fields = info(visitor).await?;
    let offset = fields.get("master_repl_offset");
    offset.cloned().ok_or("no offset".into())
}

/// `INFO replication`, by field.
async fn info(visitor: &mut Visitor) -> Result<BTreeMap<String, String>, String> {
    let reply = ask(visitor, &["INFO", "replication"]).await?;
    let text = reply.as_bytes().map_or(&[][..], |text| &text[..]);
    let text = String::from_utf8_lossy(text).into_owned();
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    Ok(fields.map(|(n, v)| (n.into(), v.into())).collect())
}

async fn ask(visitor: &mut Visitor, words: &[&str]) -> Result<Reply, String> {
    let replies = visitor.ask(vec![request(words)]).await;
    match replies.and_then(|mut replies| replies.pop()) {
        Some(Reply::Error(text)) => Err(format!("{} says {text:?}", name_of(visitor.node))),
        Some(reply) => Ok(reply),
        None => Err(format!("{} does not answer", name_of(visitor.node))),
    }
}

async fn content(visitor: &mut Visitor) -> Result<Content, String> {
    let database = visitor.play.context().options.database();
    let keys = ask(visitor, &["KEYS", "*"]).await?;
    let keys = elements(&keys).unwrap_or_default().iter();
    let keys: Vec<_> = keys
        .filter_map(Reply::as_bytes)
        .map(|key| String::from_utf8_lossy(key).into_owned())
        .filter(|key| !key.starts_with(expiry::PREFIX))
        .collect();
    if keys.is_empty() {
        return Ok(Content {
            database,
            ..Content::default()
        });
    }
    let words: Vec<_> = ["MGET"]
        .into_iter()
        .chain(keys.iter().map(String::as_str))
        .collect();
    let values = ask(visitor, &words).await?;
    let values = elements(&values).unwrap_or_default().iter();
    let texts = values.map(|value| match number(value) {
        Some(number) => number.to_string(),
        None => format!("{value:?}"),
    });
    Ok(Content {
        database,
        values: keys.into_iter().zip(texts).collect(),
        lists: [
            jobs(visitor, queue::LISTS[0]).await?,
            jobs(visitor, queue::LISTS[1]).await?,
        ],
    })
}

async fn jobs(visitor: &mut Visitor, list: &str) -> Result<Vec<i64>, String> {
    let reply = ask(visitor, &["LRANGE", list, "0", "-1"]).await?;
    let jobs = elements(&reply).and_then(|jobs| jobs.iter().map(number).collect());
    jobs.ok_or_else(|| format!("{list} is {reply:?}"))
}
