//! What the answers of a group's members say about each scope.

use super::diagnosis::{Answers, of_group};
use super::group::{Details, EMBEDDED, Sample};
use crate::info::Info;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Serialize)]
pub(super) struct Scope {
    pub(super) prefix: String,
    pub(super) owner: String,
    /// The one that `scopes` names.
    pub(super) writer: String,
    pub(super) standbys: Vec<String>,
    pub(super) state: String,
}

/// Names the members that have a whole copy of a scope, as the end of a sentence.
pub(super) fn complete_copies(answers: &Answers, group_id: Option<&str>, prefix: &str) -> String {
    let is_complete = |words: &str| {
        let copy = Info::of_words(words);
        matches!(copy.text("copy"), Some("standby" | "complete"))
    };
    let names: Vec<_> = of_group(answers, group_id)
        .filter(|(_, of)| (of.scopes.iter()).any(|(of, words)| of == prefix && is_complete(words)))
        .map(|(sample, _)| sample.label())
        .collect();
    if names.is_empty() {
        String::new()
    } else {
        format!(". Complete copies, perhaps old: {}", names.join(","))
    }
}

/// Whether an open scope has fewer connected followers and replicas than `min-replicas-to-write`.
pub(super) fn lacks_replicas(answers: &Answers, scope: &Scope) -> bool {
    let lacks = |(sample, details): &(Sample, Details)| {
        let info = sample.info.as_ref().ok()?;
        let mut settings = details.settings.iter();
        let (_, least) = settings.find(|(name, _)| name == "min-replicas-to-write")?;
        let followers = info.text("scope_followers")?.split(',');
        let followers =
            followers.filter(|of| of.split_once('=').is_some_and(|of| of.0 == scope.prefix));
        let replicas = info.number("connected_slaves").unwrap_or_default() as usize;
        Some(followers.count() + replicas < least.parse().ok()?)
    };
    let mut owners = answers.iter().filter(|(of, _)| of.label() == scope.owner);
    scope.state == "open" && owners.any(|of| lacks(of) == Some(true))
}

/// Each scope as the member that holds it describes it.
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
    let scopes = views.iter().filter_map(|(prefix, views)| {
        let (name, view) = views.iter().max_by_key(|(name, view)| {
            (
                view.number("term").map(|term| term as u64),
                view.text("owner") == Some(name),
            )
        })?;
        let owner = view.text("owner")?;
        let is_embedded = |(of, _): &(Sample, Details)| {
            of.label() == owner && of.info.as_ref().is_err_and(|reason| reason == EMBEDDED)
        };
        let state = match view.text("state")? {
            "taken" => "taken over",
            state if *name == owner => state,
            _ if answers.iter().any(is_embedded) => EMBEDDED,
            _ => "down",
        };
        let standbys = views
            .iter()
            .filter(|(_, view)| view.text("copy") == Some("standby"));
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
