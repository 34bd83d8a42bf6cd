//! The keys as a reader of the change feed builds them.

use crate::checks::Violation;
use crate::cluster::audit::Content;
use crate::cluster::{bank, expiry, queue};
use crate::reply::{Reply, elements, number};
use kevy_proto::changes::Change;
use std::collections::BTreeMap;

/// A string has one number, and a list has its elements. Other values have none.
#[derive(Default)]
pub(super) struct Mirror(BTreeMap<(u32, String), Vec<i64>>);

fn violation(what: String) -> Violation {
    Violation::new("feed_is_exact", what)
}

impl Mirror {
    pub(super) fn apply(&mut self, event: &Change) -> Result<(), Violation> {
        let Some(key) = &event.key else {
            self.0.clear();
            return Ok(());
        };
        let place = (event.database, String::from_utf8_lossy(key).into_owned());
        let before = self.0.remove(&place).unwrap_or_default();
        let after = match &event.value {
            Some(value) if value.contents == Reply::Null => None,
            Some(value) => {
                let parts =
                    elements(&value.contents).unwrap_or(std::slice::from_ref(&value.contents));
                Some(parts.iter().filter_map(number).collect())
            }
            None => edit(before.clone(), event)?,
        };
        // Only `INCR` writes these keys, so a missing or repeated event shows at once.
        let is_count = place.1.starts_with("own") && event.id.is_some() && event.value.is_none();
        if is_count && after != Some(vec![before.first().unwrap_or(&0) + 1]) {
            return Err(violation(format!(
                "{} goes from {before:?} to {after:?}",
                place.1
            )));
        }
        self.0.extend(after.map(|after| (place, after)));
        Ok(())
    }

    /// Checks that no transfer is there in part.
    pub(super) fn check_accounts(&self) -> Result<(), Violation> {
        let accounts = self
            .0
            .iter()
            .filter(|((_, key), _)| bank::ACCOUNTS.contains(&&**key));
        match accounts.flat_map(|(_, balance)| balance).sum::<i64>() {
            0 => Ok(()),
            sum => Err(Violation::new(
                "no_partial_transaction",
                format!("a reader's accounts add up to {sum}"),
            )),
        }
    }

    /// Checks that the mirror has the keys of `content` with these prefixes, and no others.
    pub(super) fn compare(&self, content: &Content, prefixes: &[&str]) -> Result<(), Violation> {
        let is_selected = |key: &str| {
            prefixes.is_empty() || prefixes.iter().any(|prefix| key.starts_with(prefix))
        };
        let expected = content
            .values
            .iter()
            .filter(|(key, _)| is_selected(key))
            .map(|(key, text)| {
                let list = queue::LISTS.iter().position(|list| list == key);
                let numbers = list.map_or_else(
                    || text.parse().into_iter().collect(),
                    |at| content.lists[at].clone(),
                );
                (key.as_str(), numbers)
            });
        let expected: BTreeMap<_, _> = expected.collect();
        let own = self.0.iter().filter(|((database, key), _)| {
            *database == content.database && !key.starts_with(expiry::PREFIX)
        });
        let own: BTreeMap<_, _> = own
            .map(|((_, key), numbers)| (key.as_str(), numbers.clone()))
            .collect();
        if own == expected {
            return Ok(());
        }
        Err(violation(format!(
            "a reader has {own:?}, and the members have {expected:?}"
        )))
    }
}

/// The value of a key after the effect of `event`.
fn edit(mut value: Vec<i64>, event: &Change) -> Result<Option<Vec<i64>>, Violation> {
    let words: Vec<_> = event
        .effect
        .iter()
        .map(|word| String::from_utf8_lossy(word))
        .collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    match words[..] {
        ["SET", _, text, ..] => value = text.parse().into_iter().collect(),
        ["RPUSH", _, ref jobs @ ..] => value.extend(jobs.iter().flat_map(|job| job.parse::<i64>())),
        ["LPOP", _] | ["LPOP", _, "1"] if value.len() > 1 => drop(value.remove(0)),
        ["LPOP", _] | ["LPOP", _, "1"] if value.len() == 1 => return Ok(None),
        ["DEL", _] => return Ok(None),
        ["HSET" | "PEXPIREAT", ..] => {}
        _ => {
            return Err(violation(format!(
                "{words:?} cannot be applied to {value:?}"
            )));
        }
    }
    Ok(Some(value))
}
