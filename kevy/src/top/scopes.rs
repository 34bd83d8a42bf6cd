//! Derives the state of each scope from the members' `SCOPE LIST` replies.

use super::diagnosis::{Answers, Problem, filled, of_group};
use super::group::{Details, EMBEDDED, Sample};
use super::screen::size;
use crate::info::Info;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Serialize)]
pub(super) struct Scope {
    pub(super) prefix: String,
    pub(super) owner: String,
    /// The scope's writer according to the `scopes` setting.
    pub(super) writer: String,
    pub(super) standbys: Vec<String>,
    pub(super) state: String,
}

/// Returns a suffix for a problem's text that lists the members with a complete copy of the scope. It is empty if there are none.
pub(super) fn complete_copies(answers: &Answers, group_id: Option<&str>, prefix: &str) -> String {
    let is_complete = |words: &str| {
        let copy = Info::of_words(words);
        matches!(copy.text("copy"), Some("standby" | "complete"))
    };
    let names: Vec<_> = of_group(answers, group_id)
        .filter(|(_, details)| {
            (details.scopes.iter()).any(|(scope, words)| scope == prefix && is_complete(words))
        })
        .map(|(sample, _)| sample.label())
        .collect();
    if names.is_empty() {
        String::new()
    } else {
        format!(". Complete copies, perhaps old: {}", names.join(","))
    }
}

/// Whether a scope with a serving writer has fewer connected followers and replicas than `min-replicas-to-write`.
pub(super) fn lacks_replicas(answers: &Answers, scope: &Scope) -> bool {
    let lacks = |(sample, details): &(Sample, Details)| {
        let info = sample.info.as_ref().ok()?;
        let followers = info.text("scope_followers")?.split(',');
        let followers = followers.filter(|follower| {
            follower
                .split_once('=')
                .is_some_and(|pair| pair.0 == scope.prefix)
        });
        // After a take-over, the other members connect only once the first write has come.
        let followers = if scope.state == "taken over" {
            let lists = answers.iter().flat_map(|(_, details)| &details.scopes);
            let follows = |words| Info::of_words(words).text("copy").is_some();
            lists
                .filter(|(prefix, words)| *prefix == scope.prefix && follows(words))
                .count()
        } else {
            followers.count()
        };
        let replicas = info.number("connected_slaves").unwrap_or_default() as usize;
        Some(followers + replicas < details.min_replicas()?)
    };
    let mut owners = answers
        .iter()
        .filter(|(sample, _)| sample.label() == scope.owner);
    matches!(&*scope.state, "open" | "taken over")
        && owners.any(|answer| lacks(answer) == Some(true))
}

/// The prefixes of the scopes whose copy on this member needs or is in a full sync.
pub(super) fn unfinished_syncs<'a>(
    info: &Info,
    details: &'a Details,
) -> impl Iterator<Item = &'a str> {
    let is_loading = |copy: Option<&str>| matches!(copy, Some("loading" | "outdated"));
    let loading = details
        .scopes
        .iter()
        .filter(move |(_, words)| is_loading(Info::of_words(words).text("copy")));
    let unscoped = is_loading(info.text("scopes_primary_copy")).then_some("*");
    loading.map(|(prefix, _)| prefix.as_str()).chain(unscoped)
}

/// Lists the problems that would keep a member from safely taking over the scopes that it follows.
pub(super) fn problems_of_member((sample, details): &(Sample, Details)) -> Vec<Problem> {
    let Ok(info) = &sample.info else {
        return Vec::new();
    };
    let (name, mut problems) = (sample.label(), Vec::new());
    let mut add = |what, remedy| problems.push(Problem { what, remedy });
    if let Some(owner) = filled(info, "scopes_directory_of") {
        add(
            format!("{name} runs on the data directory of {owner}"),
            "If volumes are swapped, stop those members and swap them back. If it is a copy for a hand-back, wait",
        );
    }
    if let Some(prefixes) = filled(info, "scopes_misplaced") {
        add(
            format!(
                "{name} keeps a copy of '{prefixes}' that came with another member's data directory"
            ),
            "Correct the mounts. If they are right, name the scope in this or another member's `follow`. The copy goes once the scope has another follower",
        );
    }
    for prefix in unfinished_syncs(info, details) {
        add(
            format!("{name} has no current copy of scope '{prefix}'"),
            "Stop no other member until it has synced from the scope's writer. A fallback serves followers after its first write",
        );
    }
    let number = |field| info.number(field).unwrap_or(0.0);
    let (limit, followed) = (number("maxmemory"), number("scopes_standby_memory"));
    let needed = number("used_memory") - number("mem_not_counted_for_evict") + followed;
    // A server used as a cache is always at `maxmemory`, so warn only if the scopes that it replicates exceed 1 % of the limit.
    if limit > 0.0 && needed > limit && followed > limit / 100.0 {
        let [needed, limit] = [needed, limit].map(|bytes| size(Some(bytes)));
        add(
            format!(
                "{name} has no room for the scopes that it may take over: it needs {needed}, and maxmemory is {limit}"
            ),
            "Raise its maxmemory. A take-over evicts nothing, but leaves the scopes less room to grow, and a move may fail",
        );
    }
    problems
}

/// Describes each scope from the reply with the newest term, preferring that of the scope's owner.
pub(super) fn scopes(answers: &Answers, group_id: Option<&str>) -> Vec<Scope> {
    let mut views: BTreeMap<&str, Vec<(&str, Info)>> = BTreeMap::new();
    for (sample, details) in of_group(answers, group_id) {
        for (prefix, words) in &details.scopes {
            views
                .entry(prefix)
                .or_default()
                .push((sample.label(), Info::of_words(words)));
        }
    }
    let mut infos = of_group(answers, group_id).filter_map(|(sample, _)| sample.info.as_ref().ok());
    let is_editing = infos.any(|info| filled(info, "scopes_differing_members").is_some());
    let scopes = views.iter().filter_map(|(prefix, views)| {
        let (name, view) = views.iter().max_by_key(|(name, view)| {
            (
                view.number("term").map(|term| term as u64),
                view.text("owner") == Some(name),
            )
        })?;
        let owner = view.text("owner")?;
        // During an edit, a member with other prefixes may know a later term of some of these keys than their owner.
        let of_owner = views
            .iter()
            .find(|(name, view)| is_editing && *name == owner && view.text("owner") == Some(owner));
        let (name, view) = of_owner.map_or((name, view), |(name, view)| (name, view));
        let is_embedded = |(sample, _): &(Sample, Details)| {
            sample.label() == owner && sample.info.as_ref().is_err_and(|reason| reason == EMBEDDED)
        };
        let has_other_table = |(sample, details): &(Sample, Details)| {
            let is_listed = details.scopes.iter().any(|(scope, _)| scope == prefix);
            sample.label() == owner && sample.info.is_ok() && !is_listed
        };
        let state = match view.text("state")? {
            "taken" => "taken over",
            state if *name == owner => state,
            _ if answers.iter().any(is_embedded) => EMBEDDED,
            _ if is_editing && of_group(answers, group_id).any(has_other_table) => "edited",
            _ => "down",
        };
        let standbys = views
            .iter()
            .filter(|(name, view)| *name != owner && view.text("copy") == Some("standby"));
        Some(Scope {
            prefix: (*prefix).into(),
            owner: owner.into(),
            writer: view.text("writer")?.into(),
            standbys: standbys.map(|(name, _)| (*name).into()).collect(),
            state: state.into(),
        })
    });
    scopes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(info: &str, words: &str) -> (Sample, Details) {
        let sample = Sample {
            name: Some("b".into()),
            address: "b:1".into(),
            info: Ok(Info::parse(info)),
            before: None,
        };
        let details = Details {
            scopes: vec![("bill:".into(), words.into())],
            ..Details::default()
        };
        (sample, details)
    }

    fn problems(info: &str, words: &str) -> Vec<String> {
        problems_of_member(&answer(info, words))
            .into_iter()
            .map(|problem| problem.what)
            .collect()
    }

    #[test]
    fn each_unfinished_full_sync_is_reported_as_a_problem() {
        let expected =
            ["bill:", "*"].map(|prefix| format!("b has no current copy of scope '{prefix}'"));
        assert_eq!(
            problems("scopes_primary_copy:loading", "owner=a copy=loading"),
            expected
        );
        assert!(problems("scopes_primary_copy:standby", "owner=a copy=complete").is_empty());
    }

    #[test]
    fn an_open_scope_is_shown_as_open_although_a_member_with_other_prefixes_has_a_later_term() {
        let mut owner = answer("", "owner=a state=open term=1 writer=a");
        owner.0.name = Some("a".into());
        let other = answer(
            "scopes_differing_members:a",
            "owner=a state=elsewhere term=2 writer=a",
        );
        assert_eq!(scopes(&[other, owner], None)[0].state, "open");
    }

    #[test]
    fn an_owner_that_runs_with_other_prefixes_is_not_shown_as_down() {
        let (mut owner, _) = answer("", "");
        owner.name = Some("a".into());
        let answers = [
            answer(
                "scopes_differing_members:a",
                "owner=a state=elsewhere term=1 writer=a",
            ),
            (owner, Details::default()),
        ];
        assert_eq!(scopes(&answers, None)[0].state, "edited");
        assert_eq!(scopes(&answers[..1], None)[0].state, "down");
    }

    #[test]
    fn a_member_with_a_half_loaded_scope_is_not_shown_as_ok() {
        for (words, state) in [
            ("copy=loading", "out of sync"),
            ("copy=outdated", "out of sync"),
            ("copy=standby", "ok"),
        ] {
            assert_eq!(
                crate::top::server::Server::new(&answer("", words)).state,
                state
            );
        }
    }

    #[test]
    fn top_warns_at_maxmemory_only_if_copies_of_other_members_keys_use_over_one_percent_of_it() {
        for (followed, count) in [(10, 0), (11, 1)] {
            let info =
                format!("maxmemory:1000\nused_memory:1000\nscopes_standby_memory:{followed}");
            assert_eq!(problems(&info, "").len(), count);
        }
    }
}
