//! After everything is healed and nobody writes: all replicas come to be what the primary is.

use super::Play;
use super::actors::{LIVES_MAX, Visitor};
use crate::checks::Violation;
use crate::reply::{Reply, elements, request};
use crate::world::sleep;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long replicas may take. Lost segments are noticed only by silence: 10 s, then they come again, perhaps for a snapshot.
const CONVERGE_WITHIN: Duration = Duration::from_secs(100);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// Keys asked for at once.
const KEYS_PER_REQUEST: usize = 40;

/// Each key with its type, its deadline and what it is.
type Content = BTreeMap<String, String>;

/// Waits until all replicas are the primary, and says so if they never are.
pub(super) async fn audit(play: &Play, client: u32) -> Result<(), Violation> {
    // What has a deadline is gone, unless it stays.
    sleep(LIVES_MAX).await;
    let mut nodes: Vec<_> = (0..=play.options().replicas)
        .map(|node| Visitor::new(play, node, client))
        .collect();
    let (primary, replicas) = nodes.split_at_mut(1);
    let mut waited = Duration::ZERO;
    let mut why = String::new();
    let mut left: Vec<&mut Visitor> = replicas.iter_mut().collect();
    while waited < CONVERGE_WITHIN {
        let mut behind = Vec::new();
        for replica in left {
            let released = super::operator::release(play, replica).await;
            released.map_err(|failure| Violation::new("liveness", format!("{failure:?}")))?;
            match compare(&mut primary[0], replica).await? {
                None => {}
                Some(reason) => {
                    why = format!("{}: {reason}", replica.context.node);
                    behind.push(replica);
                }
            }
        }
        if behind.is_empty() {
            return Ok(());
        }
        left = behind;
        sleep(LOOK_AGAIN_AFTER).await;
        waited += LOOK_AGAIN_AFTER;
    }
    Err(Violation::new("converges", why))
}

/// Why a replica is not known to be what the primary is; nothing if it is.
async fn compare(
    primary: &mut Visitor,
    replica: &mut Visitor,
) -> Result<Option<String>, Violation> {
    let Some(before) = info(primary).await? else {
        return Ok(Some("the primary does not answer".into()));
    };
    let Some(claimed) = info(replica).await? else {
        return Ok(Some("it does not answer".into()));
    };
    let offset = "master_repl_offset";
    let is_behind = [("master_link_status", "up"), ("slave_lag_frames", "0")]
        .iter()
        .find(|(field, good)| claimed.get(*field).is_none_or(|value| value != good));
    if let Some((field, _)) = is_behind {
        return Ok(Some(format!("{field} is {:?}", claimed.get(*field))));
    }
    if claimed.get(offset) != before.get(offset) {
        let [theirs, ours] = [claimed.get(offset), before.get(offset)];
        return Ok(Some(format!("{theirs:?} of {ours:?} entries")));
    }
    let (Some(theirs), Some(ours)) = (content(replica).await?, content(primary).await?) else {
        return Ok(Some("it shows no keys".into()));
    };
    let after = info(primary).await?;
    if after.is_none_or(|after| after.get(offset) != before.get(offset)) {
        return Ok(Some("the primary still writes".into()));
    }
    // With the same entries it is the same: there is nothing to wait for.
    if let Some(difference) = difference(&ours, &theirs) {
        let what = format!(
            "{} says it has everything, but {difference}",
            replica.context.node
        );
        return Err(Violation::new("converges", what));
    }
    let (ours, theirs) = (size(primary).await?, size(replica).await?);
    Ok((ours != theirs).then(|| format!("{theirs:?} of {ours:?} keys are kept")))
}

fn difference(ours: &Content, theirs: &Content) -> Option<String> {
    let lacks = ours
        .iter()
        .find(|(key, value)| theirs.get(*key) != Some(value));
    if let Some((key, value)) = lacks {
        let other = theirs.get(key);
        return Some(format!("{key} is {other:?}, on the primary {value}"));
    }
    let more = theirs.iter().find(|(key, _)| !ours.contains_key(*key))?;
    Some(format!("{more:?} is not on the primary"))
}

async fn ask(
    visitor: &mut Visitor,
    requests: Vec<crate::reply::Request>,
) -> Result<Option<Vec<Reply>>, Violation> {
    let replies = visitor.ask(requests).await.map_err(|failure| {
        let what = format!("{}: {failure:?}", visitor.context.node);
        Violation::new("liveness", what)
    })?;
    let refused = |reply: &Reply| matches!(reply, Reply::Error(_));
    Ok(replies.filter(|replies| !replies.iter().any(refused)))
}

/// `INFO replication`, by field.
async fn info(visitor: &mut Visitor) -> Result<Option<BTreeMap<String, String>>, Violation> {
    let replies = ask(visitor, vec![request(["INFO", "replication"])]).await?;
    Ok(replies.and_then(|replies| {
        let text = String::from_utf8(replies.first()?.as_bytes()?.to_vec()).ok()?;
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Some(
            fields
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        )
    }))
}

async fn size(visitor: &mut Visitor) -> Result<Option<Vec<Reply>>, Violation> {
    ask(visitor, vec![request(["DBSIZE"])]).await
}

/// All keys and what they are.
async fn content(visitor: &mut Visitor) -> Result<Option<Content>, Violation> {
    let Some(keys) = ask(visitor, vec![request(["KEYS", "*"])]).await? else {
        return Ok(None);
    };
    let mut keys: Vec<String> = keys.first().and_then(elements).map_or(Vec::new(), |keys| {
        let texts = keys.iter().filter_map(Reply::as_bytes);
        texts
            .map(|text| String::from_utf8_lossy(text).into_owned())
            .collect()
    });
    keys.sort_unstable();
    let mut content = Content::new();
    for keys in keys.chunks(KEYS_PER_REQUEST) {
        let of_one = |key: &String| [request(["TYPE", key]), request(["PEXPIRETIME", key])];
        let Some(kinds) = ask(visitor, keys.iter().flat_map(of_one).collect()).await? else {
            return Ok(None);
        };
        let kind = |place: usize| format!("{:?}", kinds[2 * place]);
        let values = keys
            .iter()
            .enumerate()
            .map(|(place, key)| look_at(&kind(place), key));
        let Some(values) = ask(visitor, values.collect()).await? else {
            return Ok(None);
        };
        for ((key, kinds), value) in keys.iter().zip(kinds.chunks(2)).zip(values) {
            content.insert(
                key.clone(),
                format!("{kinds:?} {}", in_order(&kinds[0], &value)),
            );
        }
    }
    Ok(Some(content))
}

/// What shows all of a key.
fn look_at(kind: &str, key: &str) -> crate::reply::Request {
    let named = |name: &str| kind.contains(&format!("\"{name}\""));
    if named("list") {
        request(["LRANGE", key, "0", "-1"])
    } else if named("set") {
        request(["SMEMBERS", key])
    } else if named("hash") {
        request(["HGETALL", key])
    } else if named("zset") {
        request(["ZRANGE", key, "0", "-1", "WITHSCORES"])
    } else if named("ReJSON-RL") || named("MBbloom--") {
        request(["DUMP", key])
    } else if named("stream") {
        request(["XRANGE", key, "-", "+"])
    } else {
        request(["GET", key])
    }
}

/// A value as text, members of sets and fields of hashes in one order.
fn in_order(kind: &Reply, value: &Reply) -> String {
    let kind = format!("{kind:?}");
    let size = match () {
        () if kind.contains("\"set\"") => 1,
        () if kind.contains("\"hash\"") => 2,
        () => return format!("{value:?}"),
    };
    let members = elements(value).unwrap_or_default().chunks(size);
    let mut members: Vec<_> = members.map(|member| format!("{member:?}")).collect();
    members.sort_unstable();
    members.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_is_named() {
        let of = |texts: &[(&str, &str)]| -> Content {
            let texts = texts
                .iter()
                .map(|(key, value)| ((*key).into(), (*value).into()));
            texts.collect()
        };
        let ours = of(&[("a", "1"), ("b", "2")]);
        assert_eq!(difference(&ours, &ours), None);
        for theirs in [
            of(&[("a", "1")]),
            of(&[("a", "1"), ("b", "3")]),
            of(&[("a", "1"), ("b", "2"), ("c", "1")]),
        ] {
            assert!(difference(&ours, &theirs).is_some());
        }
    }
}
