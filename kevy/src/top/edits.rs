//! Gives advice while the members run with different `scopes` settings.

use super::diagnosis::{Answers, Problem, infos};

const GO_ON: &str = "Go on with the restarts, each when the last member is ready. Every scope has a writer once all members run with the same scopes";
const HALT: &str = "Stop no other member. An empty member cannot copy keys from members with other scopes, so take the edit back if it does not become ready";

/// Reports the members that have no whole copy, if there are any. Going on with the rollout could then remove the last copy.
pub(super) fn missing_copies(answers: &Answers) -> Option<Problem> {
    let names: Vec<_> = infos(answers)
        .filter(|(_, info)| matches!(info.text("readiness"), Some("no-copy" | "full-sync")))
        .map(|(name, _)| name)
        .collect();
    (!names.is_empty()).then(|| Problem {
        what: format!(
            "no whole copy during an edit of scopes ({})",
            names.join(",")
        ),
        remedy: HALT,
    })
}

/// What to do about a scope or a member that has no writer because of the edit.
pub(super) fn remedy(answers: &Answers) -> &'static str {
    missing_copies(answers).map_or(GO_ON, |problem| problem.remedy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Info;
    use crate::top::diagnosis::Report;
    use crate::top::group::{Details, Sample};

    /// The problems of a group in which only `b` has the scope `p:` so far.
    fn problems(readiness_of_b: &str) -> Vec<Problem> {
        let answer = |name: &str, readiness, scopes: &str| {
            let sample = Sample {
                name: Some(name.into()),
                address: format!("{name}:1"),
                info: Ok(Info::parse(&format!(
                    "readiness:{readiness}\nscopes_awaited_members:c"
                ))),
                before: None,
            };
            let listed = ("p:".into(), "owner=b writer=b state=fenced".into());
            let details = Details {
                settings: vec![("cluster-scopes".into(), scopes.into())],
                scopes: (!scopes.is_empty()).then_some(listed).into_iter().collect(),
            };
            (sample, details)
        };
        Report::new(&[
            answer("a", "ready", ""),
            answer("b", readiness_of_b, "p:=b"),
        ])
        .problems
    }

    #[test]
    fn no_takeover_is_suggested_while_the_settings_differ() {
        for problem in problems("ready") {
            assert!(!problem.remedy.contains("TAKEOVER"), "{problem:?}");
        }
    }

    #[test]
    fn an_edit_goes_on_only_while_every_member_has_a_copy() {
        let goes_on = |problems: &[Problem]| problems.iter().any(|one| one.remedy == GO_ON);
        assert!(goes_on(&problems("ready")));
        for readiness in ["no-copy", "full-sync"] {
            let problems = problems(readiness);
            assert_eq!(
                problems[0].what,
                "no whole copy during an edit of scopes (b)"
            );
            assert_eq!(problems[0].remedy, HALT);
            assert!(!goes_on(&problems), "{problems:?}");
        }
    }
}
